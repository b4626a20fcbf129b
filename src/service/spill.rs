//! A layer in a temporary database, for changes that neither fit into memory nor can be committed yet: those of a
//! migration, which takes effect as a whole or not at all.
//!
//! Values have their own keys there. A deleted range has its start behind the byte 0, with which no key of a state begins,
//! and its end as the value.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::Key;
use crate::service::layer::Layer;
use crate::service::merge::{Cursor, Pages, Source};
use crate::service::ranges::{Ranges, Span};
use crate::service::{Base, Change, KeyRange, Order, Scratch, StoreError, layout, reads};

const RANGE: u8 = 0;
/// How many entries are read at first when the layer is committed.
const PAGE_ENTRIES: usize = 256;

/// The layer as of one write.
#[derive(Clone)]
pub(super) struct Spilled {
    entries: Arc<dyn Base>,
    has_ranges: bool,
    size_bytes: u64,
}

impl Spilled {
    /// Adds a layer to what the database has so far, which is `before`.
    pub(super) fn write(scratch: &mut dyn Scratch, before: Option<&Self>, layer: &Layer) -> Result<Self, StoreError> {
        let mut merged = Ranges::default();
        for (start, end) in layer.deleted_ranges().iter() {
            merged.add((start.clone(), end.clone()));
            for key in [start, end] {
                let neighbour = before.map(|before| before.last_range_up_to(key)).transpose()?.flatten();
                neighbour.into_iter().filter(|(_, other_end)| other_end >= start).for_each(|range| merged.add(range));
            }
        }
        let ranges = merged.iter().flat_map(|(start, end)| {
            let start = layout::named(RANGE, start);
            [Change::Delete(start.clone(), layout::named(RANGE, end)), Change::Put(start, end.clone())]
        });
        let entries = scratch.write(&mut layer.changes().chain(ranges)).map_err(StoreError::Host)?;
        Ok(Self {
            entries,
            has_ranges: merged.len() > 0 || before.is_some_and(|before| before.has_ranges),
            size_bytes: before.map_or(0, Self::size_bytes) + layer.size_bytes(),
        })
    }

    /// As [`Layer::size_bytes`], at most.
    pub(super) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// As [`Layer::get`].
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        match self.entries.get(key).map_err(StoreError::Host)? {
            Some(value) => Ok(Some(Some(value))),
            None => Ok(self.deleted(key)?.map(|_| None)),
        }
    }

    /// As [`Layer::changes`].
    pub(super) fn changes(&self) -> impl Iterator<Item = Result<Change, StoreError>> {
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
