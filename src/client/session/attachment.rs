//! A session's stream to one node.

use tokio::sync::oneshot;

use crate::client::CallError;
use crate::client::session::link::Link;
use crate::protocol::{RequestError, SessionEnd};
use crate::types::{PeerId, SessionId};

/// A stream on which a node serves the session, or has been asked to. Dropping it ends the stream, but not the session.
pub(super) struct Attachment {
    /// Distinguishes this stream from earlier ones.
    pub(super) number: u64,
    pub(super) stream: Link,
    /// Receives the node's first answer. `None` once the node serves the session.
    pub(super) attaching: Option<oneshot::Sender<Result<(), AttachError>>>,
    /// Whether the node has sent anything after that answer.
    pub(super) has_served: bool,
    /// How many triggers have fired on this stream.
    pub(super) fired: u64,
    /// A pong that has overtaken some of them.
    pub(super) early_pong: Option<Box<OutOfBandPong>>,
    /// Boxed because it is needed only when the stream begins and ends.
    pub(super) target: Box<AttachTarget>,
}

/// The peer that was asked to serve the session.
pub(super) struct AttachTarget {
    pub(super) peer: PeerId,
    /// When the attempt began.
    pub(super) requested_at_ms: u64,
}

/// A ping that is sent out of band.
pub(super) struct OutOfBandPing {
    /// The number of the stream that it bypasses. `None` if no stream serves the session, so that the answer confirms
    /// nothing.
    pub(super) stream: Option<u64>,
    pub(super) sent_at_ms: u64,
    pub(super) session: SessionId,
    /// The peer that serves the session, or has been asked to.
    pub(super) peer: Option<PeerId>,
}

/// The leader's answer to such a ping.
pub(super) struct OutOfBandPong {
    pub(super) sent_at_ms: u64,
    /// How many triggers had fired on the stream before it.
    pub(super) fired: u64,
}

/// Why a node does not serve the session.
#[derive(Debug)]
pub(super) enum AttachError {
    /// The request was not answered.
    Call(CallError),
    /// The node refused.
    Refused(RequestError),
    /// The session has ended.
    Ended(SessionEnd),
}

/// An ended stream.
pub(super) struct DetachedStream {
    pub(super) peer: PeerId,
    /// Whether the node had served the session on this stream.
    pub(super) has_served: bool,
    pub(super) cause: DetachReason,
}

/// Why a stream has ended.
pub(super) enum DetachReason {
    /// The node stopped serving the session.
    Refused(RequestError),
    /// The node does not answer pings.
    Stalled,
    /// The connection is unusable: lost, silent, or with frames that cannot be decoded.
    Lost(String),
}
