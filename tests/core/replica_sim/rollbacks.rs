//! Simulates nodes whose files are rolled back to an older copy while the other nodes keep running.
//!
//! As on real nodes, the replica learns of the rollback from its leader or from the other nodes before its messages
//! count. Until then, it exchanges messages only with a leader that will reveal the rollback. Afterwards it counts as
//! permanently crashed, and the leader replaces it with a new incarnation.
//!
//! A replica that was the only member when its files were copied knows of no leader and no other members. The other
//! nodes immediately make it doubt its configuration, and it then waits for a message from a member.
//!
//! Files are rolled back only if the cluster can survive without the replica.

use std::collections::{BTreeMap, BTreeSet};

use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::raft::{Configuration, MemStorage};
use zraft::types::{Digest, Incarnation, Index, LogPosition, Term};

use super::Sim;
use super::files::File;
use super::node::Node;
use crate::peer::peers;

/// One in this many seeds includes rollbacks.
const SEEDS_PER_ROLLBACKS: u64 = 3;
/// How long a replica that doubts its configuration waits: three election timeouts.
const LEADER_WAIT_TICKS: u32 = 30;

pub struct Rollbacks {
    /// A separate generator for this fault, so that it does not perturb other seeds. `None` in seeds without rollbacks.
    rng: Option<ChaCha8Rng>,
    copies: BTreeMap<Incarnation, Copy>,
    /// For each rolled-back node, the term that it had reached before the rollback.
    lost_terms: BTreeMap<Incarnation, Term>,
}

/// A copy of a node's durable state.
struct Copy {
    disk: MemStorage,
    files: BTreeMap<LogPosition, File>,
    components: BTreeSet<Digest>,
}

impl Rollbacks {
    pub fn new(seed: u64) -> Self {
        let rng = seed.is_multiple_of(SEEDS_PER_ROLLBACKS).then(|| ChaCha8Rng::seed_from_u64(!seed));
        Self { rng, copies: BTreeMap::new(), lost_terms: BTreeMap::new() }
    }

    /// Returns whether a node's files were ever rolled back, in which case its replica no longer participates.
    pub fn has_lost(&self, id: Incarnation) -> bool {
        self.lost_terms.contains_key(&id)
    }
}

impl Sim {
    /// Occasionally copies a node's files, or rolls them back to their copy.
    pub(super) fn roll_back_files(&mut self) {
        let Some(rng) = &mut self.rollbacks.rng else { return };
        let (is_copied, is_put_back) = (rng.random_bool(0.02), rng.random_bool(0.005));
        if is_copied {
            // If the replica could not use the state in its copy, no other replica would send it a new one.
            let is_sound =
                |node: &&Node| node.missing_backend.is_none() && node.files.values().all(|file| !file.is_diverged);
            // Copies of a sole member are rare, so keep them.
            let is_kept =
                |id: &Incarnation| self.rollbacks.copies.get(id).is_some_and(|copy| is_alone(*id, &copy.disk));
            let lost = &self.rollbacks.lost_terms;
            let is_chosen = |node: &&Node| !lost.contains_key(&node.id) && !is_kept(&node.id) && is_sound(node);
            let nodes = || self.nodes.values().filter(is_chosen);
            let alone = nodes().find(|node| is_alone(node.id, &node.disk));
            if let Some(Node { id, disk, files, components, .. }) = alone.or_else(|| nodes().choose(rng)) {
                let copy = Copy { disk: disk.clone(), files: files.clone(), components: components.clone() };
                self.rollbacks.copies.insert(*id, copy);
            }
        } else if is_put_back
            && let Some(id) = self.rollbacks.copies.keys().copied().choose(rng)
            && self.can_do_without(id)
        {
            self.roll_back(id);
        }
    }

    fn roll_back(&mut self, id: Incarnation) {
        self.crash(id);
        self.count("rollback");
        let copy = self.rollbacks.copies.remove(&id).expect("a copy");
        let node = self.nodes.remove(&id).expect("a node");
        self.rollbacks.lost_terms.insert(id, node.disk.state().hard_state.term);
        self.down.remove(&id);
        self.start(id, copy.disk, copy.files, copy.components);
    }

    /// Returns whether every configuration that might be in effect has a quorum without this node and the nodes that
    /// were rolled back earlier.
    fn can_do_without(&self, id: Incarnation) -> bool {
        // The latest configuration that is definitely committed. Later ones might or might not be.
        let decided = self.nodes.values().filter_map(committed_configuration).max().unwrap_or_default();
        let is_left = |voter: Incarnation| voter != id && !self.rollbacks.has_lost(voter);
        let can = |configuration: &Configuration| {
            let Configuration { voters, learners, leaving, .. } = configuration;
            // The configuration becomes joint once the learners have caught up. If they cannot, an operator has to
            // withdraw it.
            let next = voters.iter().filter(|(voter, _)| !leaving.contains(voter)).chain(learners);
            let next = Configuration::of(next.map(|(voter, peer)| (*voter, peer.clone())).collect());
            configuration.has_quorum(is_left) && next.has_quorum(is_left) && !learners.contains_key(&id)
        };
        let mut known = self.nodes.values().flat_map(configurations).filter(|(at, _)| *at >= decided);
        known.all(|(_, configuration)| can(configuration))
    }

