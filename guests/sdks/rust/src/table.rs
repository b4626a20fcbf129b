//! Typed tables over the store. This file declares a table, and reads and writes single rows.

mod bulk;
mod declaration;
mod encoding;
mod entries;
mod lookup;
mod rows;
mod unique;

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::index::IndexOf;
use crate::keyspace::{check_name, watch};
use crate::store::{self, Lifetime};
use crate::{Key, ToKey};
pub use encoding::OldRow;
use entries::{EntryChanges, put_with_lifetime};
pub use lookup::IndexedRows;
pub use rows::Rows;
pub use unique::Duplicate;

/// A table that maps keys of type `K` to rows of type `V`, ordered by key.
///
/// ```
/// use zraft_service::Table;
///
/// zraft_service::describe! {
///     const STOCK: Table<String, u32> = Table::new("stock");
///
///     command take: users;
/// }
///
/// fn take(item: String, number: u32) -> Result<u32, String> {
///     let left = STOCK.get(&item).unwrap_or(0).checked_sub(number).ok_or("not enough in stock")?;
///     STOCK.put(&item, &left);
///     Ok(left)
/// }
/// # let mut cluster = zraft_service::testing::Cluster::of(DESCRIPTION);
/// # cluster.run(|| STOCK.put("nails", &10));
/// # assert_eq!(cluster.call(|| take("nails".to_owned(), 3)), Ok(7));
/// # assert!(cluster.call(|| take("nails".to_owned(), 8)).is_err());
/// ```
///
/// # Writing during a scan
///
/// A loop over a table or an index may write to the table. The scan yields the rows that it would have found at its
/// first step, with their current values. It skips those that the call has since removed or moved to another key of the
/// scanned index, so no write makes it yield a row again.
///
/// # Evolving rows
///
/// A row can be any type that implements serde's traits. Rows are stored with their field names, so a later version of
/// the service can add fields with `#[serde(default)]`, remove fields, and widen integer types. For larger changes,
/// give the rows a [`version`](Self::version). A record from the WIT file cannot have serde's attributes, so a new field
/// in it must be an `option`, or come with a new version.
///
/// # Limits
///
/// An encoded row is limited to 1 MiB. A `Vec<u8>` or a `String` takes its length plus up to 6 bytes, each field adds
/// its name, and the row's version adds 1 byte. A key is limited to 1 KiB, including the table name. The same limit
/// applies to an index entry, which consists of the index name, the index key and the row key.
///
/// # Panics
///
/// Methods panic if a stored row cannot be decoded as `V`, or if a row or key exceeds its limit. The call then fails,
/// and its writes are rolled back.
pub struct Table<K: 'static, V: 'static> {
    pub(crate) name: &'static str,
    version: u8,
    convert: Option<fn(OldRow<'_>) -> V>,
    indexes: &'static [&'static dyn IndexOf<K, V>],
    /// Updates the index entries of the row with the given store key. This is a function pointer so that a service
    /// without indexes does not import the lifetime functions, and still runs on nodes that lack them.
    change_entries: fn(EntryChanges, &[u8]),
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, V> Copy for Table<K, V> {}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Table({})", self.name)
    }
}

