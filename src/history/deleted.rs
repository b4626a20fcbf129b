//! `zraft replay --deleted`: the rows and timers that calls have deleted or changed, for an import that undoes that.
//!
//! Those that were written again are left out. The others get a condition, because the archive lags behind the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use super::filter::{Filter, Keys};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::printable::in_line;
use crate::cli::history::calls::explain_absence;
use crate::cli::history::moment::progress;
use crate::cli::using::data::export;
use crate::data::Exporter;
use crate::description::compare::{Change as TypeChange, compare_rows};
use crate::description::{Description, split_name};
use crate::history::{Change, Effect, ItemId, Point, Replay, Span};
use crate::protocol::{Condition, DataItem};
use crate::service::View;

/// Maximum size of the collected items, which are kept in memory, in bytes.
const MAX_DELETED_BYTES: usize = 2 << 30;

/// Maximum number of items that are remembered only to count them.
const MAX_UNSAVED_ITEMS: usize = 1_000_000;

#[derive(Default)]
pub(crate) struct DeletedItems {
    /// Whether changed items are saved too.
    has_changed: bool,
    items: BTreeMap<ItemId, Saved>,
    size_bytes: usize,
    written_again: usize,
    /// The other writes of the selected calls.
    unsaved: BTreeMap<ItemId, Unsaved>,
}

struct Saved {
    before: DataItem,
    /// What the selected calls have left in its place.
    after: Option<DataItem>,
    /// The description that the service had when it stored `before`.
    description: Arc<Description>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Unsaved {
    Changed,
    Created,
    Filtered,
}

impl DeletedItems {
    /// Collects what the selected calls up to `to` have deleted, and follows those items to the end of the span.
    pub(crate) fn collect(
        replay: &mut Replay,
        (span, to): (&Span, Point),
        filter: &Filter,
        has_changed: bool,
    ) -> Result<Self, Failure> {
        let describe = |replay: &Replay| view(replay).map(|it| Arc::new(it.description().cloned().unwrap_or_default()));
        let mut deleted = Self { has_changed, ..Self::default() };
        let mut description = describe(replay)?;
        let first = replay.index().next();
        let mut keys = filter.keys(replay.machine());
        let mut progress = progress(span);

        while let Some(invocation) = replay.upcoming()? {
            let is_selected =
                invocation.as_ref().is_some_and(|it| to.covers(it.index, it.time_ms) && filter.selects(it));
            let component = replay.machine().component();
            match replay.step(invocation.filter(|_| is_selected || !deleted.items.is_empty()))? {
                Some(step) if is_selected => deleted.add_call(&step.effect, &keys, &description)?,
                // Even a write of the same value is a newer decision.
                Some(step) => step.effect.written().for_each(|id| deleted.supersede(&id)),
                None => {}
            }
            if component != replay.machine().component() {
                description = describe(replay)?;
                filter.refresh(&mut keys, replay.machine());
            }
            progress(replay.index());
        }
        drop(progress);

        deleted.report_unsaved();
        if deleted.items.is_empty() && deleted.written_again == 0 {
            let reason = explain_absence(replay, first, filter, keys)?;
            return Err(Failure::absent(format!("no deleted row was found; {reason}")));
        }
        Ok(deleted)
    }

    fn add_call(&mut self, effect: &Effect, keys: &Keys, description: &Arc<Description>) -> Result<(), Failure> {
        if !effect.written().any(|id| keys.contains(&id)) {
            return Ok(());
        }
        // A timer that has run must not run again.
        let fired: BTreeSet<_> = effect.fired.iter().cloned().map(ItemId::Timer).collect();
        for id in &fired {
            self.supersede(id);
            self.unsaved.remove(id);
        }
        for change in effect.changes(&|id| !fired.contains(id))? {
            if keys.contains(&change.id) {
                self.add(change, description);
            } else {
                self.note(change.id, Unsaved::Filtered);
            }
        }

        if self.size_bytes <= MAX_DELETED_BYTES {
            return Ok(());
        }
        let limit = MAX_DELETED_BYTES >> 30;
        Err(Failure::failed(format!(
            "more than {limit} GiB of rows were deleted: narrow the filters, or use --at with --export"
        )))
    }

    fn add(&mut self, Change { id, before, after }: Change, description: &Arc<Description>) {
        let saved = match (self.remove(&id), before) {
            (Some(earlier), _) if self.has_changed => Saved { after, ..earlier },
            (Some(_), _) => {
                self.written_again += 1;
                return;
            }
            (None, None) => return self.note(id, Unsaved::Created),
            // The calls have created it, so it has no earlier value.
            (None, Some(_)) if after.is_some() && self.unsaved.contains_key(&id) => return,
            (None, Some(_)) if after.is_some() && !self.has_changed => return self.note(id, Unsaved::Changed),
            (None, Some(before)) => Saved { before, after, description: Arc::clone(description) },
        };
        if self.unsaved.get(&id) == Some(&Unsaved::Created) {
            self.unsaved.remove(&id);
        }
        self.size_bytes += saved.size_bytes();
        self.items.insert(id, saved);
    }

