//! What monitoring is told of a node and its clusters at one moment: numbers that the event loop hands out at once. Whoever
//! asks makes text of them elsewhere.

use crate::protocol::ServiceUsage;
use crate::types::PeerId;

/// A node and its clusters.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::node) struct NodeMetrics {
    /// Its peers, by name.
    pub(in crate::node) clusters: Vec<ClusterMetrics>,
    pub(in crate::node) is_stopping: bool,
    pub(in crate::node) is_disk_full: bool,
    /// Peers whose machine is not made yet since the node was started.
    pub(in crate::node) starting: u64,
    /// QUIC connections of clients.
    pub(in crate::node) client_connections: usize,
    /// How far the node's clock is ahead of most clocks, in milliseconds; none if too few nodes have told their time.
    pub(in crate::node) clock_ahead_ms: Option<i64>,
}

/// A cluster as its peer on this node knows it.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::node) struct ClusterMetrics {
    pub(in crate::node) peer: PeerId,
    /// Why the cluster is not served here; none if it is.
    pub(in crate::node) not_ready: Option<String>,
    pub(in crate::node) has_leader: bool,
    pub(in crate::node) term: u64,
    /// How many peers vote.
    pub(in crate::node) voters: u64,
    /// What only its leader knows.
    pub(in crate::node) leader: Option<LeaderMetrics>,
    pub(in crate::node) log_entries: u64,
    /// The part of the log that the latest snapshot does not cover.
    pub(in crate::node) log_bytes: u64,
    pub(in crate::node) commit: u64,
    pub(in crate::node) applied: u64,
    /// In milliseconds since 1970; none without a snapshot.
    pub(in crate::node) snapshot_time_ms: Option<u64>,
    pub(in crate::node) sessions: u64,
    pub(in crate::node) live_queries: u64,
    pub(in crate::node) writes: u64,
    pub(in crate::node) queries: u64,
    pub(in crate::node) faults: u64,
    pub(in crate::node) fuel: u64,
    /// None unless it runs a service.
    pub(in crate::node) service: Option<ServiceUsage>,
}

/// A cluster as its leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct LeaderMetrics {
    /// Members that the leader does not hear.
    pub(in crate::node) silent_members: u64,
    /// How many entries the slowest member lacks.
    pub(in crate::node) lag_entries: u64,
}
