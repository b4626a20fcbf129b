//! Changes over a state that have not taken effect yet.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use bytes::Bytes;
use twox_hash::XxHash3_128;

use crate::machine::Key;
use crate::service::layout::{self, Counters};
use crate::service::merge::{Changes, Merge};
use crate::service::{KeyRange, Order, State, StoreError};

/// A state with changes over it, which are dropped with it, or taken out for the state itself.
#[derive(Debug)]
pub(super) struct Overlay {
    state: State,
    writes: BTreeMap<Key, Write>,
    pub(super) counters: Counters,
    /// The key that was last read from the state, with its value. Most calls write what they have just read.
    last_read: Option<(Key, Option<Bytes>)>,
    /// False only if no key has a lifetime.
    pub(super) may_have_lifetimes: bool,
}

#[derive(Debug)]
struct Write {
    value: Option<Bytes>,
    /// Whether the state below has the key.
    replaces: bool,
}

impl Overlay {
    pub(super) fn new(state: State) -> Self {
        let (counters, may_have_lifetimes) = (state.counters(), state.may_have_lifetimes());
        Self { state, writes: BTreeMap::new(), counters, last_read: None, may_have_lifetimes }
    }

    /// The state without the changes.
    pub(super) fn state(&self) -> &State {
        &self.state
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.writes.get(key) {
            Some(write) => Ok(write.value.clone()),
            None => self.state.get(key),
        }
    }

    /// Like [`get`](Self::get), for a key that may be changed next, which then needs no second lookup.
    pub(super) fn get_for_update(&mut self, key: Key) -> Result<Option<Bytes>, StoreError> {
        if let Some(write) = self.writes.get(&key) {
            return Ok(write.value.clone());
        }
        let value = self.state.get(&key)?;
        self.last_read = Some((key, value.clone()));
        Ok(value)
    }

    /// Changes an entry. A key that the state lacks and that is deleted again leaves no trace.
    pub(super) fn set(&mut self, key: Key, value: Option<Bytes>) -> Result<(), StoreError> {
        let key_bytes = key.len();
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, |value| (key_bytes + value.len()) as u64);
        let new = size(&value);
        let old = match self.writes.entry(key) {
            Entry::Occupied(mut write) => {
                let old = size(&write.get().value);
                if value.is_none() && !write.get().replaces {
                    write.remove();
                } else {
                    write.get_mut().value = value;
                }
                old
            }
            Entry::Vacant(write) => {
                let stored = match self.last_read.take_if(|(read, _)| read == write.key()) {
                    Some((_, stored)) => stored,
                    None => self.state.get(write.key())?,
                };
                let old = size(&stored);
                if value.is_some() || stored.is_some() {
                    write.insert(Write { value, replaces: stored.is_some() });
                }
                old
            }
        };
        self.counters.bytes =
            (self.counters.bytes + new).checked_sub(old).ok_or_else(|| layout::damaged("the size"))?;
        Ok(())
    }

    /// The entries of a range as they are now.
    pub(super) fn entries(&self, range: &KeyRange, order: Order) -> Merge<'_> {
        let state = self.state.entries(range, order).map(|entry| entry.map(|(key, value)| (key, Some(value))));
        let mut layers: Vec<Changes<'_>> = Vec::with_capacity(2);
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        if !self.writes.is_empty() && range.end.as_ref().is_none_or(|end| range.start < *end) {
            let writes = self.writes.range::<Key, _>((Bound::Included(&range.start), end));
            let writes = writes.map(|(key, write)| Ok((key.clone(), write.value.clone())));
            layers.push(match order {
                Order::Ascending => Box::new(writes),
                Order::Descending => Box::new(writes.rev()),
            });
        }
        layers.push(Box::new(state));
        Merge::new(order, layers)
    }

    /// Lets go of the state below, so that the changes can be made in place.
    pub(super) fn into_writes(self) -> Writes {
        Writes { entries: self.writes.into_iter().collect(), counters: self.counters }
    }
}

/// Changes for a state.
#[derive(Debug)]
pub(super) struct Writes {
    /// In the order of their keys.
    entries: Vec<(Key, Write)>,
    counters: Counters,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The first time in the keys of a kind among them.
    pub(super) fn first_time(&self, kind: u8) -> Result<Option<u64>, StoreError> {
        let first = self.entries.get(self.entries.partition_point(|(key, _)| key[0] < kind));
        let first = first.filter(|(key, _)| key[0] == kind);
        first.map(|(key, _)| Ok(layout::number_and_name(key)?.0)).transpose()
    }

    /// The keys of the component's data among them, with the byte that stands before each.
    pub(super) fn data_keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().map(|(key, _)| key).take_while(|key| key[0] == layout::DATA)
    }

    /// A digest of all changes: replicas that have written the same have the same digest.
    pub(super) fn digest(&self) -> [u8; 16] {
        let size = |(key, write): &(Key, Write)| {
            3 * size_of::<u64>() + key.len() + write.value.as_ref().map_or(0, |value| 1 + value.len())
        };
        let mut bytes = Vec::with_capacity(self.entries.iter().map(size).sum());
        let mut put = |part: &[u8]| {
            bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
            bytes.extend_from_slice(part);
        };
        for (key, Write { value, .. }) in &self.entries {
            put(key);
            put(value.as_ref().map_or(&[], |_| &[1]));
            put(value.as_deref().unwrap_or_default());
        }
        XxHash3_128::oneshot(&bytes).to_be_bytes()
    }

    pub(super) fn apply(self, state: &mut State) {
        self.entries.into_iter().for_each(|(key, write)| state.set(key, write.value, write.replaces));
        state.set_counters(self.counters);
    }
}
