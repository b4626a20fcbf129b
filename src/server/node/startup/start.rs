//! Starts a node, runs its event loop, and stops the threads afterwards.
//!
//! The order matters. The node binds its ports and then locks its directories before anything else, so a second process
//! with the same configuration changes nothing. It reads the store's history before it sends anything, since each
//! connection starts with it (`crate::server::store_histories`).

use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::feature_level::FeatureLevel;
use crate::machine::Factory;
use crate::raft;
use crate::server::config::options::NodeOptions;
use crate::server::config::{Config, Isolation, Listen};
use crate::server::deletions::Deletions;
use crate::server::discovery::Discovery;
use crate::server::discovery::hints::Hints;
use crate::server::fleet::{Fleet, FleetConfig};
use crate::server::http;
use crate::server::http::listener::server::HttpServer;
use crate::server::memory::MemoryGauge;
use crate::server::node::archiving::Archiving;
use crate::server::node::coordinator::Coordinator;
use crate::server::node::error::NodeError;
use crate::server::node::event_loop::Ended;
use crate::server::node::event_loop::state::{EventLoop, Parts};
use crate::server::node::hints;
use crate::server::node::messages::drain::ConnectionDrain;
use crate::server::node::messages::event::{Event, LocalEvent};
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::wire::PeerRecord;
use crate::server::node::network::Network;
use crate::server::node::peer::RestoredPeer;
use crate::server::node::rpc::Listener;
use crate::server::node::safety::disk_latency::DiskWatch;
use crate::server::node::safety::disk_space;
use crate::server::node::safety::replay::ServiceRecord;
use crate::server::node::safety::scrub;
use crate::server::node::snapshot_transfer::{SnapshotTransferParts, SnapshotTransferThread, SnapshotTransfers};
use crate::server::node::startup::certificates;
use crate::server::node::startup::store_events::StoreEvents;
use crate::server::node::startup::tunnels::{self, Neighbors};
use crate::server::node::timing::{ELECTION_TICKS, HEARTBEAT_TICKS, QUIESCE_TICKS};
use crate::server::outbound::SecretWatch;
use crate::server::store_histories::{StoreHistories, seeds};
use crate::server::telemetry::latencies::Latencies;
use crate::server::telemetry::recent::Recent;
use crate::server::telemetry::refusals::RefusalLog;
use crate::server::telemetry::threads::{BusyTime, Threads};
use crate::server::workers::backend::serde_snapshots::defect::ChainRecord;
use crate::server::workers::backend::trial::schedule::Witness;
use crate::server::workers::components::ComponentRegistry;
use crate::server::workers::pool::{WorkerPool, WorkerThreads};
use crate::store::{COMPILED_FOLDER, HintFile, RollbackDetector, Store, StoreError, StoreOptions, StoredPeer};
use crate::transport;
use crate::transport::{Endpoint, Limits, Runtimes, TransportError};
use crate::types::NodeAddr;
use crate::util::task;
use crate::wasm::{CompileLimits, Wasm, WasmError};

/// Interval between attempts to open the store when the disk is full at startup.
const DISK_FULL_RETRY: Duration = Duration::from_secs(1);

