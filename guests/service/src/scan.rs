//! Reads a range of the store from both ends, page by page.

use std::collections::VecDeque;

use crate::store::{self, Order, Range};

/// Number of keys in the first page. It is small because most loops end early, and a live query watches everything it
/// reads.
const FIRST_PAGE: u32 = 16;

/// Maximum number of keys in a page.
const LARGEST_PAGE: u32 = 1024;

type Entry = (Vec<u8>, Vec<u8>);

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
}

impl Scan {
    pub(crate) fn new(range: Range) -> Self {
        // A reversed range such as 5..3 is empty.
        let is_empty = range.end.as_ref().is_some_and(|end| *end <= range.start);
        Self { rest: (!is_empty).then_some(range), front: VecDeque::new(), back: VecDeque::new(), page: FIRST_PAGE }
    }

    /// Starts with a page of one key, for callers that need only the first or the last.
    pub(crate) fn single(self) -> Self {
        Self { page: 1, ..self }
    }

    fn read(&mut self, order: Order) -> Vec<Entry> {
        let Some(range) = self.rest.take() else { return Vec::new() };
        let page = store::scan(&range, order, self.page);
        self.page = (self.page * 4).min(LARGEST_PAGE);
        self.rest = page.rest;
        page.entries
    }
}

impl Iterator for Scan {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        while self.front.is_empty() && self.rest.is_some() {
            self.front = self.read(Order::Ascending).into();
        }
        self.front.pop_front().or_else(|| self.back.pop_front())
    }
}

impl DoubleEndedIterator for Scan {
    fn next_back(&mut self) -> Option<Entry> {
        while self.back.is_empty() && self.rest.is_some() {
            self.back = self.read(Order::Descending).into_iter().rev().collect();
        }
        self.back.pop_back().or_else(|| self.front.pop_back())
    }
}
