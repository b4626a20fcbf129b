//! A queue for reads and checks that need a current index: each waits first for the index, then until the machine has
//! applied it.

use std::collections::BTreeMap;

use crate::raft::{Raft, ReadId, ReadReady};
use crate::types::Index;

/// Items that must not be answered from stale state (ReadIndex, thesis section 6.4).
///
/// - An item is in `new` until a read index is requested for it, in `asked` until that is known, and in `confirmed`
///   until it is taken out. One request serves all items that were new at that time, and no later ones.
/// - A lost request is retried under a new ID. Raft reports each request as answered or as lost.
pub(super) struct ReadIndexQueue<T> {
    new: Vec<T>,
    asked: BTreeMap<ReadId, Vec<T>>,
    confirmed: BTreeMap<Index, Vec<T>>,
    /// The number of items in `asked` and `confirmed`.
    waiting: usize,
}

/// Items that were removed before they could be answered.
pub(super) struct Extracted<T> {
    /// Items without a known index.
    pub(super) unconfirmed: Vec<T>,
    /// Items whose index the machine has not reached.
    pub(super) confirmed: Vec<T>,
}

impl<T> Default for ReadIndexQueue<T> {
    fn default() -> Self {
        Self { new: Vec::new(), asked: BTreeMap::new(), confirmed: BTreeMap::new(), waiting: 0 }
    }
}

impl<T> ReadIndexQueue<T> {
    pub(super) fn len(&self) -> usize {
        self.new.len() + self.waiting
    }

    /// Whether an index is wanted, or was requested and is not known yet.
    pub(super) fn awaits_index(&self) -> bool {
        !self.new.is_empty() || !self.asked.is_empty()
    }

    pub(super) fn add(&mut self, item: T) {
        self.new.push(item);
    }

    /// Requests a current index for all new items. Without a leader they continue to wait.
    pub(super) fn ask(&mut self, raft: &mut Raft) -> Option<ReadId> {
        if self.new.is_empty() {
            return None;
        }
        let id = raft.read_index().ok()?;
        let items = std::mem::take(&mut self.new);
        self.waiting += items.len();
        let replaced = self.asked.insert(id, items);
        assert!(replaced.is_none(), "a read ID is used once");
        Some(id)
    }

    /// The items that wait for this request.
    pub(super) fn asked(&self, id: ReadId) -> &[T] {
        self.asked.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Removes and returns up to `max` matching items that are waiting for the request `id`.
    pub(super) fn take_asked(&mut self, id: ReadId, max: usize, is_wanted: impl Fn(&T) -> bool) -> Vec<T> {
        let Some(items) = self.asked.get_mut(&id) else { return Vec::new() };
        let taken: Vec<_> = items.extract_if(.., |item| is_wanted(item)).take(max).collect();
        self.waiting -= taken.len();
        taken
    }

    /// Requeues the items of lost requests.
    pub(super) fn lost(&mut self, ids: &[ReadId]) {
        for id in ids {
            if let Some(items) = self.asked.remove(id) {
                self.waiting -= items.len();
                self.new.extend(items);
            }
        }
    }

    /// Records the indexes of confirmed requests.
    pub(super) fn confirmed(&mut self, reads: &[ReadReady]) {
        for read in reads {
            if let Some(items) = self.asked.remove(&read.id) {
                self.confirmed.entry(read.index).or_default().extend(items);
            }
        }
    }

    /// The highest index required by any item that a machine at `applied` can answer.
    pub(super) fn last_confirmed(&self, applied: Index) -> Index {
        self.confirmed.range(..=applied).next_back().map_or(Index::ZERO, |(index, _)| *index)
    }

    /// Removes and returns the items that a machine at `applied` can answer.
    pub(super) fn take(&mut self, applied: Index) -> Vec<T> {
        let mut items = Vec::new();
        while let Some(first) = self.confirmed.first_entry().filter(|first| *first.key() <= applied) {
            items.extend(first.remove());
        }
        self.waiting -= items.len();
        items
    }

    /// Removes the items that match, in whatever state they are.
    pub(super) fn extract(&mut self, mut is_wanted: impl FnMut(&T) -> bool) -> Extracted<T> {
        debug_assert_eq!(
            self.waiting,
            self.asked.values().chain(self.confirmed.values()).map(Vec::len).sum::<usize>(),
            "every waiting item is counted"
        );

        let mut unconfirmed = Vec::new();
        for items in self.asked.values_mut() {
            unconfirmed.extend(items.extract_if(.., |item| is_wanted(item)));
        }
        let mut confirmed = Vec::new();
        for items in self.confirmed.values_mut() {
            confirmed.extend(items.extract_if(.., |item| is_wanted(item)));
        }
        // Otherwise a machine that makes no progress would collect an index for each commit.
        self.confirmed.retain(|_, items| !items.is_empty());
        self.waiting -= unconfirmed.len() + confirmed.len();
        unconfirmed.extend(self.new.extract_if(.., |item| is_wanted(item)));
        Extracted { unconfirmed, confirmed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracting_items_leaves_no_empty_index() {
        let mut items = ReadIndexQueue::default();
        for number in 1..=5 {
            let id = ReadId(number);
            items.waiting += 1;
            items.asked.insert(id, vec![number]);
            items.confirmed(&[ReadReady { id, index: Index(number) }]);
        }
        assert_eq!(items.extract(|number| *number <= 3).confirmed, [1, 2, 3]);
        assert_eq!((items.len(), items.confirmed.len()), (2, 2));
        assert_eq!(items.take(Index(4)), [4]);
        assert_eq!(items.len(), 1);
    }

    #[test]
    fn lost_requests_are_retried_and_items_are_extracted_in_any_state() {
        let mut items = ReadIndexQueue::default();
        items.asked.insert(ReadId(1), vec![1, 2]);
        items.waiting = 2;
        items.lost(&[ReadId(1), ReadId(9)]);
        assert_eq!((items.new.len(), items.waiting), (2, 0));
        items.asked.insert(ReadId(2), vec![3]);
        items.waiting = 1;
        assert_eq!(items.extract(|number| *number != 2).unconfirmed, [3, 1]);
        assert_eq!(items.len(), 1);
    }
}
