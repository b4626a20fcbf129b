//! Typed tables over the store.

mod declaration;
mod lookup;

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::index::IndexOf;
use crate::keyspace::piece::Piece;
use crate::keyspace::scan::{Entry, Scan};
use crate::keyspace::{check_name, prefix_of, range_of};
use crate::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES, check_key};
use crate::page::{self, InvalidCursor, Page, page_methods};
use crate::store::{self, Lifetime, Order};
use crate::{Key, ToKey, ToPrefix, described};
pub use lookup::IndexedRows;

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
    name: &'static str,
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

/// A row written by an earlier version of the service.
#[derive(Debug)]
pub struct OldRow<'a> {
    table: &'static str,
    version: u8,
    bytes: &'a [u8],
}

impl OldRow<'_> {
    /// Returns the version that the row was written with. Versions start at 1.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Decodes the row as the type that it was written with.
    ///
    /// # Panics
    /// Panics if the row cannot be decoded as a `T`.
    #[must_use]
    pub fn read<T: DeserializeOwned>(&self) -> T {
        let Self { table, version, bytes } = self;
        described::read(bytes).unwrap_or_else(|error| {
            let wanted = std::any::type_name::<T>();
            panic!("a row of the table '{table}', version {version}, cannot be read as {wanted}: {error}")
        })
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
        self.get_at(&self.possible_key(&key)?)
    }

    /// Returns whether a row with the given key exists.
    #[must_use]
    pub fn contains(&self, key: impl ToKey<K>) -> bool {
        self.possible_key(&key).is_some_and(|key| store::get(&key).is_some())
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
        let is_new = store::get(&self.store_key(&key)).is_none();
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
        let entries = self.entry_changes(self.entries_at(&store_key), &store_key, row);
        store::put(&store_key, &self.encode(row));
        (self.change_entries)(entries, &store_key);
    }

    /// Writes a row that expires at a given time or when a session ends. Returns false, and writes nothing, if that
    /// time has already passed or that session has ended.
    #[must_use = "it may not have been written"]
    pub fn put_for(&self, key: impl ToKey<K>, row: &V, lifetime: Lifetime) -> bool {
        let store_key = self.store_key(&key);
        let entries = self.entry_changes(self.entries_at(&store_key), &store_key, row);
        let is_written = store::put_for(&store_key, &self.encode(row), lifetime);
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
        put_with_lifetime(&store_key, &self.encode(&row), lifetime);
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
        self.entries_at(&store_key).iter().for_each(|entry| store::delete(entry));
        store::delete(&store_key);
    }

    /// Removes a row and returns it.
    #[must_use = "otherwise use `remove`"]
    pub fn take(&self, key: impl ToKey<K>) -> Option<V> {
        let row = self.get(&key)?;
        self.remove(key);
        Some(row)
    }

    /// Returns all rows with their keys, in key order. Use `.rev()` for descending order.
    #[must_use]
    pub fn iter(&self) -> Rows<K, V> {
        self.rows(self.start(), Bound::Unbounded, Bound::Unbounded)
    }

    /// Returns the rows whose keys are in a range, such as `5..` or `"a"..="c"`, in key order.
    #[must_use]
    pub fn range<T: ToKey<K>>(&self, range: impl RangeBounds<T>) -> Rows<K, V> {
        let store_key = |key: &T| self.encode_key(key);
        self.rows(self.start(), range.start_bound().map(store_key), range.end_bound().map(store_key))
    }

    /// Returns the rows whose keys start with `prefix`, in key order. For example, `(event,)` matches the keys
    /// `(event, _)`.
    #[must_use]
    pub fn prefix(&self, prefix: impl ToPrefix<K>) -> Rows<K, V> {
        let mut start = self.start();
        prefix.write_prefix(&mut start);
        self.rows(start, Bound::Unbounded, Bound::Unbounded)
    }

    /// Returns the row with the smallest key.
    #[must_use]
    pub fn first(&self) -> Option<(K, V)> {
        self.iter().single().next()
    }

    /// Returns the row with the largest key.
    #[must_use]
    pub fn last(&self) -> Option<(K, V)> {
        self.iter().single().next_back()
    }

    /// Removes all rows and index entries in one call.
    ///
    /// One call may delete up to 16 MiB, counting each key's length plus 64 bytes. That is about 200,000 short keys,
    /// including index entries. If the table is larger, the call fails and is rolled back.
    /// [`clear_some`](Self::clear_some) works for tables of any size.
    pub fn clear(&self) {
        let names = self.computed_indexes().map(|index| index.name()).chain([self.name]);
        names.for_each(|name| store::delete_range(&range_of(name)));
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
            return piece.delete_keys(range_of(self.name));
        }
        for (store_key, bytes) in Scan::new(range_of(self.name)) {
            let mut keys = self.stored_entries(&store_key, &self.decode(&bytes));
            keys.push(store_key);
            if !piece.admit(&keys, bytes.len()) {
                return true;
            }
            keys.iter().for_each(|key| store::delete(key));
        }
        // An index whose function has changed may still have entries.
        self.computed_indexes().any(|index| piece.delete_keys(range_of(index.name())))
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
            put_with_lifetime(&store_key, &value, store::lifetime_of(&store_key));
            (self.change_entries)(entries, &store_key);
        }
        None
    }

    fn rows(&self, prefix: Vec<u8>, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> Rows<K, V> {
        Rows { table: *self, scan: Scan::within(prefix, start, end), key: PhantomData }
    }

    /// Returns the indexes that the table maintains. The host maintains the others.
    fn computed_indexes(&self) -> impl Iterator<Item = &'static dyn IndexOf<K, V>> + use<K, V> {
        self.indexes.iter().copied().filter(|index| index.is_computed())
    }

    fn has_computed_indexes(&self) -> bool {
        self.computed_indexes().next().is_some()
    }

    fn row_at(&self, (store_key, bytes): &Entry) -> (K, V) {
        (self.key_at(store_key), self.decode(bytes))
    }

    fn start(&self) -> Vec<u8> {
        prefix_of(self.name)
    }

    /// Returns the store key of a row: the table's prefix, followed by the encoded key.
    fn encode_key(&self, key: &impl ToKey<K>) -> Vec<u8> {
        let mut store_key = self.start();
        key.write(&mut store_key);
        store_key
    }

    /// Returns the store key of a row to write.
    fn store_key(&self, key: &impl ToKey<K>) -> Vec<u8> {
        let store_key = self.encode_key(key);
        check_key("table", self.name, &store_key);
        store_key
    }

    /// Returns the store key of a row to look up, unless no row can have it. Callers choose such keys.
    fn possible_key(&self, key: &impl ToKey<K>) -> Option<Vec<u8>> {
        Some(self.encode_key(key)).filter(|store_key| store_key.len() <= MAX_KEY_BYTES)
    }

    fn key_at(&self, store_key: &[u8]) -> K {
        let mut rest = &store_key[self.name.len() + 1..];
        let key = K::read(&mut rest).filter(|_| rest.is_empty());
        key.unwrap_or_else(|| {
            panic!("a key of the table '{}' is no {}: {store_key:?}", self.name, std::any::type_name::<K>())
        })
    }

    fn get_at(&self, store_key: &[u8]) -> Option<V> {
        store::get(store_key).map(|bytes| self.decode(&bytes))
    }

    fn encode(&self, row: &V) -> Vec<u8> {
        let written = described::write(row, &[self.version]);
        let name = self.name;
        let bytes = written.unwrap_or_else(|error| panic!("a row of the table '{name}' cannot be written: {error}"));
        assert!(
            bytes.len() <= MAX_VALUE_BYTES,
            "a row of the table '{name}' takes {} bytes as stored, and the limit is {MAX_VALUE_BYTES}: split it",
            bytes.len()
        );
        bytes
    }

    fn decode(&self, bytes: &[u8]) -> V {
        let (version, bytes) = bytes.split_first().unwrap_or((&0, bytes));
        let row = OldRow { table: self.name, version: *version, bytes };
        match self.convert {
            _ if *version == self.version => row.read(),
            Some(convert) if (1..self.version).contains(version) => convert(row),
            _ => panic!(
                "a row of the table '{}' has version {version}, and this service knows {} and older ones that it converts",
                self.name, self.version
            ),
        }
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
    fn stored_entries(&self, store_key: &[u8], row: &V) -> Vec<Vec<u8>> {
        let entries = self.entries(store_key, row).into_iter().map(|(_, entry)| entry);
        entries.filter(|entry| entry.len() <= MAX_KEY_BYTES).collect()
    }

    /// Returns the index entries of the row that is currently stored under this key.
    fn entries_at(&self, store_key: &[u8]) -> Vec<Vec<u8>> {
        // Without a computed index, the old row need not be read.
        if !self.has_computed_indexes() {
            return Vec::new();
        }
        self.get_at(store_key).map_or_else(Vec::new, |row| self.stored_entries(store_key, &row))
    }

    /// Computes the index changes for replacing a row that has the entries `before` with `row`.
    fn entry_changes(&self, mut before: Vec<Vec<u8>>, store_key: &[u8], row: &V) -> EntryChanges {
        let entries = self.entries(store_key, row);
        entries.iter().for_each(|(index, entry)| check_key("index", index, entry));
        let written: Vec<_> = entries.into_iter().map(|(_, entry)| entry).collect();
        before.retain(|entry| !written.contains(entry));
        EntryChanges { deleted: before, written }
    }
}

