//! Simulates idle clusters, which quiesce and unload their machines. Nodes monitor each other and wake quiesced
//! replicas that might have lost their leader.

use std::collections::BTreeMap;

use rand::RngExt;
use zraft::replica::Now;
use zraft::types::Incarnation;

use super::seats::{HOLD_MS, Model};
use super::{HEALED_STEPS, STEP_MS, Sim};

/// The number of steps without contact after which a node counts as lost.
const LOST_AFTER: u64 = 15;

/// Maximum time by which a healed cluster may miss a deadline. Its clocks jump by up to two seconds.
const MAX_LATE_MS: u64 = 5_000;

/// Maximum number of commands to try until one holds seats, since some events might be sold out.
const MAX_TRIES: usize = 32;

/// The end of the clients' idle period, and each node's view of every other node.
#[derive(Default)]
pub struct Quiet {
    until: u64,
    /// Keyed by observer and observed node.
    known: BTreeMap<(Incarnation, Incarnation), Contact>,
}

#[derive(Default)]
struct Contact {
    silent_steps: u64,
    process_id: Option<u64>,
}

/// Maximum time that a timer spends on retries, even if upgrades have made it fail more often.
const MAX_RETRY_MS: u64 = 20_000;

impl Sim {
    /// Returns whether clients are idle. In runs with quiescence, this occasionally starts an idle period.
    pub(super) fn are_clients_quiet(&mut self) -> bool {
        if self.plan.config.values().quiesce_ticks > 0 && self.rng.random_bool(0.015) {
            self.quiet.until = self.now + self.rng.random_range(0..400);
        }
        self.is_quiet()
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.quiet.until > self.now
    }

    /// Updates a node's view of the others, and wakes its replica if it might have lost its leader or its quorum.
    pub(super) fn watch_nodes(&mut self, id: Incarnation) {
        let leader = self.nodes[&id].replica.raft().leader();
        let mut leader_restarted = false;
        for (other, node) in &self.nodes {
            let is_away = self.down.contains(other) || self.paused.contains_key(other);
            let is_heard = !is_away && !self.blocked.contains(&(*other, id));
            let known = self.quiet.known.entry((id, *other)).or_default();
            known.silent_steps = if is_heard { 0 } else { known.silent_steps + 1 };
            if is_heard {
                let before = known.process_id.replace(node.process_id);
                leader_restarted |= Some(*other) == leader && before.is_some_and(|before| before != node.process_id);
            }
        }
        if !self.nodes[&id].replica.is_quiescent() {
            return;
        }
        self.count("quiesced");
        let known = &self.quiet.known;
        let is_alive = |other: Incarnation| {
            other == id || known.get(&(id, other)).is_some_and(|known| known.silent_steps < LOST_AFTER)
        };
        let raft = self.nodes[&id].replica.raft();
        if raft.is_leader() {
            if !raft.configuration().has_quorum(is_alive) {
                self.count("woken: the quorum may be gone");
                self.replica(id).wake();
            }
        } else if leader_restarted || !leader.is_some_and(is_alive) {
            self.count("woken: the leader may be gone");
            self.replica(id).suspect_leader();
        } else if !self.is_healed && self.rng.random_bool(0.003) {
            self.count("woken by mistake");
            self.replica(id).suspect_leader();
        }
    }

    /// Wakes a quiesced leader when a deadline is near.
    pub(super) fn wake_for_deadline(&mut self, id: Incarnation, now: Now) {
        let replica = &self.nodes[&id].replica;
        if replica.is_quiescent() && replica.wakes_at_ms().is_some_and(|at_ms| at_ms <= now.wall_ms) {
            self.count("woken: something is due");
            self.replica(id).wake();
        }
    }

    /// Holds seats, then transfers leadership to a node that learned their expiry time as a follower.
    fn hand_over_deadline(&mut self) {
        let leader = self.settled_leader();
        for _ in 0..MAX_TRIES {
            if self.oracle.next_deadline_ms().is_some() {
                break;
            }
            self.ask_write(0, leader);
            self.step_until(HEALED_STEPS, |sim| sim.waiting.is_empty());
        }
        let members = self.nodes[&leader].replica.raft().configuration().members();
        let Some(heir) = members.into_iter().find(|member| *member != leader) else { return };
        let _ = self.replica(leader).transfer(heir);
        self.step_until(HEALED_STEPS, |sim| !sim.leaders().is_empty() && !sim.leaders().contains(&leader));
        if self.oracle.next_deadline_ms().is_some() && !self.leaders().contains(&leader) {
            self.count("service: held while the leader changes");
        }
    }

    /// Asserts that held seats are released on time even without writes.
    pub(super) fn check_deadlines_are_met(&mut self) {
        if self.plan.runs_service {
            self.hand_over_deadline();
        }
        let retry_ms = MAX_RETRY_MS + self.oracle.seats.as_ref().map_or(0, Model::longest_backoff_ms);
        for _ in 0..(HOLD_MS + retry_ms + MAX_LATE_MS) / STEP_MS {
            if self.oracle.next_deadline_ms().is_none() {
                break;
            }
            self.step(false);
        }
        assert_eq!(self.oracle.next_deadline_ms(), None, "something is due, and nothing happens");
        assert!(self.oracle.seats.as_ref().is_none_or(|seats| !seats.has_holds()), "seats are held for ever");
        assert!(self.oracle.seats.as_ref().is_none_or(|seats| !seats.outside.has_unhandled()), "a handler never runs");
    }

    /// Occasionally unloads the machine of a quiesced replica.
    pub(super) fn unload(&mut self, id: Incarnation) {
        if self.is_healed || !self.rng.random_bool(0.1) || !self.nodes[&id].has_done_its_jobs() {
            return;
        }
        let node = self.nodes.get_mut(&id).expect("a node");
        if node.replica.may_unload_machine() && node.runner.machine().is_some() {
            node.runner.unload();
            self.count("machine: unloaded");
        }
    }
}
