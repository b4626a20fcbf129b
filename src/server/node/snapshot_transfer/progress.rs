//! The progress of the running transfers, for status reports.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::protocol::SnapshotProgress;
use crate::types::Incarnation;

/// Whether this node receives or sends a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Incoming,
    Outgoing,
}

/// The direction, the peer on this node, and the other peer.
type Key = (Direction, Incarnation, Incarnation);

/// The progress of all running transfers of a node. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct ProgressTable {
    transfers: Arc<Mutex<BTreeMap<Key, SnapshotProgress>>>,
}

/// The entry of one transfer, which is removed when this is dropped.
pub(super) struct ProgressEntry {
    table: ProgressTable,
    key: Key,
}

impl ProgressTable {
    /// Adds a transfer between a peer on this node and another.
    pub(super) fn begin(
        &self,
        direction: Direction,
        peer: Incarnation,
        other: Incarnation,
        progress: SnapshotProgress,
    ) -> ProgressEntry {
        let key = (direction, peer, other);
        self.lock().insert(key, progress);
        ProgressEntry { table: self.clone(), key }
    }

    /// Returns the transfers of a peer on this node, with the other peer of each.
    pub(super) fn of(&self, direction: Direction, peer: Incarnation) -> Vec<(Incarnation, SnapshotProgress)> {
        let range = (direction, peer, Incarnation(0))..=(direction, peer, Incarnation(u64::MAX));
        self.lock().range(range).map(|((_, _, other), progress)| (*other, *progress)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, SnapshotProgress>> {
        self.transfers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProgressEntry {
    pub(super) fn add(&self, bytes: u64) {
        if let Some(progress) = self.table.lock().get_mut(&self.key) {
            progress.done_bytes += bytes;
        }
    }
}

impl Drop for ProgressEntry {
    fn drop(&mut self) {
        self.table.lock().remove(&self.key);
    }
}
