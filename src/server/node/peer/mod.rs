//! A peer, which is a cluster's member on this node, as the event loop sees it.
//!
//! [`HostedPeer`] holds the state. Each other file covers one subject:
//!
//! - `lifecycle`: the states of its machine, and the requests that each refuses.
//! - `peers`: all peers of the node, with their names. Changes of a peer's state and standing go through it.
//! - `status`: what `zraft status` shows about the peer, including the lag of its followers.
//! - `membership`: the cluster's members, and whether they may be changed; `membership_change` has the state of a
//!   change.
//! - `removal_check`: whose messages the peer accepts, and whether it is still a member; `directory` has the state.
//! - `location`: what clients and other nodes learn about the members.
//! - `components`: which components the peer needs.
//! - `contacts`: when the other members were last heard from.
//! - `metrics`: the peer's metrics, including the counters in `usage`.
//! - `log_holds`: backups that need the peer's log.
//! - `archive`: the leader's archiver, and how far it has come.
//! - `live_clients`: the clients of its live queries.
//! - `outside`: the feed of its streams, and the leader's sender.
//!
//! # The life of a peer
//!
//! A new peer is reserved, and then its files are created (`node/event_loop/state/creations.rs`). From then until its
//! removal, it belongs to `Peers` (`node/peer/peers`), whose transitions say what the node must publish again. Its
//! machine is `Starting`, `Loaded`, `Unloaded`, `Blocked` or `Stopped` (`node/peer/lifecycle.rs`), and status,
//! readiness and refusals are derived from that state. A peer is blocked while it lacks its component, its state, disk
//! space or memory. Building its machine clears all obstacles, but only a snapshot replaces a lost state. Apart from
//! its machine, a peer is either active or quiescent, and either a member or a leftover.

pub(super) mod archive;
pub(super) mod components;
pub(super) mod contacts;
pub(super) mod directory;
pub(super) mod lifecycle;
pub(super) mod live_clients;
pub(super) mod location;
pub(super) mod log_holds;
pub(super) mod membership;
pub(super) mod membership_change;
pub(super) mod metrics;
pub(super) mod outside;
pub(super) mod peers;
pub(super) mod removal_check;
pub(super) mod status;
pub(super) mod usage;

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::{oneshot, watch};

use crate::feature_level::FeatureLevel;
use crate::protocol::RequestError;
use crate::protocol::resources::Resource;
use crate::raft::WriteToken;
use crate::replica::Replica;
use crate::server::memory::leaks::LeakWatch;
use crate::server::node::messages::wire::PeerRecord;
use crate::server::node::peer::archive::PeerArchive;
use crate::server::node::peer::components::UsedComponents;
use crate::server::node::peer::contacts::Contacts;
use crate::server::node::peer::directory::PeerDirectory;
use crate::server::node::peer::lifecycle::{MachineState, Need, Transition};
use crate::server::node::peer::live_clients::LiveClients;
use crate::server::node::peer::log_holds::LogHolds;
use crate::server::node::peer::membership_change::MembershipChangeState;
use crate::server::node::peer::outside::PeerOutside;
use crate::server::node::peer::usage::PeerUsage;
use crate::server::workers::backend::serde_snapshots::defect::Defect;
use crate::server::workers::backend::trial::order::TrialResult;
use crate::server::workers::backend::trial::schedule::TrialSchedule;
use crate::server::workers::host::MachineHost;
use crate::server::workers::memory::MachineMemory;
use crate::server::workers::service::usage::SharedUsage;
use crate::store::StoredPeer;
use crate::types::{Digest, Incarnation, Index, LogPosition, PeerId};
use crate::wasm::Meter;

