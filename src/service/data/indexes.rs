//! Keeps the indexes of the catalog equal to their tables.
//!
//! An entry has no lifetime of its own. It is deleted with its row, and reads skip it once the row has expired.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::Key;
use crate::description::{StoredRow, prefix_of, split_name};
use crate::protocol::HostRefusal;
use crate::service::call::overlay::Overlay;
use crate::service::data::catalog::{Index, Pending, Progress};
use crate::service::limits::{INDEXED_BYTE_FUEL, MAX_KEY_BYTES, WRITE_COST};
use crate::service::state::layout::{self, DATA};
use crate::service::{Lifetime, Order, StoreError};

/// A row of a table, with its key in that table.
#[derive(Clone, Copy)]
pub(in crate::service) struct RowRef<'a> {
    pub(in crate::service) table: &'a str,
    pub(in crate::service) key: &'a [u8],
}

/// Why a row cannot enter an index.
enum Conflict {
    /// The row with this key in the table has the same key in the unique index.
    Duplicate(Key),
    Invalid(String),
}

impl RowRef<'_> {
    pub(in crate::service) fn store_key(self) -> Vec<u8> {
        [&prefix_of(self.table), self.key].concat()
    }
}

impl Overlay {
    /// Updates the indexes for a key that is about to be deleted, or to get a value at a time.
    pub(in crate::service) fn update_indexes(
        &mut self,
        store_key: &[u8],
        new: Option<(&[u8], u64)>,
    ) -> Result<(), StoreError> {
        let Some(catalog) = self.state().catalog().filter(|catalog| !catalog.is_idle()).map(Arc::clone) else {
            return Ok(());
        };
        let Some((Ok(table), key)) = split_name(store_key).map(|(name, key)| (str::from_utf8(name), key)) else {
            return Ok(());
        };
        let row = RowRef { table, key };
        let ready = catalog.ready_of(table);
        let pending = catalog.pending.get(table);
        if ready.is_empty() && pending.is_none() {
            return Ok(());
        }

        // The call pays only for the indexes of its own component.
        let old = self.get(&layout::named(DATA, store_key))?;
        if !ready.is_empty() {
            let read_bytes = old.as_ref().map_or(0, Bytes::len) + new.map_or(0, |(value, _)| value.len());
            self.work.read_fuel += INDEXED_BYTE_FUEL * read_bytes as u64;
        }

        let old = old.as_ref().and_then(|old| StoredRow::decode(key, old).ok());
        match new.filter(|_| !ready.is_empty()) {
            Some((value, now_ms)) => {
                let unreadable = |error| StoreError::Refused(format!("a row of the table {table} is invalid: {error}"));
                let new = StoredRow::decode(key, value).map_err(unreadable)?;
                for index in ready {
                    let replaced = self.replace_entry(index, row, old.as_ref(), &new, now_ms)?;
                    replaced.map_err(|conflict| StoreError::Refused(conflict.for_caller(index)))?;
                }
            }
            None => ready.iter().try_for_each(|index| self.remove_entry(index, row, old.as_ref()))?,
        }
        pending.map_or(Ok(()), |pending| self.update_pending(pending, row, old.as_ref(), new))
    }

    /// Updates the indexes of the next component. The current one neither pays for that, nor fails because of it.
    fn update_pending(
        &mut self,
        pending: &Pending,
        row: RowRef<'_>,
        old: Option<&StoredRow<'_>>,
        new: Option<(&[u8], u64)>,
    ) -> Result<(), StoreError> {
        let work = self.work;
        let prepared = new.map(|(value, now_ms)| self.prepare_row(pending, row.key, old, value, now_ms)).transpose()?;
        if prepared != Some(Ok(())) {
            pending.indexes.iter().try_for_each(|index| self.remove_entry(index, row, old))?;
            let suspect = layout::index_entry(pending.suspects, &[], row.key);
            self.set(suspect, new.map(|_| layout::encode_index_value(0)))?;
        }
        self.work = work;
        Ok(())
    }

