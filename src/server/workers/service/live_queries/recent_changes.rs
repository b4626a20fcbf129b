//! The changes that running queries might have missed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use crate::machine::{Key, ReadSet};
use crate::types::Index;

/// Maximum size of the changed keys that are remembered, in bytes. Beyond it, running queries run once more.
const MAX_RECENT_BYTES: usize = 8 << 20;

/// The overhead of a key, in bytes.
const KEY_BYTES: usize = 64;

/// The keys that have changed since the oldest running query began.
#[derive(Default)]
pub(super) struct RecentChanges {
    /// The number of runs in progress, by the index of their views.
    runs: BTreeMap<Index, usize>,
    /// The last change of each key.
    changes: BTreeMap<Key, Index>,
    bytes: usize,
    /// Changes up to this entry might have been discarded.
    complete_after: Index,
}

impl RecentChanges {
    /// Remembers changes for a run on the state after this entry, until it [ends](Self::end_run).
    pub(super) fn begin_run(&mut self, index: Index) {
        *self.runs.entry(index).or_default() += 1;
    }

    pub(super) fn end_run(&mut self, index: Index) {
        if let Entry::Occupied(mut runs) = self.runs.entry(index) {
            *runs.get_mut() -= 1;
            if *runs.get() == 0 {
                runs.remove();
            }
        }
        if self.runs.is_empty() {
            *self = Self::default();
        }
    }

    pub(super) fn add(&mut self, index: Index, keys: &[Key]) {
        let Some((&oldest, _)) = self.runs.first_key_value() else { return };
        for key in keys {
            if self.changes.insert(key.clone(), index).is_none() {
                self.bytes += KEY_BYTES + key.len();
            }
        }
        if self.bytes > MAX_RECENT_BYTES {
            self.changes.retain(|_, changed| *changed > oldest);
            self.bytes = self.changes.keys().map(|key| KEY_BYTES + key.len()).sum();
            // Freeing less than half would mean another pass after a few more changes.
            if self.bytes > MAX_RECENT_BYTES / 2 {
                *self = Self { runs: std::mem::take(&mut self.runs), complete_after: index, ..Self::default() };
            }
        }
    }

    /// Whether any of these reads might have changed after entry `after`. No range may be empty.
    pub(super) fn may_affect(&self, reads: &ReadSet, after: Index) -> bool {
        let of_keys = reads.keys.iter().filter_map(|key| self.changes.get(key));
        let of_ranges = reads.ranges.iter().flat_map(|(start, end)| {
            let end = end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            self.changes.range::<Key, _>((Bound::Included(start), end)).map(|(_, changed)| changed)
        });
        after < self.complete_after || of_keys.chain(of_ranges).any(|changed| *changed > after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys that take up this share of the limit.
    fn keys(name: u8, percent: usize) -> Vec<Key> {
        let count = MAX_RECENT_BYTES * percent / 100 / (KEY_BYTES + 1024);
        (0..count).map(|number| [&[name; 1016][..], &number.to_be_bytes()].concat().into()).collect()
    }

    fn range(start: u8) -> ReadSet {
        ReadSet { ranges: vec![(vec![start].into(), Some(vec![start + 1].into()))], ..ReadSet::default() }
    }

    #[test]
    fn a_run_is_affected_by_later_changes_to_what_it_has_read() {
        let mut recent = RecentChanges::default();
        recent.begin_run(Index(4));
        recent.add(Index(5), &[Key::from_static(&[1, 1])]);
        let key = |key: &'static [u8]| ReadSet { keys: [Key::from_static(key)].into(), ..ReadSet::default() };
        let reads = [key(&[1, 1]), range(1), key(&[1]), range(0), range(2)];
        assert_eq!(reads.each_ref().map(|reads| recent.may_affect(reads, Index(4))), [true, true, false, false, false]);
        assert!(!reads.iter().any(|reads| recent.may_affect(reads, Index(5))));
        recent.end_run(Index(4));
        recent.add(Index(6), &[Key::from_static(&[1, 1])]);
        assert!(recent.changes.is_empty(), "nothing runs");
    }

    #[test]
    fn changes_before_the_oldest_run_make_room_and_only_then_is_every_run_affected() {
        let mut recent = RecentChanges::default();
        recent.begin_run(Index(4));
        recent.add(Index(5), &keys(1, 90));
        recent.begin_run(Index(5));
        recent.end_run(Index(4));
        recent.add(Index(6), &keys(2, 20));
        assert!(recent.may_affect(&range(2), Index(5)) && !recent.may_affect(&range(9), Index(5)));
        recent.add(Index(7), &keys(3, 90));
        assert!(recent.may_affect(&range(9), Index(6)) && !recent.may_affect(&range(9), Index(7)));
    }
}
