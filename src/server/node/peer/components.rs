//! The components that a peer needs, and the nodes that might have them.

use std::collections::BTreeSet;

use crate::machine::Genesis;
use crate::server::node::peer::HostedPeer;
use crate::types::{Digest, NodeAddr};

impl HostedPeer {
    /// The component that the peer's machine runs.
    pub(in crate::server::node) fn component(&self) -> Digest {
        self.replica.moved_to().unwrap_or(self.base_component)
    }

    /// Returns the components that the peer's files might need: the cluster's original one, those that its machine
    /// might have run since the node started, and those of the upgrades in its log. The exact set can only be
    /// determined from the files, at the next startup.
    pub(in crate::server::node) fn components(&self) -> impl Iterator<Item = Digest> + '_ {
        let upgrades = self.replica.raft().upgrades().iter().map(|(_, component)| *component);
        let used = self.used_components.iter().copied();
        [self.record.genesis.component, self.base_component].into_iter().chain(used).chain(upgrades)
    }

    /// Whether the peer has no machine because this component is missing.
    pub(in crate::server::node) fn is_missing(&self, component: Digest) -> bool {
        self.machine_state.obstacles().missing_component.as_ref().is_some_and(|missing| missing.component == component)
    }

    /// Returns the cluster's genesis with another component and the current budgets, for test-starting that component.
    pub(in crate::server::node) fn genesis_with(&self, component: Digest) -> Genesis {
        self.record.genesis.running(component, self.replica.settings().base.budgets)
    }

    /// The nodes of all members.
    pub(in crate::server::node) fn member_nodes(&self) -> Vec<NodeAddr> {
        let members = self.replica.raft().configuration().members();
        let nodes: BTreeSet<_> = members.iter().filter_map(|member| self.node_of(*member)).collect();
        nodes.into_iter().cloned().collect()
    }
}
