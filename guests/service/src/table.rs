//! Typed tables over the store.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::index::IndexOf;
use crate::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES, check_key};
use crate::piece::Piece;
use crate::scan::Scan;
use crate::store::{self, Lifetime, Range};
use crate::{Index, Key, ToKey, ToPrefix, described};

/// The longest name of a table or an index.
const MAX_NAME_BYTES: usize = 100;

/// Rows of type `V` by keys of type `K`, in the order of the keys.
///
/// ```
/// use zraft_service::Table;
///
/// const STOCK: Table<String, u32> = Table::new("stock");
///
/// fn take(item: String, number: u32) -> Result<u32, String> {
///     let left = STOCK.get(&item).unwrap_or(0).checked_sub(number).ok_or("there are not so many")?;
///     STOCK.put(&item, &left);
///     Ok(left)
/// }
/// # let mut cluster = zraft_service::testing::Cluster::new();
/// # cluster.run(|| STOCK.put("nails", &10));
/// # assert_eq!(cluster.call(|| take("nails".to_owned(), 3)), Ok(7));
/// # assert!(cluster.call(|| take("nails".to_owned(), 8)).is_err());
/// ```
///
/// # Later versions
///
/// A row can be any type with serde's traits. It is stored with the names of its fields, so a later version of the service
/// can add some with `#[serde(default)]`, remove some, and use larger integer types. For larger changes, give the rows a
/// [`version`](Self::version).
///
/// # Limits
///
/// A row takes at most 1 MiB as stored. A `Vec<u8>` or a `String` takes its length and up to 6 bytes, a field also its
/// name, and the row's version 1 byte. A key takes at most 1 KiB, including the name of the table. So does an index entry,
/// which consists of the name of the index, the key in the index and the key of the row.
///
/// # Panics
///
/// If a row cannot be read as the type that it has now, or if a row or a key exceeds its limit. The call then ends, and
/// nothing is written.
pub struct Table<K: 'static, V: 'static> {
    name: &'static str,
    version: u8,
    convert: Option<fn(OldRow<'_>) -> V>,
    indexes: &'static [&'static dyn IndexOf<K, V>],
    /// Changes the index entries of the row at a place. It is a pointer so that a service without indexes does not import
    /// the functions for lifetimes, and still runs on nodes that lack them.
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

/// A row that an earlier version of the service has written.
#[derive(Debug)]
pub struct OldRow<'a> {
    table: &'static str,
    version: u8,
    bytes: &'a [u8],
}

