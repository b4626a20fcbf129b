//! Why a call on a light session failed.

use std::time::Duration;

use crate::client::CallError;
#[cfg(feature = "server")]
use crate::client::routing::retry::{CallKind, Cause, is_transient};
use crate::protocol::RequestError;
use crate::types::PeerId;

/// Why a call on a light session failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SessionError {
    /// The backend refused the command or the query. This is a normal answer.
    #[error("{0}")]
    Refused(String),
    /// The write might have been applied, or might still be. Read the state before retrying it.
    #[error("it is not known whether the write was applied: {0}")]
    Unknown(String),
    /// The cluster refused the request, and other peers would too. Nothing was changed.
    #[error(transparent)]
    Failed(RequestError),
    /// Every peer failed. Nothing was changed.
    #[error("every peer failed: {}", format_attempts(.0))]
    AllFailed(Vec<(PeerId, CallError)>),
    /// No peer could serve the request in time. Nothing was changed.
    #[error("no peer could serve the request within {} ms: {last}", after.as_millis())]
    Timeout {
        /// The time spent.
        after: Duration,
        /// The last error of each peer.
        last: String,
    },
    /// The call failed in a way that asking another peer does not solve.
    #[error(transparent)]
    Call(CallError),
    /// The list of peers is empty.
    #[error("no peers were given")]
    NoPeers,
}

#[cfg(feature = "server")]
impl SessionError {
    /// Whether the cluster is unavailable for now, so that a reader without a deadline should wait for it.
    pub(crate) fn is_outage(&self) -> bool {
        let may_pass = |error| is_transient(CallKind::Tail, Cause::Unanswered(error));
        match self {
            Self::Failed(error) => is_transient(CallKind::Tail, Cause::Refused(error)),
            Self::AllFailed(attempts) => attempts.iter().any(|(_, error)| may_pass(error)),
            Self::Call(error) => may_pass(error),
            Self::Timeout { .. } => true,
            Self::Refused(_) | Self::Unknown(_) | Self::NoPeers => false,
        }
    }
}

fn format_attempts(attempts: &[(PeerId, CallError)]) -> String {
    let lines: Vec<_> = attempts.iter().map(|(peer, error)| format!("{peer}: {error}")).collect();
    lines.join("; ")
}

pub(super) fn invalid(reason: String) -> SessionError {
    SessionError::Failed(RequestError::Invalid { reason })
}
