//! The messages with which a session's requests have deadlines. They extend the public enums as in
//! [`extension`](super::extension).
//!
//! Older nodes end a session's stream if it has a request that they cannot decode. So a client first sends
//! [`MultiplexedExtension::Hello`], whose answer arrives before any session is attached.

use serde::{Deserialize, Serialize};

use crate::protocol::extension::Wire;
use crate::protocol::{MultiplexedRequest, Request, RequestError, SessionEvent, SessionRequest, TriggerId};
use crate::types::Index;

pub(crate) type WireMultiplexedRequest<R = Request> = Wire<MultiplexedRequest<R>, MultiplexedExtension>;
pub(crate) type WireSessionRequest = Wire<SessionRequest, DeadlineRequest>;
pub(crate) type WireSessionEvent = Wire<SessionEvent, DeadlineEvent>;

/// What a client sends under one number of a multiplexed stream.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MultiplexedExtension {
    /// A node that knows these messages answers with an empty frame, and an older one with an error.
    Hello,
    /// Like [`MultiplexedRequest::Session`].
    Session(DeadlineRequest),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeadlineRequest {
    /// A write or a query that should not run unless it can be answered in this time.
    Timed { request: SessionRequest, timeout_ms: u64 },
    /// Replaces the retry of a write after [`DeadlineEvent::WriteDropped`]. The answer is [`SessionEvent::Written`].
    DropWrite { seq: u64, acked_up_to: u64 },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DeadlineEvent {
    /// The last attempt of this write will never reach the log. [`SessionEvent::Written`] still follows, once the log has
    /// used up its number.
    WriteDropped { seq: u64 },
}

/// Precedes the end of a stream whose cluster takes no writes: no attempt of these writes on this stream reaches the log.
///
/// Released clients drop a stream with an event that they cannot decode. So this has the form of an answer to a query
/// that was never asked, which they ignore.
pub(crate) struct RefusedWrites {
    /// The first of them.
    pub(crate) from_seq: u64,
    pub(crate) cause: RequestError,
}

impl RefusedWrites {
    const QUERY: TriggerId = TriggerId(u64::MAX);

    #[cfg(feature = "server")]
    pub(crate) fn into_event(self) -> SessionEvent {
        let index = Index(self.from_seq);
        SessionEvent::Answered { id: Self::QUERY, index, result: Err(self.cause), watched: Vec::new() }
    }

    pub(crate) fn of_event(event: &SessionEvent) -> Option<Self> {
        match event {
            SessionEvent::Answered { id: Self::QUERY, index: Index(from_seq), result: Err(cause), .. } => {
                Some(Self { from_seq: *from_seq, cause: cause.clone() })
            }
            _ => None,
        }
    }
}

#[cfg(feature = "server")]
impl WireSessionRequest {
    /// The request without its timeout, if it has a public form.
    pub(crate) fn as_public(&self) -> Option<&SessionRequest> {
        match self {
            Self::Public(request) | Self::Extension(DeadlineRequest::Timed { request, .. }) => Some(request),
            Self::Extension(DeadlineRequest::DropWrite { .. }) => None,
        }
    }
}
