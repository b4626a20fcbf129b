//! The timers of a service, as an administrator sees them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A timer that has yet to succeed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimerInfo {
    /// Its name.
    pub name: String,
    /// When it is called next, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The size of its data, in bytes.
    pub data_bytes: u64,
    /// Set if it has failed before.
    pub failure: Option<TimerFailure>,
}

/// How a timer has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimerFailure {
    /// How many times it was called.
    pub attempts: u64,
    /// When it first failed, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Why the last attempt failed.
    pub reason: String,
}

/// Selects timers for a listing. The default is the first page of all timers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimerPage {
    /// The page begins after this name, which is usually the last one of the previous page.
    pub after: Option<String>,
    /// Whether to leave out timers that have not failed.
    pub only_failing: bool,
    /// Maximum number of timers on the page, up to [`Self::MAX_LIMIT`].
    pub limit: u16,
}

impl TimerPage {
    /// Maximum number of timers on any page.
    pub const MAX_LIMIT: u16 = 1_000;
}

impl Default for TimerPage {
    fn default() -> Self {
        Self { after: None, only_failing: false, limit: Self::MAX_LIMIT }
    }
}

/// What an administrator can do with a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimerAction {
    /// Makes it due now.
    Run,
    /// Removes it with its data.
    Drop,
}

impl fmt::Display for TimerAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Run => "run",
            Self::Drop => "drop",
        })
    }
}