/// Starts the node's parts, runs its event loop, and stops the parts again.
pub(in crate::server::node) async fn run(
    mut config: Config,
    options: NodeOptions,
    runtimes: Runtimes,
    events: LoopHandle,
    inbox: mpsc::Receiver<Event>,
    ready: SyncSender<()>,
) -> Result<(), NodeError> {
    config.listen = Listen::Socket(bind(config.listen)?);
    config.snapshot_listener = Listen::Socket(bind(config.snapshot_listener)?);
    let http = http::start(&config, &runtimes.handshakes).map_err(NodeError::of_http)?;
    let tunnel_port = options.tunnel_listen.map(|address| tunnels::bind(address, &runtimes.handshakes)).transpose()?;
    let threads =
        Threads { runtimes: runtimes.clone(), event_loop: BusyTime::default(), log_writer: BusyTime::default() };
    let (store, peers) =
        open_store_with_retry(&config, &options, StoreEvents::new(events.clone(), threads.log_writer.clone())).await?;
    let (node, credentials) = (config.node.clone(), config.credentials.clone());
    let min_free_bytes = config.tuning.min_free_bytes;
    warn_of_targets(options.clone());
    options.warning(&node).inspect(|warning| tracing::warn!("{warning}"));
    options.endpoints.warnings().for_each(|warning| tracing::warn!("{warning}"));
    if let Some(tokens) = config.http.as_ref().and_then(|http| http.tokens.as_ref()) {
        tokens.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    }
    let hint_file = HintFile::in_dir(&config.log_dir);
    let hints = hints::open_discovery(hint_file.clone(), !peers.is_empty());
    let archiving = Archiving::new(options.archive_targets.clone(), store.clone(), min_free_bytes, events.clone());
    let (parts, endpoint, transfer_thread) =
        start_parts((config, &options), store, &peers, archiving, hints, threads, events.clone())?;
    let listener = Listener::new(
        parts.coordinator.clone(),
        transfer_thread.address.clone(),
        parts.drain.clone(),
        parts.store_histories.clone(),
        parts.refusal_log.clone(),
        parts.recent.clone(),
        parts.endpoints.clone(),
    );
    let fleet = parts.coordinator.fleet.clone();
    let polling = fleet.clone().map(Fleet::run);
    let saving_fleet = fleet.clone().map(|fleet| hints::save(hint_file.of_fleet(), fleet));
    let neighbors = Box::new(Neighbors { seeds: options.seed_nodes, fleet: fleet.clone(), events: events.clone() });
    let relaying = tunnel_port.map(|port| endpoint.serve_tunnels(port, node.clone(), neighbors)).transpose()?;
    let disk_watch = parts.disk_watch.clone();
    let memory = parts.memory.clone();
    let set_room = move |bytes| {
        // Clients of all versions place no peer on a node without room.
        let bytes = if disk_watch.hangs() || memory.is_full() { 0 } else { bytes };
        fleet.iter().for_each(|fleet| fleet.set_facts(|facts| facts.room_bytes = bytes));
    };
    let watching_disk = disk_space::watch(parts.store.clone(), parts.disk_gauge.clone(), set_room, events.clone());
    let (latencies, recent) = (parts.latencies.clone(), parts.recent.clone());
    let scrubbing = scrub::run(parts.store.snapshots(), parts.workers.clone());
    let probing_disks = parts.disk_watch.clone().start(events.clone())?;
    let maintaining_memory = parts.memory.clone().maintain();
    let watching_secrets = parts.secret_watch.clone().run(parts.endpoints.clone());
    let event_loop = EventLoop::new(parts, peers);
    if let Some(http) = &http {
        http.node_started(Arc::new(listener.clone()), &latencies);
    }
    let endpoints = [endpoint.clone(), transfer_thread.endpoint.clone()];
    let http_control = http.as_ref().map(HttpServer::control);
    // Like HTTP, tunnels stay off the thread of the event loop.
    let relaying = relaying.map(|relay| runtimes.handshakes.spawn(task::boxed(relay)));
    let tasks = [
        task::spawn(listener.run(runtimes)),
        task::spawn(watching_disk),
        task::spawn(probing_disks),
        task::spawn(scrubbing),
        task::spawn(watching_secrets),
        task::spawn(maintaining_memory),
        task::spawn(certificates::watch(endpoints, http_control, credentials, events)),
        task::spawn(recent.sample(latencies)),
    ];
    let optional_tasks = [polling.map(task::spawn), saving_fleet.map(task::spawn), relaying];
    let listening_on = endpoint.local_addr()?;
    tracing::info!(%node, %listening_on, snapshots_at = %transfer_thread.address, "the node is up");
    // The node runs even if the caller of `Node::start` is gone.
    let _ = ready.send(());
    let ended = event_loop.run(inbox).await;
    tasks.iter().chain(optional_tasks.iter().flatten()).for_each(JoinHandle::abort);
    transfer_thread.stop().await;
    if let Some(http) = http {
        http.stop().await;
    }
    log_end(&node, ended)
}

