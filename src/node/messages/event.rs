//! The events that the event loop handles: from connections, the coordinator, the store, the machines and other
//! threads.
//!
//! This module imports no handler, so every sender of events can depend on it.

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::access::AccessList;
use crate::feature_level::FeatureLevel;
use crate::machine::{Caller, Command};
use crate::node::messages::plan::{
    BackupPlan, BeginUpgrade, CanaryPlan, MembershipChange, MembershipPlan, UpgradePlan,
};
use crate::node::messages::replies::ReplyTo;
use crate::node::messages::session_events::SessionSender;
use crate::node::messages::wire::{ClusterSpec, PeerFrame, RemovalCheckFrame};
use crate::node::telemetry::metrics::NodeMetrics;
use crate::node::telemetry::refusals::Refusal;
use crate::node::telemetry::request_trace::RequestTrace;
use crate::node::workers::canary::CanaryOrder;
use crate::node::workers::job::MachineEvent;
use crate::protocol::{
    ChangeMembers, MAX_REQUEST_TIMEOUT_MS, Membership, NodeReport, NodeStatus, PeerFailure, RequestError,
    SessionRequest, SessionStart, TimerPage,
};
use crate::raft::{Entry, Envelope, LogRead};
use crate::replica::SessionStreamId;
use crate::store::{Completion, SeenOpening, StoreError};
use crate::transport::Role;
use crate::types::{ClusterId, Digest, Incarnation, Index, NodeAddr, PeerId};

pub(in crate::node) use crate::node::workers::service::live_queries::LiveUpdate;

/// Events that may wait for the event loop. Senders of more wait.
pub(in crate::node) const MAX_EVENTS: usize = 4096;

/// An event for the event loop. Large variants are boxed where they are rare: events are copied several times.
pub(in crate::node) enum Event {
    // From clients.
    /// A client writes.
    Write {
        peer: String,
        client: Option<String>,
        /// Encoded as a log entry's data.
        command: Bytes,
        /// Whether it has a request ID.
        has_id: bool,
        timeout_ms: u64,
        trace: Option<Box<RequestTrace>>,
        reply: ReplyTo,
    },
    /// A client queries.
    Query { peer: String, client: Option<String>, request: Bytes, timeout_ms: u64, reply: ReplyTo },
    /// A client begins a live query. The reply is the first answer, with its index.
    FirstLive { peer: String, client: Option<String>, request: Bytes, timeout_ms: u64, reply: ReplyTo },
    /// Returns the component that a peer's machine runs, to a client who may read.
    Component { peer: String, client: Option<String>, reply: oneshot::Sender<Result<Digest, RequestError>> },
    /// A client is told the answer to a query whenever it differs from the one before. `known` is the answer that it has.
    /// If the channel is full, only the latest answer waits.
    ///
    /// The query ends when the receiver is dropped, and the channel when the peer cannot answer any more: another one may.
    /// If an error was the last update, the reason holds everywhere, or is a limit that it names.
    WatchLive {
        peer: String,
        caller: Caller,
        client: Option<String>,
        request: Bytes,
        known: Option<Bytes>,
        updates: mpsc::Sender<LiveUpdate>,
    },
    /// Returns a cluster's access list. If `client` is set, it must be an admin of the cluster.
    Access { peer: String, client: Option<String>, timeout_ms: u64, reply: ReplyTo },
    /// Replaces a cluster's access list.
    SetAccess { peer: String, set: SetAccess, timeout_ms: u64, reply: ReplyTo },
    /// Returns a cluster's settings. If `client` is set, it must be an admin of the cluster.
    Settings { peer: String, client: Option<String>, timeout_ms: u64, reply: ReplyTo },
    /// Returns timers of a service. If `client` is set, it must be an admin of the cluster.
    Timers { peer: String, client: Option<String>, page: Box<TimerPage>, timeout_ms: u64, reply: ReplyTo },
    /// Returns the signatures of a service's function. If `client` is set, it must have read access.
    Signatures { peer: String, client: Option<String>, function: String, timeout_ms: u64, reply: ReplyTo },
    /// Proposes an administrator's encoded command, if the cluster has the feature level for it.
    AdminWrite { peer: String, kind: AdminChange, command: Bytes, timeout_ms: u64, reply: ReplyTo },
    /// The requests that a client has sent at once. The quota of `server::quota` bounds them.
    Requests(Vec<Event>),
    /// A client opens or resumes a session on a new session stream.
    AttachSession {
        stream: SessionStreamId,
        peer: String,
        identity: String,
        start: SessionStart,
        sender: SessionSender,
    },
    /// A client's request on its session stream.
    SessionRequest { stream: SessionStreamId, request: SessionRequest, trace: Option<Box<RequestTrace>> },
    /// A client has sent an invalid request on its session stream, which ends.
    EndSessionStream { stream: SessionStreamId, error: RequestError },
    /// A session stream has ended.
    DetachSession { stream: SessionStreamId },
    /// Returns what `zraft status` shows.
    Status { reply: oneshot::Sender<NodeStatus> },
    /// Returns the warnings that `zraft status` shows beside it.
    Report { reply: oneshot::Sender<NodeReport> },
    /// Returns what monitoring is told.
    Metrics { reply: oneshot::Sender<NodeMetrics> },
    /// Returns the time that new entries get, which is not the system's if that is wrong.
    Time { reply: oneshot::Sender<u64> },

