//! Secondary indexes. The host maintains those on fields, and a table maintains its computed ones.

pub(crate) mod fields;
pub(crate) mod host;

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use crate::description::Declaration;
use crate::description::schema::{IndexKind, IndexSchema};
use crate::keyspace::piece::Piece;
use crate::keyspace::scan::{ReadIndex, Scan};
use crate::keyspace::watch::{HasSameKey, HostIndex, Lookups, Target};
use crate::keyspace::{check_name, prefix_of, range_of};
use crate::page::{self, InvalidCursor, Page, page_methods};
use crate::store::Order;
use crate::{Key, ToKey, ToPrefix};

/// A secondary index, which finds the rows of a [`Table`](crate::Table) by something other than their key.
///
/// `I` is the type of the index key, and `K` and `V` are those of the table. The name of an index must differ from
/// those of all tables and other indexes.
///
/// ```
/// use zraft_service::{Index, Table};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Order {
///     customer: String,
///     cents: u64,
/// }
///
/// zraft_service::describe! {
///     const ORDERS: Table<u64, Order> = Table::new("orders").indexed(&[&BY_CUSTOMER]);
///     const BY_CUSTOMER: Index<String, u64, Order> = Index::on("orders.customer", &["customer"]);
///
///     query spent: users;
/// }
///
/// fn spent(customer: String) -> u64 {
///     ORDERS.by(&BY_CUSTOMER, &customer).map(|(_, order)| order.cents).sum()
/// }
/// # let mut cluster = zraft_service::testing::Cluster::of(DESCRIPTION);
/// # let order = |customer: &str, cents| Order { customer: customer.to_owned(), cents };
/// # cluster.run(|| (1..4).for_each(|id| ORDERS.put(id, &order("ann", id))));
/// # cluster.run(|| ORDERS.put(2, &order("bob", 20)));
/// # assert_eq!(cluster.query(|| (spent("ann".to_owned()), spent("bob".to_owned()))), (4, 20));
/// ```
pub struct Index<I, K, V> {
    name: &'static str,
    keys: Keys<I, K, V>,
    version: u8,
}

enum Keys<I, K, V> {
    /// `read` and `lookups` are function pointers so that a service without such indexes does not import `indexes`, and
    /// still runs on nodes that lack it. `has_same_key` is one so that such a service does not contain its code.
    Fields {
        fields: &'static [&'static str],
        is_unique: bool,
        read: ReadIndex,
        lookups: &'static Lookups,
        has_same_key: HasSameKey,
    },
    One(fn(&K, &V) -> I),
    Many(fn(&K, &V) -> Vec<I>),
}

impl<I, K, V> Clone for Keys<I, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, K, V> Copy for Keys<I, K, V> {}

impl<I, K, V> Clone for Index<I, K, V> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<I, K, V> Copy for Index<I, K, V> {}

impl<I, K, V> fmt::Debug for Index<I, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Index({})", self.name)
    }
}

