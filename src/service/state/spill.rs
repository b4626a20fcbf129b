//! A layer in a temporary database. It holds the changes of a migration, which might not fit in memory but must be
//! committed atomically.
//!
//! Values are stored under their own keys. A deleted range is stored under its start, prefixed with the byte 0, and has
//! its end as the value. No key of a state begins with that byte.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::Key;
use crate::service::call::reads;
use crate::service::state::layer::Layer;
use crate::service::state::layout;
use crate::service::state::merge::{Cursor, Pages, Source};
use crate::service::state::ranges::{Ranges, Span};
use crate::service::{Base, Change, KeyRange, Order, Scratch, StoreError};

const RANGE: u8 = 0;
/// The size of the first page that is read when the layer is committed.
const PAGE_ENTRIES: usize = 256;

/// An immutable snapshot of the layer.
#[derive(Clone)]
pub(in crate::service) struct Spilled {
    entries: Arc<dyn Base>,
    has_ranges: bool,
    size_bytes: u64,
}

impl Spilled {
    /// Writes a layer on top of `before`, the current contents of the database.
    pub(in crate::service) fn write(
        scratch: &mut dyn Scratch,
        before: Option<&Self>,
        layer: &Layer,
    ) -> Result<Self, StoreError> {
        // A lookup reads only one stored range, so new ranges absorb the stored ones that they touch.
        let mut merged = Ranges::default();
        for (start, end) in layer.deleted_ranges().iter() {
            merged.add((start.clone(), end.clone()));
            for key in [&start, &end] {
                let neighbour = before.map(|before| before.last_range_up_to(key)).transpose()?.flatten();
                neighbour.into_iter().filter(|(_, other_end)| *other_end >= start).for_each(|range| merged.add(range));
            }
        }

        let ranges = merged.iter().flat_map(|(start, end)| {
            let start = layout::named(RANGE, &start);
            [Change::Delete(start.clone(), layout::named(RANGE, &end)), Change::Put(start, end)]
        });
        let entries = scratch.write(&mut layer.changes().chain(ranges)).map_err(StoreError::Host)?;
        Ok(Self {
            entries,
            has_ranges: merged.len() > 0 || before.is_some_and(|before| before.has_ranges),
            size_bytes: before.map_or(0, Self::size_bytes) + layer.size_bytes(),
        })
    }

    /// An upper bound on the size of the layer's keys and values, in bytes.
    pub(in crate::service) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns `Some(None)` if this layer has deleted the key, and `None` if the lower layers must be consulted.
    pub(in crate::service) fn get(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        match self.entries.get(key).map_err(StoreError::Host)? {
            Some(value) => Ok(Some(Some(value))),
            None => Ok(self.deleted(key)?.map(|_| None)),
        }
    }

    /// The changes that this layer makes to the lower ones, in the order in which they must be applied.
    pub(in crate::service) fn changes(&self) -> impl Iterator<Item = Result<Change, StoreError>> {
        let mut pages = Pages::new(&*self.entries, KeyRange::default(), Order::Ascending);
        let change = |(key, value): (Key, Bytes)| match key.first() {
            Some(&RANGE) => Change::Delete(key.slice(1..), value),
            _ => Change::Put(key, value),
        };
        std::iter::from_fn(move || pages.next(PAGE_ENTRIES).transpose()).map(move |entry| entry.map(change))
    }

    /// The last range that begins at this key or before it.
    fn last_range_up_to(&self, key: &[u8]) -> Result<Option<Span>, StoreError> {
        if !self.has_ranges {
            return Ok(None);
        }
        let starts = KeyRange { start: Key::new(), end: Some(reads::after(&layout::named(RANGE, key))) };
        let last = self.entries.range(&starts, Order::Descending, 1).map_err(StoreError::Host)?.pop();
        Ok(last.map(|(start, end)| (start.slice(1..), end)))
    }
}

impl Source for Spilled {
    fn cursor(&self, range: &KeyRange, order: Order) -> Cursor<'_> {
        let start = range.start.clone().max(Key::from_static(&[RANGE + 1]));
        Cursor::Paged(Pages::new(&*self.entries, KeyRange { start, end: range.end.clone() }, order))
    }

    fn deleted(&self, key: &[u8]) -> Result<Option<Span>, StoreError> {
        Ok(self.last_range_up_to(key)?.filter(|(_, end)| key < &end[..]))
    }
}