/// A peer that this node hosts.
pub(crate) struct HostedPeer {
    pub(crate) record: PeerRecord,
    pub(crate) replica: Replica,
    /// The component of the state that the machine was built from.
    pub(crate) base_component: Digest,
    pub(crate) used_components: UsedComponents,
    machine_state: MachineState,
    standing: Standing,
    /// Describes the problem while the replay of the peer's service contradicts the recorded hash chain.
    pub(crate) wrong_replay: Option<String>,
    /// It is logged once the peer turns out to run a service.
    pub(crate) unchecked_replay: Option<UncheckedReplay>,
    /// The log write that records a new snapshot. Older snapshots may be deleted once this write is durable and the
    /// machine has reached the snapshot.
    pub(crate) snapshot_write: Option<(WriteToken, LogPosition)>,
    /// Why the latest snapshot failed, if it did.
    pub(crate) snapshot_failure: Option<String>,
    /// Set if the snapshots of the peer's backend do not reproduce it.
    pub(crate) defect: Option<Defect>,
    /// Whether it runs a backend whose snapshots are exact.
    pub(crate) is_exact: bool,
    pub(in crate::server::node) leaks: LeakWatch<TrialResult>,
    pub(in crate::server::node) trials: TrialSchedule,
    /// The last write that is durable.
    pub(crate) durable_write: WriteToken,
    /// What the peer knows about the cluster's other peers in addition to its log.
    pub(crate) directory: PeerDirectory,
    has_caught_up: bool,
    /// Changes with the peer's location: the index of its configuration, and whether it is current.
    pub(crate) location_version: watch::Sender<(Index, bool)>,
    pub(crate) contacts: Contacts,
    /// The backups for which the peer keeps its log.
    pub(crate) log_holds: LogHolds,
    pub(crate) archive: PeerArchive,
    pub(crate) live_clients: LiveClients,
    pub(crate) outside: PeerOutside,
    /// The endpoints of the cluster's requests and pushes.
    pub(crate) endpoints: Vec<String>,
    /// The names of the secrets of its webhooks.
    pub(crate) webhooks: Vec<String>,
    /// The membership change that this peer performs as leader.
    pub(crate) membership_change: MembershipChangeState,
    /// The client that is waiting for a leadership transfer.
    pub(crate) leader_transfer: Option<WaitingTransfer>,
    /// What its published admission was derived from. `None` if that must be published again.
    pub(crate) admission_version: Option<AdmissionVersion>,
    pub(crate) memory: Arc<MachineMemory>,
    /// The size of the state, if the peer runs a service.
    pub(crate) state_usage: SharedUsage,
    /// How many messages and snapshots for this peer were refused because they belonged to another cluster or came from
    /// the wrong node.
    pub(crate) refused: u64,
    pub(crate) usage: PeerUsage,
}

/// The entries whose replay no recorded hash chain checks.
pub(crate) struct UncheckedReplay {
    pub(crate) from: Index,
    /// The engine of the last record, if it differs from this one.
    pub(crate) former_engine: Option<String>,
}

impl HostedPeer {
    pub(crate) fn new(
        record: PeerRecord,
        replica: Replica,
        base_component: Option<Digest>,
        gauges: MachineGauges,
    ) -> Self {
        let used_components = UsedComponents::new(base_component, replica.raft().snapshot_index());
        let base_component = base_component.unwrap_or(record.genesis.component);
        let MachineGauges { memory, state_usage, meter } = gauges;
        meter.set_restored_through(replica.raft().status().last.index.0);
        let directory = PeerDirectory::new(record.introduction.as_ref());

        Self {
            record,
            replica,
            base_component,
            used_components,
            machine_state: MachineState::Loaded,
            standing: Standing::Member,
            wrong_replay: None,
            unchecked_replay: None,
            snapshot_write: None,
            snapshot_failure: None,
            defect: None,
            is_exact: false,
            leaks: LeakWatch::default(),
            trials: TrialSchedule::default(),
            durable_write: WriteToken::default(),
            directory,
            has_caught_up: false,
            location_version: watch::Sender::default(),
            contacts: Contacts::default(),
            log_holds: LogHolds::default(),
            archive: PeerArchive::default(),
            live_clients: LiveClients::default(),
            outside: PeerOutside::default(),
            endpoints: Vec::new(),
            webhooks: Vec::new(),
            membership_change: MembershipChangeState::default(),
            leader_transfer: None,
            admission_version: None,
            memory,
            state_usage,
            refused: 0,
            usage: PeerUsage::new(meter),
        }
    }

    pub(crate) fn machine_state(&self) -> &MachineState {
        &self.machine_state
    }

    /// Records that the machine has got a job. No set of the node's peers depends on this transition.
    pub(crate) fn machine_used(&mut self) {
        self.machine_state.apply(Transition::Used);
    }

    /// Whether the peer has been a voter with all committed entries at some moment since the node started.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// Records that moment, from which the peer vouches for its location.
    pub(crate) fn mark_caught_up(&mut self) {
        assert!(!self.has_caught_up, "a peer catches up once");
        self.has_caught_up = true;
        self.announce_location();
    }

