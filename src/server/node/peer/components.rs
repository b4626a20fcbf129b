//! The components that a peer needs, and the nodes that might have them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::machine::Genesis;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::log_holds::LogHolds;
use crate::types::{Digest, Index, NodeAddr};

impl HostedPeer {
    /// The component that the peer's machine runs.
    pub(in crate::server::node) fn component(&self) -> Digest {
        self.replica.moved_to().unwrap_or(self.base_component)
    }

    /// The components whose files the peer needs. New members start with the cluster's original one.
    pub(crate) fn stored_components(&self) -> impl Iterator<Item = Digest> + '_ {
        self.components_after(Index::ZERO).chain([self.record.genesis.component])
    }

    /// The components that the machine runs, or would run if it were rebuilt.
    pub(crate) fn runnable_components(&self) -> impl Iterator<Item = Digest> + '_ {
        self.components_after(self.used_components.snapshot)
    }

    fn components_after(&self, index: Index) -> impl Iterator<Item = Digest> + '_ {
        let upgrades = self.replica.raft().upgrades().iter().filter(move |(at, _)| *at > index);
        upgrades.map(|(_, component)| *component).chain(self.used_components.after(index)).chain([self.component()])
    }

    /// Call this before a snapshot replaces the log. A restart, a backup or a queued job can still reach its upgrades.
    pub(crate) fn keep_logged_components(&mut self) {
        for (index, component) in self.replica.raft().upgrades() {
            self.used_components.keep_until(*index, *component);
        }
    }

    /// Forgets the components that only discarded snapshots and entries have needed.
    pub(crate) fn release_components(&mut self) {
        if !self.used_components.needed_until.is_empty() {
            self.used_components.release(self.replica.raft().status().first.prev());
        }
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

/// The components that a peer has used, for as long as something can replay that part of its history.
pub(crate) struct UsedComponents {
    /// The machine's component. It is unknown while the peer's snapshot is unreadable.
    current: Option<Digest>,
    /// A replay needs each of these if it begins with a state from before that entry.
    needed_until: BTreeMap<Digest, Index>,
    /// Neither a rebuild nor a restart begins before this entry.
    snapshot: Index,
    holds: LogHolds,
}

impl UsedComponents {
    pub(crate) fn new(current: Option<Digest>, snapshot: Index) -> Self {
        Self { current, needed_until: BTreeMap::new(), snapshot, holds: LogHolds::default() }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.current.is_some()
    }

    /// Records that the machine runs `component` from `index` on, after an upgrade or a restore.
    pub(crate) fn switch(&mut self, index: Index, component: Digest) {
        if let Some(previous) = self.current.replace(component).filter(|previous| *previous != component) {
            self.keep_until(index, previous);
        }
    }

    /// Keeps a component until no replay can begin before `index`.
    pub(crate) fn keep_until(&mut self, index: Index, component: Digest) {
        let until = self.needed_until.entry(component).or_default();
        *until = index.max(*until);
    }

    /// Records a snapshot that the log durably refers to, and that the machine has reached.
    pub(crate) fn snapshot_settled(&mut self, index: Index) {
        self.snapshot = index;
    }

    /// Keeps the components of the current snapshot and of all later entries, until the result is dropped.
    pub(crate) fn hold(&mut self) -> Arc<()> {
        let hold = Arc::new(());
        self.holds.add(&hold, self.snapshot);
        hold
    }

    /// `log_base` is the entry before the log's first. A follower can still continue from there.
    fn release(&mut self, log_base: Index) {
        let earliest = self.holds.earliest().unwrap_or(self.snapshot).min(log_base);
        self.needed_until.retain(|_, until| *until > earliest);
    }

    fn after(&self, index: Index) -> impl Iterator<Item = Digest> + '_ {
        let needed = self.needed_until.iter().filter(move |(_, until)| **until > index);
        needed.map(|(component, _)| *component).chain(self.current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Build 0 was upgraded to build 1 at entry 10, and to build 2 at entry 20.
    fn upgraded_twice() -> UsedComponents {
        let mut used = UsedComponents::new(Some(Digest([0; 32])), Index::ZERO);
        used.switch(Index(10), Digest([1; 32]));
        used.switch(Index(20), Digest([2; 32]));
        used
    }

    fn kept(used: &mut UsedComponents, snapshot: u64, log_base: u64) -> Vec<u8> {
        used.snapshot_settled(Index(snapshot));
        used.release(Index(log_base));
        used.after(Index::ZERO).map(|digest| digest.0[0]).collect()
    }

    #[test]
    fn a_build_stays_until_both_the_durable_snapshot_and_the_log_have_passed_it() {
        let mut used = upgraded_twice();
        assert_eq!(kept(&mut used, 9, 10), [0, 1, 2]);
        assert_eq!(kept(&mut used, 20, 19), [1, 2]);
        assert_eq!(kept(&mut used, 20, 20), [2]);
    }

    #[test]
    fn a_backup_keeps_the_builds_from_its_snapshot_on() {
        let mut used = upgraded_twice();
        used.snapshot_settled(Index(15));
        let backup = used.hold();
        assert_eq!(kept(&mut used, 30, 30), [1, 2]);
        drop(backup);
        assert_eq!(kept(&mut used, 30, 30), [2]);
    }

    #[test]
    fn a_build_that_ran_twice_stays_for_its_later_use() {
        let mut used = upgraded_twice();
        used.switch(Index(30), Digest([1; 32]));
        used.switch(Index(40), Digest([3; 32]));
        used.keep_until(Index(10), Digest([1; 32]));
        assert_eq!(kept(&mut used, 35, 35), [1, 3]);
    }
}