/// The index entries to delete and to write when a row changes.
struct EntryChanges {
    deleted: Vec<Vec<u8>>,
    written: Vec<Vec<u8>>,
}

impl EntryChanges {
    /// Applies the changes. The row must already be written, because the entries inherit its lifetime.
    fn apply(self, store_key: &[u8]) {
        self.deleted.iter().for_each(|entry| store::delete(entry));
        if !self.written.is_empty() {
            let lifetime = store::lifetime_of(store_key);
            self.written.iter().for_each(|entry| put_with_lifetime(entry, &[], lifetime));
        }
    }
}

/// Writes a key with exactly the lifetime of an existing row, in any kind of call.
fn put_with_lifetime(key: &[u8], value: &[u8], lifetime: Option<Lifetime>) {
    // Neither `put_for` nor `set_lifetime` can fail: the row exists, so its lifetime has not ended.
    if let Some(lifetime) = lifetime {
        let _ = store::put_for(key, value, lifetime);
        return;
    }
    store::put(key, value);
    // In an ephemeral call or a migration, `put` may leave a lifetime.
    if store::lifetime_of(key).is_some() {
        let _ = store::set_lifetime(key, None);
    }
}

/// An iterator over rows and their keys, which fetches pages on demand. It is unspecified whether it yields rows that
/// are written during the iteration.
pub struct Rows<K: 'static, V: 'static> {
    table: Table<K, V>,
    scan: Scan,
    key: PhantomData<fn() -> K>,
}

impl<K, V> fmt::Debug for Rows<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rows({})", self.table.name)
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Rows<K, V> {
    page_methods!((K, V));

    fn read_page(self, order: Order, cursor: Option<String>, limit: u32) -> Result<Page<(K, V)>, InvalidCursor> {
        page::read(self.scan, order, cursor, limit, |entry| Some((self.table.row_at(entry), entry.1.len())))
    }

    fn single(self) -> Self {
        Self { scan: self.scan.expecting(1), ..self }
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Iterator for Rows<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.scan.next().map(|entry| self.table.row_at(&entry))
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> DoubleEndedIterator for Rows<K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.scan.next_back().map(|entry| self.table.row_at(&entry))
    }
}

#[cfg(test)]
mod tests;
