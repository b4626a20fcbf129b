//! Finds the rows of a table through its indexes.

use std::fmt;
use std::ops::RangeBounds;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Table;
use crate::index::{IndexOf, split_entry};
use crate::keyspace::scan::{Entry, Scan};
use crate::page::{self, InvalidCursor, Page, page_methods};
use crate::store::{self, Order};
use crate::{Index, Key, ToKey, ToPrefix};

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    /// Returns the rows that have the given key in `index`, ordered by row key.
    pub fn by<I: Key>(&self, index: &Index<I, K, V>, key: impl ToKey<I>) -> IndexedRows<I, K, V> {
        self.through(index, index.scan_key(&key))
    }

    /// Returns the row that has the given key in a unique index. In any other index it returns the first such row.
    ///
    /// In a unique index, a key with `None` for one of the fields identifies no row. [`by`](Self::by) lists such rows.
    #[must_use]
    pub fn find<I: Key>(&self, index: &Index<I, K, V>, key: impl ToKey<I>) -> Option<(K, V)> {
        let scan = index.scan_key(&key).expecting(1);
        if index.is_exempt(&scan) {
            return None;
        }
        self.through(index, scan).next()
    }

    /// Returns the rows whose keys in `index` start with `prefix`, in the order of the index.
    pub fn by_prefix<I: Key>(&self, index: &Index<I, K, V>, prefix: impl ToPrefix<I>) -> IndexedRows<I, K, V> {
        self.through(index, index.scan_prefix(&prefix))
    }

    /// Returns the rows whose keys in `index` are in a range, in the order of the index.
    pub fn by_range<I: Key, T: ToKey<I>>(
        &self,
        index: &Index<I, K, V>,
        range: impl RangeBounds<T>,
    ) -> IndexedRows<I, K, V> {
        self.through(index, index.scan_range(range))
    }

    /// Returns all rows of `index`, in its order.
    pub fn ordered_by<I: Key>(&self, index: &Index<I, K, V>) -> IndexedRows<I, K, V> {
        self.through(index, index.scan_range::<I>(..))
    }

    fn through<I>(&self, index: &Index<I, K, V>, scan: Scan) -> IndexedRows<I, K, V> {
        IndexedRows { source: Source { table: *self, index: *index }, scan }
    }
}

/// An iterator over rows and their keys, in the order of an index. A loop over it may
/// [write](Table#writing-during-a-scan).
#[must_use = "iterators are lazy"]
pub struct IndexedRows<I, K: 'static, V: 'static> {
    source: Source<I, K, V>,
    scan: Scan,
}

struct Source<I, K: 'static, V: 'static> {
    table: Table<K, V>,
    index: Index<I, K, V>,
}

impl<I: Key, K: Key, V: Serialize + DeserializeOwned> Source<I, K, V> {
    /// Returns the row of an index entry and its stored size, or `None` if the entry is out of date.
    fn row(&self, (entry, value): &Entry) -> Option<((K, V), usize)> {
        let ((), key) = split_entry::<_, K>(self.index.name(), entry, I::skip_key);
        if !self.index.is_computed() {
            return Some(((key, self.table.decode(value)), value.len()));
        }
        let value = store::get(&self.table.store_key(&key))?;
        let row = self.table.decode(&value);
        // An earlier build can have left entries that the function no longer yields.
        self.index.entries(&key, &row).contains(entry).then_some(((key, row), value.len()))
    }
}

impl<I, K, V> fmt::Debug for IndexedRows<I, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IndexedRows({:?})", self.source.index)
    }
}

impl<I: Key, K: Key, V: Serialize + DeserializeOwned> IndexedRows<I, K, V> {
    page_methods!((K, V));

    fn read_page(self, order: Order, cursor: Option<String>, limit: u32) -> Result<Page<(K, V)>, InvalidCursor> {
        page::read(self.scan, order, cursor, limit, |entry| self.source.row(entry))
    }
}

impl<I: Key, K: Key, V: Serialize + DeserializeOwned> Iterator for IndexedRows<I, K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        self.scan.find_map(|entry| self.source.row(&entry)).map(|(row, _)| row)
    }
}

impl<I: Key, K: Key, V: Serialize + DeserializeOwned> DoubleEndedIterator for IndexedRows<I, K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.scan.by_ref().rev().find_map(|entry| self.source.row(&entry)).map(|(row, _)| row)
    }
}