    /// Checks a row for the next component, and enters it into that one's new indexes. Returns the progress of the
    /// table if its preparation ends here.
    pub(in crate::service) fn prepare_row(
        &mut self,
        Pending { table, check, indexes, .. }: &Pending,
        key: &[u8],
        old: Option<&StoredRow<'_>>,
        value: &[u8],
        now_ms: u64,
    ) -> Result<Result<(), Progress>, StoreError> {
        if value.first().is_some_and(|version| (1..table.version).contains(version)) {
            return Ok(Err(Progress::Outdated));
        }

        let failed = |reason| Ok(Err(Progress::Failed(reason)));
        let unfit = |error| {
            failed(format!(
                "the row {} of the table {} does not fit the description: {error}; declare the table as it is stored, \
                 or convert its rows with a higher version",
                table.show_key(key),
                table.name
            ))
        };
        if let Some(Err(error)) = check.as_ref().map(|dropped| table.check_row(key, value, dropped)) {
            return unfit(error);
        }
        let new = match StoredRow::decode(key, value) {
            _ if indexes.is_empty() => return Ok(Ok(())),
            Ok(new) => new,
            Err(error) => return unfit(error),
        };

        for index in indexes {
            let name = &index.layout.name;
            let row = RowRef { table: &table.name, key };
            match self.replace_entry(index, row, old, &new, now_ms)? {
                Ok(()) => {}
                Err(Conflict::Duplicate(other)) => {
                    return failed(format!(
                        "the unique index {name} cannot be built: the rows {} and {} of the table {} have the same key \
                         in it; change or delete one of them first",
                        table.show_key(&other),
                        table.show_key(key),
                        table.name
                    ));
                }
                Err(Conflict::Invalid(reason)) => {
                    let key = table.show_key(key);
                    let table = &table.name;
                    return failed(format!(
                        "the row {key} of the table {table} cannot enter the index {name}: {reason}"
                    ));
                }
            }
        }
        Ok(Ok(()))
    }

    /// Whether a key of the component has expired, and only awaits its deletion.
    pub(in crate::service) fn has_expired(&self, store_key: &[u8], now_ms: u64) -> Result<bool, StoreError> {
        if self.state().summary().expiry_ms.is_none_or(|first_ms| first_ms > now_ms) {
            return Ok(false);
        }
        Ok(matches!(self.lifetime(store_key)?, Some(Lifetime::Until(time_ms)) if time_ms <= now_ms))
    }

    fn remove_entry(&mut self, index: &Index, row: RowRef<'_>, old: Option<&StoredRow<'_>>) -> Result<(), StoreError> {
        // A row without a key in the index has no entry.
        match old.and_then(|old| index.layout.key_of(old).ok()) {
            Some((index_key, _)) => self.set_entry(layout::index_entry(index.id, &index_key, row.key), None),
            None => Ok(()),
        }
    }

    fn replace_entry(
        &mut self,
        index: &Index,
        row: RowRef<'_>,
        old: Option<&StoredRow<'_>>,
        new: &StoredRow<'_>,
        now_ms: u64,
    ) -> Result<Result<(), Conflict>, StoreError> {
        let (index_key, is_unique) = match index.layout.key_of(new) {
            Ok(key) => key,
            Err(error) => return Ok(Err(Conflict::Invalid(error.to_string()))),
        };
        let bytes = index_key.len() + row.key.len();
        if bytes > MAX_KEY_BYTES {
            let reason = format!("its entry takes {bytes} bytes, and the limit is {MAX_KEY_BYTES}");
            return Ok(Err(Conflict::Invalid(reason)));
        }

        let is_unchanged = old.is_some_and(|old| index.layout.key_of(old).is_ok_and(|(old, _)| old == index_key));
        // Another row may have taken the key of one that has expired.
        if is_unchanged && !self.has_expired(&row.store_key(), now_ms)? {
            return Ok(Ok(()));
        }
        if is_unique && let Some(other) = self.other_row(index, &index_key, row, now_ms)? {
            return Ok(Err(Conflict::Duplicate(other)));
        }

        self.remove_entry(index, row, old)?;
        let entry = layout::index_entry(index.id, &index_key, row.key);
        self.set_entry(entry, Some(layout::encode_index_value(index_key.len()))).map(Ok)
    }

    /// Finds another row with this key in the index.
    pub(in crate::service) fn other_row(
        &mut self,
        index: &Index,
        index_key: &[u8],
        row: RowRef<'_>,
        now_ms: u64,
    ) -> Result<Option<Key>, StoreError> {
        self.merge_deletions()?;
        let prefix = layout::index_entry(index.id, index_key, &[]);
        let mut found = None;
        let mut visited = 1;
        for entry in self.entries(&layout::all(prefix.clone()), Order::Ascending).expecting(2) {
            let key = entry?.0.slice(prefix.len()..);
            visited += 1;
            if key != row.key && !self.has_expired(&RowRef { key: &key, ..row }.store_key(), now_ms)? {
                found = Some(key);
                break;
            }
        }
        self.work.entries += visited;
        Ok(found)
    }

    fn set_entry(&mut self, entry: Key, value: Option<Bytes>) -> Result<(), StoreError> {
        self.work.index_bytes += WRITE_COST + entry.len();
        self.set(entry, value)
    }
}

impl Conflict {
    /// The refusal of a call. It does not name the other row, which the caller may not be allowed to see.
    fn for_caller(self, index: &Index) -> String {
        let index = &index.layout.name;
        match self {
            Self::Duplicate(_) => HostRefusal::Duplicate { index }.encode(),
            Self::Invalid(reason) => format!("a row cannot enter the index {index}: {reason}"),
        }
    }
}
