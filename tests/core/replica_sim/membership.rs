//! Simulates an operator who changes the membership and transfers leadership.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::seq::IteratorRandom;
use zraft::raft::{Entry, MemStorage, Payload};
use zraft::types::Incarnation;

use crate::peer::peers;

use super::{Node, SETTLED_STEPS, Sim};

/// Maximum number of nodes that a run creates.
const MAX_NODES: u64 = 7;
/// Maximum number of voters that an operator requests.
const MAX_VOTERS: usize = 5;

impl Sim {
    /// Proposes a random membership change. A joining peer is either new or a former member.
    pub(super) fn change_members(&mut self) {
        let Some(leader) = self.leaders().into_iter().choose(&mut self.rng) else { return };
        let configuration = self.nodes[&leader].replica.raft().configuration();
        let (is_waiting, now) = (configuration.is_waiting(), configuration.voters.clone());
        let mut new: BTreeSet<u64> = now.keys().map(|id| id.0).collect();
        let next = self.nodes.len() as u64 + 1;
        match self.rng.random_range(0..5) {
            0 if next <= MAX_NODES => drop(new.insert(next)),
            1 => new.retain(|_| self.rng.random_bool(0.7)),
            2 if is_waiting => {}
            2 | 3 => new = (1..next).filter(|_| self.rng.random()).collect(),
            _ => drop(new.insert(self.rng.random_range(1..next))),
        }
        if !is_waiting {
            // A replica whose files were rolled back cannot rejoin. A new one has to replace it.
            new.retain(|id| !self.rollbacks.has_lost(Incarnation(*id)));
        }
        while new.len() > MAX_VOTERS {
            new.pop_first();
        }
        let is_withdrawal = is_waiting && new.iter().copied().eq(now.keys().map(|id| id.0));
        let clocks = self.clocks(leader);
        if self.replica(leader).change_members(peers(new.iter().copied()), clocks).is_err() {
            return self.count("membership: refused");
        }
        self.count(if is_withdrawal { "membership: withdrawn" } else { "membership: change" });
        if !new.contains(&leader.0) {
            self.count("membership: the leader must leave");
        }
        if new.contains(&next) {
            self.start_joining(Incarnation(next));
        }
    }

    /// Starts a node with an empty replica that is about to join the cluster.
    pub(super) fn start_joining(&mut self, id: Incarnation) {
        let components = BTreeSet::from([self.plan.genesis.component]);
        self.start(id, MemStorage::default(), BTreeMap::new(), components);
    }

    /// Transfers leadership to a random node.
    pub(super) fn transfer(&mut self) {
        let Some(leader) = self.leaders().into_iter().choose(&mut self.rng) else { return };
        let to = self.any_node();
        let _ = self.replica(leader).transfer(to);
        if self.nodes[&leader].replica.raft().transferring_to() == Some(to) {
            self.count("transfer");
        }
    }

    pub(super) fn leaders(&self) -> Vec<Incarnation> {
        let leads = |id: &Incarnation| !self.down.contains(id) && self.nodes[id].replica.raft().is_leader();
        self.nodes.keys().copied().filter(leads).collect()
    }

    /// Counts the membership changes in a new entry.
    pub(super) fn count_change(&mut self, entry: &Entry) {
        let Payload::Membership(configuration) = &entry.payload else { return };
        if configuration.is_waiting() {
            self.count("membership: learners");
        }
        if configuration.is_joint() {
            self.count("membership: joint");
            if configuration.voters.keys().any(|id| !configuration.outgoing.contains_key(id)) {
                self.count("membership: learners promoted");
            }
        }
    }

    /// Returns the members of the cluster, provided that no membership change is in progress, all members know the
    /// configuration, and none has lost its files.
    pub(super) fn settled_members(&self) -> Option<BTreeSet<Incarnation>> {
        let leader = self.leaders().into_iter().max_by_key(|id| self.nodes[id].replica.raft().term())?;
        let raft = self.nodes[&leader].replica.raft();
        let (configuration, at) = (raft.configuration(), raft.configuration_index());
        let knows = |id: &Incarnation| {
            self.nodes[id].replica.raft().configuration() == configuration && !self.rollbacks.has_lost(*id)
        };
        let is_settled = configuration.is_settled() && raft.commit() >= at && configuration.contains(leader);
        Some(configuration.members()).filter(|members| is_settled && members.iter().all(knows))
    }

    /// Without faults, every membership change must complete, the leader must have applied its whole log, and a
    /// diverged replica must have recovered. Returns the leader.
    pub(super) fn settled_leader(&mut self) -> Incarnation {
        let has_applied = |node: &Node| node.replica.machine().0 == node.replica.raft().status().last.index;
        let is_settled = (0..SETTLED_STEPS).any(|step| {
            let [leader] = self.leaders()[..] else {
                self.step(false);
                return false;
            };
            if step == SETTLED_STEPS / 2 {
                self.add_voter_if_needed(leader);
            }
            let is_ready = self.diverged.is_none() && has_applied(&self.nodes[&leader]);
            let is_settled = is_ready && self.settled_members().is_some();
            if !is_settled {
                self.step(false);
            }
            is_settled
        });
        assert!(is_settled, "after {SETTLED_STEPS} more quiet steps: {}", self.describe_nodes());
        self.leaders()[0]
    }

    /// Adds a voter if too many are in quarantine, as an operator would. A leader that crashes on an entry of an earlier
    /// term needs a majority to retry it, and until then cannot write the snapshot that ends their quarantine.
    fn add_voter_if_needed(&mut self, leader: Incarnation) {
        let configuration = self.nodes[&leader].replica.raft().configuration();
        if configuration.has_quorum(|voter| self.nodes[&voter].replica.quarantine().is_none()) {
            return;
        }

        let next = Incarnation(self.nodes.len() as u64 + 1);
        let voters = peers(configuration.voters.keys().chain([&next]).map(|id| id.0));
        let clocks = self.clocks(leader);
        if self.replica(leader).change_members(voters, clocks).is_ok() {
            self.count("membership: a voter helps out of quarantine");
            self.start_joining(next);
        }
    }

    pub(super) fn describe_nodes(&self) -> String {
        let state = |(id, node): (&Incarnation, &Node)| {
            let raft = node.replica.raft();
            let lacks = (node.missing_backend, node.wanted, node.replica.quarantine());
            format!("\n{id} {:?}\n  {:?}\n  lacks {lacks:?}", raft.status(), raft.configuration())
        };
        format!("leaders: {:?}{}", self.leaders(), self.nodes.iter().map(state).collect::<String>())
    }
}
