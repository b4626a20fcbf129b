//! An index of where one peer's entries are in the log. A 1 GB log can hold ten million entries, so all but the newest
//! locations are packed.
//!
//! Consecutive entries are usually adjacent in a batch, or at the same offset of the next batch, and have similar
//! sizes. A block of locations therefore stores only the differences from that prediction. An entry takes two bytes if
//! the prediction holds and five or six if it does not, instead of the 16 bytes of a [`Location`].

use std::collections::VecDeque;

use super::format::Location;
use crate::types::Index;

/// Number of entries in a packed block. On average, a lookup unpacks half a block.
const BLOCK_ENTRIES: usize = 128;

/// The locations of consecutive entries. New ones are appended at one end, and old ones are discarded at the other.
///
/// Invariants: the blocks and then the tail cover the entries after `base` without a gap, no block is empty, and `base`
/// never decreases.
#[derive(Debug, Default)]
pub(in crate::store) struct EntryLocations {
    /// The index just before the first entry.
    base: Index,
    blocks: VecDeque<Block>,
    /// The newest entries, fewer than a block.
    tail: Vec<Location>,
}

impl EntryLocations {
    /// An empty log whose next entry follows `base`.
    pub(in crate::store) fn new(base: Index) -> Self {
        Self { base, ..Self::default() }
    }

    /// The index of the first entry, or of the next one if the log is empty.
    pub(in crate::store) fn first(&self) -> Index {
        self.base.next()
    }

    /// The index of the last entry, or the one before `first` if the log is empty.
    pub(in crate::store) fn last(&self) -> Index {
        Index(self.packed_last().0 + self.tail.len() as u64)
    }

