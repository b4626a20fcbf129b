//! What a description adds to the store of a test: indexes on fields, unique keys, and checks of what is written.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::fields;
use super::host::Stored;
use crate::described;
use crate::description::TimerSource;
use crate::description::schema::{IndexKind, Schema, TableSchema, TimerSchema};
use crate::index::fields::{columns, index_key, is_exempt};
use crate::keyspace::limits::check_key;
use crate::keyspace::prefix_of;
use crate::types::Value;

/// Maps each entry of an index, which is its key followed by the key of the row, to the store key of the row.
type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug)]
pub(super) struct Tables {
    pub(super) schema: Arc<Schema>,
    /// During an upgrade, it lacks the indexes of tables that have older rows or duplicates.
    indexes: BTreeMap<&'static str, Entries>,
    is_upgrading: bool,
}

/// The key of a row in an index on fields.
struct IndexKey {
    index: &'static str,
    key: Vec<u8>,
    entry: Vec<u8>,
    is_unique: bool,
}

impl Tables {
    /// # Panics
    /// Panics if an index does not match its table.
    pub(super) fn new(schema: Schema) -> Self {
        let mut indexes = BTreeMap::new();
        for table in &schema.tables {
            for index in &table.indexes {
                if let IndexKind::Host { fields, .. } = index.kind {
                    fields::check(table, index.name, fields, &index.key);
                    indexes.insert(index.name, Entries::new());
                }
            }
        }
        Self { schema: Arc::new(schema), indexes, is_upgrading: false }
    }

    /// Returns the tables at the start of an upgrade. No index is filled, and migrations may write former tables.
    pub(super) fn upgrading(schema: Schema) -> Self {
        Self { indexes: BTreeMap::new(), is_upgrading: true, ..Self::new(schema) }
    }

    /// Fills the indexes of all tables that are ready for it. Returns why the first of the others is not.
    pub(super) fn fill_indexes(&mut self, keys: &BTreeMap<Vec<u8>, Stored>) -> Result<(), String> {
        let mut outcome = Ok(());
        for table in &Arc::clone(&self.schema).tables {
            let on_fields = table.indexes.iter().filter(|index| matches!(index.kind, IndexKind::Host { .. }));
            self.indexes.extend(on_fields.map(|index| (index.name, Entries::new())));

            let prefix = prefix_of(table.name);
            let filled = keys.iter().filter(|(key, _)| key.starts_with(&prefix)).try_for_each(|(key, (row, _))| {
                if row.first() != Some(&table.version) {
                    return Err(format!("the table '{}' still has rows of an older version", table.name));
                }
                self.add(key, row)
            });
            if filled.is_err() {
                self.indexes.retain(|name, _| table.indexes.iter().all(|index| index.name != *name));
            }
            outcome = outcome.and(filled);
        }
        outcome
    }

    /// Checks what the migrations have left, and fills the remaining indexes.
    pub(super) fn finish_upgrade(&mut self, keys: &BTreeMap<Vec<u8>, Stored>) -> Result<(), String> {
        self.is_upgrading = false;
        if let Some(key) = keys.keys().find(|key| !self.is_declared(key)) {
            let name = key.split(|byte| *byte == 0).next().unwrap_or_default().escape_ascii();
            return Err(format!("the table '{name}' still has rows: empty it in a migration"));
        }
        self.fill_indexes(keys)
    }

    pub(super) fn is_computed_entry(&self, store_key: &[u8]) -> bool {
        self.schema.tables.iter().flat_map(computed_indexes).any(|index| store_key.starts_with(&prefix_of(index)))
    }

    pub(super) fn index(&self, name: &str) -> Option<&Entries> {
        let entries = self.indexes.get(name);
        assert!(
            entries.is_some() || !self.is_upgrading,
            "the index '{name}' cannot be read while its table has older rows or duplicates: scan the table"
        );
        entries
    }

