//! A memtable: new values, and ranges of deleted keys.

use bytes::Bytes;

use crate::component::Key;
use crate::service::state::map::{Map, Path};
use crate::service::state::merge::{Cursor, Merge, Source};
use crate::service::state::ranges::{Ranges, Span};
use crate::service::state::small_bytes::SmallBytes;
use crate::service::{Change, KeyRange, Order, StoreError};

/// The approximate memory overhead of an entry or a range: a slot in a map node that can be half empty, and up to
/// two allocations.
const ENTRY_BYTES: u64 = 200;

/// An in-memory layer of a state. Cloning takes constant time.
///
/// # Invariants
/// - `value_bytes` is the size of the keys and values in `values`.
/// - Each range in `deleted` stands for at least one of the `deleted_keys`.
#[derive(Clone, Default)]
pub(in crate::service) struct Layer {
    values: Map<Value>,
    /// Hides keys in the lower layers only: a deleted key can have a new value in this layer.
    deleted: Ranges,
    value_bytes: u64,
    deleted_keys: u64,
    /// An upper bound on the size of the keys in `deleted`, in bytes.
    deleted_bytes: u64,
}

#[derive(Clone)]
struct Value {
    bytes: SmallBytes,
    /// Whether this value shadows one in a lower layer.
    hides: bool,
}

impl Layer {
    pub(in crate::service) fn is_empty(&self) -> bool {
        self.values.len() == 0 && self.deleted.len() == 0
    }

    /// The size of the layer's keys and values, in bytes. An overwritten key counts once.
    pub(in crate::service) fn size_bytes(&self) -> u64 {
        self.value_bytes
    }

    /// The approximate memory use, in bytes.
    pub(in crate::service) fn memory_bytes(&self) -> u64 {
        let ranges = self.deleted.len() as u64;
        let range_bytes = ranges * 2 * (self.deleted_bytes / self.deleted_keys.max(1));
        self.value_bytes + range_bytes + ENTRY_BYTES * (self.values.len() as u64 + ranges)
    }

    /// Returns `Some(None)` if this layer has deleted the key, and `None` if the lower layers must be consulted.
    pub(in crate::service) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.search(key).0
    }

    /// Like [`get`](Self::get), and also returns a path for a later [`put`](Self::put) of the key.
    pub(in crate::service) fn search(&self, key: &[u8]) -> (Option<Option<Bytes>>, Path) {
        match self.values.search(key) {
            (Some(value), path) => (Some(Some(value.bytes.to_bytes())), path),
            (None, path) => (self.deleted.containing(key).map(|_| None), path),
        }
    }

    /// Sets a key. `replaces` is whether the key already has a value, in this layer or a lower one.
    pub(in crate::service) fn put(&mut self, key: &Key, path: Path, bytes: Bytes, replaces: bool) {
        let key_bytes = key.len();
        let bytes = SmallBytes::from(bytes);
        self.value_bytes += (key_bytes + bytes.len()) as u64;
        let value = |before: Option<&Value>| Value { bytes, hides: before.map_or(replaces, |before| before.hides) };
        if let Some(before) = self.values.update(key, path, value) {
            self.value_bytes -= (key_bytes + before.bytes.len()) as u64;
        }
    }

    /// Deletes keys that exist, in ascending order. `below` reads the layers below.
    pub(in crate::service) fn delete<'a>(
        &mut self,
        mut keys: Vec<Key>,
        below: impl FnOnce(&KeyRange) -> Merge<'a>,
    ) -> Result<(), StoreError> {
        keys.retain(|key| self.remove(key).is_none_or(|value| value.hides));
        self.deleted_keys += keys.len() as u64;
        self.deleted_bytes += keys.iter().map(|key| key.len() as u64).sum::<u64>();
        self.deleted.add_keys(&keys, below)
    }

    /// Merges the layer above into this one. The result accepts no more writes, so it need not track what its values
    /// shadow.
    pub(in crate::service) fn absorb(&mut self, upper: &Self) {
        for change in upper.changes() {
            match change {
                Change::Put(key, value) => self.put(&key, Path::default(), value, true),
                Change::Delete(start, end) => {
                    let range = KeyRange { start: start.clone(), end: Some(end.clone()) };
                    let keys: Vec<_> =
                        self.values.range(&range, Order::Ascending).map(|(key, _)| key.to_key()).collect();
                    keys.iter().for_each(|key| drop(self.remove(key)));
                    self.deleted.add((start, end));
                }
            }
        }
        self.deleted_keys += upper.deleted_keys;
        self.deleted_bytes += upper.deleted_bytes;
        debug_assert!(self.deleted.len() as u64 <= self.deleted_keys, "each range has a deleted key");
    }

    pub(in crate::service) fn deleted_ranges(&self) -> &Ranges {
        &self.deleted
    }

    /// The changes that this layer makes to the lower ones, in the order in which they must be applied.
    pub(in crate::service) fn changes(&self) -> impl Iterator<Item = Change> {
        let deleted = self.deleted.iter().map(|(start, end)| Change::Delete(start, end));
        let values = self.values.range(&KeyRange::default(), Order::Ascending);
        deleted.chain(values.map(|(key, value)| Change::Put(key.to_key(), value.bytes.to_bytes())))
    }

    fn remove(&mut self, key: &[u8]) -> Option<Value> {
        let value = self.values.remove(key)?;
        self.value_bytes -= (key.len() + value.bytes.len()) as u64;
        debug_assert!(self.values.len() > 0 || self.value_bytes == 0, "only entries count as bytes");
        Some(value)
    }
}

impl Source for Layer {
    fn cursor(&self, range: &KeyRange, order: Order) -> Cursor<'_> {
        let values = self.values.range(range, order);
        Cursor::InMemory(Box::new(values.map(|(key, value)| (key.to_key(), value.bytes.to_bytes()))))
    }

    fn deleted(&self, key: &[u8]) -> Result<Option<Span>, StoreError> {
        Ok(self.deleted.containing(key))
    }
}