impl OldRow<'_> {
    /// The version of the table's rows when it was written. The first one is 1.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Reads the row as the type that it had.
    ///
    /// # Panics
    /// If it had another one.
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
    /// The table of this name. The name is part of every key, so it must stay, and a short one takes less space.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        check_name(name);
        Self { name, version: 1, convert: None, indexes: &[], change_entries: |_, _| {} }
    }

    /// Rows have this version from now on. They begin with 1. `convert` makes one of them of an older row, whenever such a
    /// row is read.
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

    /// Keeps these indexes in step: `.indexed(&[&BY_USER])`.
    ///
    /// Rows that were written before a new index existed are not in it: call [`rewrite`](Self::rewrite) in a migration.
    #[must_use]
    pub const fn indexed(self, indexes: &'static [&'static dyn IndexOf<K, V>]) -> Self {
        Self { indexes, change_entries: EntryChanges::apply, ..self }
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    /// The row with this key.
    #[must_use]
    pub fn get(&self, key: impl ToKey<K>) -> Option<V> {
        self.get_at(&self.place(&key))
    }

    /// Whether there is a row with this key.
    #[must_use]
    pub fn contains(&self, key: impl ToKey<K>) -> bool {
        store::get(&self.place(&key)).is_some()
    }

    /// When the cluster removes this row by itself. `None` if the row is permanent or missing.
    #[must_use]
    pub fn lifetime(&self, key: impl ToKey<K>) -> Option<Lifetime> {
        store::lifetime_of(&self.place(&key))
    }

    /// Writes a row, which may replace one, and makes it permanent. [`update`](Self::update) keeps its lifetime instead.
    ///
    /// In an ephemeral call, a new row belongs to the caller's session, and a row that belongs to a session stays with it.
    /// In a migration, the row keeps its lifetime.
    pub fn put(&self, key: impl ToKey<K>, row: &V) {
        let place = self.place(&key);
        let entries = self.entry_changes(self.entries_at(&place), &place, row);
        store::put(&place, &self.encode(row));
        (self.change_entries)(entries, &place);
    }

    /// Writes a row that the cluster removes by itself: at a time, or when a session ends. Returns false, and writes nothing,
    /// if that time has passed or that session has ended.
    #[must_use = "it may not have been written"]
    pub fn put_for(&self, key: impl ToKey<K>, row: &V, lifetime: Lifetime) -> bool {
        let place = self.place(&key);
        let entries = self.entry_changes(self.entries_at(&place), &place, row);
        let is_written = store::put_for(&place, &self.encode(row), lifetime);
        if is_written {
            (self.change_entries)(entries, &place);
        }
        is_written
    }

    /// Changes a row and keeps its lifetime. Returns what `change` returns, or `None` if there is no such row.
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
        let place = self.place(&key);
        let mut row = self.get_at(&place)?;
        let lifetime = store::lifetime_of(&place);
        let result = change(&mut row);
        // The stored row is read again, since `change` may have written to the table.
        let entries = self.entry_changes(self.entries_at(&place), &place, &row);
        put_with_lifetime(&place, &self.encode(&row), lifetime);
        (self.change_entries)(entries, &place);
        Some(result)
    }

    /// Removes a row, if it exists.
    pub fn remove(&self, key: impl ToKey<K>) {
        let place = self.place(&key);
        self.entries_at(&place).iter().for_each(|entry| store::delete(entry));
        store::delete(&place);
    }

    /// Removes a row and returns it.
    #[must_use = "otherwise use `remove`"]
    pub fn take(&self, key: impl ToKey<K>) -> Option<V> {
        let row = self.get(&key)?;
        self.remove(key);
        Some(row)
    }

    /// All rows with their keys, in order. Use `.rev()` for the opposite order.
    #[must_use]
    pub fn iter(&self) -> Rows<K, V> {
        self.rows(all_of(self.name))
    }

    /// The rows whose keys are in a range, such as `5..` or `"a"..="c"`, in order.
    #[must_use]
    pub fn range<T: ToKey<K>>(&self, range: impl RangeBounds<T>) -> Rows<K, V> {
        let place = |key: &T| self.place(key);
        self.rows(within(self.start(), range.start_bound().map(place), range.end_bound().map(place)))
    }

    /// The rows whose keys begin like this, in order: with `(event,)` those with the keys `(event, _)`.
    #[must_use]
    pub fn prefix(&self, prefix: impl ToPrefix<K>) -> Rows<K, V> {
        let mut start = self.start();
        prefix.write_prefix(&mut start);
        check_key("table", self.name, &start);
        self.rows(within(start, Bound::Unbounded, Bound::Unbounded))
    }

    /// The first row.
    #[must_use]
    pub fn first(&self) -> Option<(K, V)> {
        self.iter().single().next()
    }

    /// The last row.
    #[must_use]
    pub fn last(&self) -> Option<(K, V)> {
        self.iter().single().next_back()
    }

    /// The rows that an index has under this key, in the order of their own keys.
    pub fn by<I: Key>(&self, index: &Index<I, K, V>, key: impl ToKey<I>) -> impl Iterator<Item = (K, V)> {
        let table = *self;
        index.keys(key).filter_map(move |key| {
            let row = table.get_at(&table.place(&key))?;
            Some((key, row))
        })
    }

    /// Removes all rows and index entries in one call.
    ///
    /// A call may delete 16 MiB, counting 64 bytes for each key besides its own: about 200,000 short keys, of rows and index
    /// entries together. Beyond that the call fails and changes nothing. [`clear_some`](Self::clear_some) works at any size.
    pub fn clear(&self) {
        let names = self.indexes.iter().map(|index| index.name()).chain([self.name]);
        names.for_each(|name| store::delete_range(&all_of(name)));
    }

    /// Removes up to `limit` rows with their index entries, or fewer if they are large. Returns true if more are left: call
    /// it again in another call, a timer or the next piece of a migration. The indexes match the rows in between.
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
        let mut piece = Piece::new(limit);
        if self.indexes.is_empty() {
            return piece.delete_keys(all_of(self.name));
        }
        for (place, bytes) in Scan::new(all_of(self.name)) {
            let mut keys = self.stored_entries(&place, &self.decode(&bytes));
            keys.push(place);
            if !piece.admit(&keys, bytes.len()) {
                return true;
            }
            keys.iter().for_each(|key| store::delete(key));
        }
        // An index whose function has changed may still have entries.
        self.indexes.iter().any(|index| piece.delete_keys(all_of(index.name())))
    }

    /// Writes up to `limit` rows again, or fewer if they take more than 4 MiB: in their present version and into all
    /// indexes. Rows keep their lifetimes. Returns where to continue, or `None` after the last row. It is made for
    /// `migrate`, which runs in pieces:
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
        let mut range = all_of(self.name);
        range.start = progress.unwrap_or(range.start);
        let mut piece = Piece::new(limit);
        for (place, bytes) in Scan::new(range) {
            let row = self.decode(&bytes);
            let (value, entries) = (self.encode(&row), self.entry_changes(Vec::new(), &place, &row));
            // An entry may take a second write, for its lifetime.
            let keys = entries.written.iter().chain(&entries.written).chain([&place]);
            if !piece.admit(keys, value.len().max(bytes.len())) {
                return Some(place);
            }
            put_with_lifetime(&place, &value, store::lifetime_of(&place));
            (self.change_entries)(entries, &place);
        }
        None
    }

    fn rows(&self, range: Range) -> Rows<K, V> {
        Rows { table: *self, scan: Scan::new(range), key: PhantomData }
    }

    fn start(&self) -> Vec<u8> {
        start_of(self.name)
    }

    /// The key in the store.
    fn place(&self, key: &impl ToKey<K>) -> Vec<u8> {
        let mut place = self.start();
        key.write(&mut place);
        check_key("table", self.name, &place);
        place
    }

    fn key_at(&self, place: &[u8]) -> K {
        let mut rest = &place[self.name.len() + 1..];
        let key = K::read(&mut rest).filter(|_| rest.is_empty());
        key.unwrap_or_else(|| {
            panic!("a key of the table '{}' is no {}: {place:?}", self.name, std::any::type_name::<K>())
        })
    }

    fn get_at(&self, place: &[u8]) -> Option<V> {
        store::get(place).map(|bytes| self.decode(&bytes))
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

    /// The index entries of a row, each with the name of its index.
    fn entries(&self, place: &[u8], row: &V) -> Vec<(&'static str, Vec<u8>)> {
        if self.indexes.is_empty() {
            return Vec::new();
        }
        let key = self.key_at(place);
        let of = |index: &&'static dyn IndexOf<K, V>| std::iter::repeat(index.name()).zip(index.entries(&key, row));
        self.indexes.iter().flat_map(of).collect()
    }

    /// The index entries that a stored row can have. A row that is older than an index may yield an entry that is too long
    /// to exist, and must still be removable.
    fn stored_entries(&self, place: &[u8], row: &V) -> Vec<Vec<u8>> {
        let entries = self.entries(place, row).into_iter().map(|(_, entry)| entry);
        entries.filter(|entry| entry.len() <= MAX_KEY_BYTES).collect()
    }

    /// The index entries of the row that is there now.
    fn entries_at(&self, place: &[u8]) -> Vec<Vec<u8>> {
        // Without an index, the old row need not be read.
        if self.indexes.is_empty() {
            return Vec::new();
        }
        self.get_at(place).map_or_else(Vec::new, |row| self.stored_entries(place, &row))
    }

    /// What changes in the indexes when `row` replaces a row with the entries `before`.
    fn entry_changes(&self, mut before: Vec<Vec<u8>>, place: &[u8], row: &V) -> EntryChanges {
        let entries = self.entries(place, row);
        entries.iter().for_each(|(index, entry)| check_key("index", index, entry));
        let written: Vec<_> = entries.into_iter().map(|(_, entry)| entry).collect();
        before.retain(|entry| !written.contains(entry));
        EntryChanges { deleted: before, written }
    }
}

