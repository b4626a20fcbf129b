//! Simulates what a backend keeps besides the state that it writes, like the order of a hash table. From level 10 that
//! must be equal on all replicas, through crashes, restarts, transfers and refused upgrades. Flipped bits must be found.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Machine, StateHash};
use zraft::replica::Fingerprint;
use zraft::types::{Incarnation, Index};

use super::backend::mix;
use super::node::Node;
use super::{HEALED_STEPS, Sim, plan};

/// The number of writes within which a healed cluster must have compared its memories, and replaced each that differs.
const MAX_WRITES: usize = 200;
const STEPS_PER_WRITE: u64 = 20;

/// The memory of an instance that only its image holds.
#[derive(Clone, Copy, Default)]
pub struct Hidden {
    /// Depends on the entry at which the instance has started, and on each call since.
    layout: u64,
    /// No reply shows it.
    slack: u64,
    exposure: Exposure,
}

/// Replies show the layout if all replicas have started their instances at one entry, and exact snapshots keep them.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Exposure {
    #[default]
    Never,
    /// An entry has started the instance, which does not know the feature level yet.
    Undecided,
    Shown,
}

impl Hidden {
    pub fn new(started_at: u64, is_started_by_entry: bool) -> Self {
        let exposure = if is_started_by_entry { Exposure::Undecided } else { Exposure::Never };
        Self { layout: mix(1, started_at), slack: 0, exposure }
    }

    pub fn of([layout, slack, is_shown]: [u64; 3]) -> Self {
        Self { layout, slack, exposure: if is_shown == 1 { Exposure::Shown } else { Exposure::Never } }
    }

    pub fn words(self) -> [u64; 3] {
        [self.layout, self.slack, u64::from(self.exposure == Exposure::Shown)]
    }

    pub fn set_level(&mut self, level: FeatureLevel) {
        if self.exposure == Exposure::Undecided {
            self.exposure = if level >= FeatureLevel::EXACT_SNAPSHOTS { Exposure::Shown } else { Exposure::Never };
        }
    }

    pub fn disturb(&mut self, word: u64) {
        self.layout = mix(self.layout, word);
    }

    pub fn flip_bit(&mut self) {
        self.slack ^= 1;
    }

    /// Returns the word for a reply.
    pub fn shown(self) -> u64 {
        if self.exposure == Exposure::Shown { self.layout } else { 0 }
    }
}

/// The reasons for which memories may differ in a run.
#[derive(Default)]
pub struct Memories {
    /// The instances from which the replicas have started to take exact snapshots.
    ancestors: BTreeSet<StateHash>,
    has_flipped_bit: bool,
}

impl Memories {
    /// Returns whether a replica may have to take its leader's instance, although its outcomes are right.
    pub fn may_differ(&self) -> bool {
        self.has_flipped_bit || self.ancestors.len() > 1
    }
}

impl Node {
    fn fingerprint(&mut self) -> Option<Fingerprint> {
        let machine = self.runner.machine_mut()?;
        Some(Fingerprint { ancestor: machine.ancestor()?, hash: machine.state_hash() })
    }

    /// Returns the result of a hash job, unless the machine has died before that entry.
    pub fn hash(&mut self, at: Index) -> Option<(Fingerprint, Duration)> {
        let fingerprint = self.fingerprint().filter(|_| self.applied() == at)?;
        Some((fingerprint, Duration::ZERO))
    }
}

impl Sim {
    pub(super) fn flip_hidden_bit(&mut self) {
        let id = self.any_node();
        if self.nodes[&id].runner.machine().is_some_and(Machine::is_exact) {
            self.count("memory: flipped bit");
            self.memories.has_flipped_bit = true;
            self.nodes[&id].factory.will_flip.store(true, Ordering::Relaxed);
        }
    }

    /// Runs after each job of a node.
    pub(super) fn watch_memory_of(&mut self, id: Incarnation) {
        let node = &self.nodes[&id];
        self.memories.ancestors.extend(node.runner.machine().and_then(Machine::ancestor));

        if let Some(difference) = node.replica.memory_difference() {
            let has_reason = self.memories.has_flipped_bit || self.counts.contains_key("divergence");
            assert!(has_reason, "{id} finds a difference that no fault has caused: {difference:?}");
        }
    }