    /// Yields the location of each entry from `from` to `to`, or `None` for an entry that is not in the log. Each block
    /// is unpacked once.
    pub(in crate::store) fn each(&self, from: Index, to: Index) -> impl Iterator<Item = Option<Location>> + '_ {
        let mut locations = self.from(from.max(self.first()));
        (from.0..=to.0).map(move |index| if index > self.base.0 { locations.next() } else { None })
    }

    /// The locations of entries `from` to `to`, or to the last entry if that comes first; at most `limit`.
    pub(in crate::store) fn range(&self, from: Index, to: Index, limit: usize) -> Vec<Location> {
        if from <= self.base {
            return Vec::new();
        }
        let wanted = usize::try_from(to.0.saturating_sub(from.0)).unwrap_or(usize::MAX).saturating_add(1);
        self.from(from).take(wanted.min(limit)).collect()
    }

    pub(in crate::store) fn locations(&self) -> impl Iterator<Item = Location> + '_ {
        self.from(self.first())
    }

    /// Removes the entries up to `base`, and calls `on_removed` with the location of each. The next entry of the log
    /// then follows `base`.
    pub(in crate::store) fn discard_through(&mut self, base: Index, on_removed: impl FnMut(Location)) {
        assert!(base >= self.base, "the base of a log never decreases");

        let count = usize::try_from(base.0.saturating_sub(self.base.0)).unwrap_or(usize::MAX);
        self.locations().take(count).for_each(on_removed);

        if base > self.packed_last() {
            let from_tail = (base.0 - self.packed_last().0).min(self.tail.len() as u64);
            self.tail.drain(..from_tail as usize);
        }

        // Only the last of these blocks can reach beyond the base. Its rest is packed again.
        while let Some(block) = self.blocks.pop_front_if(|block| block.first <= base) {
            if block.last() > base {
                let kept: Vec<Location> = block.from(base.next()).collect();
                self.blocks.push_front(Block::pack(base.next(), &kept));
                break;
            }
        }
        self.base = base;
    }

    /// Removes the entries from `from` on, and calls `on_removed` with the location of each.
    pub(in crate::store) fn truncate_from(&mut self, from: Index, on_removed: impl FnMut(Location)) {
        let from = from.max(self.first());
        self.from(from).for_each(on_removed);

        let kept = from.0.saturating_sub(self.packed_last().0 + 1);
        self.tail.truncate(usize::try_from(kept).unwrap_or(usize::MAX));

        // What remains of a block that is cut becomes the tail.
        while let Some(block) = self.blocks.pop_back_if(|block| block.last() >= from) {
            if block.first < from {
                self.tail = block.from(block.first).take((from.0 - block.first.0) as usize).collect();
            }
        }
    }

    pub(in crate::store) fn append(&mut self, locations: &[Location]) {
        self.tail.extend(locations);
        let whole = self.tail.len() - self.tail.len() % BLOCK_ENTRIES;
        let mut first = self.packed_last().next();
        for block in self.tail[..whole].chunks(BLOCK_ENTRIES) {
            self.blocks.push_back(Block::pack(first, block));
            first = Index(first.0 + block.len() as u64);
        }
        self.tail.drain(..whole);
    }

    /// Appends another log, which must begin where this one ends.
    pub(in crate::store) fn join(&mut self, mut next: Self) {
        assert_eq!(self.last(), next.base, "logs are joined without a gap");
        if !self.tail.is_empty() {
            let first = self.packed_last().next();
            self.blocks.push_back(Block::pack(first, &self.tail));
        }
        self.blocks.append(&mut next.blocks);
        self.tail = next.tail;
    }

    /// Sets new locations of entries, which must be in the log, and calls `on_removed` with each old one.
    pub(super) fn relocate(&mut self, moved: &[(Index, Location)], mut on_removed: impl FnMut(Location)) {
        let packed_last = self.packed_last();
        let mut moved = moved.iter().peekable();
        while let Some((index, location)) = moved.next() {
            assert!(self.base < *index && *index <= self.last(), "only entries of the log are moved");
            if *index > packed_last {
                let slot = (index.0 - packed_last.0 - 1) as usize;
                on_removed(std::mem::replace(&mut self.tail[slot], *location));
                continue;
            }

            // Entries move in runs, so a block is unpacked once for all of its entries.
            let slot = self.block_of(*index);
            let block = &self.blocks[slot];
            let first = block.first;
            let last = block.last();
            let mut locations: Vec<Location> = block.from(first).collect();

            let mut replace = |(index, location): &(Index, Location)| {
                on_removed(std::mem::replace(&mut locations[(index.0 - first.0) as usize], *location));
            };
            replace(&(*index, *location));
            while let Some(next) = moved.next_if(|(index, _)| (first..=last).contains(index)) {
                replace(next);
            }
            self.blocks[slot] = Block::pack(first, &locations);
        }
    }

    /// The index of the last packed entry, or the base if none is packed.
    fn packed_last(&self) -> Index {
        self.blocks.back().map_or(self.base, Block::last)
    }

    /// The locations of the entries from `index` on, which must not be before the first.
    fn from(&self, index: Index) -> impl Iterator<Item = Location> + '_ {
        debug_assert!(index > self.base, "discarded entries are not read");
        let slot = self.block_of(index);
        let begun = self.blocks.get(slot).map(|block| block.from(index)).into_iter().flatten();
        let whole = self.blocks.iter().skip(slot + 1).flat_map(|block| block.from(block.first));
        let in_tail = usize::try_from(index.0.saturating_sub(self.packed_last().0 + 1)).unwrap_or(usize::MAX);
        begun.chain(whole).chain(self.tail.iter().skip(in_tail).copied())
    }

    /// The position of the first block that ends at `index` or later.
    fn block_of(&self, index: Index) -> usize {
        self.blocks.partition_point(|block| block.last() < index)
    }
}

/// The packed locations of some consecutive entries.
///
/// Each entry is stored as: the difference of its batch number from the previous entry's, with a bit that says whether
/// the size differs; the difference of its offset from the end of the previous entry, or from the start of that if it
/// is in another batch; and its size if that differs. Numbers are stored with seven bits per byte, lowest first.
#[derive(Debug)]
struct Block {
    first: Index,
    entries: u32,
    bytes: Box<[u8]>,
}

impl Block {
    fn pack(first: Index, locations: &[Location]) -> Self {
        assert!((1..=BLOCK_ENTRIES).contains(&locations.len()), "a block is neither empty nor overfull");

        let mut bytes = Vec::with_capacity(3 * locations.len());
        let mut last = START;
        for location in locations {
            let other_size = location.size_bytes != last.size_bytes;
            let batches = fold(location.seq.wrapping_sub(last.seq).cast_signed());
            put(&mut bytes, batches << 1 | u128::from(other_size));
            put(&mut bytes, fold(i64::from(location.offset) - expected_offset(last, location.seq)));
            if other_size {
                put(&mut bytes, location.size_bytes.into());
            }
            last = *location;
        }
        // Copy instead of shrinking in place, which would fragment the heap.
        Self { first, entries: locations.len() as u32, bytes: bytes.as_slice().into() }
    }

