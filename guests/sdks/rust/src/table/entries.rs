//! Keeps the entries of a table's computed indexes in step with its rows.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Table;
use crate::Key;
use crate::index::IndexOf;
use crate::keyspace::limits::{MAX_KEY_BYTES, check_key};
use crate::keyspace::watch::{self, Owner, WrittenTable};
use crate::store::{self, Lifetime};

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    /// Returns the indexes that the table maintains. The host maintains the others.
    pub(super) fn computed_indexes(&self) -> impl Iterator<Item = &'static dyn IndexOf<K, V>> + use<K, V> {
        self.indexes.iter().copied().filter(|index| index.is_computed())
    }

    pub(super) fn has_computed_indexes(&self) -> bool {
        self.computed_indexes().next().is_some()
    }

    /// Returns the index entries of a row, each with the name of its index.
    fn entries(&self, store_key: &[u8], row: &V) -> Vec<(&'static str, Vec<u8>)> {
        if !self.has_computed_indexes() {
            return Vec::new();
        }
        let key = self.key_at(store_key);
        let of = |index: &'static dyn IndexOf<K, V>| std::iter::repeat(index.name()).zip(index.entries(&key, row));
        self.computed_indexes().flat_map(of).collect()
    }

    /// Returns the index entries that can exist for a stored row. Oversized entries are skipped: a row that predates an
    /// index can yield one, and that row must still be removable.
    pub(super) fn stored_entries(&self, store_key: &[u8], row: &V) -> Vec<Vec<u8>> {
        let entries = self.entries(store_key, row).into_iter().map(|(_, entry)| entry);
        entries.filter(|entry| entry.len() <= MAX_KEY_BYTES).collect()
    }

    /// Returns the index entries of the row that is currently stored under this key.
    pub(super) fn entries_at(&self, store_key: &[u8]) -> Vec<Vec<u8>> {
        // Without a computed index, the old row need not be read.
        if !self.has_computed_indexes() {
            return Vec::new();
        }
        self.get_at(store_key).map_or_else(Vec::new, |row| self.stored_entries(store_key, &row))
    }

    /// Computes the index changes for replacing a row that has the entries `before` with `row`.
    pub(super) fn entry_changes(&self, mut before: Vec<Vec<u8>>, store_key: &[u8], row: &V) -> EntryChanges {
        let entries = self.entries(store_key, row);
        entries.iter().for_each(|(index, entry)| check_key("index", index, entry));
        let written: Vec<_> = entries.into_iter().map(|(_, entry)| entry).collect();
        before.retain(|entry| !written.contains(entry));
        EntryChanges { deleted: before, written }
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> WrittenTable for Table<K, V> {
    fn has_index(&self, name: &str) -> bool {
        self.indexes.iter().any(|index| index.name() == name)
    }

    fn rewritten(&self, row: &[u8]) -> Vec<u8> {
        self.encode(&self.decode(row))
    }
}

/// The index entries to delete and to write when a row changes.
pub(super) struct EntryChanges {
    deleted: Vec<Vec<u8>>,
    pub(super) written: Vec<Vec<u8>>,
}

impl EntryChanges {
    /// Applies the changes. The row must already be written, because the entries inherit its lifetime.
    pub(super) fn apply(self, store_key: &[u8]) {
        self.deleted.iter().for_each(|entry| watch::delete(None, entry));
        if !self.written.is_empty() {
            let lifetime = store::lifetime_of(store_key);
            self.written.iter().for_each(|entry| put_with_lifetime(None, entry, &[], lifetime));
        }
    }
}

/// Writes a key with exactly the lifetime of an existing row, in any kind of call.
pub(super) fn put_with_lifetime(owner: Owner<'_>, key: &[u8], value: &[u8], lifetime: Option<Lifetime>) {
    // Neither `put_for` nor `set_lifetime` can fail: the row exists, so its lifetime has not ended.
    if let Some(lifetime) = lifetime {
        let _ = watch::put_for(owner, key, value, lifetime);
        return;
    }
    watch::put(owner, key, value);
    // In an ephemeral call or a migration, `put` may leave a lifetime.
    if store::lifetime_of(key).is_some() {
        let _ = store::set_lifetime(key, None);
    }
}
