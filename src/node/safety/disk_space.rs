//! Full disks: when writes are refused, and who leads then.
//!
//! A disk counts as full while some space is left on it, so accepted writes, votes and membership changes still fit:
//! the cluster keeps a leader and serves reads. Every message between nodes says whether the sender's disk is full. A
//! leader thus knows whether a quorum could store a write, and refuses it if not. If a quorum could but the leader's
//! own disk is full, the leader transfers leadership to a voter with free space.
//!
//! The log's file keeps the largest size that it ever had. So before writes are refused, and as long as they are, the
//! store is told to return the space that it no longer needs.
//!
//! If a disk runs out of space all the same, the store waits for some, which looks like a slow disk to Raft.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::node::messages::event::Event;
use crate::raft::{Configuration, Raft};
use crate::store::{DiskSpace, Store};
use crate::types::{Incarnation, NodeAddr, PeerId};

/// How often the free space is measured.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Tells the event loop when the disk becomes full and when it has space again, until the event loop has ended.
///
/// The disk is full with less than `min_free_bytes` left, or with less than a write needs. It has space again with a
/// quarter more than `min_free_bytes`, so the answer does not change with every write.
pub(in crate::node) async fn watch(store: Store, min_free_bytes: u64, events: mpsc::Sender<Event>) {
    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let mut was_full = false;
    loop {
        checks.tick().await;
        let measured = store.clone();
        let is_full = match tokio::task::spawn_blocking(move || measured.space()).await {
            Ok(Ok(space)) => {
                // While the store's writer waits for space itself, it can return none.
                if !space.is_exhausted && is_full(space, min_free_bytes, true) {
                    store.reclaim();
                }
                is_full(space, min_free_bytes, was_full)
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot tell how much space is left on the disk");
                continue;
            }
            Err(_) => return,
        };
        if is_full != was_full && events.send(Event::DiskFull(is_full)).await.is_err() {
            return;
        }
        was_full = is_full;
    }
}

fn is_full(space: DiskSpace, min_free_bytes: u64, was_full: bool) -> bool {
    let needed_bytes = if was_full { min_free_bytes.saturating_add(min_free_bytes / 4) } else { min_free_bytes };
    space.is_exhausted || space.free_bytes < needed_bytes
}

/// The nodes whose disks are full, including this one.
#[derive(Debug, Default)]
pub(in crate::node) struct FullDisks {
    nodes: BTreeSet<NodeAddr>,
}

impl FullDisks {
    /// Remembers what a node says of its disk. Only nodes that share a cluster with this one may be passed here, which
    /// bounds the set.
    pub(in crate::node) fn set(&mut self, node: &NodeAddr, is_full: bool) {
        if !is_full {
            self.nodes.remove(node);
        } else if !self.nodes.contains(node) {
            self.nodes.insert(node.clone());
        }
    }

    /// Whether no disk is full, as far as known.
    pub(in crate::node) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether the disk of a node is full, as far as known.
    pub(in crate::node) fn contains(&self, node: &NodeAddr) -> bool {
        self.nodes.contains(node)
    }

    /// The voters' nodes with full disks, if these keep a quorum from storing writes.
    pub(in crate::node) fn blocking_writes(&self, configuration: &Configuration) -> Option<Vec<NodeAddr>> {
        let has_space = |voter| configuration.address(voter).is_none_or(|peer| !self.contains(peer.node()));
        if configuration.has_quorum(has_space) {
            return None;
        }
        let voters = configuration.all_voters();
        let nodes = voters.iter().filter_map(|voter| configuration.address(*voter)).map(PeerId::node);
        let full: BTreeSet<_> = nodes.filter(|node| self.contains(node)).cloned().collect();
        Some(full.into_iter().collect())
    }

    /// The voter that should lead in place of this leader, if writes are possible there and not here: of those with
    /// free space, the one that has most of the log.
    pub(in crate::node) fn successor(&self, node: &NodeAddr, raft: &Raft) -> Option<Incarnation> {
        let configuration = raft.configuration();
        if !raft.is_leader() || !self.contains(node) || self.blocking_writes(configuration).is_some() {
            return None;
        }
        let has_space =
            |voter: &Incarnation| configuration.voters.get(voter).is_some_and(|peer| !self.contains(peer.node()));
        let followers = raft.status().followers;
        let candidates = followers.iter().filter(|follower| has_space(&follower.id));
        candidates.max_by_key(|follower| follower.matched).map(|follower| follower.id)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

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
    fn the_latest_word_of_a_node_counts() {
        let mut disks = full([1]);
        disks.set(&node(2), true);
        disks.set(&node(1), false);
        assert_eq!([disks.contains(&node(1)), disks.contains(&node(2))], [false, true]);
    }
}
