//! The multiplexed stream, which begins with [`Request::Numbered`] and carries many small requests at a time.
//!
//! The client gives each request a number that is unique on the stream, and sends it as a [`MultiplexedRequest`]. The
//! node answers under the same number: a write or a query with one [`Reply`](super::Reply), in any order, and a session
//! with [`SessionEvent`](super::SessionEvent)s until it ends.

use serde::{Deserialize, Serialize};

use super::{Request, SessionRequest};

/// Maximum number of unanswered requests that a client has on a stream. Further ones wait in the client.
pub const MAX_MULTIPLEXED_REQUESTS: usize = 1024;
/// Maximum number of multiplexed streams on a connection.
pub const MAX_MULTIPLEXED_STREAMS: usize = 4;

#[doc(hidden)]
#[deprecated(note = "renamed to `MAX_MULTIPLEXED_REQUESTS`")]
pub const MAX_NUMBERED: usize = MAX_MULTIPLEXED_REQUESTS;
#[doc(hidden)]
#[deprecated(note = "renamed to `MAX_MULTIPLEXED_STREAMS`")]
pub const MAX_NUMBERED_STREAMS: usize = MAX_MULTIPLEXED_STREAMS;
#[doc(hidden)]
#[deprecated(note = "renamed to `MultiplexedRequest`")]
pub type NumberedRequest<R = Request, S = SessionRequest> = MultiplexedRequest<R, S>;

/// What a client sends under one number of a multiplexed stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MultiplexedRequest<R = Request, S = SessionRequest> {
    /// A request that [can be multiplexed](Request::may_be_multiplexed).
    Request(R),
    /// A request to the session that was opened or resumed under this number. The node ignores it if that session has
    /// ended.
    Session(S),
    /// Detaches the session from this stream. The node does not answer, and the session stays open until its timeout.
    Detach,
}

impl Request {
    /// Whether the request belongs on a multiplexed stream: a write, a query or a session.
    #[must_use]
    pub fn may_be_multiplexed(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::WriteOnce { .. } | Self::Query { .. } | Self::Session { .. })
    }

    #[doc(hidden)]
    #[must_use]
    #[deprecated(note = "renamed to `may_be_multiplexed`")]
    pub fn may_be_numbered(&self) -> bool {
        self.may_be_multiplexed()
    }
}
