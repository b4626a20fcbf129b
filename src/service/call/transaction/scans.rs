//! Reads ranges of keys and of indexes, a page at a time.

use bytes::Bytes;

use super::{Transaction, check_range, undeclared};
use crate::component::Key;
use crate::description::{StoredRow, prefix_of};
use crate::feature_level::FeatureLevel;
use crate::service::call::reads;
use crate::service::limits::{
    EXTRA_ENTRY_FUEL, INDEXED_BYTE_FUEL, MAX_PAGE_BYTES, MAX_PAGE_ENTRIES, MAX_PASSED_KEYS, SCAN_AFTER_DELETE_FUEL,
    SCAN_FUEL,
};
use crate::service::state::layout::{self, DATA};
use crate::service::{KeyRange, Order, StoreError};

/// One page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys with their values.
    pub entries: Vec<(Key, Bytes)>,
    /// The range to scan next, or `None` if the scan is complete.
    pub rest: Option<KeyRange>,
}

impl Transaction {
    /// Reads up to `limit` keys of a range, or fewer if they are large.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn scan(&mut self, range: &KeyRange, order: Order, limit: u32) -> Result<Page, StoreError> {
        self.attempt(|call| {
            check_range(range)?;

            let limit = MAX_PAGE_ENTRIES.min(limit as usize);
            let mut page = Page::default();
            let mut bytes = 0;
            // The answer also depends on the first key that does not fit, because that key shows that there is another
            // page.
            let mut read = range.clone();
            call.visit(range, order, limit + 1, |key, value| {
                bytes += key.len() + value.len();
                if page.entries.len() < limit && (bytes <= MAX_PAGE_BYTES || page.entries.is_empty()) {
                    page.entries.push((key, value));
                    return Ok((0, true));
                }
                page.rest = Some(range.from(&key, order));
                read = range.up_to(&key, order);
                Ok((value.len() as u64, false))
            })?;

            call.use_fuel(SCAN_FUEL)?;
            call.pass(&read)?;
            if let Some(footprint) = &mut call.footprint {
                footprint.add_scan(range, &page.entries);
            }
            if call.is_read_only() {
                let read = layout::inside(DATA, &read);
                reads::add_range(&mut call.reads, (read.start, read.end));
            }
            Ok(page)
        })
    }

    /// Reads up to `limit` entries of an index that the host keeps, each with its row as the value.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn scan_index(&mut self, name: &str, range: &KeyRange, order: Order, limit: u32) -> Result<Page, StoreError> {
        self.attempt(|call| {
            check_range(range)?;
            let found = call.overlay.state().catalog().and_then(|catalog| catalog.find(name));
            let (table, id) =
                found.map(|(table, index)| (prefix_of(table), index.id)).ok_or_else(|| call.no_index(name))?;
            let entry_of = |key: &Key| layout::index_entry(id, key, &[]);
            let end = range.end.as_ref().map(entry_of).or_else(|| layout::all(entry_of(&Key::new())).end);
            let mut read = KeyRange { start: entry_of(&range.start), end };

            let limit = MAX_PAGE_ENTRIES.min(limit as usize);
            let mut fuel = SCAN_FUEL + if call.overlay.merge_deletions()? { SCAN_AFTER_DELETE_FUEL } else { 0 };
            let mut page = Page::default();
            let mut bytes = 0;
            for entry in call.overlay.entries(&read, order).expecting(limit + 1) {
                let (entry, value) = entry?;
                let store_key = [&table, layout::indexed_row(&entry, &value)?].concat();
                fuel += EXTRA_ENTRY_FUEL;
                if fuel > call.fuel_limit {
                    break;
                }

                let place = layout::named(DATA, &store_key);
                // An expired row can be written again without a change to its entry.
                if call.writing.is_none() {
                    reads::add_key(&mut call.reads, place.clone());
                }
                if call.is_expired(&store_key)? {
                    continue;
                }
                let row = call.overlay.get(&place)?.ok_or_else(|| layout::damaged("an index"))?;

                let key = entry.slice(layout::INDEX_PREFIX_BYTES..);
                bytes += key.len() + row.len();
                if page.entries.len() >= limit || bytes > MAX_PAGE_BYTES && !page.entries.is_empty() {
                    page.rest = Some(range.from(&key, order));
                    read = read.up_to(&entry, order);
                    fuel += row.len() as u64;
                    break;
                }
                page.entries.push((key, row));
            }

            call.use_fuel(fuel)?;
            if let Some(footprint) = &mut call.footprint {
                footprint.add_scan(range, &page.entries);
            }
            if call.is_read_only() {
                reads::add_range(&mut call.reads, (read.start, read.end));
            }
            Ok(page)
        })
    }

    /// Returns the table of an index that the host keeps.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn table_of(&mut self, index: &str) -> Result<String, StoreError> {
        self.attempt(|call| {
            let found = call.overlay.state().catalog().and_then(|catalog| catalog.find(index));
            found.map(|(table, _)| table.to_owned()).ok_or_else(|| call.no_index(index))
        })
    }

    /// Returns the key that a row has in an index that the host keeps, or `None` if its table has no such row.
    ///
    /// # Errors
    /// [`StoreError`]
    pub fn index_key_of(&mut self, name: &str, store_key: &Key) -> Result<Option<Vec<u8>>, StoreError> {
        self.attempt(|call| {
            let catalog = call.overlay.state().catalog().cloned();
            let found = catalog.as_ref().and_then(|catalog| catalog.find(name));
            let (table, index) = found.ok_or_else(|| call.no_index(name))?;
            let Some(key) = store_key.strip_prefix(prefix_of(table).as_slice()) else { return Ok(None) };

            // SDKs ask after a write, so this read would hide that a migration makes no progress.
            let footprint = call.footprint.take();
            let value = call.get(store_key);
            call.footprint = footprint;
            let Some(value) = value? else { return Ok(None) };

            call.use_fuel(INDEXED_BYTE_FUEL * value.len() as u64)?;
            let row = StoredRow::decode(key, &value).ok();
            Ok(row.and_then(|row| index.layout.key_of(&row).ok()).map(|(index_key, _)| index_key))
        })
    }

    /// Visits the unexpired keys of a range. `expected` estimates how many are needed. `each` returns the fuel for an
    /// entry, and whether to continue.
    pub(super) fn visit(
        &mut self,
        range: &KeyRange,
        order: Order,
        expected: usize,
        mut each: impl FnMut(Key, Bytes) -> Result<(u64, bool), StoreError>,
    ) -> Result<(), StoreError> {
        let mut fuel = if self.overlay.merge_deletions()? { SCAN_AFTER_DELETE_FUEL } else { 0 };
        for entry in self.overlay.entries(&layout::inside(DATA, range), order).expecting(expected) {
            let (key, value) = entry?;
            let (used, continues) = if self.is_expired(&key[1..])? {
                (EXTRA_ENTRY_FUEL + value.len() as u64, true)
            } else {
                each(key.slice(1..), value)?
            };
            fuel += used;
            if !continues || self.charges_fuel() && fuel > self.fuel_limit {
                break;
            }
        }
        self.use_fuel(fuel)
    }

    fn no_index(&self, name: &str) -> StoreError {
        let mut indexes = self.description.iter().flat_map(|it| &it.tables).flat_map(|table| &table.indexes);
        if !indexes.any(|index| index.name == name) {
            undeclared("index", name.as_bytes())
        } else if self.context.level >= FeatureLevel::NAMED_MIGRATIONS {
            StoreError::Refused(format!(
                "the index {name} is built only after the migration, because its table has rows that must first be \
                 converted or fixed: read the table instead"
            ))
        } else {
            StoreError::Refused(format!("the index {name} cannot be built until the migration has mended its table"))
        }
    }

    /// Enforces [`MAX_PASSED_KEYS`] for entries of the feature levels at which scans stepped over each deleted key.
    pub(super) fn pass(&mut self, read: &KeyRange) -> Result<(), StoreError> {
        if !self.charges_fuel() {
            self.passed += self.overlay.count_deleted(&layout::inside(DATA, read));
        }
        if self.passed <= MAX_PASSED_KEYS {
            return Ok(());
        }
        let reason =
            "the call scans again and again over keys that it has deleted: begin behind them, or delete them last";
        Err(StoreError::Refused(reason.to_owned()))
    }
}
