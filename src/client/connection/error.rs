//! The error of a single request to a node.

use std::time::Duration;

use crate::codec::DecodeError;
use crate::protocol::RequestError;
use crate::transport::{ConnectError, FrameError};
use crate::types::NodeAddr;

/// Why a request was not answered.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// No connection could be opened. The node has not received the request.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection was lost. The node may have received the request.
    #[error("the connection to {node} was lost: {source}")]
    Lost {
        /// The node.
        node: NodeAddr,
        /// The cause.
        source: FrameError,
    },
    /// The node did not answer in time. It may have received the request.
    #[error("{node} did not answer within {} ms", after.as_millis())]
    Timeout {
        /// The node.
        node: NodeAddr,
        /// The timeout.
        after: Duration,
    },
    /// The node's answer cannot be decoded.
    #[error("the answer of {node} cannot be read; does it run another version of zraft? ({source})")]
    Malformed {
        /// The node.
        node: NodeAddr,
        /// The cause.
        source: DecodeError,
    },
    /// The peer has stopped and serves nothing until an operator intervenes, or its node has no memory for queries at
    /// the moment.
    #[error("the peer on {node} has stopped: {reason}")]
    Stopped {
        /// The node.
        node: NodeAddr,
        /// The reason.
        reason: String,
    },
    /// The node has no such peer, possibly because the peer has left its cluster, or the node accepts no more requests.
    #[error(transparent)]
    Absent(RequestError),
    /// The node's answer does not belong to the request.
    #[error("the answer of {node} does not belong to the request; this is a bug in zraft")]
    Mismatched {
        /// The node.
        node: NodeAddr,
    },
}

impl CallError {
    /// Returns whether the node may have received the request and carried it out.
    #[must_use]
    pub fn may_have_arrived(&self) -> bool {
        !matches!(self, Self::Connect(_) | Self::Stopped { .. } | Self::Absent(_))
    }

    /// Returns whether the node did not answer in time.
    pub(in crate::client) fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout { .. } | Self::Connect(ConnectError::Timeout { .. }))
    }

    /// Returns whether the connection failed, so that the node may be down.
    pub(in crate::client) fn is_loss(&self) -> bool {
        matches!(self, Self::Connect(_) | Self::Lost { .. })
    }
}
