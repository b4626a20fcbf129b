//! Exports and undo files, which are imported at any later time. They pass through the text that `zraft data` writes.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use zraft::codec;
use zraft::description::{LineReader, LineWriter};
use zraft::machine::{Command, Outcome};
use zraft::protocol::{Condition, DataItem, ImportBatch, ImportPart, Imported};
use zraft::raft::Payload;

use super::calls::CODES;
use super::items::{Item, MIN_AMOUNT, Place};
use super::model::{Line, Replaces, id_at};
use super::shop::Build;
use super::{FULL, Sequence};

#[derive(Clone)]
pub struct File {
    build: Build,
    last_id: u64,
    /// The text of each line, with its meaning.
    lines: Vec<(String, Line)>,
}

impl Sequence {
    pub(super) fn export(&self) -> File {
        let items = self.cluster.items().into_iter().map(|item| (item, Condition::Always, Replaces::Anything));
        let last_id = self.cluster.exported_last_id();
        assert!(self.model.last_id == 0 || last_id >= self.highest_id, "an export misses the IDs of a lost timeline");
        self.write_file(items, last_id)
    }

    pub(super) fn save_export(&mut self) {
        self.exports.push(self.export());
    }

    /// Saves what the last call has deleted or changed, as `zraft replay --deleted --changed` does.
    pub(super) fn save_undo(&mut self, before: Vec<DataItem>) {
        let after: BTreeMap<_, _> =
            self.cluster.items().into_iter().map(|item| (Item::decode(&item).0, item)).collect();
        let undo = |item: DataItem| {
            let left = after.get(&Item::decode(&item).0);
            (left != Some(&item))
                .then(|| (item, Condition::of(left), Replaces::Only(left.map(|it| Item::decode(it).1))))
        };
        let file = self.write_file(before.into_iter().filter_map(undo), self.cluster.exported_last_id());
        if !file.lines.is_empty() {
            self.undos.push(file);
        }
    }

    fn write_file(&self, items: impl Iterator<Item = (DataItem, Condition, Replaces)>, last_id: u64) -> File {
        let view = self.cluster.service().view();
        let mut writer = LineWriter::new(last_id);
        let line = |(stored, condition, replaces)| {
            let (place, item) = Item::decode(&stored);
            (
                writer.line(view.description().expect("a description"), &stored, condition),
                Line { place, item, replaces },
            )
        };
        let lines: Vec<_> = items.map(line).collect();
        // A file has no header, so an empty one says nothing about IDs.
        File { build: self.model.build, last_id: if lines.is_empty() { 0 } else { last_id }, lines }
    }

    pub(super) fn import_export(&mut self) {
        if let Some(file) = self.exports.choose(&mut self.rng).cloned() {
            self.import("import", &file);
        }
    }

    pub(super) fn undo(&mut self) {
        if let Some(file) = self.undos.iter().rev().take(4).choose(&mut self.rng).cloned() {
            self.import("undo", &file);
        }
    }

    /// Imports orders that exchange their codes, and one with an ID that this cluster has yet to reach.
    pub(super) fn import_edited(&mut self) {
        let mut orders: Vec<_> = self.model.orders().filter(|_| self.rng.random()).collect();
        let last_id = self.model.last_id.max(id_at(self.now_ms + self.rng.random_range(0..2) * 60_000)) + 1;
        let amount = if self.rng.random_bool(0.2) { 3 } else { MIN_AMOUNT };
        orders.push((last_id, self.model.build.new_order(self.rng.random_range(0..CODES), amount)));

        let codes = orders.iter().map(|(_, row)| row.code).cycle().skip(1);
        let items = orders.iter().zip(codes).map(|(&(id, mut row), code)| {
            row.code = code;
            (Item::Order { row, expires_ms: None }.encode(Place::Order(id)), Condition::Always, Replaces::Anything)
        });
        self.import("import", &self.write_file(items, last_id));
    }

