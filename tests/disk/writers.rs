//! Clients that write as fast as they get answers, and remember which writes were acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use tokio::sync::oneshot;
use tokio::task::JoinSet;
use zraft::client::{Client, Kv, KvError, LightSession, SessionError};
use zraft::transport::{Credentials, TlsFiles};

use crate::harness::{Nodes, runtime, until};

/// Number of concurrent clients, and number of keys per client.
const WRITERS: u64 = 4;
const KEYS: u64 = 25;

/// The expected state of a key. Its values are increasing numbers.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    acknowledged: u64,
    attempted: u64,
}

/// The writes of all clients.
#[derive(Clone, Default)]
pub struct WriteHistory {
    keys: Arc<Mutex<BTreeMap<String, Known>>>,
    acknowledged: Arc<AtomicU64>,
    has_no_power: Arc<AtomicBool>,
}

/// The outcome of the writes that were pending.
#[derive(Clone, Copy, Debug, Default)]
pub struct PendingWrites {
    /// Pending writes that the cluster has.
    pub kept: u64,
    /// Pending writes that it does not have.
    pub lost: u64,
}

impl WriteHistory {
    /// How many writes were acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    fn attempt(&self, key: &str) -> u64 {
        let mut keys = self.keys.lock().unwrap();
        let known = keys.entry(key.to_owned()).or_default();
        known.attempted += 1;
        known.attempted
    }

    /// Stops counting writes as acknowledged, since a node without power cannot reply. The test's node still runs, and
    /// a sync can report success while the file system is being shut down.
    pub fn power_fails(&self) {
        self.has_no_power.store(true, Ordering::SeqCst);
    }

    /// From now on writes count as acknowledged again.
    pub fn power_returns(&self) {
        self.has_no_power.store(false, Ordering::SeqCst);
    }

    fn acknowledge(&self, key: &str, value: u64) {
        if self.has_no_power.load(Ordering::SeqCst) {
            return;
        }
        self.keys.lock().unwrap().get_mut(key).unwrap().acknowledged = value;
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
    }

    /// Checks that the cluster has all acknowledged writes, and nothing that was never written. The values found count
    /// as acknowledged from then on.
    pub fn check(&self, nodes: &Nodes) -> PendingWrites {
        // After a power cut, the node may have to compile the component again, which can outlast a request's timeout.
        nodes.until_equal("kv");
        let entries = runtime().block_on(async { nodes.kv("kv").list("", usize::MAX).await.unwrap() });
        let number = |value: &[u8]| String::from_utf8_lossy(value).split('.').next().unwrap().parse().unwrap();
        let found: BTreeMap<String, u64> = entries
            .iter()
            .map(|entry| (String::from_utf8_lossy(&entry.key).into_owned(), number(&entry.value)))
            .collect();
        let mut keys = self.keys.lock().unwrap();
        assert!(found.keys().all(|key| keys.contains_key(key)), "the cluster has a key that no client wrote");
        let mut pending = PendingWrites::default();
        for (key, known) in keys.iter_mut() {
            let value = found.get(key).copied().unwrap_or(0);
            assert!(known.acknowledged <= value, "{key} is {value}, though more was acknowledged: {known:?}");
            assert!(value <= known.attempted, "{key} is {value}, which no client wrote: {known:?}");
            pending.kept += value - known.acknowledged;
            pending.lost += known.attempted - value;
            *known = Known { acknowledged: value, attempted: value };
        }
        pending
    }
}

/// Running clients. Each stops at its first error.
pub struct Writers {
    thread: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

impl Writers {
    pub fn start(nodes: &Nodes, history: &WriteHistory) -> Self {
        let (stop, stopped) = oneshot::channel();
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
        let (peers, history) = (nodes.peers("kv"), history.clone());
        let thread = std::thread::spawn(move || {
            runtime().block_on(async {
                let mut writers = JoinSet::new();
                for writer in 0..WRITERS {
                    let client = Client::new(credentials.clone()).unwrap();
                    let kv = Kv::new(LightSession::new(client, peers.clone()));
                    writers.spawn(write(kv, writer, history.clone()));
                }
                // Dropping the clients leaves their pending writes unanswered.
                let _ = stopped.await;
            });
        });
        Self { thread, stop }
    }

    /// Waits until this many more writes are acknowledged.
    pub fn until_acknowledged(&self, history: &WriteHistory, more: u64) {
        let target = history.acknowledged() + more;
        until("writes are acknowledged", || history.acknowledged() >= target);
    }

    pub fn stop(self) {
        let _ = self.stop.send(());
        self.thread.join().unwrap();
    }
}

async fn write(kv: Kv, writer: u64, history: WriteHistory) {
    for turn in 0.. {
        let key = format!("{writer}-{}", turn % KEYS);
        let number = history.attempt(&key);
        // Values of all sizes up to 5,000 bytes.
        let padding = "x".repeat((number * 977 + turn * 131) as usize % 5_000);
        match kv.put(key.clone(), format!("{number}.{padding}")).await {
            Ok(_) => history.acknowledge(&key, number),
            Err(KvError::Session(SessionError::Refused(reason))) => panic!("{reason}"),
            Err(_) => return,
        }
    }
}
