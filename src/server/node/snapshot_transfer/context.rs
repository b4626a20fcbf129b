//! What all snapshot transfers of a node share.

use tokio::sync::Semaphore;

use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::wire::PeerFrame;
use crate::server::node::snapshot_transfer::blocked_ports::BlockedPorts;
use crate::server::node::snapshot_transfer::exclusive::ReceiveLocks;
use crate::server::node::snapshot_transfer::progress::ProgressTable;
use crate::server::telemetry::refusals::RefusalLog;
use crate::store::Snapshots;
use crate::transport::Endpoint;
use crate::types::NodeAddr;
use crate::util::rate_limit::RateLimiter;

pub(super) struct Context {
    pub(super) endpoint: Endpoint,
    pub(super) snapshots: Snapshots,
    /// Disk space that received snapshots must leave free, in bytes.
    pub(super) min_free_bytes: u64,
    pub(super) refusal_log: RefusalLog,
    pub(super) events: LoopHandle,
    pub(super) progress: ProgressTable,
    pub(super) blocked_ports: BlockedPorts,
    pub(super) rate_limiter: RateLimiter,
    pub(super) send_slots: Semaphore,
    pub(super) receive_slots: Semaphore,
    pub(super) receive_locks: ReceiveLocks,
}

/// A snapshot to be sent: the Raft message that names it, and the receiving node.
pub(super) struct OutgoingSnapshot {
    pub(super) to: NodeAddr,
    pub(super) frame: PeerFrame,
}

impl OutgoingSnapshot {
    /// Returns the event that reports whether the snapshot was sent.
    pub(super) fn outcome(&self, ok: bool) -> LocalEvent {
        let envelope = &self.frame.message.envelope;
        LocalEvent::SnapshotSent { from: envelope.from, to: envelope.to, ok }
    }
}