    /// Tells the replica whether a snapshot may replace its log.
    pub(crate) fn update_kept_log(&mut self) {
        self.replica.keep_log(self.defect.is_some_and(Defect::keeps_log) || self.trials.keeps_log());
    }

    /// Stops keeping the log for the first trial of the build.
    pub(crate) fn release_log_of_trial(&mut self) {
        if self.trials.keeps_log() {
            self.trials.release_log();
            self.update_kept_log();
        }
    }

    /// Whether the peer has not stopped.
    pub(crate) fn is_running(&self) -> bool {
        self.machine_state.stop_reason().is_none()
    }

    /// Fails if the state of the machine refuses a request.
    pub(crate) fn check_serves(&self, need: Need) -> Result<(), RequestError> {
        match self.machine_state.refusal(need) {
            Some(reason) => Err(RequestError::PeerStopped { reason: reason.to_owned() }),
            None => Ok(()),
        }
    }

    /// Whether the peer needs no ticks: its replica is quiescent, and no client is waiting for a change or transfer.
    pub(crate) fn is_quiescent(&self) -> bool {
        let has_waiting_client = self.leader_transfer.is_some() || self.membership_change.has_waiting_client();
        self.is_running() && !has_waiting_client && self.replica.is_quiescent()
    }

    /// What the cluster needs on the node of its leader.
    pub(crate) fn used_resources(&self) -> BTreeSet<Resource> {
        let target = self.replica.settings().extended.archive_target;
        let mut used = BTreeSet::from_iter(target.map(|name| Resource::ArchiveTarget(name.to_string())));
        used.extend(self.endpoints.iter().cloned().map(Resource::Endpoint));
        used.extend(self.webhooks.iter().cloned().map(Resource::Webhook));
        used
    }
}

/// Whether a peer is the leftover of a deleted cluster: see `event_loop::leftovers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Member,
    /// No record covers it, but a search has found a deletion, such as one by version 0.3.0. A leader would disprove that.
    Nameless,
    /// A record covers it.
    Isolated,
}

/// The measurements that a machine's host shares with the event loop.
#[derive(Default)]
pub(crate) struct MachineGauges {
    memory: Arc<MachineMemory>,
    state_usage: SharedUsage,
    meter: Arc<Meter>,
}

impl MachineGauges {
    pub(crate) fn of(host: &MachineHost) -> Self {
        Self { memory: host.memory(), state_usage: host.state_usage(), meter: host.meter() }
    }
}

/// The facts from which the admission of a peer is derived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct AdmissionVersion {
    pub(crate) component: Option<Digest>,
    /// The entry that set the access list.
    pub(crate) access_set_at: Index,
    pub(crate) level: FeatureLevel,
    pub(crate) is_replaying: bool,
}

/// A client that is waiting for a leadership transfer.
pub(crate) struct WaitingTransfer {
    pub(crate) to: PeerId,
    /// Whether the client has chosen that peer.
    pub(crate) is_named: bool,
    /// That peer, while the transfer waits for it to become as healthy as the leader.
    pub(crate) postponed: Option<Incarnation>,
    pub(crate) deadline_ms: u64,
    pub(crate) reply: oneshot::Sender<Result<PeerId, RequestError>>,
}

/// A peer as the node finds it on disk at startup.
pub(crate) struct RestoredPeer {
    pub(crate) stored: StoredPeer,
    pub(crate) record: PeerRecord,
    /// The component that wrote the peer's snapshot, or that its cluster was created with. `None` if the snapshot
    /// cannot be opened.
    pub(crate) base_component: Option<Digest>,
}

impl RestoredPeer {
    /// The components that the peer's files need.
    pub(crate) fn components(&self) -> impl Iterator<Item = Digest> + '_ {
        let upgrades = self.stored.restored.upgrades.iter().map(|(_, component)| *component);
        std::iter::once(self.record.genesis.component).chain(self.base_component).chain(upgrades)
    }

    /// Returns the newest time in the peer's log, if the cluster has members on other nodes that can confirm the time.
    pub(crate) fn comparable_time_ms(&self) -> Option<u64> {
        let restored = &self.stored.restored;
        let configuration = restored.configuration_at(restored.last)?;
        let mut members = configuration.voters.values().chain(configuration.learners.values());
        let has_other_nodes = members.any(|member| member.node() != self.record.peer.node());
        (has_other_nodes && restored.last_time_ms > 0).then_some(restored.last_time_ms)
    }
}
