//! The set of operations that the search has placed.

use std::collections::BTreeSet;

/// A set of operation numbers: all that are less than `all_below`, plus `others`.
///
/// The search caches a copy for each state that it visits. With one bit per operation, that would take gigabytes for a
/// history of tens of thousands of operations. But the set is always a prefix of the operations that returned, plus a
/// few that overlap with them or never returned.
#[derive(Default)]
pub struct Done {
    all_below: usize,
    others: BTreeSet<usize>,
}

/// A compact copy of a [`Done`]. Equal sets have equal keys.
pub type DoneKey = (usize, Box<[usize]>);

impl Done {
    pub fn insert(&mut self, number: usize) {
        self.others.insert(number);
        while self.others.remove(&self.all_below) {
            self.all_below += 1;
        }
    }

    pub fn remove(&mut self, number: usize) {
        if number < self.all_below {
            self.others.extend(number + 1..self.all_below);
            self.all_below = number;
        } else {
            self.others.remove(&number);
        }
    }

    pub fn key(&self) -> DoneKey {
        (self.all_below, self.others.iter().copied().collect())
    }
}
