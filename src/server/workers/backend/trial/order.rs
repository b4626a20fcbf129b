//! The request for a trial, and its results.

use std::fmt;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::protocol::UpgradeRefusal;
use crate::types::Digest;
use crate::util::text::shorten;

/// Maximum size of the list of lost fields in a message, in bytes.
const MAX_PATHS_BYTES: usize = 600;

/// A request for a trial.
pub(crate) struct TrialOrder {
    pub(crate) build: Build,
    /// The trial ends early if the receiver is dropped.
    pub(crate) reply: oneshot::Sender<Result<Trial, TrialError>>,
    /// Limits the number of trials on a node.
    pub(crate) slot: OwnedSemaphorePermit,
}

/// Receives the result of a trial.
pub(crate) type TrialResult = oneshot::Receiver<Result<Trial, TrialError>>;

/// The build that takes over the state.
pub(crate) enum Build {
    /// The running one, as in a hand-over.
    Own,
    /// That of an upgrade. `migration` is its argument, without the operator's consent.
    Other { component: Digest, migration: Bytes },
}

/// The result of a trial in which the build has taken over the state.
pub(crate) struct Trial {
    pub(crate) findings: Findings,
    /// The linear memory of the new instance, in bytes.
    pub(crate) memory_bytes: u64,
}

impl Trial {
    pub(crate) fn needless() -> Self {
        Self { findings: Findings::Needless, memory_bytes: 0 }
    }

    /// Returns the result of a trial of the running build, or why its hand-over should not happen.
    pub(crate) fn without_losses(result: Result<Self, TrialError>) -> Result<Self, String> {
        match result {
            Ok(Self { findings: Findings::Losses(losses), .. }) if !losses.is_empty() => {
                let mut paths: Vec<_> = losses.iter().map(|loss| loss.path.as_str()).collect();
                paths.dedup();
                let paths = paths.join(", ");
                Err(format!("its `restore` would lose or change {}", shorten(&paths, MAX_PATHS_BYTES)))
            }
            Ok(trial) => Ok(trial),
            Err(TrialError::Refused(UpgradeRefusal::Refused(reason))) => {
                Err(format!("it refuses its own state: {reason}"))
            }
            Err(TrialError::Refused(UpgradeRefusal::Fault(fault))) => {
                Err(format!("it fails on its own state: {fault}"))
            }
            Err(TrialError::Refused(refusal)) => Err(refusal.to_string()),
            Err(TrialError::NotRun(reason)) => Err(format!("the hand-over could not be tried on a copy: {reason}")),
        }
    }
}

/// What a trial has found about the state.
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
    pub(crate) fn finish(self, result: Result<Trial, TrialError>) {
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
            LossKind::NotReadBack => write!(f, "the new build writes {path}, but would lose it in every hand-over"),
            LossKind::Altered => write!(f, "the new build has the same VERSION, but changes values of {path}"),
            LossKind::Migrated => write!(f, "the migration changes values of {path}"),
        }
    }
}
