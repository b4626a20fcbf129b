//! The requests of clients, and the replies of nodes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    CanaryReport, ChangeMembers, DataPart, DataRead, DataWrite, LogCursor, LogPage, LogScope, Membership, NodeStatus,
    RequestError, RunCanary, SessionStart, TimerAction, TimerInfo, TimerPage, UpgradeCluster,
};
#[cfg(doc)]
use super::{
    DataWritten, MAX_COMPONENT_BYTES, MAX_CONFIG_BYTES, MAX_DATA_BYTES, MAX_REQUEST_ID_BYTES, MAX_REQUEST_TIMEOUT_MS,
    MultiplexedRequest, NodeReport, REQUEST_ID_MIN_KEPT_MS, SessionEvent, SessionRequest,
};
use crate::access::{AccessControl, AccessList, Claims};
use crate::codec;
#[cfg(doc)]
use crate::settings::ExtendedSettings;
use crate::settings::{Setting, Settings};
use crate::types::{ClusterId, Digest, Index, PeerId};

/// A client's request to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Replicates and applies a command. Only the leader accepts it; another peer answers [`RequestError::NotLeader`].
    Write {
        /// The peer's name on the node.
        peer: String,
        /// The command for the backend, at most [`MAX_DATA_BYTES`].
        #[serde(with = "codec::shared")]
        data: Bytes,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Reads linearizably. Every peer accepts it.
    Query {
        /// The peer's name on the node.
        peer: String,
        /// The query for the backend, at most [`MAX_DATA_BYTES`].
        #[serde(with = "codec::shared")]
        request: Bytes,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Asks for the state of the node and its peers.
    Status,
    /// Opens or resumes a session. From here on, the request's number on the multiplexed stream carries
    /// [`SessionRequest`]s and [`SessionEvent`]s. Only the leader accepts it.
    Session {
        /// The peer's name on the node.
        peer: String,
        /// The session to open or to resume.
        start: SessionStart,
    },
    /// Creates a cluster. The component's bytes follow on the stream.
    Create(CreateCluster),
    /// Asks for the cluster's peers. Only the leader answers; another peer answers [`RequestError::NotLeader`].
    Members {
        /// The peer's name on the node.
        peer: String,
    },
    /// Changes the cluster's peers. Only the leader accepts it; another peer answers [`RequestError::NotLeader`].
    ChangeMembers {
        /// The peer's name on the node.
        peer: String,
        /// The expected peers and the new ones.
        change: ChangeMembers,
        /// Time to wait for the change to complete, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`]. A change that
        /// has begun continues after that.
        timeout_ms: u64,
    },
    /// Asks for the cluster's access list. Only the leader answers; another peer answers [`RequestError::NotLeader`].
    Access {
        /// The peer's name on the node.
        peer: String,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Replaces the cluster's access list. Only the leader accepts it; another peer answers
    /// [`RequestError::NotLeader`].
    SetAccess {
        /// The peer's name on the node.
        peer: String,
        /// The index of the entry that set the current list, or zero if none did. If another entry has set it, nothing
        /// changes.
        expected: Index,
        /// The new list.
        list: AccessList,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Deletes the cluster with all its data. Unless `is_forced` is set, only the leader accepts it; another peer
    /// answers [`RequestError::NotLeader`].
    Delete {
        /// The peer's name on the node.
        peer: String,
        /// Whether any peer accepts the request, even while some nodes are unreachable. The peer deletes the replicas
        /// of all members that it can reach. If it is no member itself, only that peer is deleted.
        is_forced: bool,
    },
    /// Transfers leadership. Only the leader accepts it; another peer answers [`RequestError::NotLeader`].
    Transfer {
        /// The peer's name on the node.
        peer: String,
        /// The new leader. The default is the voter on another node whose log is most up to date.
        to: Option<PeerId>,
        /// Time to wait for the new leader, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Upgrades the cluster to another backend. The component's bytes follow on the stream. Only the leader accepts it;
    /// another peer answers [`RequestError::NotLeader`].
    Upgrade {
        /// The peer's name on the node.
        peer: String,
        /// The new backend.
        upgrade: UpgradeCluster,
        /// Time to wait for the upgrade once the nodes have received the component, in milliseconds, at most an
        /// hour. Nodes before 0.5.0 wait for at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Runs another backend as a canary beside this peer's own and compares their results. The peer must be a follower,
    /// or its cluster's only peer. The component's bytes follow on the stream. The canary ends early if the client
    /// closes the stream.
    Canary {
        /// The peer's name on the node.
        peer: String,
        /// The backend to run, and for how long.
        canary: RunCanary,
    },
    /// Turns the stream into a multiplexed one: from here on it carries numbered [`MultiplexedRequest`]s and their
    /// answers.
    Numbered,
    /// Asks for a [`NodeReport`], which supplements [`NodeStatus`]. Nodes of earlier versions answer
    /// [`RequestError::Invalid`].
    Report,
    /// Like [`Self::Write`], with a request ID. If the same client retries with the same ID within the cluster's
    /// [`request_id_ttl_ms`](ExtendedSettings::request_id_ttl_ms), it gets the first reply, and nothing runs again. If
    /// there are too many IDs, only [`REQUEST_ID_MIN_KEPT_MS`] is guaranteed. Nodes of earlier versions answer
    /// [`RequestError::Invalid`].
    WriteOnce {
        /// The peer's name on the node.
        peer: String,
        /// Chosen by the client for this write, from 1 to [`MAX_REQUEST_ID_BYTES`] bytes.
        id: String,
        /// The command for the backend, at most [`MAX_DATA_BYTES`].
        #[serde(with = "codec::shared")]
        data: Bytes,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Asks for a backup of the cluster that includes every previously acknowledged write. Any peer can take one. Nodes
    /// of earlier versions answer [`RequestError::Invalid`].
    Backup {
        /// The peer's name on the node.
        peer: String,
        /// Time after which the node answers with an error if the backup has not begun, in milliseconds, at most
        /// [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Creates a cluster from a backup. The backup's bytes follow on the stream, in frames of any size up to half a
    /// megabyte. Nodes of earlier versions answer [`RequestError::Invalid`].
    Restore {
        /// The new cluster's peers. The first one must live on the node that receives the request.
        peers: Vec<PeerId>,
    },
    /// Asks for the functions of a service. Every peer answers. Nodes of earlier versions answer
    /// [`RequestError::Invalid`].
    Interface {
        /// The peer's name on the node.
        peer: String,
    },
    /// Subscribes to a query of a service. Any peer accepts it, on a stream of its own, and sends a [`Reply::Live`]
    /// immediately and whenever the answer changes, until the client stops the stream. Answers that the client does not
    /// read in time are skipped, except for the latest. If the node closes the stream, the client should retry,
    /// preferably at another peer. Nodes of earlier versions answer [`RequestError::Invalid`].
    Live {
        /// The peer's name on the node.
        peer: String,
        /// The query, at most [`MAX_DATA_BYTES`].
        #[serde(with = "codec::shared")]
        request: Bytes,
        /// Time after which the node answers with an error if it has no first answer, in milliseconds, at most
        /// [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// A request that a node forwards for one of its HTTP clients. It has that client's rights and quota. Only nodes
    /// may send it, and administrators, to act as a client. Nodes of earlier versions answer [`RequestError::Invalid`].
    OnBehalfOf {
        /// The client's identity, as in a certificate. It must not be a node's.
        identity: String,
        /// The request, which must not be another `OnBehalfOf`. If it is [`Self::Numbered`], all requests on the
        /// multiplexed stream are the client's, and the receiving node first sends an empty frame or a
        /// [`Reply::Failed`].
        #[serde(deserialize_with = "codec::nested_once")]
        request: Box<Request>,
    },
    /// Changes some of the cluster's settings, if any are given, and asks for all of them. Only the leader accepts it;
    /// another peer answers [`RequestError::NotLeader`]. Nodes of earlier versions answer [`RequestError::Invalid`].
    Settings {
        /// The peer's name on the node.
        peer: String,
        /// The new values. The other settings stay as they are.
        changes: Vec<Setting>,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Lists timers of a service. Only the leader answers; another peer answers [`RequestError::NotLeader`]. Nodes of
    /// earlier versions answer [`RequestError::Invalid`].
    Timers {
        /// The peer's name on the node.
        peer: String,
        /// Which timers to list.
        page: TimerPage,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Runs or drops a timer of a service. Only the leader accepts it; another peer answers
    /// [`RequestError::NotLeader`]. Nodes of earlier versions answer [`RequestError::Invalid`].
    ChangeTimer {
        /// The peer's name on the node.
        peer: String,
        /// The timer's name.
        name: String,
        /// What to do with it.
        action: TimerAction,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Asks for the signatures that a function of a service has had. The answer is [`Reply::Answered`], with an encoded
    /// list of [`Signature`], oldest first. Only the leader answers; another peer answers [`RequestError::NotLeader`].
    /// Nodes of earlier versions answer [`RequestError::Invalid`].
    Signatures {
        /// The peer's name on the node.
        peer: String,
        /// The function's name.
        function: String,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Reads data of a service, as of one entry that includes every previously acknowledged write. Any peer answers,
    /// with [`Reply::DataFollows`]. Nodes of earlier versions answer [`RequestError::Invalid`].
    ReadData {
        /// The peer's name on the node.
        peer: String,
        /// What to read.
        read: DataRead,
        /// Time after which the node answers with an error if the read has not begun, in milliseconds, at most
        /// [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Changes data of a service. The answer is [`Reply::Written`], with an encoded [`DataWritten`]. Only the leader
    /// accepts it; another peer answers [`RequestError::NotLeader`]. Nodes of earlier versions answer
    /// [`RequestError::Invalid`].
    WriteData {
        /// The peer's name on the node.
        peer: String,
        /// The change.
        write: DataWrite,
        /// Time after which the node answers with an error, in milliseconds, at most [`MAX_REQUEST_TIMEOUT_MS`].
        timeout_ms: u64,
    },
    /// Like [`Self::OnBehalfOf`], for a client whose token has claims. Nodes of earlier versions answer
    /// [`RequestError::Invalid`].
    WithClaims {
        /// The client's identity. It must be a client's, and not that of anonymous callers.
        identity: String,
        /// The claims that calls of a service get, at most [`Claims::MAX_BYTES`].
        claims: Claims,
        /// The request, as in `OnBehalfOf`.
        #[serde(deserialize_with = "codec::nested_once")]
        request: Box<Request>,
    },
    /// Asks for the records in one log of a peer's component. Every peer answers, also without a leader. Nodes of
    /// earlier versions answer [`RequestError::Invalid`].
    Logs {
        /// The peer's name on the node.
        peer: String,
        /// Which of its logs to read.
        scope: LogScope,
        /// The cursor of the previous page. Without one, the page has all records that the peer keeps.
        after: Option<LogCursor>,
        /// How long to wait if there is no record after the cursor, in milliseconds, at most
        /// [`MAX_REQUEST_TIMEOUT_MS`].
        wait_ms: u64,
    },
}

/// The current or a former signature of a service's function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// See [`Function::signature`](crate::interface::Function::signature).
    pub bytes: Bytes,
    /// The upgrade that replaced it; `None` for the current signature.
    pub until: Option<Index>,
}

/// The description of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateCluster {
    /// Its peers. The first one must live on the node that receives the request.
    pub peers: Vec<PeerId>,
    /// The digest of the component that follows on the stream.
    pub component: Digest,
    /// The component's size, in bytes, at most [`MAX_COMPONENT_BYTES`].
    pub component_size_bytes: u64,
    /// The configuration that the backend is initialized with, at most [`MAX_CONFIG_BYTES`].
    pub config: Bytes,
    /// The cluster's settings.
    pub settings: Settings,
    /// The initial access list.
    pub access: AccessList,
}

/// A node's answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command was applied.
    Written {
        /// The command's index in the log.
        index: Index,
        /// The backend's reply, or the reason why it refused the command.
        reply: Result<Bytes, String>,
    },
    /// The query was answered.
    Answered {
        /// The backend's reply, or the reason why it refused the query.
        #[serde(deserialize_with = "codec::shared::deserialize_ok")]
        reply: Result<Bytes, String>,
    },
    /// The state of the node and its peers.
    Status(NodeStatus),
    /// The cluster was created on all its nodes.
    Created {
        /// The new cluster.
        cluster: ClusterId,
    },
    /// The cluster's peers.
    Members(Membership),
    /// The change is complete: the cluster has the requested peers.
    MembersChanged,
    /// The cluster's access list.
    Access(AccessControl),
    /// The cluster has the requested access list.
    AccessSet {
        /// The index of the entry that set it.
        set_at: Index,
    },
    /// The cluster was deleted.
    Deleted,
    /// Leadership was transferred.
    Transferred {
        /// The new leader.
        leader: PeerId,
    },
    /// The request failed.
    Failed(RequestError),
    /// The cluster runs the requested backend.
    Upgraded {
        /// The index of the upgrade's entry; `None` if the cluster was already running that component.
        index: Option<Index>,
    },
    /// The result of a canary.
    Canary(CanaryReport),
    /// A [`NodeReport`] in JSON.
    Report(String),
    /// The next frames carry the bytes of the backup, until the stream ends. An empty frame aborts the backup, and is
    /// followed by a [`Reply::Failed`] with the reason.
    BackupFollows,
    /// The [`Interface`](crate::interface::Interface) of a service, in JSON.
    Interface(String),
    /// An answer to [`Request::Live`].
    Live {
        /// The answer reflects the state after this entry.
        index: Index,
        /// The answer, or the reason why the query was refused.
        reply: Result<Bytes, String>,
    },
    /// The [`ClusterSettings`](crate::settings::ClusterSettings), in JSON.
    Settings(String),
    /// A page of timers, in the order of their names.
    Timers(Vec<TimerInfo>),
    /// The answer to [`Request::ChangeTimer`].
    TimerChanged {
        /// Whether the timer existed. If not, nothing was changed.
        existed: bool,
    },
    /// The next frames are [`Reply::Data`], up to [`DataPart::End`] or a [`Reply::Failed`].
    DataFollows {
        /// They show the state after this entry.
        index: Index,
        /// The service's description at that entry, in JSON.
        description: Option<String>,
    },
    /// A part of the answer to [`Request::ReadData`].
    Data(DataPart),
    /// The answer to [`Request::Logs`].
    Logs(LogPage),
}

impl Reply {
    /// The size of the backend's reply in this message, in bytes; zero if there is none.
    #[must_use]
    pub fn answer_bytes(&self) -> usize {
        match self {
            Self::Written { reply: Ok(answer), .. }
            | Self::Answered { reply: Ok(answer) }
            | Self::Live { reply: Ok(answer), .. } => answer.len(),
            _ => 0,
        }
    }

    /// Encodes the message in two parts. The second is the backend's reply, or empty, so that a large reply is not
    /// copied.
    #[must_use]
    pub fn into_parts(mut self) -> [Bytes; 2] {
        let answer = match &mut self {
            Self::Written { reply: Ok(answer), .. }
            | Self::Answered { reply: Ok(answer) }
            | Self::Live { reply: Ok(answer), .. } => std::mem::take(answer),
            _ => return [codec::encode(&self).into(), Bytes::new()],
        };
        [codec::encode_up_to_bytes(&self, answer.len()).into(), answer]
    }
}
