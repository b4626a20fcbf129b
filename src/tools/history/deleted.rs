//! The rows and timers that calls have deleted or changed, for an import that undoes that.
//!
//! Those that were written again are left out. The others get a condition, because the archive lags behind the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Change, Effect, Filter, HistoryError, ItemId, Keys, Point, Replay};
use crate::description::compare::{Change as TypeChange, compare_rows};
use crate::description::{Description, split_name};
use crate::protocol::{Condition, DataItem};
use crate::service::View;
use crate::tools::data::{Destination, Exporter};
use crate::types::Index;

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

/// A write of the selected calls that an import of the saved items does not undo.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unsaved {
    Changed,
    Created,
    /// The filter does not select its key.
    Filtered,
}

/// The items that are counted together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ItemGroup<'a> {
    /// The keys outside of all tables.
    Keys,
    /// The rows of the table with this name.
    Rows(&'a [u8]),
    Timers,
}

/// What an export of deleted items has left out.
pub(crate) struct Omissions {
    /// The paths of the fields that the service no longer has.
    pub(crate) fields: BTreeSet<String>,
    /// The number of items that were written again.
    pub(crate) written_again: usize,
}

impl DeletedItems {
    /// Collects what the selected calls up to `to` have deleted, and follows those items to the end of the span.
    /// `keys` are those of the filter, and follow the upgrades.
    pub(crate) fn collect(
        replay: &mut Replay,
        to: Point,
        filter: &Filter,
        keys: &mut Keys,
        has_changed: bool,
        mut progress: impl FnMut(Index),
    ) -> Result<Self, HistoryError> {
        let describe = |replay: &Replay| view(replay).map(|it| Arc::new(it.description().cloned().unwrap_or_default()));
        let mut deleted = Self { has_changed, ..Self::default() };
        let mut description = describe(replay)?;

        while let Some(invocation) = replay.upcoming()? {
            let is_selected =
                invocation.as_ref().is_some_and(|it| to.covers(it.index, it.time_ms) && filter.selects(it));
            let component = replay.machine().component();
            match replay.step(invocation.filter(|_| is_selected || !deleted.items.is_empty()))? {
                Some(step) if is_selected => deleted.add_call(&step.effect, keys, &description)?,
                // Even a write of the same value is a newer decision.
                Some(step) => step.effect.written().for_each(|id| deleted.supersede(&id)),
                None => {}
            }
            if component != replay.machine().component() {
                description = describe(replay)?;
                filter.refresh(keys, replay.machine());
            }
            progress(replay.index());
        }
        Ok(deleted)
    }

    /// Whether the calls have deleted nothing at all, not even what was written again.
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.written_again == 0
    }

    /// Whether changed items are saved too.
    pub(crate) fn has_changed(&self) -> bool {
        self.has_changed
    }

    fn add_call(&mut self, effect: &Effect, keys: &Keys, description: &Arc<Description>) -> Result<(), HistoryError> {
        if !effect.written().any(|id| keys.contains(&id)) {
            return Ok(());
        }
        // A timer that has run must not run again.
        let fired: BTreeSet<_> = effect.fired.iter().cloned().map(ItemId::Timer).collect();
        for id in &fired {
            self.supersede(id);
            self.unsaved.remove(id);
        }
        // An import refuses the timers of requests and webhooks.
        let is_of_host = |id: &ItemId| matches!(id, ItemId::Timer(name) if description.is_timer_of_host(name));
        for change in effect.changes(&|id| !fired.contains(id) && !is_of_host(id))? {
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
        Err(HistoryError::Deleted(format!(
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

    /// Counts the other writes of the selected calls.
    pub(crate) fn count_unsaved(&self) -> BTreeMap<(Unsaved, ItemGroup<'_>), u64> {
        let mut counts = BTreeMap::<_, u64>::new();
        for (id, write) in &self.unsaved {
            let group = match id {
                ItemId::Key(key) => split_name(key).map_or(ItemGroup::Keys, |(table, _)| ItemGroup::Rows(table)),
                ItemId::Timer(_) => ItemGroup::Timers,
            };
            *counts.entry((*write, group)).or_default() += 1;
        }
        counts
    }

    /// Whether there may have been more such writes than were counted.
    pub(crate) fn has_uncounted(&self) -> bool {
        self.unsaved.len() >= MAX_UNSAVED_ITEMS
    }

    /// Exports the items that are in the `latest` state as the calls have left them, converted to its tables. The
    /// caller finishes the export.
    pub(crate) fn export(
        self,
        latest: &Replay,
        destination: Destination<'_>,
        table: Option<&str>,
    ) -> Result<(Exporter, Omissions), HistoryError> {
        let view = view(latest)?;
        let mut exporter = Exporter::of_view(destination, &view, latest.machine().applied().index, table, true)?;
        let mut current = view.description().cloned().unwrap_or_default();
        let convert = |item: &DataItem| {
            let converted = view.convert(latest.machine().moment(), item).map_err(HistoryError::Deleted)?;
            Ok::<_, HistoryError>(converted.unwrap_or_else(|| item.clone()))
        };

        let mut omissions = Omissions { fields: BTreeSet::new(), written_again: self.written_again };
        for (id, Saved { before, after, description }) in &self.items {
            // An upgrade can have changed the bytes of a row, and a migration or a call in a gap its value.
            let stored = id.read(&view)?;
            let after = after.as_ref().map(convert).transpose()?;
            if stored.as_ref().map(|it| current.item_to_json(it)) != after.map(|it| current.item_to_json(&it)) {
                omissions.written_again += 1;
                continue;
            }

            omissions.fields.extend(removed_fields(id, description, &current));
            // Later migrations have not seen the item.
            current.migrations.clone_from(&description.migrations);
            let converted = convert(before)?;
            let json = current.item_to_json(&converted);
            let is_declared = json.get("row").or(json.get("data")).is_some();
            let (description, item) = if is_declared { (&current, &converted) } else { (&**description, before) };
            exporter.write_if(description, item, Condition::of(stored.as_ref()))?;
        }
        Ok((exporter, omissions))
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

fn view(replay: &Replay) -> Result<View, HistoryError> {
    let service = replay.machine().service();
    Ok(service.ok_or(HistoryError::NoRows("the cluster runs a backend, which has no rows"))?.view())
}
