//! Uncommitted changes on top of a state.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use twox_hash::XxHash3_128;

use crate::codec;
use crate::component::{Event, Key};
use crate::service::call::reads;
use crate::service::call::small_map::SmallMap;
use crate::service::state::layout::{self, Counters, InlineKey};
use crate::service::state::map::Path;
use crate::service::state::merge::{Cursor, Merge, Source};
use crate::service::state::ranges::{Ranges, Span};
use crate::service::{KeyRange, Order, State, StoreError};

/// A state with buffered changes. Dropping it discards them; [`into_writes`](Self::into_writes) extracts them for a
/// commit.
///
/// # Invariants
/// - `state` never changes, and the writes are committed to a state with the same contents.
/// - No key is both in `values` and in `deleted`.
/// - `counters` are those of the state with the changes.
pub(in crate::service) struct Overlay {
    state: State,
    /// The new values, with whether the state has each key, and where.
    values: SmallMap<(Bytes, bool, Path)>,
    /// The deleted keys of the state.
    deleted: BTreeSet<Key>,
    /// The deletions that were [merged](Self::merge_deletions) into ranges for scans to skip. Most calls never need
    /// them.
    ranges: Option<Ranges>,
    unmerged: Vec<Key>,
    pub(in crate::service) counters: Counters,
    /// The key that was last read from the state. Most calls write what they have just read.
    last_read: Option<(InlineKey, Stored)>,
    /// False only if no key has a lifetime.
    pub(in crate::service) may_have_lifetimes: bool,
    pub(in crate::service) work: Work,
    /// What the call has emitted.
    pub(in crate::service) events: Vec<Event>,
}

/// What a write needs to know about its key in the state.
#[derive(Clone, Copy, Debug)]
struct Stored {
    /// `None` if the state does not have the key.
    value_bytes: Option<usize>,
    path: Path,
}

/// What the changes have cost so far. It is the same on every replica.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::service) struct Work {
    /// How many entries were set or deleted.
    pub(in crate::service) entries: u64,
    /// The fuel for values that were read only to learn their size, or their keys in indexes.
    pub(in crate::service) read_fuel: u64,
    /// What the changes of indexes count towards the limit on writes.
    pub(in crate::service) index_bytes: usize,
}

/// The change of one key.
#[derive(Clone, Debug)]
pub(in crate::service) struct Write {
    /// None deletes it.
    pub(in crate::service) value: Option<Bytes>,
    /// Whether the state has the key.
    pub(in crate::service) replaces: bool,
    /// Where the key belongs in the top layer.
    pub(in crate::service) path: Path,
}

impl Overlay {
    pub(in crate::service) fn new(state: State) -> Self {
        Self {
            counters: state.counters(),
            may_have_lifetimes: state.summary().may_have_lifetimes,
            state,
            values: SmallMap::default(),
            deleted: BTreeSet::new(),
            ranges: None,
            unmerged: Vec::new(),
            last_read: None,
            work: Work::default(),
            events: Vec::new(),
        }
    }

    /// The underlying state, without the changes.
    pub(in crate::service) fn state(&self) -> &State {
        &self.state
    }

    /// [`State::size_bytes`] with the changes.
    pub(in crate::service) fn size_bytes(&self) -> u64 {
        self.counters.bytes.saturating_sub(self.state.summary().segment_bytes)
    }

