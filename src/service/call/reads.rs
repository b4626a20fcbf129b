//! Builds the read set of a query.

use std::collections::BTreeSet;

use crate::component::{Key, ReadSet};
use crate::service::limits::MAX_READS;

type Range = (Key, Option<Key>);

/// Adds a key.
pub(in crate::service) fn add_key(reads: &mut ReadSet, key: Key) {
    reads.keys.insert(key);
    limit(reads);
}

/// Adds a range. Consecutive pages are merged into one range.
pub(in crate::service) fn add_range(reads: &mut ReadSet, range: Range) {
    let joined = reads.ranges.last().and_then(|last| join(last, &range));
    match (joined, reads.ranges.last_mut()) {
        (Some(joined), Some(last)) => *last = joined,
        _ => reads.ranges.push(range),
    }
    limit(reads);
}

/// If the set is too large, halves it by merging neighbouring keys and ranges. The result can cover keys that were not
/// read, but always covers those that were.
fn limit(reads: &mut ReadSet) {
    if reads.keys.len() + reads.ranges.len() <= MAX_READS {
        return;
    }
    let single = |key: Key| (key.clone(), Some(after(&key)));
    let mut ranges: Vec<Range> = std::mem::take(&mut reads.keys).into_iter().map(single).collect();
    ranges.append(&mut reads.ranges);
    ranges.sort_by(|(start, _), (other, _)| start.cmp(other));
    let size = ranges.len().div_ceil(MAX_READS / 2);
    for group in ranges.chunks(size) {
        let end = group.iter().map(|(_, end)| end.as_ref()).reduce(|end, other| Some(end?.max(other?))).flatten();
        reads.ranges.push((group[0].0.clone(), end.cloned()));
    }
    reads.keys = BTreeSet::new();
    debug_assert!(reads.ranges.len() <= MAX_READS / 2, "the set is halved");
}

/// Returns the union of two ranges that overlap or touch.
fn join((start, end): &Range, (other_start, other_end): &Range) -> Option<Range> {
    let reaches = |end: &Option<Key>, start: &Key| end.as_ref().is_none_or(|end| start <= end);
    if !reaches(end, other_start) || !reaches(other_end, start) {
        return None;
    }
    let end = end.as_ref().zip(other_end.as_ref()).map(|(end, other)| end.max(other).clone());
    Some((start.min(other_start).clone(), end))
}

/// The immediate successor of a key.
pub(in crate::service) fn after(key: &[u8]) -> Key {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u32) -> Key {
        Key::copy_from_slice(&number.to_be_bytes())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20))]

        #[test]
        fn a_read_is_never_forgotten_and_the_set_stays_small(
            reads in prop::collection::vec((0u32..100_000, prop::option::of(0u32..50)), 1..2_500),
        ) {
            let mut set = ReadSet::default();
            for (start, length) in &reads {
                match length {
                    Some(length) => add_range(&mut set, (key(*start), Some(key(start + length)))),
                    None => add_key(&mut set, key(*start)),
                }
                prop_assert!(set.keys.len() + set.ranges.len() <= MAX_READS);
            }
            for (start, length) in reads {
                prop_assert!((start..start + length.unwrap_or(1)).all(|number| set.contains(&key(number))));
            }
        }
    }

    #[test]
    fn few_reads_are_remembered_exactly_and_pages_become_one_range() {
        let mut set = ReadSet::default();
        add_key(&mut set, key(7));
        add_range(&mut set, (key(10), Some(key(20))));
        add_range(&mut set, (key(20), Some(key(30))));
        add_range(&mut set, (key(40), None));
        assert_eq!(set.keys, BTreeSet::from([key(7)]));
        assert_eq!(set.ranges, [(key(10), Some(key(30))), (key(40), None)]);
    }
}
