//! Tracks how much of each batch is still needed. The *live* bytes are the entries in the logs and, for each peer, the
//! latest record that holds its whole state. The writer keeps this in memory, and opening the store rebuilds it.

use std::collections::{BTreeMap, VecDeque};

use super::format::Location;
use crate::types::Incarnation;

/// The size of a batch and its live bytes. There may be millions of batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct BatchUsage {
    size: u32,
    live: u32,
}

/// The total size and live bytes of several batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TotalUsage {
    size: u64,
    live: u64,
}

/// The usage of all batches.
///
/// Invariants:
/// - The numbers of the batches have no gaps, since a purge takes the oldest.
/// - A batch has between zero and `size` live bytes, and is purged only when it has none.
/// - `total` is the sum over all batches.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct SpaceUsage {
    first: u64,
    batches: VecDeque<BatchUsage>,
    /// The batch that holds the latest whole state of each peer, and the size of that record.
    headers: BTreeMap<Incarnation, (u64, u32)>,
    total: TotalUsage,
}

/// When a purge is considered, and how much work a single purge may do.
#[derive(Clone, Copy, Debug)]
pub struct PurgeLimits {
    /// A purge is considered after this many batches. The WAL is flushed to the database at the same time.
    pub every_batches: u64,
    /// A purge is also considered after this many bytes. This must not exceed what one purge can move, or purges would
    /// fall behind writes. A larger value would need a larger WAL and would not speed up writes.
    pub every_bytes: u64,
    /// Maximum size of the entries and states that one purge moves, in bytes. A single batch can exceed it.
    pub max_moved_bytes: u64,
    /// Maximum number of batches that one purge deletes.
    pub max_batches: usize,
    /// Maximum size of the batches that one purge deletes, in bytes. The database reads what it deletes, and writes
    /// wait meanwhile. Several times [`PurgeLimits::every_bytes`], so that a backlog of dead batches clears quickly. A
    /// single batch can exceed it.
    pub max_deleted_bytes: u64,
}

impl Default for PurgeLimits {
    fn default() -> Self {
        Self {
            every_batches: 256,
            every_bytes: 1 << 20,
            max_moved_bytes: 1 << 20,
            max_batches: 1024,
            max_deleted_bytes: 4 << 20,
        }
    }
}

impl SpaceUsage {
    /// Starts with batch number `first`.
    pub(in crate::store) fn new(first: u64) -> Self {
        Self { first, ..Self::default() }
    }

    /// The number of the next batch.
    pub(in crate::store) fn next_seq(&self) -> u64 {
        self.first + self.batches.len() as u64
    }

    pub(in crate::store) fn add_batch(&mut self, size: u32) {
        self.batches.push_back(BatchUsage { size, live: 0 });
        self.total.size += u64::from(size);
    }

    pub(super) fn add_entry(&mut self, at: Location) {
        self.add_live(at.seq, at.size_bytes);
    }

    pub(super) fn remove_entry(&mut self, at: Location) {
        self.remove_live(at.seq, at.size_bytes);
    }

    /// Records that batch `seq` now holds the peer's whole state.
    pub(super) fn set_header(&mut self, peer: Incarnation, seq: u64, size: u32) {
        self.remove_header(peer);
        self.headers.insert(peer, (seq, size));
        self.add_live(seq, size);
    }

    pub(super) fn remove_header(&mut self, peer: Incarnation) {
        if let Some((seq, size)) = self.headers.remove(&peer) {
            self.remove_live(seq, size);
        }
    }

    /// Whether batch `seq` holds the peer's whole state.
    pub(in crate::store) fn has_header(&self, peer: Incarnation, seq: u64) -> bool {
        self.headers.get(&peer).is_some_and(|(at, _)| *at == seq)
    }

    /// The oldest batches that are worth deleting now: the number of the last one, and the live bytes in all of them.
    ///
    /// A purge must free more bytes than it moves, either in the chosen batches or in the whole log. So moving costs at
    /// most as much as was written, and the log stays within about three times its live bytes. The second condition
    /// lets a purge get past a long stretch of live batches.
    pub(in crate::store) fn purgeable(&self, limits: PurgeLimits) -> Option<(u64, u64)> {
        let mut sum = TotalUsage::default();
        let mut best = (0, None);
        let mut longest = None;
        for (batch, seq) in self.batches.iter().zip(self.first..).take(limits.max_batches) {
            sum = TotalUsage { size: sum.size + u64::from(batch.size), live: sum.live + u64::from(batch.live) };
            let moves_too_much = batch.live > 0 && sum.live > limits.max_moved_bytes;
            if (moves_too_much || sum.size > limits.max_deleted_bytes) && longest.is_some() {
                break;
            }

            longest = Some((seq, sum.live));
            let freed = sum.size.saturating_sub(2 * sum.live);
            if freed > best.0 {
                best = (freed, longest);
            }
        }

        let mostly_dead = self.total.size > 2 * self.total.live;
        best.1.or(longest.filter(|_| mostly_dead))
    }

