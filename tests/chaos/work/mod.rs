//! The clients, and the clusters that they use.
//!
//! | module | contents |
//! |---|---|
//! | `worker` | one client: its connections, its pace, and what it records |
//! | `outcome` | classifies errors of the client library as definite or indefinite |
//! | `register`, `list`, `counter`, `bank`, `ephemeral`, `trigger` | the requests of each kind of client |
//! | `accounts` | a client that uses `zraft::connect`, and overloads its backend |
//! | `seats`, `live`, `presence` | the requests of a service's clients |
//! | `expiry` | a service with rows that expire and timers that fail, and its client |
//! | `journal`, `socket`, `http` | a service with lists, and its clients over HTTP |
//! | `component` | builds these two services |
//! | `courier`, `ticker` | clients that make a service and a backend emit events, and the service send requests |
//! | `consumer`, `mock` | the consumers of those events, and the endpoints of those requests |

pub mod accounts;
mod bank;
#[path = "../../guests/bank/src/api.rs"]
mod bank_api;
pub mod component;
mod consumer;
pub mod counter;
pub mod courier;
mod ephemeral;
pub mod expiry;
pub mod http;
pub mod journal;
mod list;
mod live;
pub mod mock;
pub mod outcome;
mod presence;
mod register;
mod seats;
mod socket;
mod ticker;
mod trigger;
mod worker;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;
use zraft::client::{Client, ClusterAdmin, NewCluster};
use zraft::settings::{ExtendedSettings, Setting, Settings};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::{NodeAddr, PeerId};
use zraft_test_support::chaos::check::bank::{ACCOUNTS, INITIAL_BALANCE};
use zraft_test_support::chaos::history::{History, Recorder, Workload};

use consumer::Route;
use mock::Mock;
use worker::{Stage, WorkerContext};

/// The number of nodes on which each cluster is created.
const MEMBERS: usize = 3;

/// The number of entries after which a cluster takes a snapshot.
pub const MAX_LOG_COUNT: u64 = 200;

/// How long to wait for all clients to finish. Each client times out much earlier.
const MAX_END: Duration = Duration::from_secs(240);

/// The timeout of a change to a new cluster.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes, and the certificates to use.
#[derive(Clone)]
pub struct Target {
    /// The nodes that QUIC clients are given. Clusters are created on the first three, and the others can join later.
    pub addresses: Vec<NodeAddr>,
    /// The nodes for HTTP clients and direct queries. They cannot follow a cluster, so this stands in for a load balancer.
    pub http_nodes: watch::Receiver<Vec<NodeAddr>>,
    /// A client's certificate.
    pub tls: TlsFiles,
    /// An admin's certificate.
    pub admin: TlsFiles,
    /// A client's token. Each node serves HTTP at its address.
    pub token: String,
    /// Builds of `seats` that replace the Rust ones.
    pub seats: Vec<PathBuf>,
    /// The endpoints that the nodes are configured with.
    pub mock: Mock,
    /// The average pause between two bursts of writes to `accounts`.
    pub burst_pause: Duration,
}

/// A cluster that clients use.
#[derive(Clone, Debug)]
pub struct ClusterInfo {
    /// The name of its peers.
    pub name: String,
    /// The initial peers.
    pub peers: Vec<PeerId>,
    /// The initial component.
    pub backend: Bytes,
    /// Alternative builds. The cluster can be upgraded to them and back at any time.
    pub other_backends: Vec<Bytes>,
}

/// All clients.
pub struct Workloads {
    shared: WorkerContext,
    clusters: Vec<ClusterInfo>,
    clients: JoinSet<()>,
    /// Read-only clients, which finish after all the others.
    followers: JoinSet<()>,
    /// The mock endpoint, which serves until this is dropped.
    _mock: JoinSet<()>,
    stage: watch::Sender<Stage>,
}

