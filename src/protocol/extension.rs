//! The requests that were added after version 0.2.0.
//!
//! [`Request`] and [`Reply`] are public and exhaustive, so a new variant would break programs. On the wire, each of them
//! has one more variant, with the tag [`TAG`], which holds the private enum of this module. Add new variants at the end
//! of those enums. Nodes that lack a request answer [`RequestError::Invalid`](super::RequestError::Invalid).

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

use crate::access::Claims;
use crate::codec::{self, DecodeError};
use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::deletion::{ArchiveReview, Deletion};
use crate::protocol::erasure::TrimProgress;
use crate::protocol::fleet::{FleetReply, FleetRequest};
use crate::protocol::location::{Location, Survey, SurveyAnswer};
use crate::protocol::{
    Headers, ImportBatch, OutboundChange, ReadEvents, Reply, Request, Retry, SessionSecret, Start, UpgradeCluster,
};
use crate::settings::Setting;
use crate::types::{ClusterId, Digest, Index, PeerId, SessionId};

/// Above all tags of the public enums, and small enough to be encoded as one byte.
const TAG: u8 = 128;

/// A message as it travels.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Wire<P, E> {
    Public(P),
    Extension(E),
}

pub(crate) type WireRequest = Wire<Request, ExtensionRequest>;
pub(crate) type WireReply = Wire<Reply, ExtensionReply>;

/// Each of these has a stream of its own. Like [`Request::Status`], the first two are open to all clients, and wake no
/// cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ExtensionRequest {
    /// Asks where the cluster of the peer with this name is.
    Locate {
        peer: String,
        /// While this is still true, the node delays its answer for up to `wait_ms`.
        known: Option<Box<Location>>,
        wait_ms: u64,
    },
    /// Asks what the node knows about some clusters, and which other nodes it knows.
    Survey(Survey),
    /// Replaces the seed of a cluster's random numbers, and hands a backend that has drawn some over. Needs admin access.
    /// The answer is [`Reply::Written`], from version 0.6.0 with a [`HandOver`](super::HandOver) in JSON.
    RotateSeed { peer: String, timeout_ms: u64 },
    /// Like [`Request::Restore`], with settings that hold from the new cluster's first entry.
    Restore { peers: Vec<PeerId>, changes: Vec<Setting> },
    /// Needs admin access. The node works on it until the client abandons the stream.
    Archive { peer: String, request: ArchiveRequest },
    /// Imports into a service. Needs admin access. The answer is [`Reply::Written`], with an [`Imported`](super::Imported).
    Import { peer: String, batch: ImportBatch, timeout_ms: u64 },
    /// Asks for the last ID of a service. Needs admin access. The answer is [`Reply::Answered`], with a `u64`.
    LastId { peer: String, timeout_ms: u64 },
    /// Like [`Request::Upgrade`], but only if the cluster still runs the component `from`.
    UpgradeFrom { peer: String, from: Digest, upgrade: UpgradeCluster, timeout_ms: u64 },
    /// Only a node with `seed_nodes` accepts these.
    Fleet(FleetRequest),
    /// The answer is [`Reply::Answered`], with the encoding of what [`EventsRequest`] names.
    Events {
        peer: String,
        /// The client on whose behalf a node or an administrator asks.
        principal: Option<(String, Claims)>,
        request: EventsRequest,
        timeout_ms: u64,
    },
    /// Like [`SessionRequest::Ping`](super::SessionRequest::Ping), but out of band. The answer is [`Reply::Answered`],
    /// with the number of triggers that have fired on the session's stream, as a `u64`. A session without a stream gets an
    /// error, but its expiry is postponed too.
    Ping {
        ping: SessionPing,
        /// The identity of the client for which a node or an administrator holds the session.
        on_behalf_of: Option<String>,
    },
    /// Like [`Request::Write`], or [`Request::WriteOnce`] with an `id`, even if the leader's memory is full. Needs an
    /// admin certificate.
    ForcedWrite { peer: String, id: Option<String>, data: Bytes, timeout_ms: u64 },
    /// Has the leader delete what has expired, and hand a backend over. Needs admin access. The answer is [`Reply::Answered`], with an
    /// [`ErasurePoint`](super::erasure::ErasurePoint) in JSON.
    BeginErasure { peer: String, timeout_ms: u64 },
    /// Has a peer discard its entries and snapshots before `index`. Needs admin access. The peer answers at once, and the
    /// client asks again until it is done.
    TrimLog { peer: String, cluster: ClusterId, index: Index },
    /// Passes on deletions, and asks for those of the receiver. From nodes only.
    Deletions {
        new: Vec<Deletion>,
        /// That of all deletions which the sender knows.
        digest: Digest,
    },
    /// Deletes the node's leftovers of this name, and never another peer. Needs an admin certificate.
    DeleteLeftovers { peer: String },
    /// From nodes and administrators only.
    ReviewArchives(ArchiveReview),
    /// Has the leader try an upgrade on a copy of the state. The component follows on the stream. The answer is an
    /// [`UpgradeTrial`](super::UpgradeTrial) in [`Reply::Answered`], or the refusal that the upgrade would get.
    TryUpgrade { peer: String, upgrade: UpgradeCluster, timeout_ms: u64 },
    /// Asks for the running component from this byte on. Needs admin access. The answer is a [`ComponentPart`] in
    /// [`Reply::Answered`].
    Component { peer: String, offset: u64, timeout_ms: u64 },
    /// Moves a backend's state to a fresh instance, or only tries that. Needs admin access. The answer is
    /// a [`HandOver`](super::HandOver) in JSON, in [`Reply::Answered`].
    HandOver { peer: String, steps: super::hand_over::Steps, timeout_ms: u64 },
    /// Like [`RotateSeed`](Self::RotateSeed), without a hand-over.
    RotateSeedOnly { peer: String, timeout_ms: u64 },
    /// Like [`Restore`](Self::Restore). The answer is a [`RestoreReport`](super::hand_over::RestoreReport) in
    /// [`Reply::Answered`].
    RestoreWithOptions { peers: Vec<PeerId>, changes: Vec<Setting>, skips_silent: bool, keeps_instance: bool },
    /// Like [`TryUpgrade`](Self::TryUpgrade). The answer also has what would break clients, if any call was tried.
    TryUpgradeAndCalls { peer: String, upgrade: UpgradeCluster, timeout_ms: u64 },
    /// Asks a peer for the queries that it has sampled, for a trial. Only the nodes of its members may.
    SampledQueries { peer: String, cluster: ClusterId },
}