/// The index entries that a write of a row deletes and writes.
struct EntryChanges {
    deleted: Vec<Vec<u8>>,
    written: Vec<Vec<u8>>,
}

impl EntryChanges {
    /// The row at `place` is already written, and the entries get its lifetime.
    fn apply(self, place: &[u8]) {
        let lifetime = store::lifetime_of(place);
        self.deleted.iter().for_each(|entry| store::delete(entry));
        self.written.iter().for_each(|entry| put_with_lifetime(entry, &[], lifetime));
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

/// Rows with their keys, read in pages as they are needed. Rows that the call writes meanwhile may be among them or not.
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
    fn single(self) -> Self {
        Self { scan: self.scan.single(), ..self }
    }

    fn row(&self, (place, bytes): (Vec<u8>, Vec<u8>)) -> (K, V) {
        (self.table.key_at(&place), self.table.decode(&bytes))
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Iterator for Rows<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        let entry = self.scan.next()?;
        Some(self.row(entry))
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> DoubleEndedIterator for Rows<K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        let entry = self.scan.next_back()?;
        Some(self.row(entry))
    }
}

/// Names end with a zero in keys, so no name is the beginning of another.
pub(crate) const fn check_name(name: &str) {
    let bytes = name.as_bytes();
    assert!(!bytes.is_empty() && bytes.len() <= MAX_NAME_BYTES, "a name has 1 to 100 bytes");
    let mut place = 0;
    while place < bytes.len() {
        assert!(bytes[place] != 0, "a name has no zero");
        place += 1;
    }
}

/// The first bytes of all keys of a table or an index.
pub(crate) fn start_of(name: &str) -> Vec<u8> {
    let mut start = Vec::with_capacity(name.len() + 32);
    start.extend_from_slice(name.as_bytes());
    start.push(0);
    start
}

/// All keys of a table or an index.
pub(crate) fn all_of(name: &str) -> Range {
    within(start_of(name), Bound::Unbounded, Bound::Unbounded)
}

/// The part of the keys beginning with `prefix` that lies between two keys.
pub(crate) fn within(prefix: Vec<u8>, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> Range {
    let end = match end {
        Bound::Included(key) => behind(key),
        Bound::Excluded(key) => Some(key),
        Bound::Unbounded => behind(prefix.clone()),
    };
    let start = match start {
        Bound::Included(key) => key,
        Bound::Excluded(key) => behind(key).unwrap_or_default(),
        Bound::Unbounded => prefix,
    };
    Range { start, end }
}

/// What comes behind all keys that begin with these bytes. No whole key is the beginning of another one of its table.
fn behind(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    while let Some(last) = prefix.pop() {
        if last < 0xff {
            prefix.push(last + 1);
            return Some(prefix);
        }
    }
    None
}

#[cfg(test)]
mod tests;
