//! A peer, which is a cluster's member on this node, as the event loop sees it.
//!
//! [`HostedPeer`] holds the state. Each other file covers one subject:
//!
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

pub(super) mod archive;
pub(super) mod components;
pub(super) mod contacts;
pub(super) mod directory;
pub(super) mod live_clients;
pub(super) mod location;
pub(super) mod log_holds;
pub(super) mod membership;
pub(super) mod membership_change;
pub(super) mod metrics;
pub(super) mod outside;
pub(super) mod removal_check;
pub(super) mod status;
pub(super) mod usage;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::{oneshot, watch};

use crate::feature_level::FeatureLevel;
use crate::protocol::RequestError;
use crate::protocol::resources::Resource;
use crate::raft::WriteToken;
use crate::replica::Replica;
use crate::server::node::messages::wire::PeerRecord;
use crate::server::node::peer::archive::PeerArchive;
use crate::server::node::peer::contacts::Contacts;
use crate::server::node::peer::directory::PeerDirectory;
use crate::server::node::peer::live_clients::LiveClients;
use crate::server::node::peer::log_holds::LogHolds;
use crate::server::node::peer::membership_change::MembershipChangeState;
use crate::server::node::peer::outside::PeerOutside;
use crate::server::node::peer::usage::PeerUsage;
use crate::server::workers::backend::build::FirstQueryMachine;
use crate::server::workers::backend::reproducibility::defect::Defect;
use crate::server::workers::components::MissingComponent;
use crate::server::workers::service::usage::SharedUsage;
use crate::store::StoredPeer;
use crate::types::{Digest, Incarnation, Index, LogPosition, PeerId};

/// A peer that this node hosts.
pub(in crate::server::node) struct HostedPeer {
    pub(in crate::server::node) record: PeerRecord,
    pub(in crate::server::node) replica: Replica,
    /// The component of the state that the machine was built from.
    pub(in crate::server::node) base_component: Digest,
    /// The components that the machine has run since the node started, or is about to run.
    pub(in crate::server::node) used_components: BTreeSet<Digest>,
    /// Why the peer has stopped, if it has. A stopped peer does not participate in its cluster.
    pub(in crate::server::node) stopped: Option<String>,
    /// Set while the peer has no machine because a component is missing. It still stores entries and votes.
    pub(in crate::server::node) missing_component: Option<MissingComponent>,
    /// Describes the problem while the peer's state is missing or damaged on this node. The peer still
    /// stores entries and votes while it waits for the leader to send the state.
    pub(in crate::server::node) lost_state: Option<String>,
    /// Describes the problem while the replay of the peer's service contradicts the recorded hash chain.
    pub(in crate::server::node) wrong_replay: Option<String>,
    /// The first entry whose replay no recorded chain checks. It is logged once the peer turns out to run a service.
    pub(in crate::server::node) first_unrecorded: Option<Index>,
    /// Set while the peer has no machine because the disk is full. It still stores entries and votes.
    pub(in crate::server::node) lacks_space: Option<String>,
    /// Set while the peer has no machine because that does not fit into memory. It still stores entries and votes.
    pub(in crate::server::node) lacks_memory: Option<String>,
    /// The log write that records a new snapshot. Older snapshots may be deleted once this write is durable and the
    /// machine has reached the snapshot.
    pub(in crate::server::node) snapshot_write: Option<(WriteToken, LogPosition)>,
    /// Why the latest snapshot failed, if it did.
    pub(in crate::server::node) snapshot_failure: Option<String>,
    /// Set if the snapshots of the peer's backend do not reproduce it.
    pub(in crate::server::node) defect: Option<Defect>,
    /// The last write that is durable.
    pub(in crate::server::node) durable_write: WriteToken,
    /// What the peer knows about the cluster's other peers in addition to its log.
    pub(in crate::server::node) directory: PeerDirectory,
    /// Whether the peer has been a voter with all committed entries at some moment since the node started.
    pub(in crate::server::node) has_caught_up: bool,
    /// Changes with the peer's location: the index of its configuration, and whether it is current.
    pub(in crate::server::node) location_version: watch::Sender<(Index, bool)>,
    pub(in crate::server::node) contacts: Contacts,
    /// The backups for which the peer keeps its log.
    pub(in crate::server::node) log_holds: LogHolds,
    pub(in crate::server::node) archive: PeerArchive,
    pub(in crate::server::node) live_clients: LiveClients,
    pub(in crate::server::node) outside: PeerOutside,
    /// The endpoints of the cluster's requests and pushes.
    pub(in crate::server::node) endpoints: Vec<String>,
    /// The names of the secrets of its webhooks.
    pub(in crate::server::node) webhooks: Vec<String>,
    /// The membership change that this peer performs as leader.
    pub(in crate::server::node) membership_change: MembershipChangeState,
    /// The client that is waiting for a leadership transfer.
    pub(in crate::server::node) leader_transfer: Option<WaitingTransfer>,
    /// What its published admission was derived from. `None` if that must be published again.
    pub(in crate::server::node) admission_version: Option<AdmissionVersion>,
    /// Whether the machine is in memory, or is about to be.
    pub(in crate::server::node) has_machine: bool,
    /// The pending request to build a query machine alongside the main one. `None` once it is submitted or obsolete.
    pub(in crate::server::node) first_query_machine: Option<FirstQueryMachine>,
    /// The machine's memory usage, in bytes; zero if it is unloaded.
    pub(in crate::server::node) memory_bytes: Arc<AtomicU64>,
    /// The size of the state, if the peer runs a service.
    pub(in crate::server::node) state_usage: SharedUsage,
    /// How many messages and snapshots for this peer were refused because they belonged to another cluster or came from
    /// the wrong node.
    pub(in crate::server::node) refused: u64,
    pub(in crate::server::node) usage: PeerUsage,
}

