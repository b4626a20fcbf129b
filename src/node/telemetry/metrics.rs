//! A snapshot of the metrics of a node and its clusters. The event loop only copies the numbers; the caller formats
//! them on its own thread.

use crate::protocol::{ProbeResult, ServiceUsage};
use crate::types::PeerId;

/// A node and its clusters.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::node) struct NodeMetrics {
    /// One entry per peer, sorted by name.
    pub(in crate::node) clusters: Vec<ClusterMetrics>,
    pub(in crate::node) ready: ProbeResult,
    pub(in crate::node) serving: ProbeResult,
    pub(in crate::node) is_stopping: bool,
    pub(in crate::node) is_disk_full: bool,
    /// Number of peers whose machine is still being built after startup.
    pub(in crate::node) starting: u64,
    /// Number of QUIC connections from clients.
    pub(in crate::node) client_connections: usize,
    /// How far the node's clock is ahead of the majority, in milliseconds; `None` if too few nodes have reported their
    /// time.
    pub(in crate::node) clock_ahead_ms: Option<i64>,
}

/// A cluster as its peer on this node knows it.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::node) struct ClusterMetrics {
    pub(in crate::node) peer: PeerId,
    /// Why this node cannot serve the cluster; `None` if it can.
    pub(in crate::node) not_ready: Option<String>,
    pub(in crate::node) has_leader: bool,
    pub(in crate::node) term: u64,
    /// Number of voters.
    pub(in crate::node) voters: u64,
    /// Set only on the leader.
    pub(in crate::node) leader: Option<LeaderMetrics>,
    pub(in crate::node) log_entries: u64,
    /// The part of the log that the latest snapshot does not cover.
    pub(in crate::node) log_bytes: u64,
    pub(in crate::node) commit: u64,
    pub(in crate::node) applied: u64,
    /// In milliseconds since the Unix epoch; `None` without a snapshot.
    pub(in crate::node) snapshot_time_ms: Option<u64>,
    pub(in crate::node) sessions: u64,
    pub(in crate::node) live_queries: u64,
    pub(in crate::node) writes: u64,
    pub(in crate::node) queries: u64,
    pub(in crate::node) faults: u64,
    pub(in crate::node) fuel: u64,
    /// Calls of a service that needed a fresh instance.
    pub(in crate::node) fresh_calls: u64,
    /// Calls of a service that ran in a rolled back instance.
    pub(in crate::node) rolled_back_calls: u64,
    /// `None` unless the cluster runs a service.
    pub(in crate::node) service: Option<ServiceUsage>,
    /// Set only on the leader of a cluster with an archive.
    pub(in crate::node) archive_lag_ms: Option<u64>,
}

/// A cluster as its leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct LeaderMetrics {
    /// Number of members that the leader does not hear from.
    pub(in crate::node) silent_members: u64,
    /// How many entries the slowest member lacks.
    pub(in crate::node) lag_entries: u64,
}
