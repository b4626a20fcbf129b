//! Simulates the cluster's archive. Leaders upload what they have applied and notify their followers, the target has
//! outages, and every replica must keep the entries that are not archived yet.

use std::collections::BTreeMap;

use rand::RngExt;
use zraft::feature_level::FeatureLevel;
use zraft::machine::Command;
use zraft::raft::{LogRead, LogReadPurpose};
use zraft::settings::Setting;
use zraft::types::{Incarnation, Index, Term};

use super::{HEALED_STEPS, Sim};

#[derive(Default)]
pub struct Archive {
    /// The last archived entry, and the term in which it was uploaded.
    last: (Index, Term),
    pub outage_until: u64,
    /// The notifications in flight, by recipient, each with its sender.
    notifications: BTreeMap<Incarnation, (Incarnation, Index)>,
}

impl Sim {
    pub(super) fn interrupt_archive(&mut self) {
        if self.oracle.archiving_since().is_some() {
            self.count("archive: outage");
            self.archive.outage_until = self.now + self.rng.random_range(0..400);
        }
    }

    /// Does a node's work for the archive.
    pub(super) fn run_archiver(&mut self, id: Incarnation) {
        if self.archive.notifications.contains_key(&id) && self.rng.random_bool(0.2) {
            let (sender, index) = self.archive.notifications.remove(&id).expect("a notification");
            if self.nodes[&id].replica.raft().leader() == Some(sender) && !self.blocked.contains(&(sender, id)) {
                self.set_archived(id, index);
            }
        }

        let node = &self.nodes[&id];
        let is_reachable = self.archive.outage_until <= self.now;
        if node.replica.archive_duty().is_some() && !node.is_diverged && is_reachable && self.rng.random_bool(0.05) {
            self.upload(id);
        }
    }

    fn upload(&mut self, id: Incarnation) {
        self.replica(id).archive_resumes();
        let node = &self.nodes[&id];
        let log = node.replica.settled_log().expect("rulings as they were written");
        let term = node.replica.raft().term();
        let members = node.replica.raft().configuration().members();
        assert!(self.oracle.knows((log.last.index, log.chain)), "{id} archives a wrong hash chain");

        self.oracle.check_clock_only(node.replica.archive_needs(), node.replica.machine().0);

        let (archived, archived_term) = self.archive.last;
        if log.last.index <= archived {
            return;
        }
        if log.first > archived.next() {
            self.count("archive: continues with a base");
        } else {
            let from = archived.next();
            let read = LogRead { purpose: LogReadPurpose::Apply, from, to: log.last.index, max_bytes: usize::MAX };
            let entries = node.disk.read(&read);
            assert_eq!(entries.len() as u64, log.last.index.0 - archived.0, "the disk of {id} lacks settled entries");
            self.oracle.check_segment(&entries, &log.rulings);
            self.count(if term == archived_term { "archive: segment" } else { "archive: continued by a new leader" });
        }

        self.archive.last = (log.last.index, term);
        self.set_archived(id, log.last.index);
        let followers = members.into_iter().filter(|member| *member != id);
        self.archive.notifications.extend(followers.map(|follower| (follower, (id, log.last.index))));
    }

    fn set_archived(&mut self, id: Incarnation, index: Index) {
        let first = self.nodes[&id].replica.raft().status().first;
        self.replica(id).set_archived(index);
        if first <= index.next() {
            self.check_held(id, first);
        }

        // A leader also keeps entries for its followers.
        let replica = &self.nodes[&id].replica;
        if replica.raft().is_leader() || replica.settings().extended.archive_target.is_none() {
            return;
        }
        let status = replica.raft().status();
        let unneeded = status.snapshot.index.0.saturating_sub(replica.settings().base.kept_log_count);
        assert!(status.first >= index.min(Index(unneeded)), "{id} keeps entries before {index}: {status:?}");
        if status.first > first {
            self.count("archive: a follower releases its log");
        }
    }

    /// Returns the first entry of a node's log, unless the log is of no use to the archive.
    pub(super) fn held_from(&self, id: Incarnation) -> Option<Index> {
        self.oracle.archiving_since()?;
        let replica = &self.nodes[&id].replica;
        let first = replica.raft().status().first;
        (replica.archived() == Index::ZERO || first <= replica.archived().next()).then_some(first)
    }

    /// Asserts that a node whose log began at `first` has discarded nothing that it would need as the next leader. That
    /// includes the last archived entry.
    pub(super) fn check_held(&mut self, id: Incarnation, first: Index) {
        let node = &self.nodes[&id];
        let status = node.replica.raft().status();
        if node.is_diverged || self.oracle.archiving_since().is_none_or(|since| status.snapshot.index < since) {
            return;
        }
        let needed = first.max(self.archive.last.0);
        assert!(status.first <= needed, "{id} has discarded entry {needed}, which the archive needs: {status:?}");
        if needed.0 + node.replica.settings().base.kept_log_count < status.snapshot.index.0 {
            self.count("archive: holds the log");
        }
    }

    /// Returns whether the archive has every entry, if the cluster keeps one.
    pub(super) fn is_archive_complete(&self) -> bool {
        self.oracle.archiving_since().is_none() || self.archive.last.0 == self.oracle.last()
    }
}

#[test]
fn a_follower_holds_the_log_while_it_restores_its_machine() {
    let mut sim = Sim::new(0);
    sim.sessions.clear();
    sim.heal();
    sim.step_until(HEALED_STEPS, |sim| sim.oracle.level() >= FeatureLevel::ARCHIVES);
    let leader = sim.settled_leader();
    let changes =
        vec![Setting::ArchiveTarget("vault".parse().ok()), Setting::MaxLogCount(5), Setting::MinLogPercent(0)];
    sim.administer(leader, Command::ChangeSettings { by: None, changes });
    sim.step_until(HEALED_STEPS, |sim| sim.archive.last.0 > Index::ZERO);

    sim.archive.outage_until = u64::MAX;
    for _ in 0..30 {
        sim.ask_write(0, leader);
        sim.step_until(HEALED_STEPS, |sim| sim.waiting.is_empty());
    }
    assert!(sim.counts.contains_key("archive: holds the log"));

    let follower = *sim.nodes.keys().find(|id| **id != leader).expect("a follower");
    sim.crash(follower);
    sim.restart_all();
    sim.set_archived(follower, sim.archive.last.0);
}
