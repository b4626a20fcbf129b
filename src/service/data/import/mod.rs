//! Imports rows and timers, all or none.
//!
//! The component reads every row first, and converts those of older versions. Unique indexes must hold only at the end,
//! so rows can exchange their keys in them (`conflicts`). Such an exchange can involve more rows than fit in a log entry
//! (`staging`).

mod conflicts;
mod staging;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::component::{Fault, Key, Moment};
use crate::description::{Description, Table, prefix_of};
use crate::protocol::{
    Condition, DataItem, HostRefusal, ImportBatch, ImportItem, ImportPart, Imported, MAX_LISTED_SKIPS, SkipCause,
    Skipped,
};
use crate::service::call::changes::Changed;
use crate::service::call::component::Component;
use crate::service::call::overlay::Overlay;
use crate::service::data::conversions::{KEYS_PREFIX, PerRow, TIMERS_PREFIX};
use crate::service::limits::{
    MAX_CONVERTED_ROWS, MAX_KEY_BYTES, MAX_PIECE_BYTES, MAX_TIMER_DATA_BYTES, MAX_TIMER_NAME_BYTES, MAX_VALUE_BYTES,
    MAX_WRITTEN_BYTES, WRITE_COST,
};
use crate::service::state::layout::{self, DATA, TIMER};
use crate::service::{Lifetime, Service, State, StoreError};

/// Maximum size of the converted rows and the index entries for each part of an import, in bytes. It suffices to replace
/// any row that a call could write.
const MAX_DERIVED_BYTES_PER_PART: usize = 3 * MAX_WRITTEN_BYTES;

/// The same for all parts together.
const MAX_DERIVED_BYTES: usize = 1 << 30;

/// Why a change of data has ended.
pub(in crate::service) enum Failure {
    Refused { item: Option<usize>, reason: String },
    Fault(Fault),
}

/// A row with its position in the import.
type Row = (usize, (Key, Bytes));

/// An import in progress.
struct Import<'a> {
    component: &'a Component,
    description: &'a Description,
    /// The state before the import.
    state: &'a State,
    at: Moment,
    overlay: &'a mut Overlay,
    /// The items that are still to be written, by position.
    items: BTreeMap<usize, ImportItem>,
    /// How many more bytes it may derive from the items.
    budget_bytes: usize,
}

impl Service {
    /// Applies a batch, and returns its result with the changed keys.
    ///
    /// # Errors
    /// [`Fault`] if a call did not return.
    pub fn import(&mut self, at: Moment, batch: ImportBatch) -> Result<(Imported, Vec<Key>), Fault> {
        let part = batch.part;
        let mut overlay = Overlay::new(self.state.clone());
        let imported = match self.import_into(&mut overlay, at, batch) {
            Ok(imported) => imported,
            Err(Failure::Refused { item, reason }) => Imported::Refused { item: item.map(|at| at as u64), reason },
            Err(Failure::Fault(fault)) => return Err(fault),
        };
        self.end_import(imported, part, overlay)
    }

    /// Refuses a batch that a verdict has skipped. The refusal names no item, so the client retries with fewer.
    pub(crate) fn skip_import(
        &mut self,
        part: Option<ImportPart>,
        reason: String,
    ) -> Result<(Imported, Vec<Key>), Fault> {
        self.end_import(Imported::Refused { item: None, reason }, part, Overlay::new(self.state.clone()))
    }

    /// Commits the writes of a batch, unless it has failed.
    fn end_import(
        &mut self,
        imported: Imported,
        part: Option<ImportPart>,
        mut overlay: Overlay,
    ) -> Result<(Imported, Vec<Key>), Fault> {
        if matches!(imported, Imported::Refused { .. } | Imported::Conflicts(_)) {
            overlay = Overlay::new(self.state.clone());
            if let Some(part) = part {
                overlay.remove_staged(part.id)?;
            }
        }
        let mut changed = Changed::default();
        self.commit(overlay.into_writes(), &mut changed)?;
        Ok((imported, changed.into_keys()))
    }

