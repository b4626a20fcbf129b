//! Whether a peer can do its work: its disks answer, its machine is not blocked, and it has nearly reached what other
//! replicas have applied.
//!
//! A peer judges itself, and reports the result to its leader. Elections, transfers, reads, live queries, probes and
//! warnings all use that one judgement. A busy leader is healthy, since no follower may be ahead of it, and each would take
//! as long.

mod handover;
mod lag;
mod state;

pub use state::{DiskTrouble, DiskTroubles, Impairment};

use crate::raft::Health;
use crate::replica::Replica;
use crate::types::{Incarnation, Index};
use lag::Freshness;
pub(super) use state::HealthState;

impl Replica {
    /// Reports that the machine is starting, which can take a long time.
    pub fn machine_starts(&mut self) {
        self.health.is_starting = true;
        self.health.lag.restart();
        // The machine of a quiescent leader might not fit when it is loaded again, and only a tick hands over.
        self.wake();
        self.update_health();
    }

    /// Reports that the machine has started.
    pub fn machine_started(&mut self) {
        self.end_skipping();
        if std::mem::take(&mut self.health.is_starting) {
            // The leader must learn of it.
            self.wake();
        }
        self.update_health();
    }

    /// Reports that the node is stopping. It hands over its leaders itself, and must not get them back.
    pub fn node_stops(&mut self) {
        self.health.is_stopping = true;
        self.update_health();
    }

    /// Reports the condition of the node's disks.
    pub fn set_disk_troubles(&mut self, disks: DiskTroubles) {
        if std::mem::replace(&mut self.health.disks, disks) != disks {
            // The leader must learn of it.
            self.wake();
            self.update_health();
        }
    }

    /// The worst thing that keeps this peer from serving well, if there is any.
    #[must_use]
    pub fn impairment(&self) -> Option<Impairment> {
        let DiskTroubles { log, state } = self.health.disks;
        if self.health.is_starting {
            Some(Impairment::Starting)
        } else if self.is_stalled() {
            Some(Impairment::Checkpoint(DiskTrouble::Full))
        } else if state == Some(DiskTrouble::Hung) && self.snapshots.holds_entries() {
            Some(Impairment::Checkpoint(DiskTrouble::Hung))
        } else if self.health.is_stopping && !self.raft.is_leader() {
            Some(Impairment::Stopping)
        } else if log.is_some() || state.is_some() {
            log.map(Impairment::LogDisk).or(state.map(Impairment::StateDisk))
        } else {
            self.is_behind().then_some(Impairment::Behind)
        }
    }

    /// How well this peer could serve clients.
    #[must_use]
    pub fn health(&self) -> Health {
        self.impairment().map_or(Health::Healthy, Impairment::health)
    }

    /// How many entries the machine lacks, if it has been behind another replica's for seconds. Its state is then stale.
    #[must_use]
    pub fn stale_by(&self) -> Option<u64> {
        if self.health.lag.freshness() != Freshness::Stale {
            return None;
        }
        self.missing_entries()
    }

    /// The health that another replica has reported to this leader.
    #[must_use]
    pub fn health_of(&self, other: Incarnation) -> Option<Health> {
        Some(self.reported_machines()?.get(&other)?.health)
    }

    /// Whether this leader may choose a peer as its successor: that is a voter which answers, has a correct state and at
    /// least this health, and has not just failed to take over.
    #[must_use]
    pub fn may_hand_over_to(&self, other: Incarnation, least: Health) -> bool {
        let Some(machine) = self.reported_machines().and_then(|machines| machines.get(&other)) else { return false };
        machine.health >= least
            && machine.needs_after.is_none()
            && machine.differs.is_none()
            && self.raft.configuration().voters.contains_key(&other)
            && self.raft.silent_members().all(|silent| silent != other)
            && !self.health.handover.avoids(other)
    }

    fn update_health(&mut self) {
        // Only a leader can keep an entry whose retry has passed, and no checkpoint unblocks this peer until then.
        let least = if self.apply_control.passed_retry.is_some() { Health::Degraded } else { Health::Blocked };
        self.raft.set_health(self.health().max(least));
    }

    /// Measures the lag, and hands leadership to a peer that is better off. `transferred_to` is the successor of a transfer
    /// that was in progress before Raft's tick.
    pub(super) fn tick_health(&mut self, transferred_to: Option<Incarnation>) {
        self.health.lag.tick(self.applied, self.applied_elsewhere());
        self.update_health();
        if !self.raft.is_leader() {
            return self.health.handover.reset();
        }
        if self.raft.transferring_to().is_some() {
            return;
        }
        if let Some(successor) = transferred_to {
            self.health.handover.failed(successor);
        }

        let impairment = self.impairment();
        let successor = impairment.and_then(|impairment| self.better_voter(impairment));
        let has_waited = self.health.handover.tick(successor.is_some());
        if successor.is_some() || self.health.handover.is_backing_off() {
            // A quiescent leader would get no ticks.
            self.wake();
        }
        let Some(successor) = successor else { return };

        let is_due = has_waited || self.health() == Health::Blocked || self.is_behind();
        // If the machine has crashed on an entry, the verdict comes first. The next leader's would crash on it too.
        if is_due && self.apply_control.has_no_failed_entry() && self.apply_control.passed_retry.is_none() {
            tracing::info!(me = %self.raft.id(), to = %successor, ?impairment, "handing over to a healthier peer");
            self.raft.transfer(successor).expect("this peer leads, the successor votes, and no transfer runs");
        }
    }

    fn better_voter(&self, impairment: Impairment) -> Option<Incarnation> {
        let (least, least_applied) = match impairment {
            _ if impairment.health() == Health::Blocked => (Health::Degraded, Index::ZERO),
            // A follower that is as far behind as its leader cannot know it.
            Impairment::Behind => (Health::Healthy, self.applied.next()),
            // Among peers with equally bad disks, one that is ahead is better off. Those that replay report their records.
            _ if self.is_behind() => (Health::Degraded, self.unconfirmed_record().unwrap_or(self.applied).next()),
            _ => (Health::Healthy, Index::ZERO),
        };

        let machines = self.reported_machines()?.iter();
        let able =
            machines.filter(|(id, machine)| machine.applied >= least_applied && self.may_hand_over_to(**id, least));
        able.max_by_key(|(_, machine)| (machine.health, machine.applied)).map(|(id, _)| *id)
    }

    fn is_behind(&self) -> bool {
        self.health.lag.freshness() != Freshness::Current && self.missing_entries().is_some()
    }

    fn missing_entries(&self) -> Option<u64> {
        self.applied_elsewhere()?.0.checked_sub(self.applied.0).filter(|count| *count > 0)
    }

    /// The last entry that another replica is known to have applied.
    fn applied_elsewhere(&self) -> Option<Index> {
        if self.raft.is_leader() {
            return self.reported_machines()?.values().map(|machine| machine.applied.min(self.raft.commit())).max();
        }
        let (_, applied) = self.health.leader_applied?;
        // Without a leader, the rest of the log will not arrive.
        let reachable = if self.raft.leader().is_some() { applied } else { self.raft.commit() };
        Some(applied.min(reachable))
    }
}
