//! Disks that are slow or hang, machines that do not fit into memory, and entries that are expensive. While a healthy
//! majority can serve, it must.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use zraft::replica::{DiskTrouble, DiskTroubles, Impairment};
use zraft::types::Incarnation;

use super::{HEALED_STEPS, Sim};

/// A slow disk of the log works in one of this many steps, which is less than an election timeout.
const SLOW_STEPS: u64 = 4;
/// How long a node takes to notice a bad disk.
const NOTICE_STEPS: u64 = 20;

const TROUBLES: [DiskTroubles; 4] = [
    DiskTroubles { log: Some(DiskTrouble::Slow), state: None },
    DiskTroubles { log: Some(DiskTrouble::Hung), state: None },
    DiskTroubles { log: None, state: Some(DiskTrouble::Slow) },
    DiskTroubles { log: None, state: Some(DiskTrouble::Hung) },
];

pub struct BadDisk {
    troubles: DiskTroubles,
    since: u64,
    until: u64,
}

impl Sim {
    pub(super) fn inject_slowness(&mut self) {
        if self.strikes(0.002) {
            self.count("health: bad disk");
            let id = self.any_node();
            let steps = self.rng.random_range(0..200);
            self.spoil_disk(id, steps);
        }
        if !self.plan.runs_service && self.strikes(0.002) {
            let id = self.any_node();
            let steps = self.rng.random_range(0..200);
            self.exhaust_memory(id, steps);
        }
        if self.rng.random_bool(0.003) {
            let cost_ms = *[0, 0, 10, 200].choose(&mut self.rng).expect("a cost");
            self.set_entry_cost(Duration::from_millis(cost_ms));
        }
    }

    pub(super) fn set_entry_cost(&mut self, cost: Duration) {
        self.nodes.values_mut().for_each(|node| node.entry_cost = cost);
    }

    fn spoil_disk(&mut self, id: Incarnation, steps: u64) {
        let troubles = *TROUBLES.choose(&mut self.rng).expect("a trouble");
        self.bad_disks.insert(id, BadDisk { troubles, since: self.now, until: self.now.saturating_add(steps) });
    }

    fn exhaust_memory(&mut self, id: Incarnation, steps: u64) {
        self.count("health: no memory");
        self.full_memories.insert(id, self.now.saturating_add(steps));
    }

    /// Returns whether a node's machine fits. While it does not, its jobs wait, and its replica counts as starting.
    pub(super) fn watch_memory(&mut self, id: Incarnation) -> bool {
        let fits = self.full_memories.get(&id).is_none_or(|until| *until <= self.now);
        let node = self.nodes.get_mut(&id).expect("a node");
        match (std::mem::replace(&mut node.fits_into_memory, fits), fits) {
            (true, false) => node.replica.machine_starts(),
            (false, true) => node.replica.machine_started(),
            _ => {}
        }
        fits
    }

    /// Tells a replica what its node has noticed. Returns whether its log and its machine work in this step.
    pub(super) fn watch_disks(&mut self, id: Incarnation) -> [bool; 2] {
        let disk = self.bad_disks.get(&id).filter(|disk| self.now < disk.until);
        let DiskTroubles { log, state } = disk.map(|disk| disk.troubles).unwrap_or_default();
        let noticed = disk.filter(|disk| self.now >= disk.since + NOTICE_STEPS).map(|disk| disk.troubles);
        self.replica(id).set_disk_troubles(noticed.unwrap_or_default());

        let replica = &self.nodes[&id].replica;
        match (replica.raft().transferring_to(), replica.impairment()) {
            (Some(_), Some(Impairment::Behind)) => self.count("health: a leader that is behind hands over"),
            (None, _) if replica.waiting_writes() > 0 => self.count("admission: writes wait"),
            _ => {}
        }

        let log_works = log.is_none() || log == Some(DiskTrouble::Slow) && self.now.is_multiple_of(SLOW_STEPS);
        [log_works, state != Some(DiskTrouble::Hung)]
    }

    /// Takes a disk or the memory from a healed cluster's leader. Another peer must take over and serve while that lasts.
    pub(super) fn check_majority_serves(&mut self) {
        let sick = self.settled_leader();
        let voters: Vec<_> = self.nodes[&sick].replica.raft().configuration().voters.keys().copied().collect();
        let is_fit = |sim: &Self, voter: &Incarnation| {
            let replica = &sim.nodes[voter].replica;
            replica.impairment().is_none() && replica.quarantine().is_none() && replica.machine().0 == sim.oracle.last()
        };
        if voters.len() < 3 || !voters.iter().all(|voter| is_fit(self, voter)) {
            return;
        }
        // A successor with another memory would step down in turn.
        if !self.have_equal_memories(&voters) {
            return;
        }

        let event = if !self.plan.runs_service && self.rng.random_bool(0.3) {
            self.exhaust_memory(sick, u64::MAX);
            "health: served beside a node without memory"
        } else {
            self.spoil_disk(sick, u64::MAX);
            "health: served beside a bad disk"
        };
        let has_successor = |sim: &Self| matches!(sim.leaders()[..], [leader] if leader != sick);
        self.step_until(HEALED_STEPS, has_successor);
        assert!(has_successor(self), "{sick} keeps leading ({event}); {}", self.describe_nodes());

        let writes = self.answered().writes;
        let leader = self.settled_leader();
        self.write_patiently(leader);
        assert!(self.answered().writes > writes, "a healthy majority takes no write; {}", self.describe_nodes());
        self.count(event);
    }
}