    pub(in crate::service) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.changed(key).map_or_else(|| self.state.get(key), Ok)
    }

    /// Like [`get`](Self::get), but caches the result, so that a following write of the key needs no second lookup.
    pub(in crate::service) fn get_for_update(&mut self, key: InlineKey) -> Result<Option<Bytes>, StoreError> {
        self.changed(&key).map_or_else(|| self.get_original(key), Ok)
    }

    /// Returns the value that a key had before the overlay's changes.
    pub(in crate::service) fn get_original(&mut self, key: InlineKey) -> Result<Option<Bytes>, StoreError> {
        let (value, path) = self.state.search(&key)?;
        self.last_read = Some((key, Stored { value_bytes: value.as_ref().map(Bytes::len), path }));
        Ok(value)
    }

    /// Deletes an entry whose current value has this size.
    pub(in crate::service) fn delete_existing(&mut self, key: Key, value_bytes: usize) -> Result<(), StoreError> {
        self.replace_existing(key, value_bytes, None)
    }

    /// Sets or deletes an entry whose current value has this size, without looking it up.
    pub(in crate::service) fn replace_existing(
        &mut self,
        key: Key,
        value_bytes: usize,
        value: Option<Bytes>,
    ) -> Result<(), StoreError> {
        if self.values.get(&key).is_none() {
            self.last_read =
                Some((InlineKey::from(&key[..]), Stored { value_bytes: Some(value_bytes), path: Path::default() }));
        }
        self.set(key, value)
    }

    /// Sets or deletes an entry. Creating a key and deleting it again leaves no trace.
    pub(in crate::service) fn set(&mut self, key: Key, value: Option<Bytes>) -> Result<(), StoreError> {
        let size = |value_bytes: usize| (key.len() + value_bytes) as u64;
        let new = value.as_ref().map_or(0, |value| size(value.len()));

        // The size that the entry had, whether the state has its key, and where.
        let (old, replaces, path) = if let Some((old, replaces, path)) = self.values.get(&key) {
            (size(old.len()), *replaces, *path)
        } else if self.deleted.contains(&key) {
            (0, true, Path::default())
        } else {
            let Stored { value_bytes, path } = self.stored(&key)?;
            (value_bytes.map_or(0, size), value_bytes.is_some(), path)
        };

        if let Some(value) = value {
            self.deleted.remove(&key);
            self.values.insert(key, (value, replaces, path));
        } else {
            self.values.remove(&key);
            if replaces && self.deleted.insert(key.clone()) {
                self.unmerged.push(key);
            }
        }
        self.work.entries += 1;
        self.counters.bytes =
            (self.counters.bytes + new).checked_sub(old).ok_or_else(|| layout::damaged("the size"))?;
        Ok(())
    }

    /// What the state has under a key, for its first change.
    fn stored(&mut self, key: &[u8]) -> Result<Stored, StoreError> {
        if let Some((_, stored)) = self.last_read.take_if(|(read, _)| read[..] == *key) {
            return Ok(stored);
        }
        let (value, path) = self.state.search(key)?;
        self.work.read_fuel += value.as_ref().map_or(0, |value| (key.len() + value.len()) as u64);
        Ok(Stored { value_bytes: value.as_ref().map(Bytes::len), path })
    }

    /// The entries of a range, including the changes.
    pub(in crate::service) fn entries(&self, range: &KeyRange, order: Order) -> Merge<'_> {
        let has_changes = !self.values.is_empty() || !self.deleted.is_empty();
        Merge::new(range, order, has_changes.then_some(self as &dyn Source).into_iter().chain(self.state.layers()))
    }

    /// Lets later scans skip runs of deleted keys instead of visiting each one. Returns false if no key was deleted
    /// since the previous call.
    pub(in crate::service) fn merge_deletions(&mut self) -> Result<bool, StoreError> {
        if self.unmerged.is_empty() {
            return Ok(false);
        }
        let mut keys = std::mem::take(&mut self.unmerged);
        keys.sort_unstable();
        keys.dedup();
        self.ranges.get_or_insert_default().add_keys(&keys, |range| self.state.entries(range, Order::Ascending))?;
        Ok(true)
    }

    /// How many keys of a range were deleted from the state.
    pub(in crate::service) fn count_deleted(&self, range: &KeyRange) -> usize {
        if range.is_empty() { 0 } else { self.deleted.range::<Key, _>(range.bounds()).count() }
    }

    /// Releases the clone of the state, so that the writes can be applied in place.
    pub(in crate::service) fn into_writes(mut self) -> Writes {
        self.take_writes()
    }

    /// The same without moving the overlay, which must be dropped next.
    pub(super) fn take_writes(&mut self) -> Writes {
        let values = std::mem::take(&mut self.values).into_sorted().into_iter();
        let mut entries: Vec<_> =
            values.map(|(key, (value, replaces, path))| (key, Write { value: Some(value), replaces, path })).collect();
        if !self.deleted.is_empty() {
            let deleted = std::mem::take(&mut self.deleted).into_iter();
            entries.extend(deleted.map(|key| (key, Write { value: None, replaces: true, path: Path::default() })));
            // The stable sort merges the two sorted runs in linear time.
            entries.sort_by(|(key, _), (other, _)| key.cmp(other));
        }
        debug_assert!(entries.is_sorted_by(|(key, _), (next, _)| key < next), "no key is both set and deleted");
        Writes {
            entries,
            before: self.state.counters(),
            counters: self.counters,
            events: std::mem::take(&mut self.events),
        }
    }

    fn changed(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let value = self.values.get(key).map(|(value, ..)| Some(value.clone()));
        value.or_else(|| self.deleted.contains(key).then_some(None))
    }
}

