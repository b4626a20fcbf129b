//! Secondary indexes, which their table keeps up to date.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use crate::limits::check_key;
use crate::piece::Piece;
use crate::scan::Scan;
use crate::table::{check_name, prefix_of, range_of, within};
use crate::{Key, ToKey};

/// A secondary index, which finds the rows of a [`Table`](crate::Table) by something other than their key.
///
/// ```
/// use zraft_service::{Index, Table};
///
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Order {
///     customer: String,
///     cents: u64,
/// }
///
/// const BY_CUSTOMER: Index<String, u64, Order> = Index::new("orders.customer", |_, order| order.customer.clone());
/// const ORDERS: Table<u64, Order> = Table::new("orders").indexed(&[&BY_CUSTOMER]);
///
/// fn spent(customer: String) -> u64 {
///     ORDERS.by(&BY_CUSTOMER, &customer).map(|(_, order)| order.cents).sum()
/// }
/// # let mut cluster = zraft_service::testing::Cluster::new();
/// # let order = |customer: &str, cents| Order { customer: customer.to_owned(), cents };
/// # cluster.run(|| (1..4).for_each(|id| ORDERS.put(id, &order("ann", id))));
/// # cluster.run(|| ORDERS.put(2, &order("bob", 20)));
/// # assert_eq!(cluster.query(|| (spent("ann".to_owned()), spent("bob".to_owned()))), (4, 20));
/// ```
pub struct Index<I, K, V> {
    name: &'static str,
    keys: Keys<I, K, V>,
}

enum Keys<I, K, V> {
    One(fn(&K, &V) -> I),
    Many(fn(&K, &V) -> Vec<I>),
}

impl<I, K, V> fmt::Debug for Index<I, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Index({})", self.name)
    }
}

impl<I, K, V> Index<I, K, V> {
    /// Creates an index with one key per row. Its name must differ from those of all tables and other indexes.
    #[must_use]
    pub const fn new(name: &'static str, key: fn(&K, &V) -> I) -> Self {
        check_name(name);
        Self { name, keys: Keys::One(key) }
    }

    /// Creates an index with zero or more keys per row.
    #[must_use]
    pub const fn many(name: &'static str, keys: fn(&K, &V) -> Vec<I>) -> Self {
        check_name(name);
        Self { name, keys: Keys::Many(keys) }
    }

    /// Removes up to `limit` index entries, or fewer if they are long, without touching the rows. Returns true if
    /// entries remain: call it again from a later call or the next step of a migration.
    ///
    /// Use it for an index that no table maintains any more, or before [`rewrite`](crate::Table::rewrite) if the index
    /// function has changed.
    #[must_use = "there may be more entries"]
    pub fn clear_some(&self, limit: u32) -> bool {
        Piece::new(limit).delete_keys(range_of(self.name))
    }
}

impl<I: Key, K: Key, V> Index<I, K, V> {
    /// Returns the keys of the rows that have the given index key, in order.
    pub fn keys(&self, key: impl ToKey<I>) -> RowKeys<I, K> {
        self.entries_in(self.store_key(&key), Bound::Unbounded, Bound::Unbounded).map(|(_, key)| key)
    }

    /// Returns the index keys within a range, in order, each paired with the key of its row.
    #[must_use]
    pub fn range<T: ToKey<I>>(&self, range: impl RangeBounds<T>) -> Entries<I, K> {
        let store_key = |key: &T| self.store_key(key);
        self.entries_in(prefix_of(self.name), range.start_bound().map(store_key), range.end_bound().map(store_key))
    }

    fn store_key(&self, key: &impl ToKey<I>) -> Vec<u8> {
        let mut store_key = prefix_of(self.name);
        key.write(&mut store_key);
        check_key("index", self.name, &store_key);
        store_key
    }

    fn entries_in(&self, prefix: Vec<u8>, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> Entries<I, K> {
        Entries { name: self.name, scan: Scan::new(within(prefix, start, end)), keys: PhantomData }
    }
}

/// An iterator over row keys, returned by [`Index::keys`].
pub type RowKeys<I, K> = std::iter::Map<Entries<I, K>, fn((I, K)) -> K>;

/// An iterator over pairs of index key and row key, returned by [`Index::range`].
#[derive(Debug)]
pub struct Entries<I, K> {
    name: &'static str,
    scan: Scan,
    keys: PhantomData<fn() -> (I, K)>,
}

impl<I: Key, K: Key> Entries<I, K> {
    fn read(&self, (entry, _): (Vec<u8>, Vec<u8>)) -> (I, K) {
        let mut rest = &entry[self.name.len() + 1..];
        let keys = I::read(&mut rest).zip(K::read(&mut rest)).filter(|_| rest.is_empty());
        keys.unwrap_or_else(|| panic!("an entry of the index '{}' cannot be read: {entry:?}", self.name))
    }
}

impl<I: Key, K: Key> Iterator for Entries<I, K> {
    type Item = (I, K);

    fn next(&mut self) -> Option<(I, K)> {
        let entry = self.scan.next()?;
        Some(self.read(entry))
    }
}

impl<I: Key, K: Key> DoubleEndedIterator for Entries<I, K> {
    fn next_back(&mut self) -> Option<(I, K)> {
        let entry = self.scan.next_back()?;
        Some(self.read(entry))
    }
}

/// An index over a table with keys `K` and rows `V`. Only [`Index`] implements this trait.
pub trait IndexOf<K, V>: Sync + sealed::Sealed {
    /// Returns the name of the index.
    #[doc(hidden)]
    fn name(&self) -> &'static str;

    /// Returns the index entries for a row.
    #[doc(hidden)]
    fn entries(&self, key: &K, row: &V) -> Vec<Vec<u8>>;
}

mod sealed {
    pub trait Sealed {}
    impl<I, K, V> Sealed for super::Index<I, K, V> {}
}

impl<I: Key, K: Key, V> IndexOf<K, V> for Index<I, K, V> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn entries(&self, key: &K, row: &V) -> Vec<Vec<u8>> {
        let entry = |index_key: I| {
            let mut entry = prefix_of(self.name);
            ToKey::<I>::write(&index_key, &mut entry);
            ToKey::<K>::write(key, &mut entry);
            entry
        };
        match self.keys {
            Keys::One(of) => vec![entry(of(key, row))],
            Keys::Many(of) => of(key, row).into_iter().map(entry).collect(),
        }
    }
}
