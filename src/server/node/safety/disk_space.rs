//! Full disks: when writes are refused.
//!
//! A disk counts as full while it still has some free space, so that accepted writes, votes and membership changes
//! still fit. The cluster therefore keeps a leader and serves reads. Every message between nodes says whether the
//! sender's disk is full. A leader thus knows whether a quorum could store a write, and refuses the write if not. A
//! leader whose own disk is full is not healthy, and hands over.
//!
//! The log's file does not shrink by itself. Shortly before writes are refused, and for as long as they are, the store
//! is therefore asked to release unused space.
//!
//! If a disk runs out of space regardless, the store blocks until there is some, which Raft sees as a slow disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::raft::Configuration;
use crate::replica::Replica;
use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::workers::memory::MachineMemory;
use crate::store::{DiskSpace, Store, StoreError};
use crate::types::{NodeAddr, PeerId};
use crate::util::task;

/// How often the free space is measured.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The latest measurement of the free space. Cheap to clone.
#[derive(Clone)]
pub(in crate::server::node) struct DiskGauge {
    /// [`u64::MAX`] until it is known.
    free_bytes: Arc<AtomicU64>,
    min_free_bytes: u64,
}

impl DiskGauge {
    pub(in crate::server::node) fn new(min_free_bytes: u64) -> Self {
        Self { free_bytes: Arc::new(u64::MAX.into()), min_free_bytes }
    }

    pub(in crate::server::node) fn free_bytes(&self) -> Option<u64> {
        Some(self.free_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != u64::MAX)
    }

    pub(in crate::server::node) fn report_to(&self, replica: &mut Replica, memory: &MachineMemory) {
        replica.set_sizes(self.free_bytes.load(Ordering::Relaxed), memory.used_bytes.load(Ordering::Relaxed));
        replica.set_disk_room(self.room_bytes());
    }

    /// How much more the disk can take before it is full.
    fn room_bytes(&self) -> u64 {
        self.free_bytes.load(Ordering::Relaxed).saturating_sub(self.min_free_bytes)
    }
}

/// Notifies the event loop whenever the disk becomes full or has space again. Runs until the event loop has ended.
///
/// The disk is full when less than `min_free_bytes` is left, or when a write does not fit. It only counts as free again
/// with a quarter more than `min_free_bytes`, so that the state does not flap. `set_room` gets the room above that.
pub(in crate::server::node) async fn watch(store: Store, gauge: DiskGauge, set_room: impl Fn(u64), events: LoopHandle) {
    let min_free_bytes = gauge.min_free_bytes;
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let (mut was_full, mut has_warned) = (false, false);
    loop {
        checks.tick().await;
        let measured = store.clone();
        let is_full = match task::spawn_blocking(move || measured.space()).await {
            Ok(Ok(space)) => {
                has_warned = false;
                gauge.free_bytes.store(space.free_bytes, Ordering::Relaxed);
                set_room(gauge.room_bytes());
                // The store's writer cannot release space while it is itself waiting for some.
                if !space.is_exhausted && is_full(space, min_free_bytes, true) {
                    store.reclaim();
                }
                is_full(space, min_free_bytes, was_full)
            }
            // Writes to open files would still succeed, and be gone after the next restart.
            Ok(Err(error)) if is_missing(&error) => {
                let _ = events.send(LocalEvent::StoreFailed(error)).await;
                return;
            }
            Ok(Err(error)) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "cannot tell how much space is left on the disk");
                }
                continue;
            }
            Err(_) => return,
        };
        if is_full != was_full && events.send(LocalEvent::DiskFull(is_full)).await.is_err() {
            return;
        }
        was_full = is_full;
    }
}

fn is_missing(error: &StoreError) -> bool {
    matches!(error, StoreError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound)
}

fn is_full(space: DiskSpace, min_free_bytes: u64, was_full: bool) -> bool {
    let needed_bytes = if was_full { min_free_bytes.saturating_add(min_free_bytes / 4) } else { min_free_bytes };
    space.is_exhausted || space.free_bytes < needed_bytes
}

/// The nodes whose disks are full, including this one.
#[derive(Debug, Default)]
pub(in crate::server::node) struct FullDisks {
    nodes: BTreeSet<NodeAddr>,
}

impl FullDisks {
    /// Records a node's report about its disk. Only pass nodes that share a cluster with this one, which bounds the
    /// set.
    pub(in crate::server::node) fn set(&mut self, node: &NodeAddr, is_full: bool) {
        if !is_full {
            self.nodes.remove(node);
        } else if !self.nodes.contains(node) {
            self.nodes.insert(node.clone());
        }
    }

    /// Whether no disk is known to be full.
    pub(in crate::server::node) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether a node's disk is known to be full.
    pub(in crate::server::node) fn contains(&self, node: &NodeAddr) -> bool {
        self.nodes.contains(node)
    }

    /// Returns the voters' nodes with full disks, if they prevent a quorum from storing writes.
    pub(in crate::server::node) fn blocking_writes(&self, configuration: &Configuration) -> Option<Vec<NodeAddr>> {
        let has_space = |voter| configuration.address(voter).is_none_or(|peer| !self.contains(peer.node()));
        if configuration.has_quorum(has_space) {
            return None;
        }
        let voters = configuration.all_voters();
        let nodes = voters.iter().filter_map(|voter| configuration.address(*voter)).map(PeerId::node);
        let full: BTreeSet<_> = nodes.filter(|node| self.contains(node)).cloned().collect();
        Some(full.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::Incarnation;

    fn node(number: u64) -> NodeAddr {
        format!("h{number}:7400").parse().unwrap()
    }

    fn voters(numbers: impl IntoIterator<Item = u64>) -> BTreeMap<Incarnation, PeerId> {
        let peer = |number| (Incarnation(number), format!("kv@h{number}:7400").parse().unwrap());
        numbers.into_iter().map(peer).collect()
    }

    fn full(numbers: impl IntoIterator<Item = u64>) -> FullDisks {
        FullDisks { nodes: numbers.into_iter().map(node).collect() }
    }

    #[test]
    fn a_disk_needs_more_space_to_become_free_than_to_become_full() {
        let left = |free_bytes| DiskSpace { free_bytes, is_exhausted: false };
        assert_eq!([is_full(left(99), 100, false), is_full(left(100), 100, false)], [true, false]);
        assert_eq!([is_full(left(124), 100, true), is_full(left(125), 100, true)], [true, false]);
        assert!(is_full(DiskSpace { free_bytes: 1000, is_exhausted: true }, 100, false));
    }

    #[test]
    fn full_disks_block_writes_where_no_quorum_has_space() {
        let configuration = Configuration::of(voters(1..=3));
        assert_eq!(full([]).blocking_writes(&configuration), None);
        assert_eq!(full([2]).blocking_writes(&configuration), None);
        assert_eq!(full([1, 3, 9]).blocking_writes(&configuration), Some(vec![node(1), node(3)]));
        let joint = Configuration { outgoing: voters([3, 4, 5]), ..configuration };
        assert_eq!(full([3]).blocking_writes(&joint), None);
        assert_eq!(full([4, 5]).blocking_writes(&joint), Some(vec![node(4), node(5)]), "each set needs a majority");
    }

    #[test]
    fn the_latest_report_of_a_node_wins() {
        let mut disks = full([1]);
        disks.set(&node(2), true);
        disks.set(&node(1), false);
        assert_eq!([disks.contains(&node(1)), disks.contains(&node(2))], [false, true]);
    }
}