impl HostedPeer {
    /// Whether the peer needs no ticks: its replica is quiescent, and no client is waiting for a change or transfer.
    pub(in crate::server::node) fn is_quiescent(&self) -> bool {
        let has_waiting_client = self.leader_transfer.is_some() || self.membership_change.has_waiting_client();
        self.stopped.is_none() && !has_waiting_client && self.replica.is_quiescent()
    }

    /// What the cluster needs on the node of its leader.
    pub(in crate::server::node) fn used_resources(&self) -> BTreeSet<Resource> {
        let target = self.replica.settings().extended.archive_target;
        let mut used = BTreeSet::from_iter(target.map(|name| Resource::ArchiveTarget(name.to_string())));
        used.extend(self.endpoints.iter().cloned().map(Resource::Endpoint));
        used.extend(self.webhooks.iter().cloned().map(Resource::Webhook));
        used
    }

    /// Takes the request for the first query machine if it will be needed: a client is reading from this peer, or there
    /// is no other peer to read from.
    pub(in crate::server::node) fn take_first_query_machine(&mut self) -> Option<FirstQueryMachine> {
        let raft = self.replica.raft();
        let is_needed = || self.replica.has_reads() || raft.configuration().members().len() <= 1;
        if self.first_query_machine.is_some() && is_needed() { self.first_query_machine.take() } else { None }
    }
}

/// The facts from which the admission of a peer is derived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::server::node) struct AdmissionVersion {
    pub(in crate::server::node) component: Option<Digest>,
    /// The entry that set the access list.
    pub(in crate::server::node) access_set_at: Index,
    pub(in crate::server::node) level: FeatureLevel,
    pub(in crate::server::node) is_replaying: bool,
}

/// A client that is waiting for a leadership transfer.
pub(in crate::server::node) struct WaitingTransfer {
    pub(in crate::server::node) to: PeerId,
    /// Whether the client has chosen that peer.
    pub(in crate::server::node) is_named: bool,
    /// That peer, while the transfer waits for it to become as healthy as the leader.
    pub(in crate::server::node) postponed: Option<Incarnation>,
    pub(in crate::server::node) deadline_ms: u64,
    pub(in crate::server::node) reply: oneshot::Sender<Result<PeerId, RequestError>>,
}

/// A peer as the node finds it on disk at startup.
pub(in crate::server::node) struct RestoredPeer {
    pub(in crate::server::node) stored: StoredPeer,
    pub(in crate::server::node) record: PeerRecord,
    /// The component that wrote the peer's snapshot, or that its cluster was created with. `None` if the snapshot
    /// cannot be opened.
    pub(in crate::server::node) base_component: Option<Digest>,
}

impl RestoredPeer {
    /// The components that the peer's files need.
    pub(in crate::server::node) fn components(&self) -> impl Iterator<Item = Digest> + '_ {
        let upgrades = self.stored.restored.upgrades.iter().map(|(_, component)| *component);
        std::iter::once(self.record.genesis.component).chain(self.base_component).chain(upgrades)
    }

    /// Returns the newest time in the peer's log, if the cluster has members on other nodes that can confirm the time.
    pub(in crate::server::node) fn comparable_time_ms(&self) -> Option<u64> {
        let restored = &self.stored.restored;
        let configuration = restored.configuration_at(restored.last)?;
        let mut members = configuration.voters.values().chain(configuration.learners.values());
        let has_other_nodes = members.any(|member| member.node() != self.record.peer.node());
        (has_other_nodes && restored.last_time_ms > 0).then_some(restored.last_time_ms)
    }
}
