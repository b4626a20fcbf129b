//! Simulates machines that diverge, as they would with faulty memory. The hash chain exposes them, and they then
//! receive another replica's state.
//!
//! Until then, a diverged machine gives wrong answers. The simulation therefore lets only followers diverge, and
//! injects no other faults until the replica has recovered. A separate test covers diverged leaders.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use rand::seq::IteratorRandom;
use zraft::types::Incarnation;

use super::{HEALED_STEPS, Sim};
use crate::sample::is_whole;

/// The number of steps within which all replicas learn that a diverged one has recovered.
const QUIET_STEPS: u64 = 100;

impl Sim {
    /// Makes a follower's machine diverge at one of the next entries. All other faults are suspended so that a majority
    /// of correct replicas can expose it.
    pub(super) fn diverge_follower(&mut self) {
        // Only further entries can expose the divergence. At the end of a run, only sessions produce entries.
        if self.sessions.is_empty() || self.nodes.values().any(|node| node.missing_backend.is_some()) {
            return;
        }
        let members = self.settled_members().filter(|members| members.len() > 2).unwrap_or_default();
        let is_follower = |id: &Incarnation| !self.nodes[id].replica.raft().is_leader();
        let Some(id) = members.into_iter().filter(is_follower).choose(&mut self.rng) else { return };
        self.count("divergence");
        self.suspend_faults(id);
        self.make_diverge(id);
    }

    /// Makes a member, possibly the leader, detect a flipped bit in its service's state.
    pub(super) fn flip_bit(&mut self) {
        if self.nodes.values().any(|node| node.missing_backend.is_some()) {
            return;
        }
        let members = self.settled_members().filter(|members| members.len() > 2).unwrap_or_default();
        let Some(id) = members.into_iter().choose(&mut self.rng) else { return };
        self.count("service: flipped bit");
        self.suspend_faults(id);
        self.nodes.get_mut(&id).expect("a node").lose_state();
    }

    /// Suspends all faults until this node has a correct state again.
    fn suspend_faults(&mut self, id: Incarnation) {
        self.restart_all();
        self.blocked.clear();
        self.paused.clear();
        self.stalled_disks.clear();
        self.slow_machines.clear();
        self.full_memories.clear();
        self.full_disks.clear();
        self.diverged = Some((id, std::mem::replace(&mut self.loss, 0.0)));
    }

    fn make_diverge(&mut self, id: Incarnation) {
        let node = self.nodes.get_mut(&id).expect("a node");
        (node.is_diverged, node.is_machine_diverged) = (true, true);
        node.factory.will_diverge.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_diverged_node(&mut self) -> bool {
        let Some((id, loss)) = self.diverged else { return false };
        let node = self.nodes.get_mut(&id).expect("a node");
        if node.has_done_its_jobs() && self.oracle.agrees_with(node) {
            // The same entries crashed the backend, and it was rebuilt before the replica reported anything.
            (node.is_diverged, node.is_machine_diverged) = (false, false);
            // The snapshots that it wrote in the meantime might therefore be correct too.
            node.files.values_mut().for_each(|file| file.is_diverged &= !self.oracle.knows(file.at()));
        }
        let has_recovered = !node.is_diverged && !node.is_state_lost && node.replica.quarantine().is_none();
        if !has_recovered {
            self.recovering_until = self.now + QUIET_STEPS;
        } else if self.recovering_until < self.now {
            self.diverged = None;
            self.loss = if self.is_healed { 0.0 } else { loss };
        }
        self.diverged.is_some()
    }

    /// Returns whether a diverged node is the leader, in which case its replica would report wrong results.
    pub(super) fn is_diverged_leader(&self, id: Incarnation) -> bool {
        let node = &self.nodes[&id];
        node.is_diverged && node.replica.raft().is_leader() && self.diverged.is_some()
    }

    pub(super) fn watch_quarantine(&mut self, id: Incarnation) {
        let is_quarantined = self.nodes[&id].replica.quarantine().is_some();
        if is_quarantined && self.in_quarantine.insert(id) {
            self.count("quarantine: entered");
            self.count_replaced_memory(id);
            assert!(!self.nodes[&id].replica.raft().is_leader(), "a leader in quarantine");
        }
        if !is_quarantined && self.in_quarantine.remove(&id) {
            self.count("quarantine: left");
        }
    }
}

/// A diverged leader gives wrong answers until the other replicas disagree with it. It then steps down and receives
/// another replica's state.
#[test]
fn a_diverged_leader_steps_down_and_gets_a_correct_state() {
    let seeds = if is_whole() { 20 } else { 5 };
    for seed in 0..seeds {
        let mut sim = Sim::new(seed);
        sim.loss = 0.0;
        sim.sessions.iter_mut().for_each(|client| client.silent_until = u64::MAX);
        let leader = (0..HEALED_STEPS).find_map(|_| {
            sim.step(false);
            sim.nodes.values().find(|node| node.replica.raft().knows_all_verdicts()).map(|node| node.id)
        });
        let diverged = leader.expect("a leader");
        sim.make_diverge(diverged);
        let (mut was_found, mut has_recovered) = (false, false);
        for _ in 0..10 * HEALED_STEPS {
            let leaders: Vec<_> = sim.nodes.values().filter(|node| node.replica.raft().is_leader()).collect();
            let target = leaders.first().map(|node| node.id);
            target.into_iter().for_each(|target| sim.ask_write(0, target));
            sim.step(false);
            // If its backend crashes, rebuilding the machine can expose the divergence first. The process then exits.
            was_found |= sim.nodes[&diverged].replica.quarantine().is_some() || sim.down.contains(&diverged);
            sim.restart_all();
            has_recovered = was_found && !sim.nodes[&diverged].is_diverged;
            if has_recovered {
                break;
            }
        }
        assert!(was_found, "seed {seed}: {diverged} did not find out");
        assert!(has_recovered, "seed {seed}: {diverged} did not get a correct state");
        (0..HEALED_STEPS).for_each(|_| sim.step(false));
        let are_equal = |sim: &Sim| {
            let machines = sim.nodes.values().map(|node| (node.replica.machine().0, node.replica.machine().1.0));
            machines.collect::<BTreeSet<_>>().len() == 1
        };
        // Sessions might have just written.
        sim.step_until(HEALED_STEPS, are_equal);
        assert!(are_equal(&sim), "seed {seed}: replicas differ in the end");
    }
}
