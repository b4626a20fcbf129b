//! The timers of a service, as an administrator sees them.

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
    /// How often it was called.
    pub attempts: u64,
    /// When it failed first, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// Why the last attempt has failed.
    pub reason: String,
}

/// What an administrator can do with a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimerAction {
    /// Makes it due now.
    Run,
    /// Removes it with its data.
    Drop,
}
