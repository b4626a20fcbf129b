//! The events that the requests of clients become.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use crate::access::{AccessList, SharedClaims};
use crate::feature_level::FeatureLevel;
use crate::machine::{Caller, MachineView};
use crate::protocol::extension::SessionPing;
use crate::protocol::location::{Location, Survey, SurveyAnswer};
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{NodeReport, NodeStatus, RequestError, SessionStart, TimerPage};
use crate::replica::SessionStreamId;
use crate::server::feed::Feed;
use crate::server::http::admissions::Admissions;
use crate::server::node::messages::replies::ReplyTo;
use crate::server::node::messages::session_events::SessionSender;
use crate::server::outbound::SenderHandle;
use crate::server::telemetry::functions::MeteredPeer;
use crate::server::telemetry::metrics::NodeMetrics;
use crate::server::telemetry::request_trace::RequestTrace;
use crate::server::workers::service::live_queries::LiveUpdate;
use crate::types::{Digest, Index, NodeAddr};

pub(crate) enum ClientEvent {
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
        /// Whether it starts a live query, whose reply also has the index.
        is_live: bool,
        timeout_ms: u64,
        reply: ReplyTo,
    },
    /// Reads what the host maintains for a cluster. If `client` is set, it must have the access that the read needs.
    Read { peer: String, client: Option<String>, read: HostRead, timeout_ms: u64, reply: ReplyTo },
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
    /// Replaces a cluster's access list.
    SetAccess { peer: String, set: SetAccess, timeout_ms: u64, reply: ReplyTo },
    /// Proposes an administrator's encoded command, if the cluster has the feature level for it.
    AdminWrite { peer: String, kind: AdminChange, command: Bytes, timeout_ms: u64, reply: ReplyTo },
    /// Requests that a client sent together. `rpc::quota` bounds their number.
    Requests(Vec<Self>),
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
    /// Returns whether one of this node's clusters has a member on that node.
    SharesCluster { node: NodeAddr, reply: oneshot::Sender<bool> },
    /// Returns the time that new entries get. It differs from the system time if the system clock is wrong.
    Time { reply: oneshot::Sender<u64> },
}

/// A linearizable read that the component has no part in. It needs admin access, and a leader, unless it says otherwise.
pub(crate) enum HostRead {
    /// The access list.
    Access,
    Settings,
    /// Timers of a service.
    Timers(Box<TimerPage>),
    /// The signatures of a service's function. Read access is enough.
    Signatures(String),
    /// Any peer replies, once it has applied every entry that was committed before the request.
    Barrier,
}

/// What a feed is needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FeedUse {
    /// A read that has followed a read barrier.
    Read,
    /// A read without one, for which the peer must have caught up.
    Poll,
    /// Something that only the leader does.
    Leader,
}

/// The reply to [`ClientEvent::Feed`].
pub(crate) struct PeerFeed {
    /// The peer's name, without the ID of its cluster.
    pub(crate) name: String,
    pub(crate) feed: Arc<Feed>,
    pub(crate) sender: Option<SenderHandle>,
    pub(crate) is_quiescent: bool,
}

/// The reply to [`ClientEvent::Locate`].
pub(crate) type WatchedLocation = (Option<Location>, Option<watch::Receiver<(Index, bool)>>);

/// What an administrator's command changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdminChange {
    Settings(FeatureLevel),
    Timer,
    Data(FeatureLevel),
    Seed,
    /// A backend's hand-over.
    HandOver,
    Import,
    Outside,
    /// Comes from a client, so it needs admission.
    Webhook,
}

impl AdminChange {
    /// The feature level that its command needs.
    pub(crate) fn level(self) -> FeatureLevel {
        match self {
            Self::Settings(level) | Self::Data(level) => level,
            Self::Timer => FeatureLevel::TIMER_RETRIES,
            Self::Seed => FeatureLevel::SECRET_SEED,
            Self::HandOver => FeatureLevel::HAND_OVERS,
            Self::Import => FeatureLevel::CHECKED_IMPORTS,
            Self::Outside | Self::Webhook => FeatureLevel::EVENTS,
        }
    }
}

/// A new access list for a cluster.
pub(crate) struct SetAccess {
    /// The client that sets it, or `None` for an administrator.
    pub(crate) by: Option<String>,
    /// The index of the entry that set the current list, for compare-and-set.
    pub(crate) expected: Index,
    pub(crate) list: AccessList,
}
