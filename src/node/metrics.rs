//! What monitoring is told of a node and its clusters at one moment: numbers that the event loop hands out at once. Whoever
//! asks makes text of them elsewhere.

use crate::protocol::ServiceUsage;
use crate::types::PeerId;

/// A node and its clusters.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NodeMetrics {
    /// Its peers, by name.
    pub(super) clusters: Vec<ClusterMetrics>,
    pub(super) is_stopping: bool,
    pub(super) is_disk_full: bool,
    /// Peers whose machine is not made yet since the node was started.
    pub(super) starting: u64,
    /// QUIC connections of clients.
    pub(super) client_connections: usize,
    /// How far the node's clock is ahead of most clocks, in milliseconds; none if too few nodes have told their time.
    pub(super) clock_ahead_ms: Option<i64>,
}

/// A cluster as its peer on this node knows it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ClusterMetrics {
    pub(super) peer: PeerId,
    /// Why the cluster is not served here; none if it is.
    pub(super) not_ready: Option<String>,
    pub(super) has_leader: bool,
    pub(super) term: u64,
    /// How many peers vote.
    pub(super) voters: u64,
    /// What only its leader knows.
    pub(super) leader: Option<LeaderMetrics>,
    pub(super) log_entries: u64,
    /// The part of the log that the latest snapshot does not cover.
    pub(super) log_bytes: u64,
    pub(super) commit: u64,
    pub(super) applied: u64,
    /// In milliseconds since 1970; none without a snapshot.
    pub(super) snapshot_time_ms: Option<u64>,
    pub(super) sessions: u64,
    pub(super) live_queries: u64,
    pub(super) writes: u64,
    pub(super) queries: u64,
    pub(super) faults: u64,
    pub(super) fuel: u64,
    /// None unless it runs a service.
    pub(super) service: Option<ServiceUsage>,
}

/// A cluster as its leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaderMetrics {
    /// Members that the leader does not hear.
    pub(super) silent_members: u64,
    /// How many entries the slowest member lacks.
    pub(super) lag_entries: u64,
}