/// Starts everything that the event loop uses: the QUIC endpoints, the WebAssembly engine, and their threads.
fn start_parts(
    (config, options): (Config, &NodeOptions),
    store: Store,
    peers: &[RestoredPeer],
    archiving: Arc<Archiving>,
    hints: watch::Sender<Hints>,
    threads: Threads,
    events: LoopHandle,
) -> Result<(Parts, Endpoint, SnapshotTransferThread), NodeError> {
    let node = config.node.clone();
    let tuning = config.tuning;
    let wasm = open_wasm(&config, &config.log_dir.join(COMPILED_FOLDER), options.instance_cache_bytes)?;
    let Records { store_histories, chains, service_chains, witnesses, deletions, fleet_file } =
        open_records(&config, peers)?;
    let disk_watch = DiskWatch::new(config.log_dir.clone(), config.snapshot_dir.clone());
    let registry = open_registry(&config, wasm.with_shared_code(options.shared_code), &store, peers);

    let Transports { endpoint, snapshot_transfers, transfer_thread, refusal_log } =
        start_transports(config, &store, &threads.runtimes, &events)?;
    let (workers, worker_threads) = start_workers(tuning.guest_threads, events.clone())?;

    let other_seeds = options.seed_nodes.iter().filter(|seed| **seed != node).cloned().collect();
    let discovery = Discovery::new(node.clone(), other_seeds, options.ready_grace, hints.borrow().clone());
    let fleet = join_fleet(&node, options, tuning.feature_level, &endpoint, &deletions, &fleet_file)?;
    let memory = MemoryGauge::new(options.memory_limit_bytes);
    let coordinator = Coordinator::new(
        node.clone(),
        endpoint.clone(),
        events.clone(),
        Arc::clone(&registry),
        store.snapshots(),
        tuning.min_free_bytes,
        tuning.feature_level,
    )
    .with_memory(memory.clone())
    .with_deletions(deletions)
    .in_fleet(fleet);
    let network =
        Network::new(endpoint.clone(), threads.runtimes.network.clone(), store_histories.greeting(), events.clone());

    let parts = Parts {
        node,
        raft: raft_config(tuning.quiesce),
        busy_poll: tuning.busy_poll,
        drop_machines_after_ms: Some(tuning.drop_idle_after_ms).filter(|after_ms| *after_ms > 0),
        tick: Duration::from_millis(tuning.election_timeout_ms) / ELECTION_TICKS,
        seed: getrandom::u64()?,
        latencies: Latencies::new(store.sync_latencies(), workers.apply_latencies()),
        recent: Recent::default(),
        store,
        disk_watch,
        workers,
        worker_threads,
        registry,
        isolation: tuning.isolation,
        memory,
        disk_gauge: disk_space::DiskGauge::new(tuning.min_free_bytes),
        feature_level: tuning.feature_level,
        network,
        threads,
        discovery,
        is_deploying: Arc::clone(&options.is_deploying),
        hints,
        chains,
        service_chains,
        witnesses,
        store_histories,
        snapshot_transfers,
        coordinator,
        archiving,
        endpoints: options.endpoints.clone(),
        secret_watch: SecretWatch::default(),
        resources: options.resources(),
        drain: ConnectionDrain::new(),
        refusal_log,
        events,
    };
    Ok((parts, endpoint, transfer_thread))
}

/// What a node records in small files beside its log.
struct Records {
    store_histories: StoreHistories,
    chains: hints::PeerFile<ChainRecord>,
    service_chains: hints::PeerFile<ServiceRecord>,
    witnesses: hints::PeerFile<Witness>,
    deletions: Deletions,
    /// Only a node with `seed_nodes` reads it.
    fleet_file: HintFile,
}

fn open_records(config: &Config, peers: &[RestoredPeer]) -> Result<Records, NodeError> {
    let rollback_detector = RollbackDetector::open(&config.log_dir, !peers.is_empty(), seeds()?)?;
    let hint_file = HintFile::in_dir(&config.log_dir);
    let has_peer = |incarnation| peers.iter().any(|peer| peer.stored.incarnation == incarnation);
    Ok(Records {
        store_histories: StoreHistories::new(config.node.clone(), rollback_detector),
        chains: hints::PeerFile::of_backends(&hint_file),
        service_chains: hints::PeerFile::of_services(&hint_file),
        witnesses: hints::PeerFile::of_witnesses(&hint_file),
        deletions: hints::open_deletions(hint_file.of_deletions(), has_peer),
        fleet_file: hint_file.of_fleet(),
    })
}

/// The node's main QUIC endpoint, and the one for snapshots with its thread.
struct Transports {
    endpoint: Endpoint,
    snapshot_transfers: SnapshotTransfers,
    transfer_thread: SnapshotTransferThread,
    refusal_log: RefusalLog,
}

