//! Merges layers into one ordered sequence of entries. A layer shadows the keys in lower layers that it has overwritten
//! or deleted.

use bytes::Bytes;

use crate::component::Key;
use crate::service::state::ranges::Span;
use crate::service::{Base, KeyRange, Order, StoreError};

/// The size of the first page that a scan requests from a base, unless it needs fewer entries. Most scans are short.
const FIRST_PAGE_ENTRIES: usize = 16;
/// Maximum number of entries in a page from a base. Each page is twice as long as the previous one.
const MAX_PAGE_ENTRIES: usize = 1024;

/// A key with its value.
pub(in crate::service) type Entry = (Key, Bytes);

/// One of the layers that are merged.
pub(in crate::service) trait Source {
    /// Iterates over the layer's own entries in a non-empty range.
    fn cursor(&self, range: &KeyRange, order: Order) -> Cursor<'_>;

    /// Returns the layer's range tombstone that covers this key, if any.
    fn deleted(&self, key: &[u8]) -> Result<Option<Span>, StoreError>;
}

/// The entries of one layer.
pub(in crate::service) enum Cursor<'a> {
    InMemory(Box<dyn Iterator<Item = Entry> + 'a>),
    Paged(Pages<'a>),
}

/// The entries of all layers in order.
pub(in crate::service) struct Merge<'a> {
    order: Order,
    /// The range to read, minus the part that was skipped.
    range: KeyRange,
    first_page_entries: usize,
    /// Topmost first. Cleared after an error, because a layer that cannot be read might shadow any later entry.
    layers: Vec<Input<'a>>,
}

struct Input<'a> {
    source: &'a dyn Source,
    /// `None` once the layer is exhausted.
    cursor: Option<Cursor<'a>>,
    /// The next entry, if it has been read. Entries are read lazily, since values can be large.
    head: Option<Entry>,
}

impl<'a> Merge<'a> {
    /// Merges layers, given topmost first.
    pub(in crate::service) fn new(
        range: &KeyRange,
        order: Order,
        layers: impl Iterator<Item = &'a dyn Source>,
    ) -> Self {
        let input = |source: &'a dyn Source| Input { source, cursor: Some(source.cursor(range, order)), head: None };
        let layers = if range.is_empty() { Vec::new() } else { layers.map(input).collect() };
        Self { order, range: range.clone(), first_page_entries: FIRST_PAGE_ENTRIES, layers }
    }

    /// Hints how many entries the caller needs, so that no more are read from disk.
    pub(in crate::service) fn expecting(mut self, entries: usize) -> Self {
        self.first_page_entries = entries.clamp(1, FIRST_PAGE_ENTRIES);
        self
    }

    /// Skips ahead to `rest`, a later part of the range.
    pub(in crate::service) fn narrow(&mut self, rest: KeyRange) {
        debug_assert!(rest.start >= self.range.start, "a scan never returns to what it has skipped");
        self.layers.iter_mut().for_each(|layer| layer.skip_to(&rest, self.order));
        self.range = rest;
    }

    fn next_entry(&mut self) -> Result<Option<Entry>, StoreError> {
        'entries: loop {
            self.layers.iter_mut().try_for_each(|layer| layer.read_head(self.first_page_entries))?;
            let Some((first, key)) = self.first_head() else { return Ok(None) };

            // If a higher layer has deleted the key, the layers below it skip the whole tombstone.
            for upper in 0..first {
                if let Some((start, end)) = self.layers[upper].source.deleted(key)? {
                    let rest = match self.order {
                        Order::Ascending => KeyRange { start: end, end: self.range.end.clone() },
                        Order::Descending => KeyRange { start: self.range.start.clone(), end: Some(start) },
                    };
                    self.layers[upper + 1..].iter_mut().for_each(|layer| layer.skip_to(&rest, self.order));
                    continue 'entries;
                }
            }

            let Some((key, value)) = self.layers[first].head.take() else { return Ok(None) };
            for lower in &mut self.layers[first + 1..] {
                lower.head.take_if(|(other, _)| *other == key);
            }
            return Ok(Some((key, value)));
        }
    }

    /// The next key, and the topmost layer that has it.
    fn first_head(&self) -> Option<(usize, &Key)> {
        let heads = self.layers.iter().enumerate().filter_map(|(at, layer)| Some((at, &layer.head.as_ref()?.0)));
        heads.min_by(|(_, key), (_, other)| match self.order {
            Order::Ascending => key.cmp(other),
            Order::Descending => other.cmp(key),
        })
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<Entry, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_entry().inspect_err(|_| self.layers.clear()).transpose()
    }
}

impl Input<'_> {
    fn read_head(&mut self, first_page_entries: usize) -> Result<(), StoreError> {
        if self.head.is_none() {
            self.head = match &mut self.cursor {
                None => return Ok(()),
                Some(Cursor::InMemory(entries)) => entries.next(),
                Some(Cursor::Paged(pages)) => pages.next(first_page_entries)?,
            };
            self.cursor.take_if(|_| self.head.is_none());
        }
        Ok(())
    }

    /// Drops the entries before `rest`. The last entry that the layer has returned must be before it.
    fn skip_to(&mut self, rest: &KeyRange, order: Order) {
        if self.head.as_ref().is_some_and(|(key, _)| rest.contains(key)) {
            return;
        }
        self.head = None;
        match &mut self.cursor {
            None => {}
            Some(_) if rest.is_empty() => self.cursor = None,
            Some(Cursor::Paged(pages)) => pages.skip_to(rest),
            Some(cursor) => *cursor = self.source.cursor(rest, order),
        }
    }
}

/// The entries of a base, page by page.
pub(in crate::service) struct Pages<'a> {
    base: &'a dyn Base,
    order: Order,
    page: std::vec::IntoIter<Entry>,
    /// The part of the range after the current page.
    rest: KeyRange,
    /// The length of the next page. Zero for the first page, and after a seek.
    limit: usize,
}

impl<'a> Pages<'a> {
    pub(in crate::service) fn new(base: &'a dyn Base, range: KeyRange, order: Order) -> Self {
        Self { base, order, page: Vec::new().into_iter(), rest: range, limit: 0 }
    }

    pub(in crate::service) fn next(&mut self, first_page_entries: usize) -> Result<Option<Entry>, StoreError> {
        if self.page.len() == 0 && !self.rest.is_empty() {
            let limit = self.limit.max(first_page_entries);
            let page = self.base.range(&self.rest, self.order, limit).map_err(StoreError::Host)?;
            if let Some((last, _)) = page.last() {
                self.rest = self.rest.after(last, self.order);
            }
            self.page = page.into_iter();
            self.limit = MAX_PAGE_ENTRIES.min(2 * limit);
        }
        Ok(self.page.next())
    }

    fn skip_to(&mut self, rest: &KeyRange) {
        while self.page.as_slice().first().is_some_and(|(key, _)| !rest.contains(key)) {
            self.page.next();
        }
        if self.page.len() == 0 {
            self.rest = rest.clone();
            self.limit = 0;
        }
    }
}