    fn remove(&mut self, id: &ItemId) -> Option<Saved> {
        self.items.remove(id).inspect(|saved| self.size_bytes -= saved.size_bytes())
    }

    fn supersede(&mut self, id: &ItemId) {
        self.written_again += usize::from(self.remove(id).is_some());
    }

    fn note(&mut self, id: ItemId, write: Unsaved) {
        if self.unsaved.len() < MAX_UNSAVED_ITEMS {
            self.unsaved.entry(id).or_insert(write);
        }
    }

    fn report_unsaved(&self) {
        let mut counts = BTreeMap::<_, u64>::new();
        for (id, write) in &self.unsaved {
            let group = match id {
                ItemId::Key(key) => split_name(key).map_or(("key", None), |(table, _)| ("row", Some(table))),
                ItemId::Timer(_) => ("timer", None),
            };
            *counts.entry((*write, group)).or_default() += 1;
        }

        let at_least = if self.unsaved.len() < MAX_UNSAVED_ITEMS { "" } else { "at least " };
        for ((write, (noun, table)), count) in counts {
            let (verb, consequence) = match write {
                Unsaved::Changed => ("changed", "add --changed to save the earlier values too"),
                Unsaved::Created => ("created", "an import does not undo that"),
                Unsaved::Filtered => ("wrote", "--table or --key leaves that out"),
            };
            let plural = if count == 1 { "" } else { "s" };
            let table = table.map(|table| format!(" of {}", in_line(table))).unwrap_or_default();
            complain(format_args!(
                "note: these calls also {verb} {at_least}{count} {noun}{plural}{table}: {consequence}"
            ));
        }
    }

    /// Exports the items that are in the `latest` state as the calls have left them, converted to its tables.
    pub(crate) fn export(
        mut self,
        latest: &Replay,
        (file, table): (&Path, Option<&str>),
        output: Output,
    ) -> Result<(), Failure> {
        let view = view(latest)?;
        let mut exporter = Exporter::of_view(export::destination(file), &view, table, true)?;
        let mut current = view.description().cloned().unwrap_or_default();
        let convert = |item: &DataItem| {
            let converted = view.convert(latest.machine().moment(), item).map_err(Failure::failed)?;
            Ok::<_, Failure>(converted.unwrap_or_else(|| item.clone()))
        };

        let mut lost = BTreeSet::new();
        for (id, Saved { before, after, description }) in &self.items {
            // An upgrade can have changed the bytes of a row, and a migration or a call in a gap its value.
            let stored = id.read(&view)?;
            let after = after.as_ref().map(convert).transpose()?;
            if stored.as_ref().map(|it| current.item_to_json(it)) != after.map(|it| current.item_to_json(&it)) {
                self.written_again += 1;
                continue;
            }

            lost.extend(removed_fields(id, description, &current));
            // Later migrations have not seen the item.
            current.migrations.clone_from(&description.migrations);
            let converted = convert(before)?;
            let json = current.item_to_json(&converted);
            let is_declared = json.get("row").or(json.get("data")).is_some();
            let (description, item) = if is_declared { (&current, &converted) } else { (&**description, before) };
            exporter.write_if(description, item, Condition::of(stored.as_ref()))?;
        }
        for path in lost {
            complain(format_args!("note: the service no longer has the field {path}, so its values are left out"));
        }
        if self.written_again > 0 {
            let count = self.written_again;
            let verb = if self.has_changed { "deleted or changed" } else { "deleted" };
            complain(format_args!("note: {count} of the {verb} items were written again, and are left out"));
        }
        export::finish(exporter, latest.index(), output)
    }
}

impl Saved {
    fn size_bytes(&self) -> usize {
        self.before.size_bytes() + self.after.as_ref().map_or(0, DataItem::size_bytes)
    }
}

/// The fields that an item loses without a conversion.
fn removed_fields(id: &ItemId, old: &Description, new: &Description) -> impl Iterator<Item = String> + use<> {
    let changes = match id {
        ItemId::Key(key) => {
            let tables = old.table_of(key).zip(new.table_of(key)).filter(|(old, new)| old.0.version == new.0.version);
            tables.map(|((old, _), (new, _))| compare_rows(&old.row, &new.row, &new.name))
        }
        ItemId::Timer(name) => old
            .timer_kind(name)
            .zip(new.timer_kind(name))
            .map(|(old, new)| compare_rows(&old.data, &new.data, &new.name)),
    };
    changes
        .into_iter()
        .flatten()
        .filter_map(|it| if let TypeChange::Removed { path, .. } = it { Some(path) } else { None })
}

fn view(replay: &Replay) -> Result<View, Failure> {
    let service = replay.machine().service();
    Ok(service.ok_or_else(|| Failure::usage("the cluster runs a backend, which has no rows"))?.view())
}
