//! A background load that must be unaffected by operator actions. The test fails if any request does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;
use zraft::client::{Client, Kv, KvError, KvSession, LightSession, Session, SessionError, SessionOptions};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::PeerId;

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime, until};

const WRITERS: usize = 8;
const READERS: usize = 4;
/// The pause between the requests of one client. Without it, they would take all the CPU time that other tests leave.
const PACE: Duration = Duration::from_millis(50);

/// The state shared by the clients of a load.
#[derive(Clone, Default)]
pub struct Load {
    is_over: Arc<AtomicBool>,
    /// The number of answered requests.
    answered: Arc<AtomicU64>,
}

/// A running load.
pub struct Running {
    load: Load,
    peers: Vec<PeerId>,
    clients: JoinHandle<(Vec<u64>, Duration)>,
}

impl Load {
    /// Starts clients of a kv cluster, using the admin certificate.
    pub fn start(nodes: &Nodes) -> Running {
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
        let (load, peers) = (Self::default(), nodes.peers("kv"));
        let (running, of) = (load.clone(), peers.clone());
        let clients = std::thread::spawn(move || running.run(&credentials, &of));
        Running { load, peers, clients }
    }

    /// Runs the clients. Returns each writer's last value and the latency of the slowest request.
    fn run(&self, credentials: &Credentials, peers: &[PeerId]) -> (Vec<u64>, Duration) {
        runtime().block_on(async {
            let client = || Client::new(credentials.clone()).unwrap();
            let kv = || Arc::new(Kv::new(LightSession::with_options(client(), peers.to_vec(), patient())));
            let (mut writers, mut readers) = (JoinSet::new(), JoinSet::new());
            for writer in 0..WRITERS {
                let (kv, load) = (kv(), self.clone());
                let put = async move |count: u64| kv.put(writer.to_string(), count.to_string()).await.map(drop);
                writers.spawn(async move { (writer, load.ask(put).await) });
            }
            for _ in 0..READERS {
                let (kv, load) = (kv(), self.clone());
                let get = async move |_| kv.get("0").await.map(drop);
                readers.spawn(async move { load.ask(get).await });
            }
            let (session, _notices) =
                Session::connect_with(client(), peers.to_vec(), Duration::from_secs(20), patient()).await.unwrap();
            let (kv, load) = (Arc::new(KvSession::new(session)), self.clone());
            let put = async move |count: u64| kv.put(WRITERS.to_string(), count.to_string()).await.map(drop);
            writers.spawn(async move { (WRITERS, load.ask(put).await) });
            let mut written = writers.join_all().await;
            written.sort_unstable_by_key(|(writer, _)| *writer);
            let waited = readers.join_all().await.into_iter().chain(written.iter().map(|(_, done)| *done));
            let longest = waited.map(|(_, longest)| longest).max().unwrap();
            (written.into_iter().map(|(_, (last, _))| last).collect(), longest)
        })
    }

    /// Sends at least one request, and keeps sending until the load ends. Returns the number of the last request and
    /// the latency of the slowest. A failed request counts as lost.
    async fn ask(&self, ask: impl AsyncFn(u64) -> Result<(), KvError>) -> (u64, Duration) {
        let mut longest = Duration::ZERO;
        for count in 0.. {
            let asked = Instant::now();
            ask(count).await.unwrap_or_else(|error| panic!("request {count} was lost: {error}"));
            longest = longest.max(asked.elapsed());
            self.answered.fetch_add(1, Ordering::Relaxed);
            if self.is_over.load(Ordering::Relaxed) {
                return (count, longest);
            }
            tokio::time::sleep(PACE).await;
        }
        unreachable!("a count does not end")
    }
}

/// Returns options with long timeouts. Requests can be slow on a busy machine, and only lost ones should fail.
pub fn patient() -> SessionOptions {
    SessionOptions { request_timeout: MAX_WAIT, attempt_timeout: MAX_WAIT, ..SessionOptions::default() }
}

impl Running {
    /// Waits until `more` additional requests have been answered.
    pub fn until_answered(&self, more: u64) {
        let answered = || self.load.answered.load(Ordering::Relaxed);
        let target = answered() + more;
        until("requests are answered", || answered() >= target);
    }

    /// Stops the load and checks that nothing was lost. Returns the number of requests and the latency of the slowest.
    pub fn end(self, nodes: &Nodes) -> (u64, Duration) {
        self.load.is_over.store(true, Ordering::Relaxed);
        let (written, longest) = self.clients.join().unwrap();
        for (writer, last) in written.iter().enumerate() {
            let found = nodes.run_ok(&["kv", "get", &self.peers[0].to_string(), &writer.to_string()]);
            assert_eq!(found, last.to_string(), "of writer {writer}");
        }
        (self.load.answered.load(Ordering::Relaxed), longest)
    }
}

/// Puts a value, even if an election leaves the outcome of an attempt unknown.
pub async fn put_surely(kv: &Kv, key: impl Into<Vec<u8>>, value: Vec<u8>) {
    let key = key.into();
    let deadline = Instant::now() + MAX_WORK;
    loop {
        match kv.put(key.clone(), value.clone()).await {
            Err(KvError::Session(SessionError::Unknown(_))) if Instant::now() < deadline => {}
            Err(error) => panic!("{error}"),
            Ok(_) => return,
        }
    }
}

/// Returns a value that does not shrink in a compressed snapshot.
pub fn noise(seed: u64, size_bytes: usize) -> Vec<u8> {
    let mut value = vec![0; size_bytes];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut value);
    value
}
