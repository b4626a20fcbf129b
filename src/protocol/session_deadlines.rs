//! The messages with which a session's requests have deadlines. They extend the public enums as in
//! [`extension`](super::extension).
//!
//! Older nodes end a session's stream if it has a request that they cannot decode. So a client first sends
//! [`MultiplexedExtension::Hello`], whose answer arrives before any session is attached.

use serde::{Deserialize, Serialize};

use crate::protocol::extension::Wire;
use crate::protocol::{MultiplexedRequest, Request, SessionEvent, SessionRequest};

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
