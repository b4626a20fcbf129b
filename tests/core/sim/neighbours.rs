//! Simulates the liveness checks that nodes perform for their quiesced peers: whether another host has been heard from
//! recently, and whether its process has restarted.

use std::collections::BTreeMap;

use rand::RngExt;
use zraft::types::Incarnation;

use crate::sim::world::Sim;

/// The number of steps without contact after which a host counts as lost.
const LOST_AFTER: u64 = 15;

/// Each host's view of every other host, keyed by observer and observed host.
#[derive(Default)]
pub struct Neighbours(BTreeMap<(Incarnation, Incarnation), Contact>);

#[derive(Default)]
struct Contact {
    silent_steps: u64,
    /// The process that was last heard from.
    process_id: Option<u64>,
}

impl Sim {
    /// Updates a host's view of the others, and wakes its peer if it might have lost its leader or its quorum.
    pub fn watch_neighbours(&mut self, id: Incarnation) {
        let mut leader_restarted = false;
        let is_awake = !self.hosts[&id].peer.raft.is_quiescent();
        let leader = self.hosts[&id].peer.raft.leader();
        for (other, host) in &self.hosts {
            let is_heard = !host.is_down && host.paused_until <= self.now && !self.blocked.contains(&(*other, id));
            let known = self.neighbours.0.entry((id, *other)).or_default();
            known.silent_steps = if is_heard { 0 } else { known.silent_steps + 1 };
            if is_heard {
                let before = known.process_id.replace(host.process_id);
                leader_restarted |= Some(*other) == leader && before.is_some_and(|before| before != host.process_id);
            }
        }
        if is_awake {
            return;
        }
        let neighbours = &self.neighbours.0;
        let is_alive = |other: Incarnation| {
            other == id || neighbours.get(&(id, other)).is_some_and(|known| known.silent_steps < LOST_AFTER)
        };
        let raft = &self.hosts[&id].peer.raft;
        if raft.is_leader() {
            if !raft.configuration().has_quorum(is_alive) {
                self.counts.count("woken: the quorum may be gone");
                self.host(id).peer.raft.wake();
            }
            return;
        }
        let is_leader_gone = leader_restarted || !leader.is_some_and(is_alive);
        let is_false_alarm = !self.is_healed && self.rng.random_bool(0.002);
        if is_leader_gone || is_false_alarm {
            self.counts.count(if is_leader_gone { "woken: the leader may be gone" } else { "woken by mistake" });
            self.host(id).peer.raft.suspect_leader();
        }
    }
}
