//! The events that the event loop handles: from connections, the coordinator, the store, the machines and other
//! threads.
//!
//! This module imports no handler, so every sender of events can depend on it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use crate::access::{AccessList, SharedClaims};
use crate::client::survey::Findings;
use crate::feature_level::FeatureLevel;
use crate::machine::{Caller, Command, MachineView};
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::deletion::ArchiveReview;
use crate::protocol::extension::SessionPing;
use crate::protocol::location::{Location, Survey, SurveyAnswer};
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{
    ChangeMembers, MAX_REQUEST_TIMEOUT_MS, Membership, NodeReport, NodeStatus, PeerFailure, RequestError, SessionStart,
    TimerPage,
};
use crate::raft::{Entry, Envelope, LogRead};
use crate::replica::{DiskTroubles, SessionStreamId};
use crate::server::feed::{Feed, Inspection};
use crate::server::http::admissions::Admissions;
use crate::server::node::messages::plan::{
    ArchivePlan, ArchiveProgress, BackupPlan, BeginUpgrade, CanaryPlan, MembershipChange, MembershipPlan, TrimPlan,
    UpgradePlan,
};
use crate::server::node::messages::replies::ReplyTo;
use crate::server::node::messages::session_events::SessionSender;
use crate::server::node::messages::wire::{ClusterSpec, PeerFrame, RemovalCheckFrame};
use crate::server::outbound::SenderHandle;
use crate::server::telemetry::functions::MeteredPeer;
use crate::server::telemetry::metrics::NodeMetrics;
use crate::server::telemetry::refusals::Refusal;
use crate::server::telemetry::request_trace::RequestTrace;
use crate::server::workers::canary::CanaryOrder;
use crate::server::workers::job::MachineEvent;
use crate::store::{Completion, SeenOpening, StoreError};
use crate::transport::Role;
use crate::types::{ClusterId, Digest, Incarnation, Index, NodeAddr, PeerId, Term};

pub(in crate::server::node) use crate::server::workers::service::live_queries::LiveUpdate;

/// Capacity of the event loop's queue. Senders wait when it is full.
pub(in crate::server::node) const MAX_EVENTS: usize = 4096;