    // From other nodes.
    /// A message of another node's peer to one here.
    PeerMessage { from: NodeAddr, frame: Box<PeerFrame> },
    /// A question or an answer about whether a peer is still a member of its cluster.
    RemovalCheck { from: NodeAddr, frame: RemovalCheckFrame },
    /// Another node is alive. `process` identifies its process.
    NodeAlive { from: NodeAddr, process: u64, is_disk_full: bool },
    /// The time on another node's clock.
    Clock { node: NodeAddr, wall_ms: u64 },
    /// The process of another node has ended.
    ProcessEnded { node: NodeAddr },
    /// The architecture of another node's processor.
    Architecture { node: NodeAddr, name: String },
    /// Another node has connected to this one.
    Connected { node: NodeAddr },
    /// News about the history of a node's store.
    History(HistoryEvent),
    /// Asks whether the snapshot that belongs to this message may be received from the node that offers it.
    AuthorizeSnapshot {
        from: NodeAddr,
        cluster: ClusterId,
        envelope: Box<Envelope>,
        reply: oneshot::Sender<Result<(), Refusal>>,
    },

    // From the coordinator.
    /// Reserves the names of peers that are to be created here, or returns those that cannot be.
    ReservePeers { spec: Box<ClusterSpec>, reply: oneshot::Sender<Vec<PeerFailure>> },
    /// Creates the peers that were reserved under this ID.
    StartPeers { id: Incarnation, reply: oneshot::Sender<Result<(), String>> },
    /// Deletes peers, or what was reserved for them.
    DiscardPeers { peers: Vec<Incarnation>, reply: oneshot::Sender<()> },
    /// These peers run for election at once if they know no leader: all peers of a new cluster have started, or the
    /// process of a leader has ended.
    Campaign { peers: Vec<Incarnation> },
    /// Asks whether a new cluster has the highest feature level that all its members support. Its leader raises it.
    ReachCommonLevel { peer: Incarnation, reply: oneshot::Sender<bool> },
    /// Returns the members of a cluster.
    Members { peer: String, reply: oneshot::Sender<Result<Membership, RequestError>> },
    /// Asks whether a cluster's members may be changed.
    PlanMembership { peer: String, change: ChangeMembers, reply: oneshot::Sender<Result<MembershipPlan, RequestError>> },
    /// Changes a cluster's members as planned.
    ChangeMembership { change: Box<MembershipChange>, reply: oneshot::Sender<Result<(), RequestError>> },
    /// Asks which peers to discard when a cluster is deleted.
    PlanDeletion { peer: String, is_forced: bool, reply: oneshot::Sender<Result<ClusterSpec, RequestError>> },
    /// Transfers leadership, to the most suitable voter if `to` is none.
    TransferLeadership {
        peer: String,
        to: Option<PeerId>,
        timeout_ms: u64,
        reply: oneshot::Sender<Result<PeerId, RequestError>>,
    },
    /// An upgrade, or a component for one.
    Upgrade(Box<UpgradeEvent>),
    /// A canary.
    Canary(CanaryEvent),
    /// A backup.
    Backup(BackupEvent),

    // From this node's other threads.
    /// Writes are durable.
    Durable(Vec<Completion>),
    /// The disk has failed.
    StoreFailed(StoreError),
    /// The disk has become full, or has free space again.
    DiskFull(bool),
    /// Entries were read from the store.
    LogRead { incarnation: Incarnation, read: LogRead, entries: Result<Vec<Entry>, StoreError> },
    /// A machine has done a job.
    Machine { incarnation: Incarnation, event: Box<MachineEvent> },
    /// A snapshot transfer has ended, with success or without.
    SnapshotSent { from: Incarnation, to: Incarnation, ok: bool },
    /// Leaders send their deferred followers the entries that only a quorum has been sent.
    SendDeferred,
    /// Shuts the node down gracefully, or at once if it is shutting down already.
    Stop,
    /// Stops the node at once.
    StopNow,
}

