//! The clients of the benchmark, with blocking calls and loads in the background.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use zraft::client::LightSession;
use zraft::transport::{Credentials, TlsFiles};
use zraft::{Cluster, ErrorKind, JsonApi};
use zraft_test_support::accounts::{Action, Command, Query, Reply, View};
use zraft_test_support::waiting::MAX_WORK;

use crate::harness::Nodes;

/// The pause between an answer and the next call of a load. Panics have none.
const PACE: Duration = Duration::from_millis(20);
/// About two seconds.
const SLOW_ROUNDS: u64 = 1_000_000_000;
const NOTE_BYTES: u32 = 100;

#[derive(Clone, Copy)]
pub enum Call {
    /// Opens accounts until there are this many.
    Fill(u32),
    Write,
    Read,
    SlowRead,
    PanickingWrite,
    PanickingRead,
}

impl Call {
    fn panics(self) -> bool {
        matches!(self, Self::PanickingWrite | Self::PanickingRead)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fill(_) | Self::Write => "writes",
            Self::Read | Self::SlowRead => "reads",
            Self::PanickingWrite => "panicking commands",
            Self::PanickingRead => "panicking queries",
        })
    }
}

pub type Handle = Cluster<JsonApi<Command, Query, Reply>>;

/// A client with its own connection, which its clones share.
#[derive(Clone)]
pub struct Client {
    cluster: Handle,
    /// Sends the queries. `cluster` would choose their peer at random, and the results would depend on that.
    reader: Arc<LightSession>,
    runtime: Arc<Runtime>,
}

impl Client {
    /// Reads at the leader, where queries can get in the way of writes.
    pub fn connect(nodes: &Nodes, name: &str) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
        let leader = nodes.address(nodes.leader(name)).to_string();
        let cluster = runtime.block_on(async {
            zraft::connect(leader, credentials).await.unwrap().with_timeout(MAX_WORK).cluster(name).await.unwrap()
        });

        // A light session reads at the leader once it has written there. A new kind of command could cause a trial.
        let reader = Arc::new(cluster.light_session());
        let fill = Command::new(Action::Fill { accounts: 2, note_bytes: NOTE_BYTES });
        runtime.block_on(reader.write(serde_json::to_vec(&fill).unwrap())).unwrap();

        let client = Self { cluster, reader, runtime: Arc::new(runtime) };
        // The first write opens a session.
        client.call(Call::Fill(2));
        client
    }

    pub fn call(&self, call: Call) {
        let error = self.runtime.block_on(self.send(call)).err();
        let expected = call.panics().then_some(ErrorKind::Crashed);
        assert_eq!(error.as_ref().map(zraft::Error::kind), expected, "one of the {call}: {error:?}");
    }

    /// Runs any work with the client's handle.
    pub fn run<T>(&self, work: impl AsyncFnOnce(&Handle) -> T) -> T {
        self.runtime.block_on(work(&self.cluster))
    }

    /// Makes one call after another.
    pub fn repeat(&self, call: Call) -> Load {
        let progress = Arc::new(Progress::default());
        let (client, shared) = (self.clone(), Arc::clone(&progress));
        let thread = std::thread::spawn(move || {
            let mut seconds = Vec::new();
            while !shared.is_stopped.load(Ordering::Relaxed) {
                let began = Instant::now();
                client.call(call);
                seconds.push(began.elapsed().as_secs_f64());
                shared.count.fetch_add(1, Ordering::Relaxed);
                if !call.panics() {
                    std::thread::sleep(PACE);
                }
            }
            seconds
        });
        Load { progress, thread: Some(thread) }
    }

    async fn send(&self, call: Call) -> zraft::Result<()> {
        let write = async |action| self.cluster.write(&Command::new(action)).await.map(drop);
        let read = async |query: Query| {
            self.reader.query(serde_json::to_vec(&query).unwrap()).await.map(drop).map_err(zraft::Error::from)
        };
        match call {
            Call::Fill(accounts) => write(Action::Fill { accounts, note_bytes: NOTE_BYTES }).await,
            Call::Write => write(Action::Transfer { from: 0, to: 1, amount: 1 }).await,
            Call::PanickingWrite => write(Action::Panic).await,
            Call::Read => read(Query::new(View::Balance(0))).await,
            Call::SlowRead => read(Query::new(View::Balance(0)).with_rounds(SLOW_ROUNDS)).await,
            Call::PanickingRead => read(Query::new(View::Panic)).await,
        }
    }
}

/// Calls in the background, until this is finished or dropped.
pub struct Load {
    progress: Arc<Progress>,
    thread: Option<JoinHandle<Vec<f64>>>,
}

#[derive(Default)]
struct Progress {
    count: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Load {
    /// The number of answers so far.
    pub fn count(&self) -> usize {
        self.progress.count.load(Ordering::Relaxed)
    }

    /// Waits for the last call, and returns how many seconds each has taken.
    pub fn finish(mut self) -> Vec<f64> {
        self.stop()
    }

    fn stop(&mut self) -> Vec<f64> {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
        let thread = self.thread.take().filter(|_| !std::thread::panicking());
        thread.map(|thread| thread.join().unwrap()).unwrap_or_default()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop();
    }
}
