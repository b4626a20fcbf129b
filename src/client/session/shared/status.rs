//! What a session publishes to its handles.

use crate::client::session::SessionFailure;
use crate::types::SessionId;

/// The status of a session, as [`Session`](crate::client::Session) sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::client) struct SessionStatus {
    pub(in crate::client::session) session: Option<SessionId>,
    pub(in crate::client::session) is_suspended: bool,
    /// Whether a node serves the session.
    pub(in crate::client::session) is_attached: bool,
    /// Whether `Session::close` has returned or was cancelled. The cluster may not have confirmed the close.
    pub(in crate::client::session) is_closed: bool,
    /// Why the session accepts no more calls.
    pub(in crate::client::session) failure: Option<SessionFailure>,
    /// Why the last attempt to reach the cluster failed. Reset to `None` when the node sends a reply, a pong or another
    /// ordinary event. While writes are pending, only the reply to a write resets it, because a node with a full disk
    /// refuses writes but still answers pings and queries.
    pub(in crate::client::session) trouble: Option<String>,
}

impl SessionStatus {
    /// Whether the session's ephemeral data might be gone.
    pub(in crate::client) fn is_in_doubt(&self) -> bool {
        self.is_suspended || self.has_ended()
    }

    pub(in crate::client) fn has_ended(&self) -> bool {
        self.failure.is_some() || self.is_closed
    }

    /// The error for calls after the session's task has ended.
    pub(in crate::client::session) fn final_failure(&self) -> SessionFailure {
        self.failure.clone().unwrap_or(SessionFailure::Dropped)
    }
}
