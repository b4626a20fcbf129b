//! Simulates disk rollbacks: an older copy replaces a host's disk while the other hosts keep running.
//!
//! The peer learns of the rollback from its leader, or from the other nodes, which remember how often each other's
//! stores were opened. Neither works while no informed node is reachable, so the simulation excludes that case: until
//! the peer knows, it exchanges messages only with a leader that will reveal the rollback. A disk is rolled back only
//! if the cluster can survive without its peer.
//!
//! A peer that was the only member when its disk was copied is notified by the other nodes immediately. It then doubts
//! its configuration until it hears from an unknown member. Occasionally a genuine sole member gets a false alarm, and
//! peers that have left must not convince it.
//!
//! With `SIM_UNNOTICED=1`, rollbacks go undetected. Some of the first seeds then lose committed entries.

use std::collections::BTreeSet;

use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::raft::{Envelope, MemStorage, Message};
use zraft::types::{Incarnation, LogPosition};

use crate::sim::number;
use crate::sim::world::{Host, Sim};

/// One in this many seeds includes rollbacks.
const SEEDS_PER_ROLLBACKS: u64 = 3;
/// How long a peer that doubts its configuration waits: three election timeouts.
const LEADER_WAIT_TICKS: u32 = 30;

pub struct Rollbacks {
    /// The generator for rollback decisions, or `None` in seeds without rollbacks.
    rng: Option<ChaCha8Rng>,
    is_unnoticed: bool,
}

impl Rollbacks {
    pub fn new(seed: u64) -> Self {
        let rng = seed.is_multiple_of(SEEDS_PER_ROLLBACKS).then(|| ChaCha8Rng::seed_from_u64(!seed));
        Self { rng, is_unnoticed: number("SIM_UNNOTICED", 0) > 0 }
    }
}

impl Sim {
    /// Occasionally copies a disk, or rolls a disk back to its copy.
    pub fn roll_back_disks(&mut self) {
        let Some(rng) = &mut self.rollbacks.rng else { return };
        let (is_copied, is_put_back) = (rng.random_bool(0.02), rng.random_bool(0.005));
        let is_doubted = rng.random_bool(0.005);
        // Skip hosts with a real store, which would need copies of its files.
        let hosts = || self.hosts.iter().filter(|(_, host)| host.store.is_none() && host.lost_state.is_none());
        // Copies of a sole member are rare, so keep them.
        let is_kept = |(id, host): &(&Incarnation, &Host)| host.copy.as_ref().is_some_and(|copy| is_alone(**id, copy));
        if is_copied && let Some(id) = hosts().filter(|host| !is_kept(host)).map(|(id, _)| *id).choose(rng) {
            let host = self.host(id);
            host.copy = Some(host.peer.disk.clone());
        } else if is_put_back
            && let Some(id) = hosts().filter(|(_, host)| host.copy.is_some()).map(|(id, _)| *id).choose(rng)
        {
            self.roll_back(id);
        } else if is_doubted {
            let alone = hosts().map(|(id, _)| *id).find(|id| self.is_left_alone(*id));
            alone.into_iter().for_each(|id| self.doubt(id, "doubt for nothing"));
        }
    }

    /// Returns whether a host is up and its peer is the last remaining member. The former members must lack the entry
    /// that removed them, and it must not be on its way to them.
    fn is_left_alone(&self, id: Incarnation) -> bool {
        let host = &self.hosts[&id];
        let (log, at) = (host.peer.written.state(), host.peer.raft.configuration_index());
        let alone_since = log.term_at(at).map(|term| LogPosition::new(term, at));
        let mut others = self.hosts.iter().filter(|(other, _)| **other != id);
        let have_left = others.all(|(_, other)| Some(other.peer.written.state().last_position()) < alone_since);
        let is_sending = self.network.iter().any(|in_flight| in_flight.envelope.from == id);
        !host.is_down && is_alone(id, &host.peer.written) && have_left && !is_sending
    }