fn start_transports(
    config: Config,
    store: &Store,
    runtimes: &Runtimes,
    events: &LoopHandle,
) -> Result<Transports, NodeError> {
    let Config { node, listen, snapshot_listener, snapshot_advertised_addr, credentials, tuning, .. } = config;
    let limits =
        Limits { clients: tuning.max_connections, per_client: tuning.max_connections_per_client, ..Limits::default() };
    let endpoint = Endpoint::for_node(bind(listen)?, credentials.clone(), limits, runtimes.clone())?;

    let refusal_log = RefusalLog::new();
    let (snapshot_transfers, transfer_thread) = SnapshotTransfers::start(SnapshotTransferParts {
        node,
        listen: snapshot_listener,
        advertised: snapshot_advertised_addr,
        credentials,
        snapshots: store.snapshots(),
        refusal_log: refusal_log.clone(),
        events: events.clone(),
        min_free_bytes: tuning.min_free_bytes,
        bytes_per_second: tuning.snapshot_bytes_per_second,
    })?;
    Ok(Transports { endpoint, snapshot_transfers, transfer_thread, refusal_log })
}

/// Returns `None` if the node has no `seed_nodes`.
fn join_fleet(
    node: &NodeAddr,
    options: &NodeOptions,
    level: FeatureLevel,
    endpoint: &Endpoint,
    deletions: &Deletions,
    file: &HintFile,
) -> Result<Option<Fleet>, getrandom::Error> {
    if options.seed_nodes.is_empty() {
        return Ok(None);
    }
    let config = FleetConfig {
        node: node.clone(),
        seeds: options.seed_nodes.clone(),
        grace: options.ready_grace,
        zone: options.zone.clone(),
        level,
        deletions: deletions.clone(),
        resources: options.resources(),
    };
    Fleet::new(config, endpoint.clone(), hints::read_fleet(file)).map(Some)
}

fn start_workers(threads: usize, events: LoopHandle) -> std::io::Result<(WorkerPool, WorkerThreads)> {
    let sink = move |incarnation, event| {
        // Sending only fails if the event loop has ended.
        drop(events.blocking_send(LocalEvent::Machine { incarnation, event: Box::new(event) }));
    };
    WorkerPool::start(threads, Box::new(sink))
}

/// Logs why the node has stopped, and converts the reason into a result.
fn log_end(node: &NodeAddr, ended: Ended) -> Result<(), NodeError> {
    match ended {
        Ended::Stopped => {
            tracing::info!(%node, "the node has stopped");
            Ok(())
        }
        Ended::StoreFailed(error) => {
            tracing::error!(%node, %error, "the node has stopped: its disk failed");
            Err(error.into())
        }
    }
}

fn bind(listen: Listen) -> Result<UdpSocket, TransportError> {
    match listen {
        Listen::Address(address) => transport::bind(address),
        Listen::Socket(socket) => Ok(socket),
    }
}

/// Starts the engine, which caches compiled code in the directory `cache`, and checks that components can run here.
pub(in crate::server::node) fn open_wasm(
    config: &Config,
    cache: &Path,
    instance_cache_bytes: usize,
) -> Result<Wasm, WasmError> {
    let tuning = &config.tuning;
    let limits = CompileLimits { memory_bytes: tuning.compile_memory_bytes, deadline_ms: tuning.compile_deadline_ms };
    let wasm = Wasm::new(cache, config.compiler.clone(), limits)?.with_instance_cache_bytes(instance_cache_bytes);
    wasm.preflight(match tuning.isolation {
        // One instance applies entries, one answers queries, one writes snapshots.
        Isolation::Separate => 3,
        Isolation::Shared => 1,
    })?;
    let wasm = if tuning.rollback { wasm } else { wasm.without_rollback() };
    if let Err(reason) = wasm.check_rollback() {
        tracing::info!("each call of a service gets a fresh instance, which is slower than a rollback: {reason}");
    }
    Ok(wasm)
}

/// Opens the store. Retries while the disk is full, since there might be no supervisor to restart the node.
async fn open_store_with_retry(
    config: &Config,
    options: &NodeOptions,
    sink: StoreEvents,
) -> Result<(Store, Vec<RestoredPeer>), NodeError> {
    let mut is_logged = false;
    loop {
        match open_store(config, options.state_cache_bytes, sink.clone()) {
            Err(NodeError::Store(error @ StoreError::DiskFull { .. })) => {
                if !is_logged {
                    tracing::error!(%error, "the node cannot start on a full disk, and waits until there is room");
                    is_logged = true;
                }
                tokio::time::sleep(DISK_FULL_RETRY).await;
            }
            opened => return opened,
        }
    }
}

