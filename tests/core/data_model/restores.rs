//! Steps that replace the cluster: by any backup of any of its timelines, or by a new one that imports its export.

use rand::RngExt;
use rand::seq::IndexedRandom;
use zraft::machine::Seed;

use super::Sequence;
use super::cluster::{Cluster, Snapshot};
use super::model::{Model, id_at};

/// How far a restore may put indexes and IDs ahead of the time, however many restores precede it.
const MARGIN_MS: u64 = 3_600_000;

#[derive(Clone)]
pub struct Backup {
    snapshot: Snapshot,
    model: Model,
    taken_ms: u64,
}

impl Sequence {
    pub(super) fn back_up(&mut self) {
        self.note("back up");
        self.backups.push(Backup {
            snapshot: self.cluster.snapshot(),
            model: self.model.clone(),
            taken_ms: self.now_ms,
        });
    }

    pub(super) fn restore(&mut self) {
        let Some(Backup { snapshot, model, taken_ms }) = self.backups.choose(&mut self.rng).cloned() else { return };
        self.note(("restore", taken_ms));
        self.count("restore", "done");
        self.count_if(model.last_id < self.highest_id, "restore", "loses IDs");
        self.cluster.load(snapshot);
        self.model = model;
        self.next_build = None;

        let changes = if self.rng.random() { self.pick_settings() } else { Vec::new() };
        let Cluster { machine, builds } = &mut self.cluster;
        machine.override_settings(changes, builds).expect("valid settings");
        machine.begin_timeline(taken_ms, self.now_ms, Seed::new(self.rng.random())).expect("the state can be read");
        self.cluster.restart();
        self.model.expire(self.now_ms);

        // IDs stay above the index.
        let index = self.cluster.machine.applied().index.0;
        assert!(index >= self.highest_index.max(self.highest_id), "a restored cluster continues at {index}");
        assert!(index <= id_at(self.now_ms + MARGIN_MS), "the margins add up to {index}");
        // No cluster serves in the millisecond of its restore.
        self.now_ms += 1;
    }

    /// Whatever the service has exported, a new cluster must import.
    pub(super) fn move_by_export(&mut self) {
        self.note("create a new cluster");
        let file = self.export();
        self.cluster = Cluster::create(self.model.build, self.now_ms);
        self.model = Model::new(self.model.build);
        self.backups.clear();
        self.deleted.clear();
        self.highest_id = 0;
        self.highest_index = 0;

        assert!(self.import("import", &file), "a service cannot import its own export");
        self.count("restore", "by an export");
        self.compare();
    }
}