/// A part of the component that a cluster runs.
#[derive(Serialize, Deserialize)]
pub(crate) struct ComponentPart {
    pub(crate) component: Digest,
    /// The size of the whole component.
    pub(crate) size_bytes: u64,
    pub(crate) data: Bytes,
}

/// Names a session, and proves that the sender owns it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionPing {
    pub(crate) peer: String,
    pub(crate) session: SessionId,
    pub(crate) secret: SessionSecret,
}

/// A request about the streams of a cluster, or about its calls to and from the outside.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum EventsRequest {
    /// Any peer answers with the [`Streams`](super::Streams).
    Streams,
    /// Any peer answers with a [`Page`](super::Page), or a [`StreamRefusal`](super::StreamRefusal).
    Read(ReadEvents),
    /// The leader's node verifies a webhook, and answers with a `WebhookOutcome`. Open to all: the signature decides.
    Webhook {
        kind: String,
        #[serde(deserialize_with = "crate::codec::long_list")]
        headers: Headers,
        body: Bytes,
    },
    /// The leader answers an administrator with an [`OutboundStatus`](super::OutboundStatus), which has the requests after
    /// this ID.
    Status { after: u64 },
    /// The leader answers an administrator with nothing, or with why nothing has changed.
    Change(OutboundChange),
    /// The leader answers an administrator with whether anything was waiting.
    Retry(Retry),
    /// The leader answers an administrator with the [`PendingWork`](super::pending_work::PendingWork).
    PendingWork,
    /// The leader answers an administrator with a list of [`BlockingEvent`](super::BlockingEvent).
    BlockingEvents,
    /// Skips the event with this ID if it blocks the push. The answer is that of a change.
    SkipEvent { push: String, id: String },
    /// Like that change, but its answer has the [`SkippedEvents`](super::SkippedEvents).
    MovePush { push: String, start: Start },
}

/// What has become of a webhook.
#[cfg(feature = "server")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WebhookOutcome {
    /// It is in the log, now or from an earlier attempt.
    Accepted,
    /// It is not authentic, or nothing expects it. Only the node's log says which.
    Unverified,
    /// The cluster cannot take it now, for this reason.
    Refused(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ExtensionReply {
    /// `None` if the node knows nothing of that name.
    Location(Option<Location>),
    Survey(SurveyAnswer),
    Archive(ArchiveAnswer),
    Fleet(FleetReply),
    Trim(TrimProgress),
    /// All that the node knows, or `None` if the sender knows the same.
    Deletions(Option<Vec<Deletion>>),
    /// Their clusters.
    LeftoversDeleted(Vec<ClusterId>),
    /// One for each target that fails, or lacks the record of the deletion.
    ArchiveProblems(Vec<String>),
    /// Each with the name of its client.
    SampledQueries(Vec<(Option<String>, Bytes)>),
}

impl From<Request> for WireRequest {
    fn from(request: Request) -> Self {
        Self::Public(request)
    }
}

impl From<ExtensionRequest> for WireRequest {
    fn from(request: ExtensionRequest) -> Self {
        Self::Extension(request)
    }
}

impl<P: Serialize, E: Serialize> Serialize for Wire<P, E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Public(message) => message.serialize(serializer),
            Self::Extension(message) => (TAG, message).serialize(serializer),
        }
    }
}

impl<P: Serialize + DeserializeOwned, E: Serialize + DeserializeOwned> Wire<P, E> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Like [`decode`](Self::decode). Byte strings share the memory of `bytes`.
    #[cfg(feature = "server")]
    pub(crate) fn decode_shared(bytes: &Bytes) -> Result<Self, DecodeError> {
        match bytes.first() {
            Some(&TAG) => codec::decode_shared(bytes).map(|(_, message): (u8, E)| Self::Extension(message)),
            _ => codec::decode_shared(bytes).map(Self::Public),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match bytes {
            [TAG, message @ ..] => codec::decode(message).map(Self::Extension),
            _ => codec::decode(bytes).map(Self::Public),
        }
    }
}
