//! What a node refuses from other nodes, and how often the log says so.
//!
//! A node's certificate proves its address and nothing else. So each message for a peer is checked before the peer gets
//! it, and each snapshot before its file is received: it must be for a peer here, of its cluster, and from the node of
//! its sender.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use crate::node::timing::to_ms;
use crate::types::NodeAddr;
use crate::util::log_rate_limit::LogRateLimit;

/// Why a message or a snapshot for a peer is refused. The node that sends it is at fault, and nothing has changed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(in crate::node) enum Refusal {
    /// Usually the peer has just left its cluster.
    #[error("the peer that it is for does not live here")]
    UnknownPeer,
    #[error("it is of another cluster than the peer that it is for")]
    OtherCluster,
    #[error("its sender lives on another node, or has left the cluster")]
    ForeignSender,
}

/// The kind of what was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Refused {
    Message(Refusal),
    /// Bytes that are no message, or a snapshot's message without the snapshot.
    Malformed,
    Snapshot,
    /// A bulk transfer.
    Transfer,
    /// A connection: the node's files are a copy, or were rolled back (`store_histories`).
    History,
}

/// Limits how often the log mentions each kind of refusal for each node. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct RefusalLog {
    limit: Arc<Mutex<LogRateLimit<(NodeAddr, Refused)>>>,
    epoch: Instant,
}

impl RefusalLog {
    pub(in crate::node) fn new() -> Self {
        Self { limit: Arc::default(), epoch: Instant::now() }
    }

    /// Returns none if this refusal is not to be logged, else how many like it were not logged since the last one.
    pub(in crate::node) fn admit(&self, from: &NodeAddr, refused: Refused) -> Option<u64> {
        let mut limit = self.limit.lock().unwrap_or_else(PoisonError::into_inner);
        limit.admit((from.clone(), refused), to_ms(self.epoch.elapsed()))
    }
}