impl Workloads {
    /// Creates the clusters and starts the clients.
    ///
    /// # Errors
    /// Fails if a cluster or a client cannot be created.
    pub async fn start(target: Target, seed: u64, recorder: Recorder) -> Result<Self, String> {
        let clusters = clusters(&target)?;
        let admin = Credentials::load(&target.admin).map_err(|error| error.to_string())?;
        let admin = Client::new(admin).map_err(|error| error.to_string())?;
        for cluster in &clusters {
            create(&admin, cluster).await.map_err(|why| format!("{}: {why}", cluster.name))?;
        }
        for cluster in [courier::CLUSTER, ticker::CLUSTER] {
            keep_all_events(&admin.admin(target.peers(cluster))).await.map_err(|why| format!("{cluster}: {why}"))?;
        }
        let outbound = admin.admin(target.peers(courier::CLUSTER));
        courier::add_push(&outbound).await.map_err(|why| format!("{}: {why}", courier::CLUSTER))?;

        let (stage, current) = watch::channel(Stage::Work);
        let shared = WorkerContext::new(target, recorder, seed, current);
        let (mut clients, mut followers) = (JoinSet::new(), JoinSet::new());
        for member in 0..MEMBERS.min(shared.target.addresses.len()) {
            clients.spawn(register::run(shared.worker(Workload::Register)?));
            clients.spawn(register::read_at(shared.worker(Workload::Register)?, member));
        }
        for _ in 0..2 {
            clients.spawn(list::run(shared.worker(Workload::List)?));
            clients.spawn(counter::run(shared.worker(Workload::Counter)?, counter::BUNDLED));
            clients.spawn(counter::run(shared.worker(Workload::Hidden)?, counter::HIDDEN));
            clients.spawn(bank::run(shared.worker(Workload::Bank)?));
            clients.spawn(ephemeral::run_sessions(shared.worker(Workload::Ephemeral)?));
            clients.spawn(trigger::watch(shared.worker(Workload::Trigger)?));
            clients.spawn(seats::trade(shared.worker(Workload::Seats)?));
            clients.spawn(presence::run(shared.worker(Workload::Presence)?));
            clients.spawn(socket::run(shared.worker(Workload::Journal)?));
            followers.spawn(counter::follow(shared.worker(Workload::Hidden)?, counter::HIDDEN));
            followers.spawn(live::follow_events(shared.worker(Workload::Seats)?));
        }
        clients.spawn(ephemeral::list(shared.worker(Workload::Ephemeral)?));
        clients.spawn(trigger::change(shared.worker(Workload::Trigger)?));
        clients.spawn(expiry::run(shared.worker(Workload::Expiry)?));
        clients.spawn(journal::call_with_keys(shared.worker(Workload::Journal)?));

        let mut mock = JoinSet::new();
        mock.spawn(shared.target.mock.clone().serve(shared.worker(Workload::Courier)?));
        let couriers = [shared.worker(Workload::Courier)?, shared.worker(Workload::Courier)?];
        clients.spawn(courier::run(couriers, outbound, shared.target.mock.clone()));
        clients.spawn(ticker::run(shared.worker(Workload::Ticker)?));
        for route in [Route::RustClient, Route::ServerSentEvents] {
            followers.spawn(consumer::run(shared.worker(Workload::Courier)?, courier::NOTES, route));
        }
        followers.spawn(consumer::run(shared.worker(Workload::Ticker)?, ticker::TICKS, Route::RustClient));
        clients.spawn(accounts::run(shared.worker(Workload::Accounts)?));
        Ok(Self { shared, clusters, clients, followers, _mock: mock, stage })
    }

    #[must_use]
    pub fn clusters(&self) -> Vec<ClusterInfo> {
        self.clusters.clone()
    }

    /// Stops all clients, performs the final reads, and returns the history. All faults must be over.
    ///
    /// # Panics
    /// Panics if a client has panicked or does not finish.
    pub async fn finish(mut self) -> History {
        for (stage, clients) in [(Stage::End, &mut self.clients), (Stage::Quiet, &mut self.followers)] {
            // This fails if all clients have panicked, which is reported below.
            let _ = self.stage.send(stage);
            let end = async {
                while let Some(ended) = clients.join_next().await {
                    ended.expect("a client ends without a panic");
                }
            };
            tokio::time::timeout(MAX_END, end).await.expect("all clients end");
        }
        for workload in Workload::ALL {
            let Ok(worker) = self.shared.worker(workload) else { continue };
            match workload {
                Workload::Register => register::read_all(worker).await,
                Workload::List => list::read_all(worker).await,
                Workload::Counter => counter::read_all(worker, counter::BUNDLED).await,
                Workload::Hidden => counter::read_all(worker, counter::HIDDEN).await,
                Workload::Bank => bank::read_all(worker).await,
                Workload::Ephemeral => ephemeral::list_until_gone(worker).await,
                Workload::Seats => seats::read_all(worker).await,
                Workload::Journal => journal::read_all(worker).await,
                Workload::Accounts => accounts::read_all(worker).await,
                // A new consumer reads what the peers have stored, where the others mostly got recent events.
                Workload::Courier => consumer::run(worker, courier::NOTES, Route::RustClient).await,
                Workload::Ticker => consumer::run(worker, ticker::TICKS, Route::RustClient).await,
                // These clients do their final reads before they finish.
                Workload::Trigger | Workload::Presence | Workload::Expiry => {}
            }
        }
        self.shared.recorder.take()
    }
}