impl<I, K, V> Index<I, K, V> {
    /// Creates an index on fields, which the host maintains. Its table must be in [`describe!`](crate::describe!).
    ///
    /// A field is `customer` or `address.city` in the row, `$row` for the whole row, `$key` for the whole key, and
    /// `$key.0` or `$key.tenant` for a part of the key. `I` is the type of the field, or a tuple for several fields.
    #[must_use]
    pub const fn on(name: &'static str, fields: &'static [&'static str]) -> Self {
        assert!(!fields.is_empty(), "an index needs at least one field");
        Self::with(
            name,
            Keys::Fields {
                fields,
                is_unique: false,
                read: host::scan,
                lookups: &host::LOOKUPS,
                has_same_key: fields::has_same_key,
            },
        )
    }

    /// Creates a computed index, in which a function gives each row one key.
    #[must_use]
    pub const fn new(name: &'static str, key: fn(&K, &V) -> I) -> Self {
        Self::with(name, Keys::One(key))
    }

    /// Creates a computed index, in which a function gives each row zero or more keys.
    #[must_use]
    pub const fn many(name: &'static str, keys: fn(&K, &V) -> Vec<I>) -> Self {
        Self::with(name, Keys::Many(keys))
    }

    const fn with(name: &'static str, keys: Keys<I, K, V>) -> Self {
        check_name(name);
        Self { name, keys, version: 1 }
    }

    /// Makes an index on fields unique: the host aborts a call that gives two rows the same key. Rows with `None` in
    /// one of the fields are exempt, and [`find`](crate::Table::find) does not return them.
    /// [`try_put`](crate::Table::try_put) returns a duplicate as an error instead.
    ///
    /// ```
    /// # use zraft_service::{Index, Table, context};
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct User {
    /// #     email: String,
    /// # }
    /// zraft_service::describe! {
    ///     const USERS: Table<u64, User> = Table::new("users").indexed(&[&BY_EMAIL]);
    ///     const BY_EMAIL: Index<String, u64, User> = Index::on("users.email", &["email"]).unique();
    ///
    ///     command sign_up: anybody;
    ///     query user_id: admins;
    /// }
    ///
    /// fn sign_up(email: String) -> Result<u64, String> {
    ///     let id = context::next_id();
    ///     USERS.try_put(id, &User { email }).map_err(|_| "this address already has an account")?;
    ///     Ok(id)
    /// }
    ///
    /// fn user_id(email: String) -> Option<u64> {
    ///     USERS.find(&BY_EMAIL, &email).map(|(id, _)| id)
    /// }
    /// # let mut cluster = zraft_service::testing::Cluster::of(DESCRIPTION);
    /// # let id = cluster.call(|| sign_up("ann@example.com".to_owned())).unwrap();
    /// # assert!(cluster.call(|| sign_up("ann@example.com".to_owned())).is_err());
    /// # assert_eq!(cluster.query(|| user_id("ann@example.com".to_owned())), Some(id));
    /// ```
    #[must_use]
    pub const fn unique(self) -> Self {
        let Keys::Fields { fields, read, lookups, has_same_key, .. } = self.keys else {
            panic!("only `Index::on` can be unique")
        };
        Self { keys: Keys::Fields { fields, is_unique: true, read, lookups, has_same_key }, ..self }
    }

    /// Sets the version of a computed index. The default is 1. Raise it whenever the function changes: the upgrade of a
    /// service with a description then rebuilds the index.
    ///
    /// ```
    /// # use zraft_service::{Index, Table};
    /// fn words(_id: &u64, text: &String) -> Vec<String> {
    ///     text.split_whitespace().map(str::to_lowercase).collect()
    /// }
    ///
    /// zraft_service::describe! {
    ///     const NOTES: Table<u64, String> = Table::new("notes").indexed(&[&BY_WORD]);
    ///     // Version 1 did not convert to lowercase.
    ///     const BY_WORD: Index<String, u64, String> = Index::many("notes.words", words).version(2);
    /// }
    /// # let mut cluster = zraft_service::testing::Cluster::of(DESCRIPTION);
    /// # cluster.run(|| NOTES.put(7, &"Buy Tea".to_owned()));
    /// # assert_eq!(cluster.query(|| BY_WORD.keys("tea").collect::<Vec<_>>()), [7]);
    /// ```
    #[must_use]
    pub const fn version(self, version: u8) -> Self {
        assert!(!matches!(self.keys, Keys::Fields { .. }), "only a computed index has a version");
        assert!(version > 0, "versions start at 1");
        Self { version, ..self }
    }

    /// Removes up to `limit` entries of a computed index, or fewer if they are long, without touching the rows. Returns
    /// true if entries remain: call it again from a later call or the next step of a migration.
    ///
    /// Only a service without a description needs this: for an index that no table maintains any more, or before
    /// [`rewrite`](crate::Table::rewrite) if the index function has changed.
    #[must_use = "there may be more entries"]
    pub fn clear_some(&self, limit: u32) -> bool {
        Piece::new(limit).delete_keys(None, range_of(self.name))
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn declaration(&self) -> Declaration {
        Declaration::Index(self.name)
    }
}

impl<I: Key, K: Key, V> Index<I, K, V> {
    /// Returns the keys of the rows that have the given index key, in order.
    pub fn keys(&self, key: impl ToKey<I>) -> RowKeys<I, K> {
        self.entries_of(self.scan_key(&key)).map(|(_, key)| key)
    }

    /// Returns the index keys within a range, in order, each paired with the key of its row.
    #[must_use]
    pub fn range<T: ToKey<I>>(&self, range: impl RangeBounds<T>) -> Entries<I, K> {
        self.entries_of(self.scan_range(range))
    }

    /// Returns the index keys that start with `prefix`, in order, each paired with the key of its row.
    #[must_use]
    pub fn prefix(&self, prefix: impl ToPrefix<I>) -> Entries<I, K> {
        self.entries_of(self.scan_prefix(&prefix))
    }

    /// Returns all index keys, in order, each paired with the key of its row.
    #[must_use]
    pub fn iter(&self) -> Entries<I, K> {
        self.range::<I>(..)
    }

    pub(crate) fn scan_key(&self, key: &impl ToKey<I>) -> Scan {
        self.scan(self.store_key(|bytes| key.write(bytes)), Bound::Unbounded, Bound::Unbounded)
    }

    /// Returns whether the index is unique, but not for the key that a scan looks for.
    pub(crate) fn is_exempt(&self, scan: &Scan) -> bool {
        let Keys::Fields { fields, is_unique: true, .. } = self.keys else { return false };
        fields::is_exempt(&fields::columns(self.name, fields, &I::key_type()), &scan.prefix()[self.name.len() + 1..])
    }

    pub(crate) fn scan_prefix(&self, prefix: &impl ToPrefix<I>) -> Scan {
        self.scan(self.store_key(|bytes| prefix.write_prefix(bytes)), Bound::Unbounded, Bound::Unbounded)
    }

    pub(crate) fn scan_range<T: ToKey<I>>(&self, range: impl RangeBounds<T>) -> Scan {
        let store_key = |key: &T| self.store_key(|bytes| key.write(bytes));
        self.scan(prefix_of(self.name), range.start_bound().map(store_key), range.end_bound().map(store_key))
    }

    fn scan(&self, prefix: Vec<u8>, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> Scan {
        let scan = Scan::within(prefix, start, end);
        match self.keys {
            Keys::Fields { fields, read, lookups, has_same_key, .. } => {
                let index = HostIndex { name: self.name, fields, has_same_key, lookups, row_key: after_key::<I> };
                scan.of_index(self.name, read).watching(Target::Index(index))
            }
            Keys::One(_) | Keys::Many(_) => scan.watching(Target::Store),
        }
    }

    fn store_key(&self, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut store_key = prefix_of(self.name);
        write(&mut store_key);
        store_key
    }

    fn entries_of(&self, scan: Scan) -> Entries<I, K> {
        Entries { name: self.name, scan, keys: PhantomData }
    }

    /// Returns the keys that the function of a computed index gives a row.
    fn computed_keys(&self, key: &K, row: &V) -> Vec<I> {
        match self.keys {
            Keys::Fields { .. } => Vec::new(),
            Keys::One(of) => vec![of(key, row)],
            Keys::Many(of) => of(key, row),
        }
    }
}

/// An iterator over row keys, returned by [`Index::keys`].
pub type RowKeys<I, K> = std::iter::Map<Entries<I, K>, fn((I, K)) -> K>;

/// An iterator over pairs of index key and row key, returned by [`Index::range`]. A loop over it may
/// [write](crate::Table#writing-during-a-scan).
#[derive(Debug)]
pub struct Entries<I, K> {
    name: &'static str,
    scan: Scan,
    keys: PhantomData<fn() -> (I, K)>,
}

impl<I: Key, K: Key> Entries<I, K> {
    page_methods!((I, K));

    fn read_page(self, order: Order, cursor: Option<String>, limit: u32) -> Result<Page<(I, K)>, InvalidCursor> {
        page::read(self.scan, order, cursor, limit, |(entry, _)| {
            Some((split_entry(self.name, entry, I::read), entry.len()))
        })
    }
}

impl<I: Key, K: Key> Iterator for Entries<I, K> {
    type Item = (I, K);

    fn next(&mut self) -> Option<(I, K)> {
        self.scan.next().map(|(entry, _)| split_entry(self.name, &entry, I::read))
    }
}

impl<I: Key, K: Key> DoubleEndedIterator for Entries<I, K> {
    fn next_back(&mut self) -> Option<(I, K)> {
        self.scan.next_back().map(|(entry, _)| split_entry(self.name, &entry, I::read))
    }
}

/// Returns what `read` makes of the index key in an entry of the index with this name, and the row key.
pub(crate) fn split_entry<I, K: Key>(name: &str, entry: &[u8], read: impl Fn(&mut &[u8]) -> Option<I>) -> (I, K) {
    let mut rest = &entry[name.len() + 1..];
    let keys = read(&mut rest).zip(K::read(&mut rest)).filter(|_| rest.is_empty());
    keys.unwrap_or_else(|| panic!("an entry of the index '{name}' cannot be read: {entry:?}"))
}

/// Returns what follows the key at the start of `bytes`.
fn after_key<I: Key>(mut bytes: &[u8]) -> &[u8] {
    I::skip_key(&mut bytes);
    bytes
}

/// An index over a table with keys `K` and rows `V`. Only [`Index`] implements this trait.
pub trait IndexOf<K, V>: Sync + sealed::Sealed {
    /// Returns the name of the index.
    #[doc(hidden)]
    fn name(&self) -> &'static str;

    /// Returns whether the table has to maintain the index.
    #[doc(hidden)]
    fn is_computed(&self) -> bool;

    /// Returns the entries that the table writes for a row.
    #[doc(hidden)]
    fn entries(&self, key: &K, row: &V) -> Vec<Vec<u8>>;

    /// Returns the encoded index keys in those entries.
    #[doc(hidden)]
    fn index_keys(&self, key: &K, row: &V) -> Vec<Vec<u8>>;

    /// Describes the index.
    #[doc(hidden)]
    fn schema(&self) -> IndexSchema;
}

mod sealed {
    pub trait Sealed {}
    impl<I, K, V> Sealed for super::Index<I, K, V> {}
}

impl<I: Key, K: Key, V> IndexOf<K, V> for Index<I, K, V> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn is_computed(&self) -> bool {
        !matches!(self.keys, Keys::Fields { .. })
    }

    fn entries(&self, key: &K, row: &V) -> Vec<Vec<u8>> {
        let entry = |index_key: I| {
            let mut entry = prefix_of(self.name);
            ToKey::<I>::write(&index_key, &mut entry);
            ToKey::<K>::write(key, &mut entry);
            entry
        };
        self.computed_keys(key, row).into_iter().map(entry).collect()
    }

    fn index_keys(&self, key: &K, row: &V) -> Vec<Vec<u8>> {
        let encode = |index_key: I| {
            let mut bytes = Vec::new();
            ToKey::<I>::write(&index_key, &mut bytes);
            bytes
        };
        self.computed_keys(key, row).into_iter().map(encode).collect()
    }

    fn schema(&self) -> IndexSchema {
        let kind = match self.keys {
            Keys::Fields { fields, is_unique, .. } => IndexKind::Host { fields, is_unique },
            Keys::One(_) | Keys::Many(_) => IndexKind::Computed { version: self.version },
        };
        IndexSchema { name: self.name, key: I::key_type(), kind }
    }
}

#[cfg(test)]
mod tests;
