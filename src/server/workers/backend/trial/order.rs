//! The request for a trial.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::machine::Sample;
use crate::trial::{Trial, TrialError};
use crate::types::Digest;

/// A request for a trial.
pub(crate) struct TrialOrder {
    pub(crate) purpose: Purpose,
    /// The queries that other peers have sampled.
    pub(crate) queries: Vec<Sample>,
    /// The disk space that it must leave free.
    pub(crate) min_free_bytes: u64,
    /// The trial ends early if the receiver is dropped.
    pub(crate) reply: oneshot::Sender<Outcome>,
    /// Limits the number of trials on a node.
    pub(crate) slot: OwnedSemaphorePermit,
}

/// The result is `None` if there is no backend, or it already runs the build of the upgrade.
pub(crate) type Outcome = Option<Result<Trial, TrialError>>;

/// Receives the result of a trial.
pub(crate) type TrialResult = oneshot::Receiver<Outcome>;

pub(crate) enum Purpose {
    HandOver,
    /// A hand-over that nobody has asked for. It takes only spare memory, and adds its CPU time to the counter.
    Unasked {
        spent_us: Arc<AtomicU64>,
    },
    /// `migration` is the upgrade's argument, without the operator's consent.
    Upgrade {
        component: Digest,
        migration: Bytes,
    },
}

impl TrialOrder {
    pub(crate) fn finish(self, outcome: Outcome) {
        // The client might order the next trial at once.
        drop(self.slot);
        // It might also have disconnected.
        let _ = self.reply.send(outcome);
    }
}
