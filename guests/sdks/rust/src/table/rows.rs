//! Reads the rows of a table in the order of their keys.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Table;
use crate::keyspace::scan::{Entry, Scan};
use crate::keyspace::watch::Target;
use crate::page::{self, InvalidCursor, Page, page_methods};
use crate::store::Order;
use crate::{Key, ToKey, ToPrefix};

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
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

    fn rows(&self, prefix: Vec<u8>, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> Rows<K, V> {
        Rows { table: *self, scan: Scan::within(prefix, start, end).watching(Target::Store), key: PhantomData }
    }

    fn row_at(&self, (store_key, bytes): &Entry) -> (K, V) {
        (self.key_at(store_key), self.decode(bytes))
    }
}

/// An iterator over rows and their keys, which fetches pages on demand. A loop over it may
/// [write](Table#writing-during-a-scan).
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
