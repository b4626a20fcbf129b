//! The failure of an operation on one peer.

use serde::{Deserialize, Serialize};

use crate::types::PeerId;

/// A peer on which an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerFailure {
    /// The peer.
    pub peer: PeerId,
    /// Why it failed.
    pub reason: String,
}

pub(crate) fn format_failures(failures: &[PeerFailure]) -> String {
    let lines: Vec<_> = failures.iter().map(|failure| format!("{}: {}", failure.peer, failure.reason)).collect();
    lines.join("; ")
}