impl Event {
    /// The event of a client's write, with a request ID if the client has chosen one.
    pub(in crate::node) fn write(
        identity: &Role,
        id: Option<String>,
        (peer, data, timeout_ms): (String, Bytes, u64),
        reply: ReplyTo,
    ) -> Self {
        let trace = RequestTrace::begin(identity, &peer, &data);
        let (client, timeout_ms) = (identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        let has_id = id.is_some();
        let command = match (id, client.clone()) {
            (Some(id), _) => Command::WriteOnce { identity: identity.to_string(), id, data }.encode(),
            (None, Some(client)) => Command::WriteBy { client, data }.encode(),
            (None, None) => Command::Write { data }.encode(),
        };
        Self::Write { peer, client, command, has_id, timeout_ms, trace, reply }
    }

    /// The event of a client's query.
    pub(in crate::node) fn query(
        identity: &Role,
        (peer, request, timeout_ms): (String, Bytes, u64),
        reply: ReplyTo,
    ) -> Self {
        let (client, timeout_ms) = (identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        Self::Query { peer, client, request, timeout_ms, reply }
    }
}

/// What an administrator's command changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum AdminChange {
    Settings,
    Timer,
}

impl AdminChange {
    /// The feature level that its command needs.
    pub(in crate::node) fn level(self) -> FeatureLevel {
        match self {
            Self::Settings => FeatureLevel::SETTINGS,
            Self::Timer => FeatureLevel::TIMER_RETRIES,
        }
    }
}

/// A new access list for a cluster.
pub(in crate::node) struct SetAccess {
    /// The client that sets it; none if an administrator does.
    pub(in crate::node) by: Option<String>,
    /// The entry that must have set the present list: compare and set.
    pub(in crate::node) expected: Index,
    pub(in crate::node) list: AccessList,
}

/// An event about an upgrade, or about a component for one.
pub(in crate::node) enum UpgradeEvent {
    /// Asks whether a cluster may be upgraded.
    Plan { peer: String, reply: oneshot::Sender<Result<UpgradePlan, RequestError>> },
    /// Begins an upgrade.
    Begin { begin: BeginUpgrade, reply: ReplyTo },
    /// A component is about to arrive. It is kept for a while though no peer runs it.
    Keep { component: Digest, reply: oneshot::Sender<()> },
    /// A component is here, compiled.
    Ready { component: Digest },
    /// No node could give the component that a peer waits for.
    NotFound { incarnation: Incarnation, component: Digest },
    /// The component of a received snapshot is here, so the peer can be given the snapshot's message.
    SnapshotUsable { from: NodeAddr, frame: PeerFrame, component: Digest },
}

/// An event about a canary.
pub(in crate::node) enum CanaryEvent {
    /// Asks whether a canary may run beside this peer.
    Plan { peer: String, reply: oneshot::Sender<Result<CanaryPlan, RequestError>> },
    /// Begins it.
    Begin { peer: String, order: CanaryOrder },
}

/// An event about a backup.
pub(in crate::node) enum BackupEvent {
    /// Checks that the client may administrate the cluster, or is an administrator if it is none. The reply comes once
    /// the peer's machine has applied all writes that were acknowledged before.
    Authorize { peer: String, client: Option<String>, timeout_ms: u64, reply: ReplyTo },
    /// Begins it.
    Begin { peer: String, reply: oneshot::Sender<Result<BackupPlan, RequestError>> },
}

/// An event about the history of a node's store: see `store_histories`.
pub(in crate::node) enum HistoryEvent {
    /// The files of another node lack an opening that was seen here, and it has to be told.
    Tell { node: NodeAddr, seen: SeenOpening },
    /// Another node claims to have seen an opening that this node's files lack.
    Outdated { by: NodeAddr, seen: SeenOpening },
    /// Another node has a new store.
    OtherBeganAnew { node: NodeAddr },
    /// A cluster that only this node has is about to get peers elsewhere. The reply comes once no older copy of these
    /// files can pass for them.
    BeforeGrowth { leader: Incarnation, reply: oneshot::Sender<Result<(), String>> },
    /// The history of this node's store has changed.
    Changed,
}