    /// Returns whether the file was imported.
    pub(super) fn import(&mut self, step: &'static str, file: &File) -> bool {
        self.note((step, file.build, Vec::from_iter(file.lines.iter().map(|(_, line)| line))));
        let Some((mut batch, lines)) = self.read_file(file) else { return false };
        let limit_bytes = self.limit_bytes();
        if self.rng.random_bool(0.2) && !self.stage(&mut batch) {
            return false;
        }

        let raises_ids = file.last_id > self.model.last_id;
        let payload = Payload::Data(Command::Import { by: None, batch }.encode());
        let result_of = |outcome| match imported(outcome) {
            Imported::Done { skipped, .. } => Ok(skipped.iter().map(|it| it.item).collect::<BTreeSet<_>>()),
            Imported::Conflicts(conflicts) => Err(format!("conflicts in a unique index: {conflicts:?}")),
            Imported::Refused { reason, .. } => Err(reason),
            other => panic!("an import comes to {other:?}"),
        };
        let result =
            self.attempt(step, payload, limit_bytes, result_of, |model, at| model.import(at, &lines, file.last_id));
        assert!(self.cluster.size_bytes() <= limit_bytes, "an import exceeds the quota");

        let Some(skipped) = result else { return false };
        self.count_if(!skipped.is_empty(), step, "skips");
        self.count_if(file.build.version < self.model.build.version, step, "converted");
        self.count_if(raises_ids, step, "raises IDs");
        true
    }

    /// Returns the batch with the meaning of its items, or `None` if the file is refused by name.
    fn read_file(&mut self, file: &File) -> Option<(ImportBatch, Vec<Line>)> {
        let build = self.model.build;
        let drops = self.rng.random();
        let gone = [("orders.tip", !build.has_tips), ("receipts", !build.has_receipts)];
        let dropped: Vec<_> = gone.iter().filter(|(_, is_gone)| drops && *is_gone).map(|it| it.0.to_owned()).collect();

        let view = self.cluster.service().view();
        let mut reader = LineReader::new(view.description().expect("a description"), &dropped);
        let mut items = Vec::new();
        let mut lines = Vec::new();
        for (text, line) in &file.lines {
            let objections = self.model.objections(file.build, line.item, drops);
            match reader.read(serde_json::from_str(text).expect("JSON")) {
                Ok(None) => assert!(drops && objections.contains(&"receipts"), "{text} is left out"),
                Ok(Some(item)) => {
                    assert!(objections.is_empty(), "{text} is accepted despite {objections:?}");
                    items.push(item);
                    lines.push(*line);
                }
                Err(error) => {
                    let cause = objections.into_iter().find(|cause| error.to_string().contains(cause));
                    self.count("file", cause.unwrap_or_else(|| panic!("{text} is refused: {error}")));
                    return None;
                }
            }
        }
        Some((ImportBatch { items, last_id: reader.last_id(), part: None, ..ImportBatch::default() }, lines))
    }

    /// Sends the first half of a batch ahead. Returns false if the state has no room for it.
    fn stage(&mut self, batch: &mut ImportBatch) -> bool {
        self.note("in parts");
        let items: Vec<_> = batch.items.drain(..batch.items.len() / 2).collect();
        // A client that fails after its first part starts again under another ID.
        for _ in 0..self.rng.random_range(1..3) {
            let id = self.rng.random();
            let part = Some(ImportPart { id, number: 0, is_last: false });
            let first = ImportBatch { items: items.clone(), last_id: batch.last_id, part, ..ImportBatch::default() };
            match imported(self.apply(&Command::Import { by: None, batch: first })) {
                Imported::Staged => batch.part = Some(ImportPart { id, number: 1, is_last: true }),
                Imported::Refused { reason, .. } if reason.contains(FULL) => return false,
                other => panic!("a part comes to {other:?}"),
            }
            self.compare();
        }
        self.count("import", "in parts");
        true
    }
}

fn imported(outcome: Outcome) -> Imported {
    let Outcome::Written(Ok(reply)) = outcome else { panic!("an import comes to {outcome:?}") };
    codec::decode(&reply).expect("a result as it was written")
}
