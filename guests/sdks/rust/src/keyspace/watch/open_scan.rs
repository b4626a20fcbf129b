//! What one scan knows of the writes that its call has made since it began.

use std::cell::OnceCell;

use rustc_hash::FxHashMap;

use super::{HostIndex, Kind, Target, Write};
use crate::keyspace::host::{self, Order, Range};
use crate::keyspace::range_of;
use crate::keyspace::scan::Entry;

/// Each open scan keeps its own copy of a value, so it reads larger ones again instead.
const MAX_COPIED_VALUE_BYTES: usize = 512;

pub(super) struct OpenScan {
    pub(super) id: usize,
    source: Source,
    /// The part of the range that has not been fetched. New entries can appear only there.
    pub(super) rest: Option<Range>,
    /// For each entry that was written, its current value, or `None` if the scan skips it.
    written: FxHashMap<Vec<u8>, Option<Noted>>,
    is_cleared: bool,
}

/// The value of an entry that was replaced.
enum Noted {
    Copied(Vec<u8>),
    Stored { store_key: Vec<u8> },
}

/// What a scan reads, and its position.
enum Source {
    /// A table or a computed index, whose entries are identified by their store keys. `ahead` only saves work, and may
    /// lag.
    Store { ahead: Range },
    /// An index on fields, whose entries are identified by the keys of their rows. `current` is the last entry. `rows`
    /// are the store keys of its table, which only raw writes need.
    Index { index: HostIndex, current: Vec<u8>, rows: OnceCell<Range> },
}

pub(super) enum Change<'a> {
    /// The entry stays in its place, and gets a new value.
    Replaced {
        id: &'a [u8],
        store_key: &'a [u8],
        value: &'a [u8],
    },
    /// The entry is inserted, moved or deleted.
    Skipped {
        id: &'a [u8],
    },
    Cleared,
}

impl OpenScan {
    pub(super) fn new(id: usize, target: Target, range: Range) -> Self {
        let source = match target {
            Target::Store => Source::Store { ahead: range },
            Target::Index(index) => Source::Index { index, current: Vec::new(), rows: OnceCell::new() },
        };
        Self { id, source, rest: None, written: FxHashMap::default(), is_cleared: false }
    }

