//! The state of the event loop, and the peer lookups that the other files of the loop share.
//!
//! Each submodule owns one concern. Its type has private fields, takes events and the time, and returns actions. It
//! knows no replica, store or socket, so its tests need none. The loop gathers the facts, and carries the actions out.

pub(super) mod creations;
mod kept_components;
pub(super) mod leader_balancer;
pub(super) mod probes;
pub(super) mod readiness;
mod reservations;
pub(super) mod shutdown;
pub(super) mod waiting_clients;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, watch};

use crate::feature_level::FeatureLevel;
use crate::protocol::RequestError;
use crate::protocol::fleet::split_qualified;
use crate::protocol::resources::NodeResources;
use crate::raft;
use crate::raft::Write;
use crate::replica::{DiskTroubles, Now, SessionStreamId};
use crate::server::clocks::{Clocks, Times};
use crate::server::config::Isolation;
use crate::server::discovery::Discovery;
use crate::server::discovery::hints::Hints;
use crate::server::http::admissions::Admissions;
use crate::server::memory::MemoryGauge;
use crate::server::memory::policy::MemoryPolicy;
use crate::server::node::archiving::Archiving;
use crate::server::node::coordinator::Coordinator;
use crate::server::node::event_loop::liveness::Quiescence;
use crate::server::node::event_loop::state::creations::Creations;
use crate::server::node::event_loop::state::kept_components::KeptComponents;
use crate::server::node::event_loop::state::leader_balancer::LeaderBalancer;
use crate::server::node::event_loop::state::readiness::Readiness;
use crate::server::node::event_loop::state::shutdown::Shutdown;
use crate::server::node::event_loop::state::waiting_clients::WaitingClients;
use crate::server::node::hints::PeerFile;
use crate::server::node::messages::drain::ConnectionDrain;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::out_of_band::OutOfBandPings;
use crate::server::node::messages::session_events::SessionSender;
use crate::server::node::network::Network;
use crate::server::node::peer::lifecycle::{Need, Transition};
use crate::server::node::peer::peers::Peers;
use crate::server::node::peer::{HostedPeer, RestoredPeer};
use crate::server::node::safety::disk_latency::DiskWatch;
use crate::server::node::safety::disk_space::{DiskGauge, FullDisks};
use crate::server::node::safety::replay::ServiceRecord;
use crate::server::node::snapshot_transfer::SnapshotTransfers;
use crate::server::outbound::{Endpoints, SecretWatch};
use crate::server::store_histories::StoreHistories;
use crate::server::telemetry::architectures::Architectures;
use crate::server::telemetry::latencies::{Latencies, OpenRequests};
use crate::server::telemetry::recent::Recent;
use crate::server::telemetry::refusals::RefusalLog;
use crate::server::telemetry::request_trace::RequestTraces;
use crate::server::telemetry::threads::Threads;
use crate::server::workers::backend::serde_snapshots::defect::ChainRecord;
use crate::server::workers::backend::trial::schedule::{UnaskedTrials, Witness};
use crate::server::workers::components::ComponentRegistry;
use crate::server::workers::job::MachineJob;
use crate::server::workers::pool::{WorkerPool, WorkerThreads};
use crate::store::Store;
use crate::sys::clock::wall_clock_ms;
use crate::types::{Incarnation, NodeAddr};