impl Source for Overlay {
    fn cursor(&self, range: &KeyRange, order: Order) -> Cursor<'_> {
        let values = self.values.range(range).map(|(key, (value, ..))| (key.clone(), value.clone()));
        Cursor::InMemory(match order {
            Order::Ascending => Box::new(values),
            Order::Descending => Box::new(values.rev()),
        })
    }

    fn deleted(&self, key: &[u8]) -> Result<Option<Span>, StoreError> {
        let merged = self.ranges.as_ref().and_then(|ranges| ranges.containing(key));
        Ok(merged.or_else(|| self.deleted.get(key).map(|key| (key.clone(), reads::after(key)))))
    }
}

impl fmt::Debug for Overlay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { state, values, deleted, .. } = self;
        let mut fields = f.debug_struct("Overlay");
        fields.field("state", state).field("values", values).field("deleted", deleted).finish_non_exhaustive()
    }
}

/// The writes of a transaction, ready to be applied to a state.
#[derive(Clone, Debug)]
pub(in crate::service) struct Writes {
    /// Sorted by key.
    entries: Vec<(Key, Write)>,
    /// The counters of the state that the transaction has read.
    before: Counters,
    counters: Counters,
    /// What the transaction has emitted. It is not part of the digest.
    pub(in crate::service) events: Vec<Event>,
}

impl Writes {
    /// Whether this can be the state that the transaction has read. Any other would get wrong counters.
    pub(in crate::service) fn is_based_on(&self, state: &State) -> bool {
        self.before == state.counters()
    }

    /// A digest of the writes, except those for indexes. It is equal on replicas that wrote the same data. `None` if
    /// there are no others.
    pub(in crate::service) fn digest(&self) -> Option<[u8; 16]> {
        let size = |(key, write): &(Key, Write)| {
            3 * size_of::<u64>() + key.len() + write.value.as_ref().map_or(0, |value| 1 + value.len())
        };
        codec::with_buffer(|bytes| {
            bytes.reserve(self.entries.iter().map(size).sum());
            let mut put = |part: &[u8]| {
                bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
                bytes.extend_from_slice(part);
            };
            for (key, Write { value, .. }) in self.entries.iter().filter(|(key, _)| !layout::is_of_indexes(key)) {
                put(key);
                put(value.as_ref().map_or(&[], |_| &[1]));
                put(value.as_deref().unwrap_or_default());
            }
            (!bytes.is_empty()).then(|| XxHash3_128::oneshot(bytes).to_be_bytes())
        })
    }

    /// The keys that are set or deleted, in order.
    pub(in crate::service) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().map(|(key, _)| key)
    }

    /// The component's keys that are set or deleted, in order, with their new values.
    pub(in crate::service) fn data(&self) -> impl Iterator<Item = (Key, Option<&Bytes>)> {
        let data = self.entries.iter().filter(|(key, _)| key[0] == layout::DATA);
        data.map(|(key, write)| (key.slice(1..), write.value.as_ref()))
    }

    /// The new lifetime of a key of the component, if that is set or removed.
    pub(in crate::service) fn lifetime(&self, key: &[u8]) -> Option<Option<&Bytes>> {
        let place = layout::named(layout::LIFETIME, key);
        let position = self.entries.binary_search_by(|(key, _)| key.cmp(&place)).ok()?;
        Some(self.entries[position].1.value.as_ref())
    }

    /// The names of the timers that are set or removed.
    pub(in crate::service) fn timers(&self) -> impl Iterator<Item = String> {
        let names = self.entries.iter().filter_map(|(key, _)| key.strip_prefix(&[layout::TIMER]));
        names.map(|name| String::from_utf8_lossy(name).into_owned())
    }

    /// Applies the writes, and passes the keys that queries can read on to `changed`, including their prefix.
    pub(in crate::service) fn apply(self, state: &mut State, mut changed: impl FnMut(Key)) -> Result<(), StoreError> {
        state.apply(self.entries, self.counters, |key| {
            if key[0] == layout::DATA || key.starts_with(layout::INDEX_ENTRY) {
                changed(key);
            }
        })
    }
}