impl<K, V> Table<K, V> {
    /// Declares a table. The name is part of every stored key, so it must never change, and a short name saves space.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        check_name(name);
        Self { name, version: 1, convert: None, indexes: &[], change_entries: |_, _| {} }
    }

    /// Sets the version of newly written rows. The default is 1. `convert` turns a row with an older version into
    /// the current type: during the upgrade if the service has a description, and otherwise whenever the row is read.
    ///
    /// ```
    /// # use zraft_service::Table;
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Price {
    ///     cents: u64,
    /// }
    ///
    /// // Version 1 was a number of euros.
    /// const PRICES: Table<String, Price> = Table::new("prices").version(2, |old| Price { cents: old.read::<u64>() * 100 });
    /// # const BEFORE: Table<String, u64> = Table::new("prices");
    /// # let mut cluster = zraft_service::testing::Cluster::new();
    /// # cluster.run(|| BEFORE.put("tea", &3));
    /// # assert_eq!(cluster.query(|| PRICES.get("tea").unwrap().cents), 300);
    /// ```
    #[must_use]
    pub const fn version(self, version: u8, convert: fn(OldRow<'_>) -> V) -> Self {
        assert!(version > 1, "rows have version 1 without this");
        Self { version, convert: Some(convert), ..self }
    }

    /// Attaches indexes, which follow every write: `.indexed(&[&BY_USER])`.
    ///
    /// If the service has a description, an upgrade fills a new index. Otherwise, call [`rewrite`](Self::rewrite) in a
    /// migration.
    #[must_use]
    pub const fn indexed(self, indexes: &'static [&'static dyn IndexOf<K, V>]) -> Self {
        Self { indexes, change_entries: EntryChanges::apply, ..self }
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    /// Returns the row with the given key.
    #[must_use]
    pub fn get(&self, key: impl ToKey<K>) -> Option<V> {
        watch::get(self.possible_key(&key)?, |bytes| self.decode(bytes))
    }

    /// Returns whether a row with the given key exists.
    #[must_use]
    pub fn contains(&self, key: impl ToKey<K>) -> bool {
        self.possible_key(&key).is_some_and(|key| watch::get(key, |_| ()).is_some())
    }

    /// Returns the lifetime of a row, or `None` if the row is permanent or missing.
    #[must_use]
    pub fn lifetime(&self, key: impl ToKey<K>) -> Option<Lifetime> {
        store::lifetime_of(&self.possible_key(&key)?)
    }

    /// Writes a new row, like [`put`](Self::put), but never replaces one.
    ///
    /// ```
    /// # use zraft_service::{Table, context};
    /// const NOTES: Table<u64, String> = Table::new("notes");
    ///
    /// fn add(text: String) -> u64 {
    ///     let id = context::next_id();
    ///     NOTES.insert(id, &text);
    ///     id
    /// }
    /// # let mut cluster = zraft_service::testing::Cluster::new();
    /// # assert!(cluster.run(|| add("tea".to_owned()) < add("cake".to_owned())));
    /// ```
    ///
    /// # Panics
    /// Panics if the key exists. If callers choose the key, check [`contains`](Self::contains) and return an error.
    #[track_caller]
    pub fn insert(&self, key: impl ToKey<K>, row: &V) {
        let is_new = watch::get(self.store_key(&key), |_| ()).is_none();
        assert!(
            is_new,
            "the table '{}' already has a row with this key: use a new key, or `put` to replace it",
            self.name
        );
        self.put(key, row);
    }

    /// Inserts or replaces a row, and makes it permanent. Use [`update`](Self::update) to keep a row's lifetime.
    ///
    /// There are two exceptions. In an ephemeral call, a new row belongs to the caller's session, and a row that
    /// already belongs to a session keeps that lifetime. In a migration, the row keeps its lifetime.
    pub fn put(&self, key: impl ToKey<K>, row: &V) {
        let store_key = self.store_key(&key);
        if !self.has_computed_indexes() {
            return watch::put(Some(self), &store_key, &self.encode(row));
        }
        let entries = self.entry_changes(self.entries_at(&store_key), &store_key, row);
        watch::put(Some(self), &store_key, &self.encode(row));
        (self.change_entries)(entries, &store_key);
    }

    /// Writes a row that expires at a given time or when a session ends. Returns false, and writes nothing, if that
    /// time has already passed or that session has ended.
    #[must_use = "it may not have been written"]
    pub fn put_for(&self, key: impl ToKey<K>, row: &V, lifetime: Lifetime) -> bool {
        let store_key = self.store_key(&key);
        let entries = self.entry_changes(self.entries_at(&store_key), &store_key, row);
        let is_written = watch::put_for(Some(self), &store_key, &self.encode(row), lifetime);
        if is_written {
            (self.change_entries)(entries, &store_key);
        }
        is_written
    }

    /// Modifies a row and keeps its lifetime. Returns the result of `change`, or `None` if the row does not exist.
    ///
    /// ```
    /// # use zraft_service::{Lifetime, Table};
    /// const VISITS: Table<String, u32> = Table::new("visits");
    ///
    /// fn count(visitor: &str) -> bool {
    ///     VISITS.update(visitor, |visits| *visits += 1).is_some()
    /// }
    /// # let mut cluster = zraft_service::testing::Cluster::new();
    /// # let lifetime = Lifetime::Until(cluster.now_ms() + 10);
    /// # assert!(cluster.run(|| VISITS.put_for("ann", &1, lifetime) && count("ann") && !count("bob")));
    /// # assert_eq!(cluster.query(|| (VISITS.get("ann"), VISITS.lifetime("ann"))), (Some(2), Some(lifetime)));
    /// ```
    pub fn update<R>(&self, key: impl ToKey<K>, change: impl FnOnce(&mut V) -> R) -> Option<R> {
        let store_key = self.possible_key(&key)?;
        let mut row = self.get_at(&store_key)?;
        let lifetime = store::lifetime_of(&store_key);
        let result = change(&mut row);
        // Read the stored row again, because `change` might have written to the table.
        let entries = self.entry_changes(self.entries_at(&store_key), &store_key, &row);
        put_with_lifetime(Some(self), &store_key, &self.encode(&row), lifetime);
        (self.change_entries)(entries, &store_key);
        Some(result)
    }

    /// Removes a row, if it exists.
    ///
    /// A migration can use this to move rows to a table with another key:
    ///
    /// ```
    /// # use zraft_service::Table;
    /// const OLD_BALANCES: Table<u32, i64> = Table::new("balances");
    ///
    /// zraft_service::describe! {
    ///     const BALANCES: Table<u64, i64> = Table::new("balances-2");
    ///
    ///     migrations "widen-accounts" => widen_accounts;
    /// }
    ///
    /// fn widen_accounts(_argument: Vec<u8>, _progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
    ///     for (account, balance) in OLD_BALANCES.iter().take(1000) {
    ///         BALANCES.insert(u64::from(account), &balance);
    ///         OLD_BALANCES.remove(account);
    ///     }
    ///     Ok(OLD_BALANCES.first().map(|_| Vec::new()))
    /// }
    /// # let mut cluster = zraft_service::testing::Cluster::new();
    /// # cluster.run(|| (0..1500).for_each(|account| OLD_BALANCES.put(account, &7)));
    /// # assert_eq!(cluster.upgrade_to(DESCRIPTION, b""), Ok(()));
    /// # assert_eq!(cluster.query(|| (OLD_BALANCES.first(), BALANCES.last())), (None, Some((1499, 7))));
    /// ```
    pub fn remove(&self, key: impl ToKey<K>) {
        let Some(store_key) = self.possible_key(&key) else { return };
        self.entries_at(&store_key).iter().for_each(|entry| watch::delete(None, entry));
        watch::delete(Some(self), &store_key);
    }

    /// Removes a row and returns it.
    #[must_use = "otherwise use `remove`"]
    pub fn take(&self, key: impl ToKey<K>) -> Option<V> {
        let row = self.get(&key)?;
        self.remove(key);
        Some(row)
    }

    fn get_at(&self, store_key: &[u8]) -> Option<V> {
        watch::get(store_key, |bytes| self.decode(bytes))
    }
}

#[cfg(test)]
mod tests;
