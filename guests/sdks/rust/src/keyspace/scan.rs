//! Reads a range of the store from both ends, page by page.

use std::collections::VecDeque;
use std::ops::Bound;

use super::host::{self, Order, Page, Range};
use super::limits::MAX_KEY_BYTES;
use super::watch::{Target, Watch};
use super::{prefix_end, within};

/// Number of keys in the first page. It is small because most loops end early, and a live query watches everything it
/// reads.
const FIRST_PAGE: u32 = 16;

/// Maximum number of keys in a page.
const LARGEST_PAGE: u32 = 1024;

pub(crate) type Entry = (Vec<u8>, Vec<u8>);

/// Reads a page of the index with the given name, like `store::scan`.
pub(crate) type ReadIndex = fn(&str, &Range, Order, u32) -> Page;

/// An iterator over the keys and values in a range.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The part of the range that has not been fetched yet, if any.
    rest: Option<Range>,
    /// Entries fetched from the start of the range, in ascending order.
    front: VecDeque<Entry>,
    /// Entries fetched from the end of the range, in ascending order.
    back: VecDeque<Entry>,
    page: u32,
    /// A prefix of all keys in the range.
    prefix: Vec<u8>,
    /// The index of the host that is read in place of the store.
    index: Option<(&'static str, ReadIndex)>,
    /// What to watch once the first page is read.
    target: Option<Target>,
    watch: Option<Watch>,
}

impl Scan {
    pub(crate) fn new(range: Range) -> Self {
        Self {
            rest: non_empty(range),
            front: VecDeque::new(),
            back: VecDeque::new(),
            page: FIRST_PAGE,
            prefix: Vec::new(),
            index: None,
            target: None,
            watch: None,
        }
    }

    /// Scans the keys that start with `prefix` and lie between two bounds.
    pub(crate) fn within(prefix: Vec<u8>, start: Bound<Vec<u8>>, end: Bound<Vec<u8>>) -> Self {
        Self { prefix: prefix.clone(), ..Self::new(within(prefix, start, end)) }
    }

    /// Reads an index of the host in place of the store.
    pub(crate) fn of_index(self, name: &'static str, read: ReadIndex) -> Self {
        Self { index: Some((name, read)), ..self }
    }

    /// Follows the writes of the call, for scans that the service's own loops drive.
    pub(crate) fn watching(self, target: Target) -> Self {
        Self { target: Some(target), ..self }
    }

    /// Starts with a page of this many keys, for callers that know how many they need and do not write meanwhile.
    pub(crate) fn expecting(self, keys: u32) -> Self {
        Self { page: keys, target: None, ..self }
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// The size of the longest key that it can find. The host does not count the name of its index.
    pub(crate) fn max_key_bytes(&self) -> usize {
        MAX_KEY_BYTES + self.index.map_or(0, |(name, _)| name.len() + 1)
    }

    /// Drops `key` and the keys that come before it in this order, without reading them. The range never grows.
    pub(crate) fn skip_through(&mut self, key: Vec<u8>, order: Order) {
        let remains = |(own, _): &Entry| if order == Order::Ascending { *own > key } else { *own < key };
        self.front.retain(remains);
        self.back.retain(remains);
        self.rest = self.rest.take().and_then(|Range { start, end }| match order {
            Order::Ascending => non_empty(Range { start: start.max(prefix_end(key)?), end }),
            Order::Descending => non_empty(Range { start, end: end.filter(|end| *end < key).or(Some(key)) }),
        });
    }

    fn read(&mut self, order: Order) -> Vec<Entry> {
        let Some(mut range) = self.rest.take() else { return Vec::new() };
        // The host refuses longer ends, and no key sorts between one and its start.
        let max_bytes = self.max_key_bytes() + 1;
        range.end.iter_mut().chain([&mut range.start]).for_each(|key| key.truncate(max_bytes));
        let Some(range) = non_empty(range) else { return Vec::new() };
        let page = match self.index {
            Some((name, read)) => read(name, &range, order, self.page),
            None => host::scan(&range, order, self.page),
        };
        self.page = (self.page * 4).min(LARGEST_PAGE);
        self.rest = page.rest;

        // An only entry is yielded before the call can write.
        let has_more = page.entries.len() > 1 || self.rest.is_some();
        if let Some(target) = self.target.take().filter(|_| has_more) {
            self.watch = Some(Watch::new(target, range));
        }
        if let Some(watch) = &self.watch {
            watch.set_rest(self.rest.clone());
        }
        page.entries
    }

    #[inline]
    fn advance(&mut self, order: Order) -> Option<Entry> {
        while let Some(mut entry) = if order == Order::Ascending { self.pop_front() } else { self.pop_back() } {
            if self.watch.as_ref().is_none_or(|watch| watch.review(&mut entry, order)) {
                return Some(entry);
            }
        }
        self.watch = None;
        None
    }

    fn pop_front(&mut self) -> Option<Entry> {
        while self.front.is_empty() && self.rest.is_some() {
            self.front = self.read(Order::Ascending).into();
        }
        self.front.pop_front().or_else(|| self.back.pop_front())
    }

    fn pop_back(&mut self) -> Option<Entry> {
        while self.back.is_empty() && self.rest.is_some() {
            self.back = self.read(Order::Descending).into_iter().rev().collect();
        }
        self.back.pop_back().or_else(|| self.front.pop_back())
    }
}

/// A reversed range such as 5..3 is empty too.
fn non_empty(range: Range) -> Option<Range> {
    range.end.as_ref().is_none_or(|end| range.start < *end).then_some(range)
}

impl Iterator for Scan {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        self.advance(Order::Ascending)
    }
}

impl DoubleEndedIterator for Scan {
    fn next_back(&mut self) -> Option<Entry> {
        self.advance(Order::Descending)
    }
}