    /// Returns what a write, which has not happened yet, means for this scan.
    pub(super) fn change<'a>(&self, write: &Write<'a>) -> Option<Change<'a>> {
        match &self.source {
            Source::Store { ahead } => self.change_in_store(ahead, write),
            Source::Index { index, current, .. } => self.change_in_index(index, current, write),
        }
    }

    fn change_in_store<'a>(&self, ahead: &Range, write: &Write<'a>) -> Option<Change<'a>> {
        let id = write.store_key;
        match write.kind {
            Kind::Clear => ahead.start.starts_with(id).then_some(Change::Cleared),
            _ if !contains(ahead, id) => None,
            // A later page has the current value of an entry that exists.
            Kind::Put(_) if self.rest.as_ref().is_some_and(|rest| contains(rest, id)) => {
                write.old_value().is_none().then_some(Change::Skipped { id })
            }
            Kind::Put(value) => Some(Change::Replaced { id, store_key: id, value }),
            Kind::Delete => Some(Change::Skipped { id }),
        }
    }

    fn change_in_index<'a>(&self, index: &HostIndex, current: &[u8], write: &Write<'a>) -> Option<Change<'a>> {
        let table = write.owner.filter(|table| table.has_index(index.name))?;
        let store_key = write.store_key;
        let id = row_key_of(store_key)?;
        // Most loops write the row that they have just got, and need not compare its fields.
        let is_current = || !current.is_empty() && index.row_key_in(current) == id;
        match write.kind {
            Kind::Clear => Some(Change::Cleared),
            Kind::Delete if is_current() => None,
            Kind::Delete => Some(Change::Skipped { id }),
            Kind::Put(_) if is_current() => self.rest.is_some().then_some(Change::Skipped { id }),
            Kind::Put(value) => {
                let has_same_key =
                    |old: &[u8]| (index.has_same_key)(index.fields, old, value, &|| table.rewritten(old));
                let stays = write.old_value().as_deref().is_some_and(has_same_key);
                Some(if stays { Change::Replaced { id, store_key, value } } else { Change::Skipped { id } })
            }
        }
    }

    /// Returns the store keys whose writes can change what the scan yields.
    pub(super) fn watched(&self) -> &Range {
        match &self.source {
            Source::Store { ahead } => ahead,
            Source::Index { index, rows, .. } => rows.get_or_init(|| range_of(&(index.lookups.table_of)(index.name))),
        }
    }

    /// Returns the key that a row has now in the scanned index on fields. `None` for any other key or scan.
    pub(super) fn index_key_of(&self, store_key: &[u8]) -> Option<Vec<u8>> {
        let Source::Index { index, .. } = &self.source else { return None };
        contains(self.watched(), store_key).then(|| (index.lookups.key_of)(index.name, store_key))?
    }

    /// Notes what a raw write has done to the scanned index on fields, in which its row had `old_key`.
    pub(super) fn note_raw_write(&mut self, store_key: &[u8], value: Option<&[u8]>, old_key: Option<&[u8]>) {
        let Some(id) = row_key_of(store_key) else { return };
        let new = value.and_then(|value| Some((self.index_key_of(store_key)?, value)));
        match (old_key, new) {
            (None, None) => {}
            (Some(old_key), Some((key, value))) if old_key == key => {
                self.note(Change::Replaced { id, store_key, value })
            }
            _ => self.note(Change::Skipped { id }),
        }
    }

    pub(super) fn note(&mut self, change: Change<'_>) {
        match change {
            Change::Replaced { id, store_key, value } => {
                if let Some(noted) = self.written.entry(id.to_vec()).or_insert(Some(Noted::Copied(Vec::new()))) {
                    *noted = Noted::new(store_key, value);
                }
            }
            Change::Skipped { id } => _ = self.written.insert(id.to_vec(), None),
            Change::Cleared => self.is_cleared = true,
        }
    }

    /// Gives an entry its current value. Returns false if the scan must skip it.
    pub(super) fn review(&mut self, (key, value): &mut Entry, order: Order) -> bool {
        self.source.move_to(key, order);
        if self.is_cleared || self.written.is_empty() {
            return !self.is_cleared;
        }

        let id = match &self.source {
            Source::Store { .. } => key,
            Source::Index { index, .. } => index.row_key_in(key),
        };
        match self.written.get_mut(id) {
            // Taking the value marks the entry as skipped, which is right once it has been yielded.
            Some(noted) => noted.take().and_then(Noted::into_value).map(|current| *value = current).is_some(),
            None => true,
        }
    }
}

impl Noted {
    fn new(store_key: &[u8], value: &[u8]) -> Self {
        if value.len() <= MAX_COPIED_VALUE_BYTES {
            Self::Copied(value.to_vec())
        } else {
            Self::Stored { store_key: store_key.to_vec() }
        }
    }

    fn into_value(self) -> Option<Vec<u8>> {
        match self {
            Self::Copied(value) => Some(value),
            Self::Stored { store_key } => host::get(&store_key),
        }
    }
}

impl Source {
    fn move_to(&mut self, key: &[u8], order: Order) {
        let position = match (&mut *self, order) {
            (Self::Store { ahead }, Order::Ascending) => &mut ahead.start,
            (Self::Store { ahead }, Order::Descending) => ahead.end.get_or_insert_default(),
            (Self::Index { current, .. }, _) => current,
        };
        position.clear();
        position.extend_from_slice(key);
        if let (Self::Store { ahead }, Order::Ascending) = (self, order) {
            ahead.start.push(0);
        }
    }
}

impl HostIndex {
    fn row_key_in<'a>(&self, entry: &'a [u8]) -> &'a [u8] {
        (self.row_key)(&entry[self.name.len() + 1..])
    }
}

/// Returns a store key without the name of its table.
fn row_key_of(store_key: &[u8]) -> Option<&[u8]> {
    store_key.splitn(2, |byte| *byte == 0).nth(1)
}

fn contains(range: &Range, key: &[u8]) -> bool {
    range.start.as_slice() <= key && range.end.as_deref().is_none_or(|end| key < end)
}
