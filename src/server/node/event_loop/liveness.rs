//! Tracks which of this node's peers are quiescent, and the liveness of the nodes that they depend on.
//!
//! `event_loop::quiescence` acts on this state.

use std::collections::{BTreeMap, BTreeSet};

use crate::server::node::event_loop::wakes::Wakes;
use crate::server::node::timing::ELECTION_TICKS;
use crate::types::{Incarnation, NodeAddr};

/// Ticks between two liveness frames: half an election timeout.
pub(in crate::server::node) const ALIVE_TICKS: u32 = ELECTION_TICKS / 2;

/// Ticks without a frame after which a node counts as lost. This tolerates two late frames.
pub(in crate::server::node) const LOST_TICKS: u32 = 3 * ALIVE_TICKS;

/// The quiescent peers of this node, and the nodes that they depend on.
pub(in crate::server::node) struct Quiescence {
    /// The peers that need ticks: all that are not quiescent.
    pub(in crate::server::node) active: BTreeSet<Incarnation>,
    /// The time at which each quiescent peer became quiescent, in milliseconds.
    pub(in crate::server::node) quiescent: BTreeMap<Incarnation, u64>,
    /// The scheduled wake-ups of quiescent peers.
    pub(in crate::server::node) wakes: Wakes,
    /// The nodes that share a cluster with a quiescent peer.
    pub(in crate::server::node) nodes: BTreeMap<NodeAddr, NodeLiveness>,
    /// Identifies this process to the other nodes.
    pub(in crate::server::node) process: u64,
    /// How long a peer stays quiescent before its machine is unloaded; `None` for never.
    pub(in crate::server::node) drop_after_ms: Option<u64>,
    pub(in crate::server::node) ticks: u32,
}

/// The liveness of another node.
#[derive(Default)]
pub(in crate::server::node) struct NodeLiveness {
    silent_ticks: u32,
    is_lost: bool,
    /// Identifies the node's process, once it has announced itself.
    pub(in crate::server::node) process: Option<u64>,
}

impl Quiescence {
    pub(in crate::server::node) fn new(process: u64, drop_after_ms: Option<u64>) -> Self {
        let (active, quiescent, nodes) = (BTreeSet::new(), BTreeMap::new(), BTreeMap::new());
        Self { active, quiescent, wakes: Wakes::default(), nodes, process, drop_after_ms, ticks: 0 }
    }

    /// Adds a peer as active.
    pub(in crate::server::node) fn add(&mut self, incarnation: Incarnation) {
        self.active.insert(incarnation);
    }

    pub(in crate::server::node) fn remove(&mut self, incarnation: Incarnation) {
        self.active.remove(&incarnation);
        self.quiescent.remove(&incarnation);
        self.wakes.set(incarnation, None);
    }

    /// Records that a node has sent a frame.
    pub(in crate::server::node) fn heard_from(&mut self, node: &NodeAddr) {
        if let Some(liveness) = self.nodes.get_mut(node) {
            liveness.silent_ticks = 0;
            liveness.is_lost = false;
        }
    }

    /// Whether a node is presumed alive.
    pub(in crate::server::node) fn is_alive(&self, node: &NodeAddr) -> bool {
        self.nodes.get(node).is_none_or(|liveness| !liveness.is_lost)
    }

    /// For how many ticks a node has sent nothing; `None` if it shares no quiescent cluster with this one.
    pub(in crate::server::node) fn silent_ticks(&self, node: &NodeAddr) -> Option<u32> {
        self.nodes.get(node).map(|liveness| liveness.silent_ticks)
    }

    /// Counts a tick. Returns the nodes that became lost with it.
    pub(in crate::server::node) fn tick(&mut self) -> Vec<NodeAddr> {
        self.ticks = self.ticks.wrapping_add(1);
        let mut lost = Vec::new();
        for (node, liveness) in &mut self.nodes {
            liveness.silent_ticks = liveness.silent_ticks.saturating_add(1);
            if liveness.silent_ticks >= LOST_TICKS && !std::mem::replace(&mut liveness.is_lost, true) {
                lost.push(node.clone());
            }
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeAddr {
        format!("h{number}:7400").parse().unwrap()
    }

    #[test]
    fn a_silent_node_is_reported_as_lost_once() {
        let mut quiescence = Quiescence::new(1, None);
        quiescence.nodes = [node(1), node(2)].map(|node| (node, NodeLiveness::default())).into();
        for _ in 1..LOST_TICKS {
            assert_eq!(quiescence.tick(), []);
            quiescence.heard_from(&node(2));
        }
        assert_eq!(quiescence.tick(), [node(1)]);
        assert_eq!(
            [quiescence.is_alive(&node(1)), quiescence.is_alive(&node(2)), quiescence.is_alive(&node(3))],
            [false, true, true]
        );
        assert_eq!(quiescence.tick(), [], "it is known");
        quiescence.heard_from(&node(1));
        assert!(quiescence.is_alive(&node(1)));
        let lost: Vec<_> = (0..LOST_TICKS).flat_map(|_| quiescence.tick()).collect();
        assert_eq!(lost, [node(2), node(1)], "a node can be lost again");
    }
}
