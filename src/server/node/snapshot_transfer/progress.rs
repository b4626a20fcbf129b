//! The progress of the running transfers, for status reports.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::protocol::SnapshotProgress;
use crate::transport::{Connection, SlowLink};
use crate::types::{Incarnation, NodeAddr};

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
    transfers: Arc<Mutex<BTreeMap<Key, Transfer>>>,
}

struct Transfer {
    progress: SnapshotProgress,
    /// The receiving node of an outgoing transfer, and the connection to it.
    link: Option<(NodeAddr, Connection)>,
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
        self.lock().insert(key, Transfer { progress, link: None });
        ProgressEntry { table: self.clone(), key }
    }

    /// Returns the transfers of a peer on this node, with the other peer of each.
    pub(super) fn of(&self, direction: Direction, peer: Incarnation) -> Vec<(Incarnation, SnapshotProgress)> {
        let range = (direction, peer, Incarnation(0))..=(direction, peer, Incarnation(u64::MAX));
        self.lock().range(range).map(|((_, _, other), transfer)| (*other, transfer.progress)).collect()
    }

    /// Returns the links that hold outgoing transfers back.
    pub(super) fn slow_links(&self) -> Vec<(NodeAddr, SlowLink)> {
        let transfers = self.lock();
        let links = transfers.values().filter_map(|transfer| transfer.link.as_ref());
        links.filter_map(|(node, connection)| Some((node.clone(), connection.slow_link()?))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Transfer>> {
        self.transfers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProgressEntry {
    pub(super) fn add(&self, bytes: u64) {
        if let Some(transfer) = self.table.lock().get_mut(&self.key) {
            transfer.progress.done_bytes += bytes;
        }
    }

    pub(super) fn watch_link(&self, node: NodeAddr, connection: Connection) {
        if let Some(transfer) = self.table.lock().get_mut(&self.key) {
            transfer.link = Some((node, connection));
        }
    }
}

impl Drop for ProgressEntry {
    fn drop(&mut self) {
        self.table.lock().remove(&self.key);
    }
}