/// The node's other parts and settings, which the event loop uses.
pub(in crate::server::node) struct Parts {
    pub(in crate::server::node) node: NodeAddr,
    pub(in crate::server::node) raft: raft::Config,
    pub(in crate::server::node) tick: Duration,
    /// Whether the event loop polls before it sleeps.
    pub(in crate::server::node) busy_poll: bool,
    /// How long a peer stays quiescent before its machine is unloaded; `None` for never.
    pub(in crate::server::node) drop_machines_after_ms: Option<u64>,
    /// A random number that is chosen once per process.
    pub(in crate::server::node) seed: u64,
    pub(in crate::server::node) store: Store,
    pub(in crate::server::node) disk_watch: DiskWatch,
    pub(in crate::server::node) workers: WorkerPool,
    pub(in crate::server::node) worker_threads: WorkerThreads,
    pub(in crate::server::node) registry: Arc<ComponentRegistry>,
    pub(in crate::server::node) isolation: Isolation,
    pub(in crate::server::node) memory: MemoryGauge,
    pub(in crate::server::node) disk_gauge: DiskGauge,
    pub(in crate::server::node) feature_level: FeatureLevel,
    pub(in crate::server::node) network: Network,
    pub(in crate::server::node) threads: Threads,
    pub(in crate::server::node) discovery: Discovery,
    /// Whether `zraft dev` still has clusters to create or upgrade.
    pub(in crate::server::node) is_deploying: Arc<AtomicBool>,
    /// Each new value is saved.
    pub(in crate::server::node) hints: watch::Sender<Hints>,
    pub(in crate::server::node) chains: PeerFile<ChainRecord>,
    pub(in crate::server::node) service_chains: PeerFile<ServiceRecord>,
    pub(in crate::server::node) witnesses: PeerFile<Witness>,
    pub(in crate::server::node) store_histories: StoreHistories,
    pub(in crate::server::node) snapshot_transfers: SnapshotTransfers,
    pub(in crate::server::node) coordinator: Coordinator,
    pub(in crate::server::node) archiving: Arc<Archiving>,
    pub(in crate::server::node) endpoints: Endpoints,
    pub(in crate::server::node) secret_watch: SecretWatch,
    pub(in crate::server::node) resources: NodeResources,
    pub(in crate::server::node) drain: ConnectionDrain,
    pub(in crate::server::node) refusal_log: RefusalLog,
    pub(in crate::server::node) latencies: Latencies,
    pub(in crate::server::node) recent: Recent,
    pub(in crate::server::node) events: LoopHandle,
}

/// The event loop: the one task that owns all replicas of a node.
pub(in crate::server::node) struct EventLoop {
    pub(super) parts: Parts,
    pub(super) peers: Peers,
    pub(super) deletion_changes: watch::Receiver<u64>,
    pub(super) admissions: Admissions,
    pub(super) creations: Creations,
    pub(super) kept_components: KeptComponents,
    pub(super) readiness: Readiness,
    pub(super) leader_balancer: LeaderBalancer,

    pub(super) waiting_clients: WaitingClients,
    pub(super) session_streams: HashMap<SessionStreamId, ServedSession>,
    pub(super) traces: RequestTraces,

    /// Peers that received input in this round, and so might have effects to carry out.
    pub(super) touched: BTreeSet<Incarnation>,
    /// Leaders that have sent entries only to a quorum. While this is not empty, a `LocalEvent::SendDeferred` is
    /// scheduled.
    pub(super) leaders_with_deferred: BTreeSet<Incarnation>,
    /// Store writes, submitted at the end of the round.
    pub(super) writes: Vec<(Incarnation, Write)>,
    /// Worker jobs, submitted at the end of the round.
    pub(super) jobs: Vec<(Incarnation, MachineJob)>,

    pub(super) quiescence: Quiescence,
    pub(super) full_disks: FullDisks,
    /// The disks of this node that are slow or hang.
    pub(super) slow_disks: DiskTroubles,
    pub(super) memory_policy: MemoryPolicy,
    /// The leaders that try to shed a leak, or wait for that hand-over.
    pub(super) shrinking: BTreeSet<Incarnation>,
    /// Allows one such trial at a time, since each takes a copy of a state.
    pub(super) leak_trial_slot: Arc<Semaphore>,
    pub(super) unasked_trials: UnaskedTrials,
    pub(super) architectures: Architectures,
    /// Set while the certificates on disk cannot be used.
    pub(super) certificate_warning: Option<String>,
    /// One for each node whose revocation lists differ from this one's.
    pub(super) list_warnings: Vec<String>,
    /// Set while the node shuts down.
    pub(super) shutdown: Option<Shutdown>,
    /// The origin of the monotonic clock.
    pub(super) started_at: Instant,
    pub(super) clocks: Clocks,
    /// The time at the beginning of this round.
    pub(super) round_times: Times,
    /// The beginning of this round in microseconds since `started_at`, for measuring latencies.
    pub(super) round_us: u64,
}

/// A session stream: the peer that serves it, and the channel to its client.
pub(super) struct ServedSession {
    pub(super) peer: Incarnation,
    pub(super) sender: SessionSender,
    pub(super) open: OpenRequests,
    pub(super) out_of_band: OutOfBandPings,
}