    fn import_into(&self, overlay: &mut Overlay, at: Moment, batch: ImportBatch) -> Result<Imported, Failure> {
        let Self { component, state, .. } = self;
        let no_description = "only a service with a description takes imports: the host does not know its indexes";
        let description = component.description.as_deref().ok_or_else(|| refused(no_description))?;
        let last_migration = description.migrations.last().map_or("", String::as_str);
        if batch.migration.as_deref().is_some_and(|expected| expected != last_migration) {
            return Err(refused("an upgrade has changed the named migrations during the import"));
        }

        let mut items = match batch.part {
            Some(part) if part.is_last => overlay.take_staged(part)?,
            Some(part) => {
                overlay.stage(part, &batch.items, at.time_ms)?;
                return self.check_growth(overlay, state.size_bytes()).map(|()| Imported::Staged);
            }
            None => Vec::new(),
        };
        items.extend(batch.items);
        let before_bytes = overlay.size_bytes();
        if batch.last_id > 0 {
            overlay.raise_ids(batch.last_id)?;
        }

        let parts = batch.part.map_or(1, |part| part.number as usize + 1);
        let budget_bytes = MAX_DERIVED_BYTES_PER_PART.saturating_mul(parts).min(MAX_DERIVED_BYTES);
        let items = select(description, items, at.time_ms)?;
        let imported = Import { component, description, state, at, overlay, items, budget_bytes }.run()?;
        self.check_growth(overlay, before_bytes).map(|()| imported)
    }

    fn check_growth(&self, overlay: &Overlay, before_bytes: u64) -> Result<(), Failure> {
        let quota_bytes = self.component.max_state_bytes;
        if overlay.size_bytes() > quota_bytes.max(before_bytes) {
            return Err(refused(HostRefusal::state_full(quota_bytes).encode()));
        }
        Ok(())
    }
}

