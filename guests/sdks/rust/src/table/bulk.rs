//! Clears or rewrites a whole table, at once or in pieces that fit into a call.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Table;
use super::entries::put_with_lifetime;
use crate::keyspace::piece::Piece;
use crate::keyspace::range_of;
use crate::keyspace::scan::Scan;
use crate::keyspace::watch;
use crate::{Key, store};

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    /// Removes all rows and index entries in one call.
    ///
    /// One call may delete up to 16 MiB, counting each key's length plus 64 bytes. That is about 200,000 short keys,
    /// including index entries. If the table is larger, the call fails and is rolled back.
    /// [`clear_some`](Self::clear_some) works for tables of any size.
    pub fn clear(&self) {
        self.computed_indexes().for_each(|index| watch::clear(None, index.name()));
        watch::clear(Some(self), self.name);
    }

    /// Removes up to `limit` rows and their index entries, or fewer if the rows are large. Returns true if rows remain:
    /// call it again from a later call, a timer or the next step of a migration. The indexes stay consistent between
    /// calls.
    ///
    /// ```
    /// # use zraft_service::Table;
    /// # const DRAFTS: Table<u64, u32> = Table::new("drafts");
    /// fn migrate(_argument: Vec<u8>, _progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
    ///     Ok(DRAFTS.clear_some(10_000).then(Vec::new))
    /// }
    /// # let mut cluster = zraft_service::testing::Cluster::new();
    /// # cluster.run(|| (0..15_000).for_each(|key| DRAFTS.put(key, &1)));
    /// # assert_eq!(cluster.migrate(b"", migrate), Ok(2));
    /// ```
    #[must_use = "there may be more rows"]
    pub fn clear_some(&self, limit: u32) -> bool {
        let mut piece = Piece::new(limit).with_host_indexes(self.indexes.len() - self.computed_indexes().count());
        if !self.has_computed_indexes() {
            return piece.delete_keys(Some(self), range_of(self.name));
        }
        for (store_key, bytes) in Scan::new(range_of(self.name)) {
            let entries = self.stored_entries(&store_key, &self.decode(&bytes));
            if !piece.admit(entries.iter().chain([&store_key]), bytes.len()) {
                return true;
            }
            entries.iter().for_each(|entry| watch::delete(None, entry));
            watch::delete(Some(self), &store_key);
        }
        // An index whose function has changed may still have entries.
        self.computed_indexes().any(|index| piece.delete_keys(None, range_of(index.name())))
    }

    /// Rewrites up to `limit` rows, or fewer if they exceed 4 MiB, in the current version and adds them to all indexes.
    /// Rows keep their lifetimes. Returns the position from which to resume, or `None` after the last row. It is
    /// intended for `migrate`, which runs in steps:
    ///
    /// ```
    /// # use zraft_service::Table;
    /// # const HOLDS: Table<u64, u32> = Table::new("holds");
    /// fn migrate(_argument: Vec<u8>, progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
    ///     Ok(HOLDS.rewrite(progress, 1000))
    /// }
    /// # let mut cluster = zraft_service::testing::Cluster::new();
    /// # cluster.run(|| (0..1500).for_each(|key| HOLDS.put(key, &1)));
    /// # assert_eq!(cluster.migrate(b"", migrate), Ok(2));
    /// ```
    #[must_use = "there may be more rows"]
    pub fn rewrite(&self, progress: Option<Vec<u8>>, limit: u32) -> Option<Vec<u8>> {
        let mut range = range_of(self.name);
        range.start = progress.unwrap_or(range.start);
        let mut piece = Piece::new(limit);
        for (store_key, bytes) in Scan::new(range) {
            let row = self.decode(&bytes);
            let (value, entries) = (self.encode(&row), self.entry_changes(Vec::new(), &store_key, &row));
            // An entry may take a second write, for its lifetime.
            let keys = entries.written.iter().chain(&entries.written).chain([&store_key]);
            if !piece.admit(keys, value.len().max(bytes.len())) {
                return Some(store_key);
            }
            put_with_lifetime(Some(self), &store_key, &value, store::lifetime_of(&store_key));
            (self.change_entries)(entries, &store_key);
        }
        None
    }
}