    /// Notifies replicas of their rollback if no leader will.
    pub(super) fn inform_rolled_back(&mut self) {
        let is_running = |id: &Incarnation| !self.down.contains(id) && !self.paused.contains_key(id);
        let lost = self.rollbacks.lost_terms.keys().copied().filter(is_running);
        let unmarked: Vec<_> = lost.filter(|id| !self.nodes[id].replica.is_rolled_back()).collect();
        for id in unmarked {
            if is_alone(id, &self.nodes[&id].disk) {
                self.doubt(id);
            } else if self.informing_leader(id).is_none() {
                self.count("rollback: found by other nodes");
                self.replica(id).mark_rolled_back();
                self.settle(id);
            }
        }
    }

    /// Makes a replica whose files say that it is the only member doubt that. Each call restarts its wait, because in
    /// this simulation it always hears from a member eventually.
    fn doubt(&mut self, id: Incarnation) {
        if !self.nodes[&id].replica.raft().doubts_configuration() {
            self.count("rollback: alone when copied");
            // Real nodes also wake their leaders when they see that this node's files have changed.
            self.leaders().into_iter().for_each(|leader| self.replica(leader).wake());
        }
        self.replica(id).doubt_configuration(LEADER_WAIT_TICKS, false);
    }

    /// Returns whether a node's files were rolled back without its replica knowing yet.
    fn is_unaware(&self, id: Incarnation) -> bool {
        let replica = &self.nodes[&id].replica;
        self.rollbacks.has_lost(id) && !replica.is_rolled_back() && !replica.raft().doubts_configuration()
    }

    /// Returns the leader of the replica's last term before the rollback, if its next heartbeat will show the replica
    /// that it has lost entries.
    fn informing_leader(&self, id: Incarnation) -> Option<Incarnation> {
        let (lost_term, last) = (self.rollbacks.lost_terms[&id], self.nodes[&id].replica.raft().last_index());
        self.leaders().into_iter().find(|leader| {
            let status = self.nodes[leader].replica.raft().status();
            let follower = status.followers.iter().find(|follower| follower.id == id);
            status.term == lost_term && follower.is_some_and(|follower| follower.matched.min(status.commit) > last)
        })
    }

    /// Returns whether messages between two nodes must be blocked because one has yet to learn of its rollback from a
    /// third node.
    pub(super) fn is_separated(&self, one: Incarnation, other: Incarnation) -> bool {
        let waits_for_another = |id, other| self.is_unaware(id) && self.informing_leader(id) != Some(other);
        waits_for_another(one, other) || waits_for_another(other, one)
    }

    /// Records that a message has revealed a rollback to a replica.
    pub(super) fn rollback_shown(&mut self, id: Incarnation) {
        assert!(self.rollbacks.has_lost(id), "{id} wrongly takes its files for an older copy");
        self.count("rollback: found through the leader");
    }

    /// Makes leaders replace the voters that have reported a rollback, as real nodes do.
    pub(super) fn replace_rolled_back(&mut self) {
        // Leaders wait a little first.
        if !self.rollbacks.rng.as_mut().is_some_and(|rng| rng.random_bool(0.1)) {
            return;
        }
        for leader in self.leaders() {
            let raft = self.nodes[&leader].replica.raft();
            let lost: BTreeSet<_> = raft.rolled_back_voters().collect();
            if lost.is_empty() || !raft.configuration().is_settled() || self.paused.contains_key(&leader) {
                continue;
            }
            let next = self.nodes.len() as u64 + 1;
            let new = next..next + lost.len() as u64;
            let staying = raft.configuration().voters.keys().filter(|voter| !lost.contains(voter));
            let voters = peers(staying.map(|voter| voter.0).chain(new.clone()));
            let clocks = self.clocks(leader);
            if self.replica(leader).change_members(voters, clocks).is_ok() {
                self.count("rollback: new peer");
                new.for_each(|id| self.start_joining(Incarnation(id)));
            }
        }
    }
}

/// Returns whether a replica is the only member of its cluster, according to the log on `disk`.
fn is_alone(id: Incarnation, disk: &MemStorage) -> bool {
    let configuration = disk.state().configuration_at(disk.state().last);
    configuration.is_some_and(|configuration| configuration.members() == BTreeSet::from([id]))
}

/// Returns the index of the latest configuration that a node knows to be committed.
fn committed_configuration(node: &Node) -> Option<Index> {
    let commit = node.replica.raft().commit();
    configurations(node).map(|(at, _)| at).filter(|at| *at <= commit).max()
}

/// Returns the configurations in a node's snapshot and log.
fn configurations(node: &Node) -> impl Iterator<Item = (Index, &Configuration)> {
    let (state, raft) = (node.disk.state(), node.replica.raft());
    let in_snapshot = state.snapshot.iter().map(|meta| (meta.position.index, &meta.configuration));
    let in_log = state.configurations.iter().map(|(at, configuration)| (*at, configuration));
    let known = in_snapshot.chain(in_log).chain([(raft.configuration_index(), raft.configuration())]);
    // A node that has no log yet has a configuration without voters.
    known.filter(|(_, configuration)| !configuration.voters.is_empty())
}