    fn last(&self) -> Index {
        Index(self.first.0 + u64::from(self.entries) - 1)
    }

    /// The locations of the entries from `index` on, which must not be before the first.
    fn from(&self, index: Index) -> impl Iterator<Item = Location> + '_ {
        let mut bytes = &*self.bytes;
        let mut last = START;
        let unpack = move |_| {
            let batches = take(&mut bytes);
            let seq = last.seq.wrapping_add_signed(unfold(batches >> 1));
            let offset = (expected_offset(last, seq) + unfold(take(&mut bytes))) as u32;
            let size_bytes = if batches & 1 == 1 { take(&mut bytes) as u32 } else { last.size_bytes };
            last = Location { seq, offset, size_bytes };
            last
        };
        let before = usize::try_from(index.0 - self.first.0).unwrap_or(usize::MAX);
        (0..self.entries).map(unpack).skip(before)
    }
}

/// The reference location for the first entry of a block.
const START: Location = Location { seq: 0, offset: 0, size_bytes: 0 };

fn expected_offset(last: Location, seq: u64) -> i64 {
    let skipped = if seq == last.seq { last.size_bytes } else { 0 };
    i64::from(last.offset) + i64::from(skipped)
}

/// Zigzag encoding: signed numbers near zero become small unsigned ones.
fn fold(number: i64) -> u128 {
    u128::from((number << 1 ^ number >> 63).cast_unsigned())
}

fn unfold(folded: u128) -> i64 {
    let folded = folded as u64;
    (folded >> 1).cast_signed() ^ -(folded & 1).cast_signed()
}