    /// Panics unless the service may write this value under this key.
    pub(super) fn check_write(&self, store_key: &[u8], value: &[u8]) {
        if self.is_upgrading {
            return;
        }
        if let Some((table, _)) = self.table_of(store_key) {
            let (row, ty) = (decode(table, value), &table.row);
            assert!(row.fits(ty), "a row of the table '{}' is no {ty:?}: {row:?}", table.name);
            return;
        }
        assert!(
            self.is_declared(store_key),
            "the key \"{}\" is in no table of the description: add its table to `describe!`, or add `raw;`",
            store_key.escape_ascii()
        );
    }

    /// Panics unless the service may set a timer of this name.
    pub(super) fn check_timer(&self, name: &str) {
        self.check_own_timer(name);
        assert!(
            self.schema.is_raw || self.kind_of(name).is_some(),
            "the timer '{name}' is of no kind in the description: add it to `describe!`, or add `raw;`"
        );
    }

    /// Panics if only the host may set or cancel a timer of this name.
    pub(super) fn check_own_timer(&self, name: &str) {
        assert!(
            self.kind_of(name).is_none_or(|kind| kind.source == TimerSource::Service),
            "the timer '{name}' is of a kind of request or webhook, which only the host sets and cancels"
        );
    }

    /// Adds a row to its indexes. Fails if another row has the same key in a unique one.
    pub(super) fn add(&mut self, store_key: &[u8], value: &[u8]) -> Result<(), String> {
        for IndexKey { index, key, entry, is_unique } in self.index_keys(store_key, value) {
            check_key("index", index, &entry);
            let entries = self.indexes.entry(index).or_default();
            let is_taken = entries.range(key.clone()..).next().is_some_and(|(other, _)| other.starts_with(&key));
            if is_unique && is_taken {
                return Err(format!("another row has the same key in the unique index '{index}'"));
            }
            entries.insert(entry, store_key.to_vec());
        }
        Ok(())
    }

    /// Removes a row from its indexes.
    pub(super) fn remove(&mut self, store_key: &[u8], value: &[u8]) {
        for IndexKey { index, entry, .. } in self.index_keys(store_key, value) {
            self.indexes.entry(index).or_default().remove(&entry);
        }
    }

    /// Returns the key of a row in an index, if that is one of its table.
    pub(super) fn key_in(&self, index: &str, store_key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        self.index_keys(store_key, value).into_iter().find(|found| found.index == index).map(|found| found.key)
    }

    fn kind_of(&self, timer: &str) -> Option<&TimerSchema> {
        self.schema.timer(timer.split_once('/')?.0)
    }

    fn is_declared(&self, store_key: &[u8]) -> bool {
        self.schema.is_raw || self.table_of(store_key).is_some() || self.is_computed_entry(store_key)
    }

    /// Returns the table of a store key, and the key without the name.
    fn table_of<'a>(&self, store_key: &'a [u8]) -> Option<(&TableSchema, &'a [u8])> {
        self.schema.tables.iter().find_map(|table| Some((table, store_key.strip_prefix(&*prefix_of(table.name))?)))
    }

    fn index_keys(&self, store_key: &[u8], value: &[u8]) -> Vec<IndexKey> {
        let Some((table, row_key)) = self.table_of(store_key) else { return Vec::new() };
        let keys = table.indexes.iter().filter(|index| self.indexes.contains_key(index.name)).filter_map(|index| {
            let IndexKind::Host { fields, is_unique } = index.kind else { return None };
            let columns = columns(index.name, fields, &index.key);
            let key = index_key(index.name, &columns, (&table.key, row_key), (|| &table.row, &decode(table, value)));
            let is_unique = is_unique && !is_exempt(&columns, &key);
            let entry = [&key, row_key].concat();
            Some(IndexKey { index: index.name, key, entry, is_unique })
        });
        keys.collect()
    }
}

/// Returns the names of the computed indexes of a table.
pub(super) fn computed_indexes(table: &TableSchema) -> impl Iterator<Item = &'static str> {
    table.indexes.iter().filter(|index| matches!(index.kind, IndexKind::Computed { .. })).map(|index| index.name)
}

fn decode(table: &TableSchema, value: &[u8]) -> Value {
    let row = value.strip_prefix(&[table.version]).and_then(|row| described::read(row).ok());
    row.unwrap_or_else(|| panic!("a value in the table '{}' is no row of version {}", table.name, table.version))
}
