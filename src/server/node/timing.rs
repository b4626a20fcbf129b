//! Raft's timeouts in ticks.

/// Ticks in an election timeout.
pub(super) const ELECTION_TICKS: u32 = 10;

/// Ticks between two heartbeats.
pub(super) const HEARTBEAT_TICKS: u32 = 2;

/// Ticks without a leader after which a peer doubts that it is still a member: two election timeouts.
pub(super) const LEADERLESS_TICKS: u32 = 2 * ELECTION_TICKS;

/// Ticks without any request after which a cluster becomes quiescent: five election timeouts.
pub(super) const QUIESCE_TICKS: u32 = 5 * ELECTION_TICKS;