/// Opens the store, and reads the peers in it.
fn open_store(
    config: &Config,
    state_cache_bytes: usize,
    sink: StoreEvents,
) -> Result<(Store, Vec<RestoredPeer>), NodeError> {
    let Config { node, log_dir, snapshot_dir, tuning, .. } = config;
    let options = StoreOptions {
        log_dir: log_dir.clone(),
        snapshot_dir: snapshot_dir.clone(),
        node: node.clone(),
        cache_bytes: tuning.cache_bytes,
        max_segment_bytes: tuning.max_segment_size,
        snapshot_backup_count: if tuning.snapshot_backup { tuning.snapshot_backup_count } else { 0 },
    };
    let (store, stored) = Store::open(options, Box::new(sink))?;
    store.snapshots().set_state_cache_bytes(state_cache_bytes);
    let read = |stored: StoredPeer| {
        let unreadable =
            |source| NodeError::Record { incarnation: stored.incarnation, log_dir: log_dir.clone(), source };
        let record = PeerRecord::read(&stored).map_err(unreadable)?;
        // An upgrade might have replaced the component that the cluster was created with.
        let base_component = match &stored.restored.snapshot {
            // A snapshot that cannot be opened is reported later, when its machine is restored.
            Some(meta) => {
                let opened = store.snapshots().open(stored.incarnation, meta.position);
                opened.ok().map(|reader| reader.header().backend)
            }
            None => Some(record.genesis.component),
        };
        Ok(RestoredPeer { stored, record, base_component })
    };
    let peers = map_in_parallel(stored, read).into_iter().collect::<Result<_, NodeError>>()?;
    Ok((store, peers))
}

/// Opens the registry, and deletes the components that no peer runs. They can be left over from a cluster that was being
/// created or deleted when the node was killed.
fn open_registry(config: &Config, wasm: Wasm, store: &Store, peers: &[RestoredPeer]) -> Arc<ComponentRegistry> {
    let native = config.native.iter().map(|(digest, factory)| (*digest, Factory::Backend(Arc::clone(factory))));
    let registry = ComponentRegistry::new(wasm, store.components()).with_native(native.collect());

    let in_use =
        peers.iter().flat_map(RestoredPeer::components).chain(store.snapshots().archived_components()).collect();
    // If any peer's component is unknown, keep them all.
    let is_known = peers.iter().all(|peer| peer.base_component.is_some());
    if is_known && let Err(error) = registry.keep_only(&in_use) {
        tracing::warn!(%error, "could not delete components that no peer runs");
    }
    Arc::new(registry)
}

fn raft_config(quiesce: bool) -> raft::Config {
    let values = raft::ConfigValues {
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: HEARTBEAT_TICKS,
        quiesce_ticks: if quiesce { QUIESCE_TICKS } else { 0 },
        is_quorum_first: true,
        ..raft::ConfigValues::default()
    };
    raft::Config::new(values).expect("the constants are a valid configuration")
}

/// Maps the items in parallel, with one thread per CPU. The results keep the order of the items.
fn map_in_parallel<T: Send, R: Send>(items: Vec<T>, map: impl Fn(T) -> R + Sync) -> Vec<R> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let items_per_thread = items.len().div_ceil(threads).max(1);
    let (mut items, map) = (items.into_iter(), &map);
    std::thread::scope(|scope| {
        let mut running = Vec::new();
        loop {
            let part: Vec<T> = items.by_ref().take(items_per_thread).collect();
            if part.is_empty() {
                break;
            }
            running.push(scope.spawn(move || part.into_iter().map(map).collect::<Vec<R>>()));
        }
        let done = running.into_iter().map(|thread| thread.join());
        done.flat_map(|part| part.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Looks at the archive targets on a thread of its own, since an unreachable network file system blocks.
fn warn_of_targets(options: NodeOptions) {
    let look = move || options.target_warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    // Without the thread, archiving reports the problem when it first uses the target.
    let _ = std::thread::Builder::new().name("archive-targets".to_owned()).spawn(look);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_parallel_work_keep_their_order() {
        for count in [0, 1, 2, 7, 100] {
            let items: Vec<usize> = (0..count).collect();
            assert_eq!(map_in_parallel(items.clone(), |item| item), items);
        }
    }
}
