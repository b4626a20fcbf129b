//! A node's turn within a step, in which its disk, machine and replica each do part of their pending work.

use rand::RngExt;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Outcome, Ruling};
use zraft::raft::{Entry, Message, Payload, ReadId};
use zraft::replica::{PeerMessage, Piggyback, Report};
use zraft::service::limits::MAX_EXPIRED_KEYS;
use zraft::types::{Incarnation, Index};

use super::Sim;
use super::node::Done;

impl Sim {
    pub(super) fn run_node(&mut self, id: Incarnation) {
        let clocks = self.clocks(id);
        let [log_works, state_works] = self.watch_disks(id);
        let has_memory = self.watch_memory(id);
        let is_over = |until: Option<&u64>| until.is_none_or(|until| *until <= self.now);
        let disk_works = log_works && is_over(self.stalled_disks.get(&id));
        let machine_works = state_works && has_memory && is_over(self.slow_machines.get(&id));
        self.watch_nodes(id);
        // The peers take turns in having consumers. The last ones stay, and must not keep the cluster awake.
        if !self.is_quiet() {
            let has_consumers = (self.now / 100) % 3 == id.0 % 3;
            self.replica(id).set_has_consumers(has_consumers);
        }
        self.wake_for_deadline(id, clocks);
        if self.rng.random_bool(0.9) && !self.nodes[&id].replica.is_quiescent() {
            self.replica(id).tick(clocks);
        }
        self.settle(id);
        self.unload(id);
        self.fetch_components(id);
        self.run_archiver(id);
        // In a healed cluster, a node must not stall by chance for so long that it amounts to a fault.
        let least = u32::from(self.is_healed);
        for _ in 0..self.rng.random_range(least..4) * u32::from(disk_works) {
            self.nodes.get_mut(&id).expect("a node").persist_one();
        }
        for _ in 0..self.rng.random_range(0..3) {
            if self.nodes.get_mut(&id).expect("a node").read_one() {
                self.count("log read");
            }
        }
        for _ in 0..self.rng.random_range(0..4) * u32::from(machine_works) {
            self.work(id);
            if self.down.contains(&id) {
                return;
            }
        }
        for _ in 0..self.rng.random_range(least..6) {
            let before = self.nodes[&id].replica.machine().0;
            let held_from = self.nodes[&id].reports_snapshot_next().then(|| self.held_from(id)).flatten();
            self.nodes.get_mut(&id).expect("a node").report_one();
            self.record_applied(id, before);
            if let Some(first) = held_from {
                self.check_held(id, first);
            }
        }
        self.oracle.check_node(&self.nodes[&id], self.memories.may_differ());
        if self.rng.random_bool(0.8) {
            self.settle(id);
        }
    }

    /// Adds the entries that a replica has reported as applied to the history.
    fn record_applied(&mut self, id: Incarnation, before: Index) {
        let now_ms = self.now_ms();
        let node = self.nodes.get_mut(&id).expect("a node");
        let (is_diverged, reported) = (node.is_diverged, node.reported_since(before));
        for (entry, mut ruling, applied) in reported.into_iter().filter(|_| !is_diverged) {
            if entry.index > self.oracle.last() {
                // A retry runs before its verdict.
                ruling = ruling.or_else(|| self.committed_ruling(id, entry.index));
                self.count_verdict(&entry, &applied.outcome);
                self.count_level(&applied.outcome);
                self.count_change(&entry);
                self.count_administration(&applied.outcome);
                self.count_upgrade(&entry, &applied.outcome);
            }
            self.has_mass_change |= applied.changed.len() >= MAX_EXPIRED_KEYS;
            if matches!(applied.outcome, Outcome::Upgraded { .. }) {
                let node = self.nodes.get_mut(&id).expect("a node");
                node.knows_changes_after = node.knows_changes_after.max(entry.index);
            }
            self.oracle.applied(&entry, &applied, ruling.as_ref(), &mut self.promises, now_ms);
        }
    }

    fn committed_ruling(&self, id: Incarnation, on: Index) -> Option<Ruling> {
        let (_, ruling) = self.nodes[&id].replica.raft().rulings(on..=on).next()?;
        Some(Ruling::decode(ruling).expect("a ruling"))
    }

    fn count_level(&mut self, outcome: &Outcome) {
        let was_at_8 = self.oracle.level() == FeatureLevel::KEPT_EVENTS;
        if was_at_8 && matches!(outcome, Outcome::Level(level) if *level >= FeatureLevel::ANY_ENGINE) && !self.is_healed
        {
            self.count("level: rises from 8 under load");
        }
    }

