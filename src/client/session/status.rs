//! What a session publishes to its handles.

use crate::client::session::SessionFailure;
use crate::types::SessionId;

/// The status of a session, as [`Session`](super::Session) sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SessionStatus {
    pub(super) session: Option<SessionId>,
    pub(super) is_suspended: bool,
    /// Whether a node serves the session.
    pub(super) is_attached: bool,
    /// Why the session accepts no more calls.
    pub(super) failure: Option<SessionFailure>,
    /// Why the last attempt to reach the cluster failed. `None` while the cluster is reached.
    pub(super) trouble: Option<String>,
}

impl SessionStatus {
    /// Whether the session's ephemeral data might be gone.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_suspended || self.failure.is_some()
    }

    /// The error for calls after the session's task has ended.
    pub(super) fn final_failure(&self) -> SessionFailure {
        self.failure.clone().unwrap_or(SessionFailure::Dropped)
    }
}
