//! The newest entries of the log in memory, so that replicating and applying rarely read the disk.

use std::collections::VecDeque;

use crate::raft::Entry;
use crate::types::Index;

/// The last entries of the log, without gaps.
#[derive(Clone, Debug, Default)]
pub(super) struct Cache {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Cache {
    /// The index of the first entry held, if any.
    pub(super) fn first(&self) -> Option<Index> {
        self.entries.front().map(|entry| entry.index)
    }

    /// Appends the entry that follows the last one.
    pub(super) fn push(&mut self, entry: Entry) {
        debug_assert!(self.entries.back().is_none_or(|last| last.index.next() == entry.index), "the cache has no gaps");
        self.bytes += entry.size_bytes();
        self.entries.push_back(entry);
    }

    /// Removes the entry at `from` and all later ones.
    pub(super) fn truncate_from(&mut self, from: Index) {
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index >= from) {
            self.bytes -= entry.size_bytes();
        }
    }

    /// Removes the entries up to `through`.
    pub(super) fn discard_through(&mut self, through: Index) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= through) {
            self.bytes -= entry.size_bytes();
        }
    }

    /// Evicts the oldest entries up to `stable` until the rest fits `max_bytes`. Entries that are not durable yet stay.
    pub(super) fn shrink(&mut self, max_bytes: usize, stable: Index) {
        while self.bytes > max_bytes {
            let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= stable) else { return };
            self.bytes -= entry.size_bytes();
        }
    }

    /// Returns the entries `from..=to`, limited to `max_bytes` but always including the first. Returns `None` if `from`
    /// is older than the first cached entry.
    pub(super) fn range(&self, from: Index, to: Index, max_bytes: usize) -> Option<Vec<Entry>> {
        let skip = usize::try_from(from.0.checked_sub(self.first()?.0)?).ok()?;
        let wanted = self.entries.iter().skip(skip).take_while(|entry| entry.index <= to);
        // Counting first lets the vector be allocated once at its final size.
        let count = within(wanted, max_bytes).count();
        Some(self.entries.iter().skip(skip).take(count).cloned().collect())
    }
}

/// Returns the longest prefix of `entries` that fits in `max_bytes`. The first entry is always included.
pub(super) fn within<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    max_bytes: usize,
) -> impl Iterator<Item = &'a Entry> {
    let mut bytes = 0;
    entries.take_while(move |entry| {
        let is_first = bytes == 0;
        bytes += entry.size_bytes();
        is_first || bytes <= max_bytes
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::raft::Payload;
    use crate::types::Term;

    fn entry(index: u64) -> Entry {
        let data = Bytes::from(vec![0; index as usize]);
        Entry { term: Term(1), index: Index(index), time_ms: 0, payload: Payload::Data(data) }
    }

    fn held(cache: &Cache) -> Vec<u64> {
        assert_eq!(cache.bytes, cache.entries.iter().map(Entry::size_bytes).sum::<usize>(), "bytes match the entries");
        cache.entries.iter().map(|entry| entry.index.0).collect()
    }

    #[test]
    fn byte_count_stays_correct_after_every_kind_of_removal() {
        let mut cache = Cache::default();
        (1..=9).for_each(|index| cache.push(entry(index)));
        assert_eq!(held(&cache), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
        cache.discard_through(Index(2));
        assert_eq!(held(&cache), [3, 4, 5, 6, 7, 8, 9]);
        cache.truncate_from(Index(9));
        assert_eq!(held(&cache), [3, 4, 5, 6, 7, 8]);
        let fits = entry(7).size_bytes() + entry(8).size_bytes();
        cache.shrink(fits, Index(5));
        assert_eq!(held(&cache), [6, 7, 8], "entry 6 is not durable yet");
        cache.shrink(fits, Index(8));
        assert_eq!(held(&cache), [7, 8], "the rest fits");
        assert_eq!(cache.first(), Some(Index(7)));
    }

    #[test]
    fn a_range_starts_at_its_first_index_or_is_none() {
        let mut cache = Cache::default();
        assert_eq!(cache.range(Index(1), Index(1), usize::MAX), None);
        (4..=8).for_each(|index| cache.push(entry(index)));
        let indexes = |from, to, max_bytes| {
            let range = cache.range(Index(from), Index(to), max_bytes)?;
            Some(range.iter().map(|entry| entry.index.0).collect::<Vec<_>>())
        };
        assert_eq!(indexes(3, 8, usize::MAX), None);
        assert_eq!(indexes(4, 6, usize::MAX), Some(vec![4, 5, 6]));
        let two = entry(5).size_bytes() + entry(6).size_bytes();
        assert_eq!(indexes(5, 8, two), Some(vec![5, 6]));
        assert_eq!(indexes(5, 8, two - 1), Some(vec![5]));
        assert_eq!(indexes(5, 8, 1), Some(vec![5]), "at least one");
        assert_eq!(indexes(9, 9, 1), Some(Vec::new()));
    }
}