impl Import<'_> {
    fn run(mut self) -> Result<Imported, Failure> {
        let tables = &self.description.tables;
        tables.iter().try_for_each(|table| self.convert(table))?;
        if self.description.checks_imports {
            self.check_keys_and_timers()?;
        }

        let mut skipped = self.check_conditions()?;
        let conflicts = conflicts::find(self.overlay, &self.items, self.at.time_ms)?;
        if conflicts.blocked.keys().any(|position| self.items[position].condition == Condition::Always) {
            return Ok(Imported::Conflicts(listed(conflicts.blocked)));
        }
        self.items.retain(|position, _| !conflicts.blocked.contains_key(position));
        skipped.extend(conflicts.blocked);

        let made_permanent = self.count_made_permanent()?;
        conflicts.yielding.iter().try_for_each(|key| self.overlay.delete_data(key))?;
        self.write()?;
        tables.iter().try_for_each(|table| self.update_computed(table))?;
        Ok(Imported::Done { skipped_count: skipped.len() as u64, skipped: listed(skipped), made_permanent })
    }

    fn rows_of(&self, table: &Table) -> Vec<Row> {
        let prefix = prefix_of(&table.name);
        let row = |(position, it): (&usize, &ImportItem)| match &it.item {
            DataItem::Key { key, value, .. } if key.starts_with(&prefix) => {
                Some((*position, (key.clone(), value.clone())))
            }
            _ => None,
        };
        self.items.iter().filter_map(row).collect()
    }

    /// Has the component read the rows, because its types can be narrower than their description.
    fn convert(&mut self, table: &Table) -> Result<(), Failure> {
        let Self { component, state, at, .. } = *self;
        let ask = |rows: &[(Key, Bytes)]| {
            let converted = component.convert(state, at, table, rows)?;
            Ok(converted.map_err(|reason| format!("the service cannot read it ({reason})")))
        };
        in_pieces(self.rows_of(table).into_iter().map(Ok), ask, |position, converted| {
            let Some(DataItem::Key { value, .. }) = self.items.get_mut(&position).map(|it| &mut it.item) else {
                unreachable!("the position is that of a row");
            };
            // A current row keeps its bytes: rewriting adds defaults, with which it might exceed the limit.
            if value.first() == Some(&table.version) {
                return Ok(());
            }
            check_size("the converted row", converted.len(), MAX_VALUE_BYTES).map_err(|it| it.at(position))?;
            *value = converted;
            charge(&mut self.budget_bytes, value.len())
        })
    }

    fn check_keys_and_timers(&self) -> Result<(), Failure> {
        let mut groups = BTreeMap::<_, Vec<Row>>::new();
        for (position, ImportItem { item, .. }) in &self.items {
            let (group, value) = match item {
                DataItem::Key { key, .. } if let Some((table, key)) = self.description.table_of(key) => {
                    ((KEYS_PREFIX, &table.name), Bytes::copy_from_slice(key))
                }
                DataItem::Timer { name, data, .. } if let Some(kind) = self.description.timer_kind(name) => {
                    ((TIMERS_PREFIX, &kind.name), data.clone())
                }
                _ => continue,
            };
            groups.entry(group).or_default().push((*position, (place_of(item), value)));
        }

        for ((prefix, name), values) in groups {
            let name = format!("{prefix}{name}");
            let ask = |values: &[(Key, Bytes)]| {
                let checked = self.component.check(self.state, self.at, &name, values)?;
                Ok(checked.map_err(|reason| format!("the service cannot read it ({reason})")))
            };
            in_pieces(values.into_iter().map(Ok), ask, |_, ()| Ok(()))?;
        }
        Ok(())
    }

    /// Removes the items whose conditions fail, and returns those that are to be reported.
    fn check_conditions(&mut self) -> Result<BTreeMap<usize, SkipCause>, Failure> {
        let mut skipped = BTreeMap::new();
        for (position, it) in std::mem::take(&mut self.items) {
            if it.condition != Condition::Always {
                let current = self.current(&it.item)?;
                if Condition::of(current.as_ref()) != it.condition {
                    // A retry finds what its first attempt has written.
                    skipped.extend((current != Some(it.item)).then_some((position, SkipCause::Changed)));
                    continue;
                }
            }
            self.items.insert(position, it);
        }
        Ok(skipped)
    }

    /// What the state has in the place of an item.
    fn current(&self, item: &DataItem) -> Result<Option<DataItem>, StoreError> {
        let Some(value) = self.state.get(&place_of(item))? else { return Ok(None) };
        Ok(match item {
            DataItem::Key { key, .. } if self.overlay.has_expired(key, self.at.time_ms)? => None,
            DataItem::Key { key, .. } => {
                Some(DataItem::Key { key: key.clone(), value, lifetime: self.overlay.lifetime(key)? })
            }
            DataItem::Timer { name, .. } => {
                let (at_ms, data) = layout::decode_timer(&value)?;
                Some(DataItem::Timer { name: name.clone(), at_ms, data })
            }
        })
    }

    fn count_made_permanent(&self) -> Result<u64, StoreError> {
        self.items.values().try_fold(0, |count, it| {
            let DataItem::Key { key, lifetime: None, .. } = &it.item else { return Ok(count) };
            let expires =
                matches!(self.overlay.lifetime(key)?, Some(Lifetime::Until(end_ms)) if end_ms > self.at.time_ms);
            Ok(count + u64::from(expires))
        })
    }

    fn write(&mut self) -> Result<(), Failure> {
        let now_ms = self.at.time_ms;
        for (position, ImportItem { item, .. }) in &self.items {
            let index_bytes = self.overlay.work.index_bytes;
            let written = match item {
                DataItem::Key { key, value, lifetime } => self.overlay.put_data(key, value.clone(), *lifetime, now_ms),
                DataItem::Timer { name, at_ms, data } => self.overlay.set_timer(name, (*at_ms).max(now_ms + 1), data),
            };
            written.map_err(|error| Failure::from(error).at(*position))?;
            charge(&mut self.budget_bytes, self.overlay.work.index_bytes - index_bytes)?;
        }
        Ok(())
    }

    fn update_computed(&mut self, table: &Table) -> Result<(), Failure> {
        let Self { component, state, at, .. } = *self;
        for index in &table.computed_indexes {
            let rows = self.rows_of(table);
            let ask = |rows: &[(Key, Bytes)]| component.computed_entries(state, at, &index.name, rows);

            let former = rows.iter().filter_map(|(position, (key, _))| {
                let value = state.get(&layout::named(DATA, key)).transpose()?;
                Some(value.map(|value| (*position, (key.clone(), value))))
            });
            in_pieces(former, ask, |_, entries| {
                entries.iter().try_for_each(|entry| {
                    self.overlay.delete_data(entry)?;
                    charge(&mut self.budget_bytes, WRITE_COST + entry.len())
                })
            })?;

            in_pieces(rows.into_iter().map(Ok), ask, |position, entries| {
                let lifetime = lifetime_of(&self.items[&position].item);
                entries.iter().try_for_each(|entry| {
                    self.overlay.put_data(entry, Bytes::new(), lifetime, at.time_ms)?;
                    charge(&mut self.budget_bytes, WRITE_COST + entry.len())
                })
            })?;
        }
        Ok(())
    }
}

