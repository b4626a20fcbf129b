//! The versions and limits of the WebSocket protocol, and the ways in which a socket ends.

use axum::extract::ws::{CloseFrame, close_code};

use crate::server::http::api::body::MAX_JSON_BYTES;
use crate::util::text::shorten;

/// Maximum number of unanswered calls and queries. The socket is not read while the limit is reached.
pub(super) const MAX_OPEN: usize = 256;

/// Maximum size of a client's message, in bytes: the arguments and their envelope.
pub(super) const MAX_MESSAGE_BYTES: usize = MAX_JSON_BYTES + (4 << 10);

/// Maximum size of the reason in a close frame, in bytes.
const MAX_REASON_BYTES: usize = 123;

/// A version of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    First,
    Second,
}

/// Why a socket ends.
pub(super) enum End {
    /// The client is done with the session.
    Closed,
    /// The client has disconnected, or has resumed the session on another socket.
    Lost,
    /// A message is too large to be read. If it is a call, the later ones cannot be numbered.
    TooLarge,
    /// A number of the client's calls will never have an entry, for this reason.
    Gap(String),
    /// This node cannot reach the cluster.
    Unreachable,
    /// A new token or an upgrade has changed the claims that calls must carry.
    OtherClaims,
    /// The node closes the socket with this code and reason.
    ByNode(u16, String),
}

impl End {
    pub(super) fn failed(reason: impl Into<String>) -> Self {
        Self::ByNode(close_code::ERROR, reason.into())
    }

    /// Whether the session ends too. A session that cannot continue must not keep its locks.
    pub(super) fn closes_session(&self) -> bool {
        matches!(self, Self::Closed | Self::TooLarge | Self::Gap(_))
    }

    /// The close frame to send, unless the client has closed the socket or disconnected.
    pub(super) fn frame(&self) -> Option<CloseFrame> {
        let (code, reason) = match self {
            Self::Closed | Self::Lost => return None,
            Self::TooLarge => {
                (close_code::SIZE, format!("a message may have {MAX_MESSAGE_BYTES} bytes; the session ends"))
            }
            Self::Gap(reason) => (close_code::PROTOCOL, format!("the session ends: {reason}")),
            Self::Unreachable => (close_code::AGAIN, "this node cannot reach the cluster: try another".to_owned()),
            Self::OtherClaims => {
                (close_code::RESTART, "the claims have changed: reconnect with the latest token".to_owned())
            }
            Self::ByNode(code, reason) => (*code, reason.clone()),
        };
        Some(CloseFrame { code, reason: shorten(&reason, MAX_REASON_BYTES).into() })
    }
}
