//! Clock helpers, and Raft's timeouts in ticks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Ticks in an election timeout.
pub(super) const ELECTION_TICKS: u32 = 10;

/// Ticks between two heartbeats.
pub(super) const HEARTBEAT_TICKS: u32 = 2;

/// Ticks without a leader after which a peer doubts that it is still a member: two election timeouts.
pub(super) const LEADERLESS_TICKS: u32 = 2 * ELECTION_TICKS;

/// Ticks without any request after which a cluster becomes quiescent: five election timeouts.
pub(super) const QUIESCE_TICKS: u32 = 5 * ELECTION_TICKS;

/// Returns the system time in milliseconds since the Unix epoch.
pub(super) fn wall_clock_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("a duration since 1970 fits 64 bits of milliseconds")
}