    /// The batches up to `through` that have live bytes.
    pub(in crate::store) fn live_batches(&self, through: u64) -> impl Iterator<Item = u64> + '_ {
        let batches = self.batches.iter().zip(self.first..=through);
        batches.filter(|(batch, _)| batch.live > 0).map(|(_, seq)| seq)
    }

    /// The size of all batches in bytes, and how many of these bytes are not needed.
    pub(in crate::store) fn size_and_dead_bytes(&self) -> (u64, u64) {
        (self.total.size, self.total.size - self.total.live)
    }

    /// Whether any batch up to `through` is left.
    pub(in crate::store) fn has_any(&self, through: u64) -> bool {
        self.first <= through && !self.batches.is_empty()
    }

    /// Removes the batches up to `through`, and returns their size in bytes.
    pub(in crate::store) fn purge(&mut self, through: u64) -> u64 {
        let before_bytes = self.total.size;
        while self.first <= through {
            let Some(batch) = self.batches.pop_front() else { break };
            assert_eq!(batch.live, 0, "batch {} is purged with live data in it", self.first);
            self.total.size -= u64::from(batch.size);
            self.first += 1;
        }
        debug_assert!(self.total.live <= self.total.size, "the remaining batches hold all live bytes");
        before_bytes - self.total.size
    }

    fn add_live(&mut self, seq: u64, size: u32) {
        let batch = self.batch_mut(seq);
        assert!(size <= batch.size - batch.live, "the live bytes of a batch fit in it");
        batch.live += size;
        self.total.live += u64::from(size);
    }

    fn remove_live(&mut self, seq: u64, size: u32) {
        let batch = self.batch_mut(seq);
        assert!(size <= batch.live, "only live bytes are released");
        batch.live -= size;
        self.total.live -= u64::from(size);
    }

    fn batch_mut(&mut self, seq: u64) -> &mut BatchUsage {
        let slot = seq.checked_sub(self.first).and_then(|slot| self.batches.get_mut(slot as usize));
        slot.expect("every live byte is in a known batch")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seq: u64, size_bytes: u32) -> Location {
        Location { seq, offset: 0, size_bytes }
    }

    fn space_usage(batches: &[(u32, u32)]) -> SpaceUsage {
        let mut space_usage = SpaceUsage::new(5);
        for (size, live) in batches {
            space_usage.add_batch(*size);
            space_usage.add_entry(at(space_usage.next_seq() - 1, *live));
        }
        space_usage
    }

    #[test]
    fn the_prefix_that_frees_most_is_purged() {
        // The live batches at the end are not moved along with the dead ones.
        assert_eq!(
            space_usage(&[(100, 20), (100, 0), (100, 90), (100, 100)]).purgeable(PurgeLimits::default()),
            Some((6, 20))
        );
        assert_eq!(space_usage(&[(100, 60), (100, 60)]).purgeable(PurgeLimits::default()), None);
        assert_eq!(space_usage(&[]).purgeable(PurgeLimits::default()), None);
    }

    #[test]
    fn a_long_live_stretch_is_moved_once_most_of_the_log_behind_it_is_dead() {
        let size = PurgeLimits::default().max_moved_bytes as u32 + 1;
        let whole = u64::from(size);
        assert_eq!(space_usage(&[(size, size), (size / 2, 0)]).purgeable(PurgeLimits::default()), None);
        assert_eq!(
            space_usage(&[(size, size), (size / 2, 0), (size, 0)]).purgeable(PurgeLimits::default()),
            Some((7, whole))
        );
        // The first batch alone exceeds the bound and is taken; a second live one is not.
        assert_eq!(
            space_usage(&[(size, size), (size, size), (5 * size, 0)]).purgeable(PurgeLimits::default()),
            Some((5, whole))
        );
    }

    #[test]
    fn dead_batches_are_deleted_a_few_bytes_at_a_time() {
        let limits = PurgeLimits::default();
        let quarter = (limits.max_deleted_bytes / 4) as u32;
        assert_eq!(space_usage(&[(quarter, 0); 10]).purgeable(limits), Some((8, 0)));
        assert_eq!(space_usage(&[(9 * quarter, 0), (1, 0)]).purgeable(limits), Some((5, 0)));
    }

    #[test]
    #[should_panic(expected = "with live data")]
    fn live_data_is_never_purged() {
        space_usage(&[(100, 1)]).purge(5);
    }

    #[test]
    #[should_panic(expected = "only live bytes")]
    fn an_entry_is_released_once() {
        let mut space_usage = space_usage(&[(100, 10)]);
        space_usage.remove_entry(at(5, 10));
        space_usage.remove_entry(at(5, 10));
    }

    #[test]
    fn a_state_counts_once_wherever_it_goes() {
        let mut space_usage = space_usage(&[(100, 10), (100, 0)]);
        space_usage.set_header(Incarnation(1), 5, 30);
        assert!(space_usage.has_header(Incarnation(1), 5));
        assert_eq!(space_usage.live_batches(6).collect::<Vec<_>>(), [5]);
        space_usage.set_header(Incarnation(1), 6, 30);
        space_usage.remove_entry(at(5, 10));
        assert_eq!(space_usage.live_batches(6).collect::<Vec<_>>(), [6]);
        space_usage.purge(5);
        space_usage.remove_header(Incarnation(1));
        assert_eq!(space_usage.total, TotalUsage { size: 100, live: 0 });
    }
}
