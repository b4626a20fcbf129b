//! The request for a trial, and its results.

use std::fmt;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::protocol::UpgradeRefusal;
use crate::types::Digest;

/// A request for a trial.
pub(crate) struct TrialOrder {
    pub(crate) component: Digest,
    /// The argument for the new build, without the operator's consent.
    pub(crate) migration: Bytes,
    /// The trial ends early if the receiver is dropped.
    pub(crate) reply: oneshot::Sender<Result<Findings, TrialError>>,
    /// Limits the number of trials on a node.
    pub(crate) slot: OwnedSemaphorePermit,
}

/// The result of a trial in which the new build has taken over the state.
pub(crate) enum Findings {
    /// There is no backend, or it already runs the build.
    Needless,
    /// The snapshots could not be compared, for this reason.
    Unchecked(String),
    Losses(Vec<Loss>),
}

/// Why the new build has not taken over the state.
pub(crate) enum TrialError {
    /// The upgrade would fail, or spoil the cluster's snapshots.
    Refused(UpgradeRefusal),
    /// This node cannot tell, for this reason.
    NotRun(String),
}

impl<E: std::error::Error> From<E> for TrialError {
    fn from(error: E) -> Self {
        Self::NotRun(error.to_string())
    }
}

impl TrialOrder {
    pub(crate) fn finish(self, result: Result<Findings, TrialError>) {
        // The client might order the next trial at once.
        drop(self.slot);
        // It might also have disconnected.
        let _ = self.reply.send(result);
    }
}

/// Something that the new build does not keep as it is.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Loss {
    /// The names of the fields that lead there, which an operator's consent must repeat.
    pub(crate) path: String,
    pub(crate) kind: LossKind,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LossKind {
    /// The new build skips a stored field or variant, which has this many values.
    Skipped(u64),
    /// It writes a field that it skips in its own snapshots.
    NotReadBack,
    /// Values change, although the build claims the same format.
    Altered,
    /// Values change in a migration, which needs no consent.
    Migrated,
}

impl LossKind {
    /// What the author of the build can do about it.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Self::Skipped(_) => "keep its stored name with #[serde(rename)]",
            Self::NotReadBack => "let the build read it",
            Self::Altered | Self::Migrated => "keep its type, or migrate it under a new VERSION",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        match self.kind {
            // This is often a whole collection.
            LossKind::Skipped(1) => write!(f, "the new build does not read {path}, which drops all that it holds"),
            LossKind::Skipped(count) => write!(f, "the new build does not read {path}, which drops {count} values"),
            LossKind::NotReadBack => write!(f, "the new build writes {path}, but would lose it in every restart"),
            LossKind::Altered => write!(f, "the new build has the same VERSION, but changes values of {path}"),
            LossKind::Migrated => write!(f, "the migration changes values of {path}"),
        }
    }
}