/// An event for the event loop. Variants that are large and rare are boxed, since events are copied several times.
pub(in crate::server::node) enum Event {
    // From clients.
    /// A client's write.
    Write {
        peer: String,
        client: Option<String>,
        /// Encoded as a log entry's data.
        command: Bytes,
        /// Whether it has a request ID.
        has_id: bool,
        /// Whether it has claims, or its caller is anonymous.
        needs_callers: bool,
        timeout_ms: u64,
        trace: Option<Box<RequestTrace>>,
        reply: ReplyTo,
    },
    /// A client's query.
    Query {
        peer: String,
        client: Option<String>,
        claims: SharedClaims,
        request: Bytes,
        timeout_ms: u64,
        reply: ReplyTo,
    },
    /// Starts a live query. The reply is the first result, with its index.
    FirstLive {
        peer: String,
        client: Option<String>,
        claims: SharedClaims,
        request: Bytes,
        timeout_ms: u64,
        reply: ReplyTo,
    },
    /// Returns the component that a peer's machine runs. If `client` is set, it must have read access.
    Component { peer: String, client: Option<String>, reply: oneshot::Sender<Result<Digest, RequestError>> },
    /// Returns a view of a peer's service, or `None` for a backend. Drops the sender if the peer has no machine.
    View { peer: String, reply: oneshot::Sender<Option<MachineView>> },
    /// Returns the feed of a peer. If `reader` is set, it must have read access.
    Feed {
        peer: String,
        reader: Option<String>,
        usage: FeedUse,
        reply: oneshot::Sender<Result<PeerFeed, RequestError>>,
    },
    /// Returns the meter of a peer, if the peer's own access list makes the client an admin.
    Meter { peer: String, client: Option<String>, reply: oneshot::Sender<Result<MeteredPeer, RequestError>> },
    /// Sends a client the result of a query whenever it changes. `known` is the result that the client already has.
    /// While the channel is full, only the latest result is kept.
    ///
    /// Dropping the receiver ends the query. The channel closes when this peer can no longer serve it, though another
    /// peer might. If the last update was a refusal, it either applies to every peer or names a limit that was reached.
    WatchLive {
        peer: String,
        caller: Caller,
        client: Option<String>,
        request: Bytes,
        known: LiveUpdate,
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
    /// Replies once a peer has applied every entry that was committed before this request.
    ReadBarrier { peer: String, timeout_ms: u64, reply: ReplyTo },
    /// Returns the signatures of a service's function. If `client` is set, it must have read access.
    Signatures { peer: String, client: Option<String>, function: String, timeout_ms: u64, reply: ReplyTo },
    /// Proposes an administrator's encoded command, if the cluster has the feature level for it.
    AdminWrite { peer: String, kind: AdminChange, command: Bytes, timeout_ms: u64, reply: ReplyTo },
    /// Requests that a client sent together. `rpc::quota` bounds their number.
    Requests(Vec<Event>),
    /// A client opens or resumes a session on a new session stream.
    AttachSession {
        stream: SessionStreamId,
        peer: String,
        identity: String,
        claims: SharedClaims,
        start: SessionStart,
        sender: SessionSender,
    },
    /// A client's request on its session stream.
    SessionRequest { stream: SessionStreamId, request: WireSessionRequest, trace: Option<Box<RequestTrace>> },
    /// A client's ping that bypasses its session stream. Returns how many triggers have fired on that stream.
    PingSession { ping: Box<SessionPing>, identity: String, reply: oneshot::Sender<u64> },
    /// The client of these session streams is sending a backlog, so it is alive although their pings do not arrive.
    RenewSessions { streams: Vec<SessionStreamId> },
    /// Ends a session stream because its client sent an invalid request.
    EndSessionStream { stream: SessionStreamId, error: RequestError },
    /// A session stream has ended.
    DetachSession { stream: SessionStreamId },
    /// Returns the table in which the event loop publishes how its peers admit HTTP callers.
    Admissions { reply: oneshot::Sender<Admissions> },
    /// Returns what `zraft status` shows.
    Status { reply: oneshot::Sender<NodeStatus> },
    /// Returns the warnings that `zraft status` shows.
    Report { reply: oneshot::Sender<NodeReport> },
    /// Returns the node's metrics.
    Metrics { reply: oneshot::Sender<NodeMetrics> },
    /// Returns where the cluster of a name is and, if its peer is here, a receiver that reports when that changes.
    Locate { peer: String, reply: oneshot::Sender<WatchedLocation> },
    /// Returns what this node knows about some clusters.
    Survey { survey: Box<Survey>, reply: oneshot::Sender<SurveyAnswer> },
    /// Returns the time that new entries get. It differs from the system time if the system clock is wrong.
    Time { reply: oneshot::Sender<u64> },

    // From other nodes.
    /// A message from a peer on another node to a local peer.
    PeerMessage { from: NodeAddr, frame: Box<PeerFrame> },
    /// A request or reply about whether a peer is still a member of its cluster.
    RemovalCheck { from: NodeAddr, frame: RemovalCheckFrame },
    /// Another node is alive. `process` identifies its process.
    NodeAlive { from: NodeAddr, process: u64, is_disk_full: bool },
    /// The time on another node's clock.
    Clock { node: NodeAddr, wall_ms: u64 },
    /// The process of another node has ended.
    ProcessEnded { node: NodeAddr },
    /// The CPU architecture of another node.
    Architecture { node: NodeAddr, name: String },
    /// Another node has connected to this one.
    Connected { node: NodeAddr },
    /// An event about the history of a node's store.
    History(HistoryEvent),
    /// Asks whether the snapshot that belongs to this message may be received from the node that offers it.
    AuthorizeSnapshot {
        from: NodeAddr,
        cluster: ClusterId,
        envelope: Box<Envelope>,
        reply: oneshot::Sender<Result<(), Refusal>>,
    },

    // From the coordinator.
    /// Reserves the names of peers to be created on this node. Returns the peers that cannot be created.
    ReservePeers { spec: Box<ClusterSpec>, reply: oneshot::Sender<Vec<PeerFailure>> },
    /// Creates the peers that were reserved under this ID.
    StartPeers { id: Incarnation, reply: oneshot::Sender<Result<(), String>> },
    /// A forced deletion has removed a peer, but spared its cluster.
    ClusterContinues(Box<Location>),
    /// The other nodes have answered a survey.
    Surveyed(Box<Surveyed>),
    /// Deletes peers, or their reservations. The reply is sent once that is durable.
    DiscardPeers { peers: Vec<Incarnation>, reply: oneshot::Sender<()> },
    /// Makes these peers campaign immediately if they know no leader. Sent when all peers of a new cluster have
    /// started, or when a leader's process has exited.
    Campaign { peers: Vec<Incarnation> },
    /// Asks whether a new cluster has reached the highest feature level that all its members support. Its leader raises
    /// the level.
    ReachCommonLevel { peer: Incarnation, reply: oneshot::Sender<bool> },
    /// Returns the members of a cluster.
    Members { peer: String, reply: oneshot::Sender<Result<Membership, RequestError>> },
    /// Asks whether a cluster's members may be changed.
    PlanMembership { peer: String, change: ChangeMembers, reply: oneshot::Sender<Result<MembershipPlan, RequestError>> },
    /// Changes a cluster's members as planned.
    ChangeMembership { change: Box<MembershipChange>, reply: oneshot::Sender<Result<(), RequestError>> },
    /// Asks for the leftovers of deleted clusters that had this name.
    Leftovers { peer: String, reply: oneshot::Sender<Vec<Location>> },
    /// The nodes that this one has asked at its start have answered, or had their time.
    DeletionsLearned,
    /// Asks which peers to discard when a cluster is deleted.
    PlanDeletion { peer: String, is_forced: bool, reply: oneshot::Sender<Result<ClusterSpec, RequestError>> },
    /// Transfers leadership to `to`, or else to the most suitable voter.
    TransferLeadership {
        peer: String,
        to: Option<PeerId>,
        timeout_ms: u64,
        reply: oneshot::Sender<Result<PeerId, RequestError>>,
    },
    /// Keeps the fleet from moving a leader in its current term.
    PinLeader { peer: String, reply: oneshot::Sender<bool> },
    /// An upgrade, or a component for one.
    Upgrade(Box<UpgradeEvent>),
    /// A canary.
    Canary(CanaryEvent),
    /// A backup.
    Backup(BackupEvent),
    /// An event about an archive.
    Archive(Box<ArchiveEvent>),
    /// A step of an erasure.
    Erasure(Box<ErasureEvent>),

    // From this node's other threads.
    /// Writes are durable.
    Durable(Vec<Completion>),
    /// The snapshots of a removed peer are gone, or will be once their disk answers.
    FilesRemoved(Incarnation),
    /// The disk has failed.
    StoreFailed(StoreError),
    /// The disk has become full, or has free space again.
    DiskFull(bool),
    /// A disk has become slow, hangs, or has recovered.
    DiskLatency(DiskTroubles),
    /// Why the certificates on disk were rejected, or `None` once they are usable again.
    CertificateWarning(Option<String>),
    /// Entries were read from the store.
    LogRead { incarnation: Incarnation, read: LogRead, entries: Result<Vec<Entry>, StoreError> },
    /// An event from a peer's machine.
    Machine { incarnation: Incarnation, event: Box<MachineEvent> },
    /// A snapshot transfer has succeeded or failed.
    SnapshotSent { from: Incarnation, to: Incarnation, ok: bool },
    /// Makes leaders send their deferred followers the entries that only a quorum has received so far.
    SendDeferred,
    /// Shuts the node down gracefully, or immediately if it is already shutting down.
    Stop,
    /// Stops the node immediately.
    StopNow,
}

impl Event {
    /// Builds the event for a client's write, with the client's request ID if it has one.
    pub(in crate::server::node) fn write(
        (identity, claims): (&Role, &SharedClaims),
        id: Option<String>,
        (peer, data, timeout_ms): (String, Bytes, u64),
        reply: ReplyTo,
    ) -> Self {
        let trace = RequestTrace::begin(identity, &peer, &data);
        let (client, timeout_ms) = (identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        let has_id = id.is_some();
        let command = match (id, client.clone()) {
            (Some(id), _) => Command::WriteOnce { identity: identity.to_string(), id, data },
            (None, Some(client)) => Command::WriteBy { client, data },
            (None, None) => Command::Write { data },
        };
        let command = command.with_claims(claims).encode();
        let needs_callers = claims.get().is_some() || identity.is_anonymous();
        Self::Write { peer, client, command, has_id, needs_callers, timeout_ms, trace, reply }
    }

    /// Builds the event for a client's query.
    pub(in crate::server::node) fn query(
        (identity, claims): (&Role, &SharedClaims),
        (peer, request, timeout_ms): (String, Bytes, u64),
        reply: ReplyTo,
    ) -> Self {
        let (client, timeout_ms) = (identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        Self::Query { peer, client, claims: claims.clone(), request, timeout_ms, reply }
    }
}

/// What a feed is needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::server::node) enum FeedUse {
    /// A read that has followed a read barrier.
    Read,
    /// A read without one, for which the peer must have caught up.
    Poll,
    /// Something that only the leader does.
    Leader,
}

/// The reply to [`Event::Feed`].
pub(in crate::server::node) struct PeerFeed {
    /// The peer's name, without the ID of its cluster.
    pub(in crate::server::node) name: String,
    pub(in crate::server::node) feed: Arc<Feed>,
    pub(in crate::server::node) sender: Option<SenderHandle>,
    pub(in crate::server::node) is_quiescent: bool,
}

/// The reply to [`Event::Locate`].
pub(in crate::server::node) type WatchedLocation = (Option<Location>, Option<watch::Receiver<(Index, bool)>>);

/// A survey of the other nodes, and its result.
pub(in crate::server::node) struct Surveyed {
    pub(in crate::server::node) survey: Survey,
    pub(in crate::server::node) findings: Findings,
}

/// What an administrator's command changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::server::node) enum AdminChange {
    Settings(FeatureLevel),
    Timer,
    Data(FeatureLevel),
    Seed,
    Import,
    Outside,
    /// Comes from a client, so it needs admission.
    Webhook,
}

impl AdminChange {
    /// The feature level that its command needs.
    pub(in crate::server::node) fn level(self) -> FeatureLevel {
        match self {
            Self::Settings(level) | Self::Data(level) => level,
            Self::Timer => FeatureLevel::TIMER_RETRIES,
            Self::Seed => FeatureLevel::SECRET_SEED,
            Self::Import => FeatureLevel::CHECKED_IMPORTS,
            Self::Outside | Self::Webhook => FeatureLevel::EVENTS,
        }
    }
}

/// A new access list for a cluster.
pub(in crate::server::node) struct SetAccess {
    /// The client that sets it, or `None` for an administrator.
    pub(in crate::server::node) by: Option<String>,
    /// The index of the entry that set the current list, for compare-and-set.
    pub(in crate::server::node) expected: Index,
    pub(in crate::server::node) list: AccessList,
}

/// An event about an upgrade, or about a component for one.
pub(in crate::server::node) enum UpgradeEvent {
    /// Asks whether a cluster may be upgraded.
    Plan { peer: String, reply: oneshot::Sender<Result<UpgradePlan, RequestError>> },
    /// Begins an upgrade.
    Begin { begin: BeginUpgrade, reply: ReplyTo },
    /// Reserves a component that is about to arrive, so that it is kept for a while even though no peer runs it.
    Keep { component: Digest, reply: oneshot::Sender<()> },
    /// A component is stored and compiled.
    Ready { component: Digest },
    /// No node could provide the component that a peer is waiting for.
    NotFound { incarnation: Incarnation, component: Digest },
    /// The component of a received snapshot is available, so the snapshot's message can be delivered.
    SnapshotUsable { from: NodeAddr, frame: PeerFrame, component: Digest },
}

/// An event about a canary.
pub(in crate::server::node) enum CanaryEvent {
    /// Asks whether a canary may run alongside this peer.
    Plan { peer: String, reply: oneshot::Sender<Result<CanaryPlan, RequestError>> },
    /// Starts the canary.
    Begin { peer: String, order: CanaryOrder },
}

/// An event about the archive of a cluster.
pub(in crate::server::node) enum ArchiveEvent {
    /// A leader's archiver asks what it can upload. It gets no reply if it is no longer that peer's.
    Plan { peer: Incarnation, term: Term, reply: oneshot::Sender<Result<ArchivePlan, String>> },
    /// It has uploaded a segment, or has failed to.
    Progress { peer: Incarnation, term: Term, progress: Result<ArchiveProgress, String> },
    /// The leader on another node has archived the entries up to `index`.
    Archived { from: NodeAddr, to: Incarnation, index: Index },
    /// A cluster was deleted. The reply has the problems.
    Deleted { review: ArchiveReview, reply: oneshot::Sender<Vec<String>> },
    /// An authorized request. The work for it ends when the receiver of the reply is dropped.
    Request { peer: String, request: ArchiveRequest, reply: oneshot::Sender<Result<ArchiveAnswer, RequestError>> },
}

/// A step of an erasure.
pub(in crate::server::node) enum ErasureEvent {
    /// Looks at a peer's machine. The inspection is dropped if there is none.
    Inspect { peer: String, inspection: Inspection },
    /// Has a peer discard what precedes `index`. If `client` is set, it must be an admin of the cluster.
    Trim { peer: String, client: Option<String>, index: Index, reply: oneshot::Sender<Result<TrimPlan, RequestError>> },
}

/// An event about a backup.
pub(in crate::server::node) enum BackupEvent {
    /// Checks that the client may administer the cluster; `None` stands for an administrator. The reply is sent once
    /// the peer's machine has applied every write that was acknowledged earlier.
    Authorize { peer: String, client: Option<String>, timeout_ms: u64, reply: ReplyTo },
    /// Starts the backup.
    Begin { peer: String, reply: oneshot::Sender<Result<BackupPlan, RequestError>> },
}

/// An event about the history of a node's store: see `crate::server::store_histories`.
pub(in crate::server::node) enum HistoryEvent {
    /// Another node's files lack an opening that this node has seen, and that node must be notified.
    Tell { node: NodeAddr, seen: SeenOpening },
    /// Another node claims to have seen an opening that this node's files lack.
    Outdated { by: NodeAddr, seen: SeenOpening },
    /// Another node has a new store.
    OtherBeganAnew { node: NodeAddr },
    /// A single-node cluster is about to get peers on other nodes. The reply is sent once no older copy of this node's
    /// files can be mistaken for the current ones.
    BeforeGrowth { leader: Incarnation, reply: oneshot::Sender<Result<(), String>> },
    /// The history of this node's store has changed.
    Changed,
}
