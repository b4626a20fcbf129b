//! Changes of a state in memory: new values, and ranges of deleted keys.

use bytes::Bytes;

use crate::component::Key;
use crate::service::map::Map;
use crate::service::merge::{Cursor, Merge, Source};
use crate::service::ranges::{Ranges, Span};
use crate::service::{Change, KeyRange, Order, StoreError};

/// About the memory that an entry or a range takes besides its bytes: its place in a node of the map, which may be half
/// empty, and two allocations.
const ENTRY_BYTES: u64 = 200;

/// A layer. A clone takes constant time.
#[derive(Clone, Default)]
pub(super) struct Layer {
    values: Map<Value>,
    /// Hides keys of the layers below only: a key may have a new value here too.
    deleted: Ranges,
    value_bytes: u64,
    deleted_keys: u64,
    /// The bytes of the keys in `deleted`, at most.
    deleted_bytes: u64,
}

#[derive(Clone)]
struct Value {
    bytes: Bytes,
    /// Whether the key would be visible below without this value.
    hides: bool,
}

impl Layer {
    pub(super) fn is_empty(&self) -> bool {
        self.values.len() == 0 && self.deleted.len() == 0
    }

    /// The bytes of the keys and values that it sets. A key that was overwritten counts once.
    pub(super) fn size_bytes(&self) -> u64 {
        self.value_bytes
    }

    /// About how much memory it takes.
    pub(super) fn memory_bytes(&self) -> u64 {
        let ranges = self.deleted.len() as u64;
        let range_bytes = ranges * 2 * (self.deleted_bytes / self.deleted_keys.max(1));
        self.value_bytes + range_bytes + ENTRY_BYTES * (self.values.len() as u64 + ranges)
    }

    /// The value of a key, which is none if the key was deleted. None if the layers below decide.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        match self.values.get(key) {
            Some(value) => Some(Some(value.bytes.clone())),
            None => self.deleted.containing(key).map(|_| None),
        }
    }

    /// Sets a key. `replaces` says whether it has a value so far, here or below.
    pub(super) fn put(&mut self, key: Key, bytes: Bytes, replaces: bool) {
        let key_bytes = key.len();
        self.value_bytes += (key_bytes + bytes.len()) as u64;
        let value = |before: Option<&Value>| Value { bytes, hides: before.map_or(replaces, |before| before.hides) };
        if let Some(before) = self.values.update(key, value) {
            self.value_bytes -= (key_bytes + before.bytes.len()) as u64;
        }
    }

    /// Deletes keys that exist, in ascending order. `below` reads the layers below.
    pub(super) fn delete<'a>(
        &mut self,
        mut keys: Vec<Key>,
        below: impl FnOnce(&KeyRange) -> Merge<'a>,
    ) -> Result<(), StoreError> {
        keys.retain(|key| self.remove(key).is_none_or(|value| value.hides));
        self.deleted_keys += keys.len() as u64;
        self.deleted_bytes += keys.iter().map(|key| key.len() as u64).sum::<u64>();
        self.deleted.add_keys(&keys, below)
    }

    /// Adds the changes of the layer above. The result takes no further writes, so what its values hide does not matter.
    pub(super) fn absorb(&mut self, upper: &Self) {
        for change in upper.changes() {
            match change {
                Change::Put(key, value) => self.put(key, value, true),
                Change::Delete(start, end) => {
                    let range = KeyRange { start: start.clone(), end: Some(end.clone()) };
                    let keys: Vec<_> =
                        self.values.range(&range, Order::Ascending).map(|(key, _)| key.clone()).collect();
                    keys.iter().for_each(|key| drop(self.remove(key)));
                    self.deleted.add((start, end));
                }
            }
        }
        self.deleted_keys += upper.deleted_keys;
        self.deleted_bytes += upper.deleted_bytes;
    }

    pub(super) fn deleted_ranges(&self) -> &Ranges {
        &self.deleted
    }

    /// What turns the layers below into this one, in this order.
    pub(super) fn changes(&self) -> impl Iterator<Item = Change> {
        let deleted = self.deleted.iter().map(|(start, end)| Change::Delete(start.clone(), end.clone()));
        let values = self.values.range(&KeyRange::default(), Order::Ascending);
        deleted.chain(values.map(|(key, value)| Change::Put(key.clone(), value.bytes.clone())))
    }

    fn remove(&mut self, key: &[u8]) -> Option<Value> {
        let value = self.values.remove(key)?;
        self.value_bytes -= (key.len() + value.bytes.len()) as u64;
        Some(value)
    }
}

impl Source for Layer {
    fn cursor(&self, range: &KeyRange, order: Order) -> Cursor<'_> {
        let values = self.values.range(range, order);
        Cursor::InMemory(Box::new(values.map(|(key, value)| (key.clone(), value.bytes.clone()))))
    }

    fn deleted(&self, key: &[u8]) -> Result<Option<Span>, StoreError> {
        Ok(self.deleted.containing(key))
    }
}
