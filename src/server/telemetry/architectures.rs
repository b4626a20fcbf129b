//! The CPU architectures of the nodes that share clusters with this one.
//!
//! A function that recurses without using linear memory traps when it exhausts the native stack
//! (`wasm::GUEST_STACK_BYTES`), which happens at a different depth on each architecture. A command whose depth lies in
//! between succeeds on one replica and faults on another, which then needs a snapshot. Operators are warned about
//! clusters where this can happen.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::NodeAddr;

/// This node's CPU architecture.
pub(crate) const OWN: &str = std::env::consts::ARCH;

/// Maximum number of nodes whose architecture is tracked.
const MAX_NODES: usize = 1024;

/// Maximum length of an architecture's name, in characters.
const MAX_NAME_CHARS: usize = 32;

/// The architectures that other nodes have announced.
#[derive(Default)]
pub(crate) struct Architectures {
    others: BTreeMap<NodeAddr, String>,
}

impl Architectures {
    /// Records the architecture that another node has announced.
    pub(crate) fn received(&mut self, node: &NodeAddr, name: &str) {
        if self.others.len() < MAX_NODES || self.others.contains_key(node) {
            let is_allowed = |c: &char| c.is_ascii_alphanumeric() || *c == '_';
            self.others.insert(node.clone(), name.chars().filter(is_allowed).take(MAX_NAME_CHARS).collect());
        }
    }

    /// Returns a warning for each node in `sharing` whose architecture differs from this node's.
    pub(crate) fn warnings(&self, sharing: &BTreeSet<&NodeAddr>) -> Vec<String> {
        let others = self.others.iter().filter(|(node, name)| sharing.contains(node) && *name != OWN);
        others
            .map(|(node, name)| {
                format!(
                    "{node} has a different CPU architecture ({name}) than this node ({OWN}), and shares clusters \
                     with it: a command that recurses very deeply may succeed on one of them alone, and take the other \
                     out of service until it has a snapshot; use one architecture for all nodes of a cluster"
                )
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_with_another_architecture_that_share_a_cluster_are_reported() {
        let nodes: Vec<NodeAddr> = (1..=3).map(|number| format!("h{number}:7400").parse().unwrap()).collect();
        let mut architectures = Architectures::default();
        architectures.received(&nodes[0], OWN);
        architectures.received(&nodes[1], "pdp\n11");
        architectures.received(&nodes[2], "pdp11");
        let warnings = architectures.warnings(&nodes[..2].iter().collect());
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("h2:7400 has a different CPU architecture (pdp11)"), "{warnings:?}");
        architectures.received(&nodes[1], OWN);
        assert!(architectures.warnings(&nodes[..2].iter().collect()).is_empty(), "the machine was replaced");
    }
}