impl EventLoop {
    /// Creates the event loop, and hosts the peers that were found in the store.
    pub(in crate::server::node) fn new(parts: Parts, restored: Vec<RestoredPeer>) -> Self {
        let logged_ms = restored.iter().filter_map(RestoredPeer::comparable_time_ms).max();
        let start = Now { wall_ms: wall_clock_ms(), monotonic_ms: 0 };
        let clocks = Clocks::new(&parts.node, start, logged_ms);
        let mut event_loop = Self {
            quiescence: Quiescence::new(parts.seed, parts.drop_machines_after_ms),
            peers: Peers::new(restored.iter().map(|peer| peer.stored.incarnation), Instant::now()),
            creations: Creations::new(parts.node.clone()),
            kept_components: KeptComponents::new(restored.iter().flat_map(RestoredPeer::components).collect()),
            shrinking: BTreeSet::new(),
            leak_trial_slot: Arc::new(Semaphore::new(1)),
            unasked_trials: UnaskedTrials::new(),
            memory_policy: MemoryPolicy::new(match parts.isolation {
                Isolation::Separate => 3,
                Isolation::Shared => 2,
            }),
            deletion_changes: parts.coordinator.deletions.changes(),
            parts,
            readiness: Readiness::default(),
            admissions: Admissions::default(),
            leader_balancer: LeaderBalancer::default(),
            waiting_clients: WaitingClients::default(),
            session_streams: HashMap::new(),
            traces: RequestTraces::default(),
            touched: BTreeSet::new(),
            leaders_with_deferred: BTreeSet::new(),
            writes: Vec::new(),
            jobs: Vec::new(),
            full_disks: FullDisks::default(),
            slow_disks: DiskTroubles::default(),
            architectures: Architectures::default(),
            certificate_warning: None,
            list_warnings: Vec::new(),
            shutdown: None,
            started_at: Instant::now(),
            clocks,
            round_times: Times { compared: start, lone: start },
            round_us: 0,
        };
        event_loop.read_clocks();
        for RestoredPeer { stored, record, base_component } in restored {
            let incarnation = stored.incarnation;
            event_loop.host_peer(incarnation, record, stored.restored, base_component);
            if let Some(peer) = event_loop.peers.get_mut(&incarnation) {
                peer.replica.begin_roll_call();
                // Starting can take long: after an engine update, each component is recompiled.
                peer.replica.machine_starts();
            }
        }
        event_loop.greet_known_nodes();
        event_loop.learn_deletions();
        event_loop.publish_catalog();
        event_loop
    }

    /// The time at the beginning of this round. Reading the clocks for each event would cost more than handling some
    /// events.
    pub(super) fn now(&self) -> Now {
        self.round_times.compared
    }

    /// The time at the beginning of this round, as this peer's cluster sees it.
    pub(super) fn now_of(&self, peer: Incarnation) -> Now {
        let times = self.round_times;
        // The two rarely differ, and the lookup is not free.
        if times.lone.wall_ms == times.compared.wall_ms {
            return times.compared;
        }
        self.peers.get(&peer).map_or(times.compared, |peer| peer.now(times))
    }

    /// Returns the peer unless it has stopped, and schedules its effects for the end of the round.
    pub(super) fn running_peer(&mut self, incarnation: Incarnation) -> Option<&mut HostedPeer> {
        let peer = self.peers.get_running(&incarnation)?;
        self.touched.insert(incarnation);
        Some(peer)
    }

    /// Records what has happened to a peer's machine.
    pub(super) fn machine_changed(&mut self, incarnation: Incarnation, transition: Transition) {
        self.peers.machine_changed(incarnation, transition, Instant::now());
    }

    /// The peer that owns a name. A name with the ID of a cluster finds no peer of another.
    pub(super) fn incarnation_named(&self, name: &str) -> Option<Incarnation> {
        self.peers.holder_of(name).or_else(|| {
            let (name, cluster) = split_qualified(name);
            let peer = self.peers.holder_of(name)?;
            (Some(self.peers.get(&peer)?.cluster()) == cluster).then_some(peer)
        })
    }

    pub(super) fn peer_named(&mut self, name: &str) -> Result<(Incarnation, &mut HostedPeer), RequestError> {
        match self.incarnation_named(name).filter(|peer| self.peers.contains(peer)) {
            Some(incarnation) => Ok((incarnation, self.peers.get_mut(&incarnation).expect("the peer is hosted"))),
            None => Err(self.absence_error(name)),
        }
    }

    /// The peer with this name, if it leads its cluster.
    pub(super) fn leader_named(&mut self, name: &str) -> Result<(Incarnation, &mut HostedPeer), RequestError> {
        self.joining_redirect(name).map_or(Ok(()), Err)?;
        let (incarnation, peer) = self.peer_named(name)?;
        peer.check_serves(Need::Replica)?;
        if !peer.replica.raft().is_leader() {
            return Err(RequestError::NotLeader { leader: peer.replica.leader() });
        }
        Ok((incarnation, peer))
    }
}