/// Describes the clusters that the clients use.
///
/// # Errors
/// Fails if a component cannot be read.
pub fn clusters(target: &Target) -> Result<Vec<ClusterInfo>, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read_file =
        |path: &Path| std::fs::read(path).map(Bytes::from).map_err(|error| format!("{}: {error}", path.display()));
    let read = |path: &str| read_file(&root.join(path));
    let mut seats = target.seats.iter().map(|path| read_file(path)).collect::<Result<Vec<_>, _>>()?;
    if seats.is_empty() {
        seats = vec![read("guests/dist/seats.wasm")?, read("tests/components/seats-2.wasm")?];
    }
    let cluster = |name: &str, backend, other_backends| target.cluster(name, backend, other_backends);
    let (journal, other_journal) = journal::components().map_err(|error| format!("journal.wat: {error}"))?;
    Ok(vec![
        cluster("kv", read("guests/dist/kv.wasm")?, vec![]),
        cluster(counter::BUNDLED.cluster, read("guests/dist/counter.wasm")?, vec![]),
        // An upgrade would reset its count, so its other build refuses the state.
        cluster(
            counter::HIDDEN.cluster,
            read("tests/components/hidden.wasm")?,
            vec![read("tests/components/hidden-refusing.wasm")?],
        ),
        cluster("bank", read("tests/components/bank.wasm")?, vec![read("tests/components/bank-2.wasm")?]),
        cluster("seats", seats.remove(0), seats),
        cluster(expiry::CLUSTER, expiry::component().map_err(|error| format!("expiry.wat: {error}"))?, vec![]),
        cluster(journal::CLUSTER, journal, vec![other_journal]),
        // `courier-2` raises the version of a table, so no upgrade leads back from it.
        cluster(courier::CLUSTER, read("tests/components/courier.wasm")?, vec![]),
        cluster(ticker::CLUSTER, read("tests/components/ticker.wasm")?, vec![]),
        cluster(
            accounts::CLUSTER,
            read("tests/components/accounts.wasm")?,
            vec![read("tests/components/accounts-unknown.wasm")?],
        ),
    ])
}

impl Target {
    /// Describes a cluster on the first nodes.
    #[must_use]
    pub fn cluster(&self, name: &str, backend: Bytes, other_backends: Vec<Bytes>) -> ClusterInfo {
        let peers = self.peers(name).into_iter().take(MEMBERS).collect();
        ClusterInfo { name: name.to_owned(), peers, backend, other_backends }
    }

    /// Connects as an application does.
    async fn connect(&self) -> zraft::Result<zraft::Zraft> {
        let addresses: Vec<_> = self.addresses.iter().map(NodeAddr::as_str).collect();
        zraft::connect(addresses.join(","), Credentials::load(&self.tls)?).await
    }

    /// Returns the ID of the peer called `name` on each node.
    fn peers(&self, name: &str) -> Vec<PeerId> {
        self.addresses.iter().map(|node| PeerId::new(name, node.clone()).expect("the name is valid")).collect()
    }
}

/// Returns settings that take a snapshot every few seconds and keep little log, so that a peer needs a snapshot after a
/// short absence.
fn settings() -> Settings {
    Settings { max_log_count: MAX_LOG_COUNT, kept_log_count: 20, min_log_percent: 0, ..Settings::default() }
}

/// Clock faults can advance log time by weeks, which would end the cursors of consumers.
async fn keep_all_events(cluster: &ClusterAdmin) -> Result<(), String> {
    let retention = Setting::EventRetentionMs(ExtendedSettings::MAX_EVENT_RETENTION_MS);
    cluster.change_settings(&[retention], SETUP_TIMEOUT).await.map(drop).map_err(|error| error.to_string())
}

/// Creates a cluster.
///
/// # Errors
/// Fails if it cannot be created or elects no leader.
pub async fn create(admin: &Client, cluster: &ClusterInfo) -> Result<(), String> {
    let config = if cluster.name == "bank" { format!("{ACCOUNTS} {INITIAL_BALANCE}") } else { String::new() };
    let new = NewCluster {
        config: Bytes::from(config),
        settings: settings(),
        ..NewCluster::new(cluster.peers.clone(), cluster.backend.clone())
    };
    let created = admin.create(new).await.map_err(|error| error.to_string())?;
    created.leader.map(drop).ok_or_else(|| "it has no leader".to_owned())
}