/// Asks the component about rows, and passes on each answer with its position. A call has the memory for any one row, but
/// maybe not for many, so a piece that fails is halved. From feature level 9, a lack of fuel ends the import instead.
fn in_pieces<T>(
    mut rows: impl Iterator<Item = Result<Row, StoreError>>,
    ask: impl Fn(&[(Key, Bytes)]) -> PerRow<T>,
    mut each: impl FnMut(usize, T) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut max_rows = MAX_CONVERTED_ROWS;
    let mut positions = Vec::new();
    let mut waiting = Vec::new();
    let mut waiting_bytes = 0;
    loop {
        while waiting.len() < max_rows
            && waiting_bytes < MAX_PIECE_BYTES
            && let Some((position, row)) = rows.next().transpose()?
        {
            waiting_bytes += row.1.len();
            positions.push(position);
            waiting.push(row);
        }
        let count = waiting.len().min(max_rows);
        if count == 0 {
            assert!(waiting.is_empty() && waiting_bytes == 0, "no row is left out");
            return Ok(());
        }

        match ask(&waiting[..count])? {
            Ok(answers) => {
                assert_eq!(answers.len(), count, "each row has an answer");
                waiting_bytes -= waiting.drain(..count).map(|(_, value)| value.len()).sum::<usize>();
                positions.drain(..count).zip(answers).try_for_each(|(position, answer)| each(position, answer))?;
            }
            Err(reason) if count == 1 => return Err(refused(reason).at(positions[0])),
            Err(_) => max_rows = count / 2,
        }
    }
}

/// Checks the items, and returns the last one of each key that has not expired.
fn select(
    description: &Description,
    items: Vec<ImportItem>,
    now_ms: u64,
) -> Result<BTreeMap<usize, ImportItem>, Failure> {
    for (position, it) in items.iter().enumerate() {
        check(description, &it.item).map_err(|failure| failure.at(position))?;
    }
    let mut seen = BTreeSet::new();
    let has_expired = |item: &DataItem| matches!(lifetime_of(item), Some(Lifetime::Until(end_ms)) if end_ms <= now_ms);
    let last_first = items.into_iter().enumerate().rev();
    Ok(last_first.filter(|(_, it)| !has_expired(&it.item) && seen.insert(place_of(&it.item))).collect())
}

fn check(description: &Description, item: &DataItem) -> Result<(), Failure> {
    let checked = match item {
        DataItem::Key { lifetime: Some(Lifetime::Session(_)), .. } => return Err(refused("it belongs to a session")),
        DataItem::Key { key, .. } if description.is_computed_entry(key) => {
            return Err(refused("it is an entry of an index"));
        }
        DataItem::Key { key, value, .. } => {
            check_size("a key", key.len(), MAX_KEY_BYTES)?;
            check_size("a value", value.len(), MAX_VALUE_BYTES)?;
            description.table_of(key).map(|(table, key)| table.check_imported(key, value))
        }
        DataItem::Timer { name, .. } if description.is_timer_of_host(name) => {
            return Err(refused("it is a response or a webhook, whose handler would run a second time"));
        }
        DataItem::Timer { name, data, .. } => {
            check_size("the name of a timer", name.len(), MAX_TIMER_NAME_BYTES)?;
            check_size("the data of a timer", data.len(), MAX_TIMER_DATA_BYTES)?;
            description.timer_kind(name).map(|kind| kind.check_data(data, &[]))
        }
    };

    // Without a result, the description declares no table or kind of timer for the item.
    match checked {
        Some(checked) => checked.map_err(refused),
        None if description.raw => Ok(()),
        None => Err(refused("it belongs to no table or kind of timer that the service declares")),
    }
}

fn check_size(what: &str, bytes: usize, max_bytes: usize) -> Result<(), Failure> {
    if bytes <= max_bytes { Ok(()) } else { Err(refused(format!("{what} may have {max_bytes} bytes, not {bytes}"))) }
}

fn charge(budget_bytes: &mut usize, bytes: usize) -> Result<(), Failure> {
    let exceeded = || refused("the rows and their index entries are too large for one step: import fewer at a time");
    *budget_bytes = budget_bytes.checked_sub(bytes).ok_or_else(exceeded)?;
    Ok(())
}

fn place_of(item: &DataItem) -> Key {
    match item {
        DataItem::Key { key, .. } => layout::named(DATA, key),
        DataItem::Timer { name, .. } => layout::named(TIMER, name.as_bytes()),
    }
}

fn lifetime_of(item: &DataItem) -> Option<Lifetime> {
    if let DataItem::Key { lifetime, .. } = item { *lifetime } else { None }
}

fn listed(causes: BTreeMap<usize, SkipCause>) -> Vec<Skipped> {
    causes.into_iter().take(MAX_LISTED_SKIPS).map(|(item, cause)| Skipped { item: item as u64, cause }).collect()
}

pub(in crate::service) fn refused(reason: impl ToString) -> Failure {
    Failure::Refused { item: None, reason: reason.to_string() }
}

impl Failure {
    pub(in crate::service) fn at(self, position: usize) -> Self {
        match self {
            Self::Refused { reason, .. } => Self::Refused { item: Some(position), reason },
            fault @ Self::Fault(_) => fault,
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Refused(reason) => refused(reason),
            error @ StoreError::Host(_) => Self::Fault(error.into()),
        }
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}