    fn count_verdict(&mut self, entry: &Entry, outcome: &Outcome) {
        if matches!(outcome, Outcome::Orphaned { .. }) {
            self.count("session: orphaned");
        }
        if matches!(outcome, Outcome::Ended { session, .. } if self.promises.is_orphan(*session)) {
            self.count("session: orphan ended");
        }
        let Payload::Verdict(verdict) = &entry.payload else { return };
        let is_of_its_term = self.oracle.term(verdict.on) == entry.term;
        self.count(match Ruling::decode(&verdict.ruling).expect("a ruling") {
            Ruling::Skip(_) if is_of_its_term => "verdict: skip",
            Ruling::Skip(_) => "verdict: skip by a majority",
            Ruling::Keep => "verdict: keep",
        });
    }

    fn work(&mut self, id: Incarnation) {
        let is_disk_full = self.full_disks.get(&id).is_some_and(|until| *until > self.now);
        let snapshots_fail = is_disk_full || !self.is_healed && self.rng.random_bool(0.2);
        let node = self.nodes.get_mut(&id).expect("a node");
        let done = node.work_one(snapshots_fail);
        std::mem::take(&mut node.events).into_iter().for_each(|event| self.count(event));
        self.watch_memory_of(id);
        match done {
            None => {}
            Some(Done::Hashed) => self.count("memory: hashed"),
            Some(Done::Applied(count, has_died)) => {
                if count > 1 {
                    self.count("several entries in one job");
                }
                if has_died {
                    self.count("backend: died");
                }
            }
            Some(Done::Reloaded) => self.count("machine: reloaded"),
            Some(Done::Rewound) => self.count("backend: rewound"),
            Some(Done::Stopped) => {
                self.count("divergence: found by the replica itself");
                self.crash(id);
            }
            Some(Done::Declined) => self.count("read: repeated after the backend died"),
            Some(Done::Answered(1)) => {}
            Some(Done::Answered(_)) => self.count("several queries in one job"),
            Some(Done::Restored(meta)) => {
                self.count("restore");
                let node = &self.nodes[&id];
                let machine = node.runner.machine().expect("just restored");
                assert_eq!(machine.applied(), meta.position);
                assert!(!node.is_machine_diverged, "no replica sends a diverged state");
                self.oracle.check_restored(machine);
                if self.oracle.was_preparing(meta.position.index) {
                    self.count("preparation: in a restored snapshot");
                }
            }
            Some(Done::SnapshotTaken) => self.count("snapshot taken"),
            Some(Done::SnapshotFailed) => self.count("snapshot failed"),
        }
    }

    /// Executes a replica's effects.
    pub(super) fn settle(&mut self, id: Incarnation) {
        let clocks = self.clocks(id);
        if self.is_diverged_leader(id) {
            return self.crash(id);
        }
        let node = self.nodes.get_mut(&id).expect("a node");
        let before = node.replica.machine().0;
        let effects = node.effects(clocks);
        assert_eq!(effects.stop, None, "{id} must stop");
        self.record_applied(id, before);
        self.watch_quarantine(id);
        let mut unsent = Vec::new();
        for message in effects.messages {
            if let Some(Piggyback::Report(Report { retry: Some((_, has_passed)), .. })) = message.piggyback {
                self.count(if has_passed { "retry: passed" } else { "retry: failed" });
            }
            if matches!(message.envelope.message, Message::ReadIndex { id: ReadId::SUBSCRIBE }) {
                self.count("events: a follower subscribes");
            }
            self.send_message(message, None);
        }
        for envelope in effects.snapshots {
            let Message::Snapshot { meta } = &envelope.message else { panic!("not a snapshot") };
            match self.nodes[&id].files.get(&meta.position).cloned() {
                Some(file) => self.send_message(PeerMessage { envelope, piggyback: None }, Some(file)),
                None => unsent.push(envelope.to),
            }
        }
        unsent.into_iter().for_each(|to| self.replica(id).snapshot_sent(to, false));
        for answer in effects.answers {
            self.on_answer(id, answer.ticket, answer.result);
        }
        for dropped in effects.dropped_writes {
            self.send_dropped(dropped);
        }
        for (stream_id, event) in effects.events {
            self.send_event(stream_id, event);
        }
    }
}