    /// Counts a quarantine that only the comparison of memories can have caused.
    pub(super) fn count_replaced_memory(&mut self, id: Incarnation) {
        let node = &self.nodes[&id];
        if node.is_diverged || node.is_backend_unavailable {
            return;
        }
        let ancestors = self.nodes.values().filter_map(|node| node.runner.machine()?.ancestor());
        let has_one_ancestor = self.memories.has_flipped_bit && ancestors.collect::<BTreeSet<_>>().len() == 1;
        self.count(if has_one_ancestor { "memory: replaced after a flip" } else { "memory: taken from the leader" });
    }

    /// In a healed cluster, all members must get equal memories. One that keeps a flipped bit must warn.
    pub(super) fn check_memories(&mut self) {
        self.settle_memories();

        // Among other faults, a restart or a hand-over usually removes a flipped bit before any comparison.
        if self.counts.contains_key("memory: equal in the end") {
            self.flip_hidden_bit();
            let leader = self.settled_leader();
            self.write_patiently(leader);
            self.settle_memories();
        }
    }

    fn settle_memories(&mut self) {
        for _ in 0..MAX_WRITES {
            let leader = self.settled_leader();
            if self.are_memories_settled(leader) {
                return;
            }
            self.write_patiently(leader);
            (0..STEPS_PER_WRITE).for_each(|_| self.step(false));
        }
        panic!("memories differ without a warning; {}", self.describe_nodes());
    }

    pub(super) fn have_equal_memories(&mut self, ids: &[Incarnation]) -> bool {
        let mut fingerprints: Vec<_> =
            ids.iter().map(|id| self.nodes.get_mut(id).and_then(Node::fingerprint)).collect();
        fingerprints.dedup();
        fingerprints.len() == 1
    }

    fn are_memories_settled(&mut self, leader: Incarnation) -> bool {
        if self.plan.runs_service || self.oracle.level() < FeatureLevel::EXACT_SNAPSHOTS {
            return true;
        }

        // The simulation restarts some nodes with a version that real ones would refuse, and which takes no part.
        let members = self.nodes[&leader].replica.raft().configuration().members();
        let nodes = self.nodes.values_mut().filter(|node| members.contains(&node.id));
        let mut states = BTreeSet::new();
        for node in nodes.filter(|node| node.id == leader || node.level >= FeatureLevel::EXACT_SNAPSHOTS) {
            let Some(fingerprint) = node.fingerprint().filter(|_| node.replica.quarantine().is_none()) else {
                return false;
            };
            if node.replica.memory_difference().is_none() {
                states.insert((node.applied(), fingerprint.ancestor, fingerprint.hash));
            }
        }

        if states.len() == 1 {
            self.count("memory: equal in the end");
        }
        states.len() <= 1
    }
}

/// The replica that waits for a snapshot has the longest log, and the leader is gone for good.
#[test]
fn replacing_a_memory_never_leaves_a_cluster_without_a_leader() {
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let plan = plan(&mut rng);
    let mut sim = Sim::with(0, rng, 3, plan);
    sim.sessions.clear();
    sim.heal();
    sim.step_until(HEALED_STEPS, |sim| sim.oracle.level() >= FeatureLevel::EXACT_SNAPSHOTS);
    let leader = sim.settled_leader();
    let followers: Vec<_> = sim.nodes.keys().copied().filter(|id| *id != leader).collect();
    let (flipped, behind) = (followers[0], followers[1]);

    // The leader can write no snapshot to send.
    sim.full_disks.insert(leader, u64::MAX);
    sim.memories.has_flipped_bit = true;
    sim.nodes[&flipped].factory.will_flip.store(true, Ordering::Relaxed);
    for _ in 0..MAX_WRITES {
        if sim.nodes[&flipped].replica.quarantine().is_none() {
            sim.write_patiently(leader);
        }
    }
    assert!(sim.nodes[&flipped].replica.quarantine().is_some(), "the bit was not found");

    sim.blocked.insert((leader, behind));
    sim.write_patiently(leader);
    sim.crash(leader);
    sim.step_until(HEALED_STEPS, |sim| sim.nodes[&flipped].replica.raft().is_leader());
    assert!(sim.nodes[&flipped].replica.raft().is_leader(), "{}", sim.describe_nodes());
}
