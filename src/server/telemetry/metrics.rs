//! A snapshot of the metrics of a node and its clusters. The event loop only copies the numbers; the caller formats
//! them on its own thread.

use std::time::Duration;

use crate::protocol::{ComponentMemory, ProbeResult, ServiceUsage};
use crate::server::memory::policy::MemoryState;
use crate::server::outbound::SenderMetrics;
use crate::types::PeerId;

/// A node and its clusters.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NodeMetrics {
    /// One entry per peer, sorted by name.
    pub(crate) clusters: Vec<ClusterMetrics>,
    pub(crate) ready: ProbeResult,
    pub(crate) serving: ProbeResult,
    pub(crate) is_stopping: bool,
    pub(crate) is_disk_full: bool,
    /// `None` without a memory limit.
    pub(crate) memory: Option<MemoryState>,
    /// Number of peers whose machine is still being built after startup.
    pub(crate) starting: u64,
    /// How long each thread has been busy, by its label.
    pub(crate) busy_threads: Vec<(&'static str, Duration)>,
    /// Number of QUIC connections from clients.
    pub(crate) client_connections: usize,
    /// How far the node's clock is ahead of the majority, in milliseconds; `None` if too few nodes have reported their
    /// time.
    pub(crate) clock_ahead_ms: Option<i64>,
    /// The most that the time of a cluster is ahead of the clock, in milliseconds. Zero up to a minute.
    pub(crate) log_ahead_ms: u64,
}

/// A cluster as its peer on this node knows it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ClusterMetrics {
    pub(crate) peer: PeerId,
    /// Why this node cannot serve the cluster; `None` if it can.
    pub(crate) not_ready: Option<String>,
    pub(crate) is_healthy: bool,
    pub(crate) has_leader: bool,
    pub(crate) term: u64,
    /// Number of voters.
    pub(crate) voters: u64,
    /// Set only on the leader.
    pub(crate) leader: Option<LeaderMetrics>,
    pub(crate) log_entries: u64,
    /// The part of the log that the latest snapshot does not cover.
    pub(crate) log_bytes: u64,
    pub(crate) commit: u64,
    pub(crate) applied: u64,
    /// In milliseconds since the Unix epoch; `None` without a snapshot.
    pub(crate) snapshot_time_ms: Option<u64>,
    pub(crate) sessions: u64,
    /// The number of ended sessions whose ephemeral data remains, and the ID of the first.
    pub(crate) orphans: u64,
    pub(crate) oldest_orphan: Option<u64>,
    pub(crate) live_queries: u64,
    pub(crate) writes: u64,
    pub(crate) queries: u64,
    pub(crate) shed_requests: u64,
    pub(crate) faults: u64,
    pub(crate) fuel: u64,
    pub(crate) apply_time: Duration,
    /// Calls of a service that needed a fresh instance.
    pub(crate) fresh_calls: u64,
    /// Calls of a service that ran in a rolled back instance.
    pub(crate) rolled_back_calls: u64,
    /// `None` unless the cluster runs a backend, and that is loaded.
    pub(crate) backend: Option<ComponentMemory>,
    /// `None` unless the cluster runs a service.
    pub(crate) service: Option<ServiceUsage>,
    /// Set only on the leader of a cluster that can have requests or pushes.
    pub(crate) sender: Option<SenderMetrics>,
    /// Set only on the leader of a cluster with an archive.
    pub(crate) archive_lag_ms: Option<u64>,
}

/// A cluster as its leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaderMetrics {
    /// Number of members that the leader does not hear from.
    pub(crate) silent_members: u64,
    pub(crate) waiting_writes: u64,
    /// How many entries the slowest member lacks.
    pub(crate) lag_entries: u64,
}
