//! Canaries: a new component runs alongside a peer's own, on the same entries, so that an operator can see what an
//! upgrade would change. A canary has no effect on its cluster.

use serde::{Deserialize, Serialize};

use crate::protocol::{BackendFault, UpgradeCluster, UpgradeRefusal};
use crate::types::Index;

/// Maximum duration of a canary, in milliseconds. A node caps longer durations at this value.
pub const MAX_CANARY_MS: u64 = 3_600_000;
/// Maximum number of differences that a report lists individually.
pub const MAX_CANARY_DIFFERENCES: usize = 20;

/// The description of a canary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunCanary {
    /// The backend to run, with its migration argument.
    pub upgrade: UpgradeCluster,
    /// The canary ends after this many commands.
    pub max_commands: u64,
    /// The canary ends after this time, in milliseconds, at most [`MAX_CANARY_MS`].
    pub max_ms: u64,
}

/// The result of a canary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryReport {
    /// The canary started from the state after this entry.
    pub from: Index,
    /// How many commands and session endings it has run.
    pub commands: u64,
    /// How many of these had a different result than in the cluster.
    pub differing: u64,
    /// The first of these, at most [`MAX_CANARY_DIFFERENCES`].
    pub differences: Vec<CanaryDifference>,
    /// Why the canary has ended.
    pub end: CanaryEnd,
}

/// A command that had a different result on the canary. Both results are human-readable, and long ones are truncated.
/// For a service, each is `FUNCTION ARGUMENTS -> ANSWER`, with JSON values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryDifference {
    /// The command's index in the log.
    pub index: Index,
    /// The result on the cluster's backend.
    pub present: String,
    /// The result on the canary.
    pub canary: String,
}

/// Why a canary has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CanaryEnd {
    /// It has reached its limit of commands or time.
    Done,
    /// The new backend does not accept the state. An upgrade would fail in the same way.
    NotUpgraded(UpgradeRefusal),
    /// The new component panicked or exceeded a limit on an entry.
    Died {
        /// The index of that entry.
        on: Index,
        /// How the backend failed.
        fault: BackendFault,
    },
    /// Commands arrived faster than the node could run them on the canary.
    FellBehind,
    /// It was stopped for this reason, through no fault of the new component.
    Interrupted(String),
}

impl CanaryReport {
    /// The report of a canary that has run no command.
    #[must_use]
    pub fn without_commands(from: Index, end: CanaryEnd) -> Self {
        Self { from, commands: 0, differing: 0, differences: Vec::new(), end }
    }
}
