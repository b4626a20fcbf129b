//! Counts the messages and bytes in flight, so that they can be bounded: appends to a follower, uncommitted proposals,
//! entries given to the machine.

use std::collections::VecDeque;

use crate::types::Index;

/// Batches in flight: the last index and the bytes of each, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Inflights {
    batches: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflights {
    pub(super) fn add(&mut self, last: Index, bytes: usize) {
        debug_assert!(self.batches.back().is_none_or(|(before, _)| *before <= last), "batches are in log order");
        self.batches.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Removes the batches that end at or before `index`.
    pub(super) fn release_through(&mut self, index: Index) {
        while let Some((_, bytes)) = self.batches.pop_front_if(|(last, _)| *last <= index) {
            self.bytes -= bytes;
        }
    }

    pub(super) fn count(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inflights_count_messages_and_bytes_until_released() {
        let mut inflights = Inflights::default();
        (1..=3).for_each(|index| inflights.add(Index(index * 10), 5));
        inflights.release_through(Index(19));
        assert_eq!((inflights.count(), inflights.bytes()), (2, 10));
        inflights.release_through(Index(30));
        assert_eq!((inflights.count(), inflights.bytes()), (0, 0));
    }
}