fn put(bytes: &mut Vec<u8>, mut number: u128) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn take(bytes: &mut &[u8]) -> u128 {
    let mut number = 0;
    for shift in (0..).step_by(7) {
        let (byte, rest) = bytes.split_first().expect("a block has all its entries");
        *bytes = rest;
        number |= u128::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            break;
        }
    }
    number
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    impl EntryLocations {
        fn get(&self, index: Index) -> Option<Location> {
            let from = Index(index.0.saturating_sub(3));
            self.each(from, index).last().flatten()
        }
    }

    fn at(seq: u64, size_bytes: u32) -> Location {
        Location { seq, offset: 0, size_bytes }
    }

    fn seqs(locations: &[Location]) -> Vec<u64> {
        locations.iter().map(|location| location.seq).collect()
    }

    fn discarded(log: &mut EntryLocations, base: u64) -> Vec<Location> {
        let mut gone = Vec::new();
        log.discard_through(Index(base), |location| gone.push(location));
        gone
    }

    fn truncated(log: &mut EntryLocations, from: u64) -> Vec<Location> {
        let mut gone = Vec::new();
        log.truncate_from(Index(from), |location| gone.push(location));
        gone
    }

    fn relocated(log: &mut EntryLocations, moved: &[(Index, Location)]) -> Vec<Location> {
        let mut gone = Vec::new();
        log.relocate(moved, |location| gone.push(location));
        gone
    }

    #[test]
    fn a_log_is_discarded_from_one_end_and_truncated_from_the_other() {
        let mut log = EntryLocations::default();
        log.append(&(1..=10).map(|seq| at(seq, 1)).collect::<Vec<_>>());
        assert_eq!(discarded(&mut log, 3).len(), 3);
        assert_eq!(seqs(&truncated(&mut log, 9)), [9, 10]);
        assert_eq!((log.first(), log.last()), (Index(4), Index(8)));
        assert_eq!((log.get(Index(3)), log.get(Index(4)), log.get(Index(9))), (None, Some(at(4, 1)), None));
        assert_eq!(log.range(Index(5), Index(u64::MAX), 2), [at(5, 1), at(6, 1)]);
        assert_eq!(log.range(Index(8), Index(8), 9), [at(8, 1)]);
        assert_eq!(log.range(Index(3), Index(8), 9), []);
        assert_eq!(relocated(&mut log, &[(Index(4), at(11, 1))]), [at(4, 1)]);
        assert_eq!(truncated(&mut log, 1).len(), 5);
        assert_eq!(discarded(&mut log, 20), []);
        assert_eq!((log.first(), log.last()), (Index(21), Index(20)));
    }

    #[test]
    #[should_panic(expected = "never decreases")]
    fn discarded_entries_never_return() {
        discarded(&mut EntryLocations::new(Index(5)), 4);
    }

    /// Generates realistic locations: runs within a batch, with an occasional older or much later batch.
    fn random_locations(rng: &mut ChaCha8Rng, count: usize) -> Vec<Location> {
        let mut seq = rng.random_range(0..1_000);
        let locate = |_| {
            seq = match rng.random_range(0..20) {
                0..10 => seq,
                10..18 => seq + 1,
                18 => rng.random_range(0..seq + 1),
                _ => rng.random(),
            };
            let size_bytes = if rng.random() { 170 } else { rng.random_range(0..=u32::MAX) };
            Location { seq, offset: rng.random_range(0..=u32::MAX), size_bytes }
        };
        (0..count).map(locate).collect()
    }

    /// Applies random changes to a log and to a plain list, whose first entry comes after `base`.
    #[test]
    fn a_packed_log_is_the_list_of_its_locations() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut log = EntryLocations::default();
        let mut list = Vec::new();
        let mut base = 0;

        for _ in 0..600 {
            let last = base + list.len() as u64;
            match rng.random_range(0..6) {
                0..3 => {
                    let count = rng.random_range(0..300);
                    let added = random_locations(&mut rng, count);
                    log.append(&added);
                    list.extend(added);
                }
                3 => {
                    let until = rng.random_range(base..=last.min(base + 400));
                    assert!(discarded(&mut log, until).into_iter().eq(list.drain(..(until - base) as usize)));
                    base = until;
                }
                4 => {
                    let from = rng.random_range(last.saturating_sub(300).max(base)..=last) + 1;
                    assert!(truncated(&mut log, from).into_iter().eq(list.drain((from - base - 1) as usize..)));
                }
                _ => {
                    let start = rng.random_range(0..=list.len());
                    let run = start..list.len().min(start + 200);
                    let targets = random_locations(&mut rng, run.len());
                    let index = |slot| Index(base + slot as u64 + 1);
                    let moved: Vec<_> = run.clone().map(index).zip(targets.iter().copied()).collect();
                    assert_eq!(relocated(&mut log, &moved), list[run.clone()]);
                    list[run].copy_from_slice(&targets);
                }
            }

            assert_eq!((log.first(), log.last()), (Index(base + 1), Index(base + list.len() as u64)));
            assert!(log.locations().eq(list.iter().copied()));
            let slot = rng.random_range(0..=list.len());
            assert_eq!(log.get(Index(base + 1 + slot as u64)), list.get(slot).copied());
            assert_eq!(
                log.range(Index(base + 1 + slot as u64), Index(u64::MAX), 150),
                list[slot..].iter().copied().take(150).collect::<Vec<_>>()
            );
        }
    }

    #[test]
    fn logs_are_joined_where_they_meet() {
        let mut rng = ChaCha8Rng::seed_from_u64(2);
        let list = random_locations(&mut rng, 1_000);
        for cut in [0, 1, 127, 128, 129, 500, 1_000] {
            let mut log = EntryLocations::new(Index(7));
            let mut next = EntryLocations::new(Index(7 + cut as u64));
            log.append(&list[..cut]);
            next.append(&list[cut..]);
            log.join(next);
            assert!(log.locations().eq(list.iter().copied()), "cut at {cut}");
            assert_eq!(log.get(Index(8 + 999)), Some(list[999]));
        }
    }

    #[test]
    fn entries_at_expected_locations_take_two_bytes() {
        let next_to_each_other = |slot: u32| Location { seq: 9, offset: 40 + slot * 170, size_bytes: 170 };
        let in_batch_after_batch = |slot: u32| Location { seq: u64::from(slot), offset: 9_000, size_bytes: 170 };
        for locate in [next_to_each_other as fn(u32) -> Location, in_batch_after_batch] {
            let block = Block::pack(Index(1), &(0..128).map(locate).collect::<Vec<_>>());
            assert!(block.bytes.len() <= 2 * 128 + 8, "{} bytes", block.bytes.len());
        }
    }
}
