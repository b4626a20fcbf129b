//! What a node refuses from other nodes, and the rate limit for logging it.
//!
//! A node's certificate proves its address and nothing else. Each message is therefore checked before it is delivered,
//! and each snapshot before its file is received. It must be addressed to a local peer, belong to that peer's cluster,
//! and come from the node on which its sender lives.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use crate::sys::clock::to_ms;
use crate::types::NodeAddr;
use crate::util::log_rate_limit::LogRateLimit;

/// Why a message or snapshot for a peer is refused. The sending node is at fault, and nothing has changed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum Refusal {
    /// Usually the peer has just left its cluster.
    #[error("the peer that it is for does not live here")]
    UnknownPeer,
    #[error("it is of another cluster than the peer that it is for")]
    OtherCluster,
    #[error("its sender lives on another node, or has left the cluster")]
    ForeignSender,
}

/// The category of a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refused {
    Message(Refusal),
    /// Bytes that do not decode as a message, or a snapshot's message without the snapshot.
    Malformed,
    Snapshot,
    /// A bulk transfer.
    Transfer,
    /// A connection from a node whose files are a copy, or were rolled back (`crate::server::store_histories`).
    History,
}

/// Limits how often the log mentions each kind of refusal for each node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RefusalLog {
    limit: Arc<Mutex<LogRateLimit<(NodeAddr, Refused)>>>,
    epoch: Instant,
}

impl RefusalLog {
    pub(crate) fn new() -> Self {
        Self { limit: Arc::default(), epoch: Instant::now() }
    }

    /// Returns `None` if this refusal should not be logged, or else the number of similar ones suppressed since the
    /// last log line.
    pub(crate) fn admit(&self, from: &NodeAddr, refused: Refused) -> Option<u64> {
        let mut limit = self.limit.lock().unwrap_or_else(PoisonError::into_inner);
        limit.admit((from.clone(), refused), to_ms(self.epoch.elapsed()))
    }
}
