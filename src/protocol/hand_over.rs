//! The result of a hand-over, which moves a backend's state to a fresh instance.

use serde::{Deserialize, Serialize};

use crate::types::Index;

/// What has become of a backend's instance. It travels as JSON, so that it can grow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
#[non_exhaustive]
pub enum HandOver {
    /// There was nothing to gain, for example because the cluster runs a service.
    #[default]
    Needless,
    /// A fresh instance has taken over the state.
    Done {
        /// The last entry that the former instance has seen.
        index: Index,
    },
    /// The former instance stays, and nothing has changed.
    Kept {
        /// Why the hand-over has failed, or was not attempted.
        reason: String,
    },
    /// It was only tried, and that has shown no loss.
    Possible {
        /// What the trial could not judge.
        unchecked: Vec<String>,
    },
}

/// What a request for a hand-over asks for.
#[cfg(feature = "client")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Steps {
    /// The entry follows if the trial shows no loss.
    TrialAndEntry,
    Entry,
    /// For a change of budgets, which might cure a backend that fails in its trial. The result is then [`HandOver::Needless`].
    Trial,
    /// Only the trial, with any result.
    DryRun,
}

/// The answer to [`RestoreWithOptions`](super::extension::ExtensionRequest::RestoreWithOptions), in JSON.
#[cfg(feature = "client")]
#[derive(Serialize, Deserialize)]
pub(crate) struct RestoreReport {
    pub(crate) cluster: crate::types::ClusterId,
    pub(crate) hand_over: HandOver,
}
