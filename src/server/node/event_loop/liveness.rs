//! Tracks when this node's quiescent peers must wake, and the liveness of the nodes that they depend on.
//!
//! `event_loop::quiescence` acts on this state.

use std::collections::BTreeMap;

use crate::server::node::event_loop::wakes::Wakes;
use crate::server::node::timing::ELECTION_TICKS;
use crate::types::NodeAddr;

/// Ticks between two liveness frames: half an election timeout.
pub(crate) const ALIVE_TICKS: u32 = ELECTION_TICKS / 2;

/// Ticks without a frame after which a node counts as lost. This tolerates two late frames.
pub(crate) const LOST_TICKS: u32 = 3 * ALIVE_TICKS;

/// What wakes the quiescent peers of this node: their deadlines, and the nodes that they depend on.
pub(crate) struct Quiescence {
    /// The scheduled wake-ups of quiescent peers.
    pub(crate) wakes: Wakes,
    /// The nodes that share a cluster with a quiescent peer.
    pub(crate) nodes: BTreeMap<NodeAddr, NodeLiveness>,
    /// Identifies this process to the other nodes.
    pub(crate) process: u64,
    /// How long a peer stays quiescent before its machine is unloaded; `None` for never.
    pub(crate) drop_after_ms: Option<u64>,
    pub(crate) ticks: u32,
}

/// The liveness of another node.
#[derive(Default)]
pub(crate) struct NodeLiveness {
    silent_ticks: u32,
    is_lost: bool,
    /// Identifies the node's process, once it has announced itself.
    pub(crate) process: Option<u64>,
}

impl Quiescence {
    pub(crate) fn new(process: u64, drop_after_ms: Option<u64>) -> Self {
        Self { wakes: Wakes::default(), nodes: BTreeMap::new(), process, drop_after_ms, ticks: 0 }
    }

    /// Records that a node has sent a frame.
    pub(crate) fn heard_from(&mut self, node: &NodeAddr) {
        if let Some(liveness) = self.nodes.get_mut(node) {
            liveness.silent_ticks = 0;
            liveness.is_lost = false;
        }
    }

    /// Whether a node is presumed alive.
    pub(crate) fn is_alive(&self, node: &NodeAddr) -> bool {
        self.nodes.get(node).is_none_or(|liveness| !liveness.is_lost)
    }

    /// For how many ticks a node has sent nothing; `None` if it shares no quiescent cluster with this one.
    pub(crate) fn silent_ticks(&self, node: &NodeAddr) -> Option<u32> {
        self.nodes.get(node).map(|liveness| liveness.silent_ticks)
    }

    /// Counts a tick. Returns the nodes that became lost with it.
    pub(crate) fn tick(&mut self) -> Vec<NodeAddr> {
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