    fn doubt(&mut self, id: Incarnation, what: &'static str) {
        if !self.hosts[&id].peer.raft.doubts_configuration() {
            self.counts.count(what);
        }
        self.host(id).peer.raft.doubt_configuration(LEADER_WAIT_TICKS, false);
        self.settle(id);
    }

    fn roll_back(&mut self, id: Incarnation) {
        if !self.survives_without(&BTreeSet::from([id])) {
            return;
        }
        self.crash(id);
        let host = self.host(id);
        let copy = host.copy.take().expect("there is a copy");
        host.lost_state = Some(std::mem::replace(&mut host.peer.disk, copy).state().clone());
        self.counts.count("disk rolled back");
        let now = self.now;
        self.trace.note(&[now, id.0], || format!("{now:5} the disk of {id} is rolled back"));
        self.restart(id);
    }

    /// Notifies peers of their rollback on behalf of the other nodes, if no leader will.
    pub fn inform_rolled_back(&mut self) {
        if self.rollbacks.is_unnoticed {
            return;
        }
        let is_unaware = |host: &Host| host.lost_state.is_some() && !host.is_down && !host.peer.raft.is_rolled_back();
        let unaware: Vec<_> = self.hosts.iter().filter(|(_, host)| is_unaware(host)).map(|(id, _)| *id).collect();
        for id in unaware {
            if is_alone(id, &self.hosts[&id].peer.written) {
                // Each call restarts the wait, because in this simulation the peer always hears from a member
                // eventually.
                self.doubt(id, "rollback of a peer that was alone");
            } else if self.informing_leader(id).is_none() {
                self.counts.count("rollback found by other nodes");
                self.host(id).peer.raft.mark_rolled_back();
                self.settle(id);
            }
        }
    }

    /// Returns the leader of the peer's last term before the rollback, if its next heartbeat will show the peer that it
    /// has lost entries.
    fn informing_leader(&self, id: Incarnation) -> Option<Incarnation> {
        let (lost, last) = (self.hosts[&id].lost_state.as_ref()?, self.hosts[&id].peer.raft.last_index());
        self.leaders().into_iter().find(|leader| {
            let status = self.hosts[leader].peer.raft.status();
            let acknowledged =
                status.followers.iter().find(|follower| follower.id == id).map(|follower| follower.matched);
            status.term == lost.hard_state.term && acknowledged.is_some_and(|index| index.min(status.commit) > last)
        })
    }

    /// Returns whether messages between two peers must be blocked because one has yet to learn of its rollback from a
    /// third peer.
    pub fn is_separated(&self, one: Incarnation, other: Incarnation) -> bool {
        let waits_for_another = |id, other| self.awaits_notice(id) && self.informing_leader(id) != Some(other);
        waits_for_another(one, other) || waits_for_another(other, one)
    }

    fn awaits_notice(&self, id: Incarnation) -> bool {
        let host = self.hosts.get(&id).filter(|host| host.lost_state.is_some());
        !self.rollbacks.is_unnoticed
            && host.is_some_and(|host| !host.peer.raft.is_rolled_back() && !host.peer.raft.doubts_configuration())
    }

    /// Returns whether a message must be dropped because it would reveal a rollback while `SIM_UNNOTICED` is set.
    pub fn is_suppressed(&self, envelope: &Envelope) -> bool {
        let last = self.hosts.get(&envelope.to).map(|host| host.peer.raft.last_index());
        let reported = match envelope.message {
            Message::Heartbeat { commit, .. } => Some(commit),
            Message::Quiesce { last, .. } => Some(last.index),
            _ => None,
        };
        self.rollbacks.is_unnoticed && reported > last
    }
}

/// Returns whether a peer is the only member of its cluster, according to the log on `disk`.
fn is_alone(id: Incarnation, disk: &MemStorage) -> bool {
    let configuration = disk.state().configuration_at(disk.state().last);
    configuration.is_some_and(|configuration| configuration.members() == BTreeSet::from([id]))
}
