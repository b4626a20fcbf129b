//! Finds the subscriptions whose answers a change can affect.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::machine::{Key, ReadSet};

/// The size up to which a subscription's read set is always watched exactly, in bytes.
const MAX_READ_BYTES: usize = 16 << 10;

/// A larger read set is watched exactly while all of them stay within this size, in bytes. Otherwise it is widened to a
/// single range that covers it.
const MAX_ALL_READ_BYTES: usize = 64 << 20;

/// The overhead of a key or a range, in bytes.
const ENTRY_BYTES: usize = 64;

/// Maps keys and ranges to the subscriptions that read them.
#[derive(Default)]
pub(super) struct ReadSetIndex {
    by_key: BTreeMap<Key, BTreeSet<u64>>,
    /// Many subscriptions read the same ranges, such as a whole table.
    by_range: BTreeMap<(Key, Option<Key>), BTreeSet<u64>>,
    /// The size of all read sets.
    bytes: usize,
}

impl ReadSetIndex {
    /// Returns the read set to watch in place of `former`: without empty ranges, and within the limits.
    pub(super) fn to_watch(&self, mut reads: ReadSet, former: &ReadSet) -> ReadSet {
        reads.ranges.retain(|(start, end)| end.as_ref().is_none_or(|end| start < end));
        let room_bytes = MAX_ALL_READ_BYTES.saturating_sub(self.bytes - size_bytes(former));
        if size_bytes(&reads) <= MAX_READ_BYTES.max(room_bytes) { reads } else { widen(reads) }
    }

    pub(super) fn add(&mut self, subscription: u64, reads: &ReadSet) {
        self.bytes += size_bytes(reads);
        for key in &reads.keys {
            self.by_key.entry(key.clone()).or_default().insert(subscription);
        }
        for range in &reads.ranges {
            self.by_range.entry(range.clone()).or_default().insert(subscription);
        }
    }

    /// Removes a subscription that was added with these reads.
    pub(super) fn remove(&mut self, subscription: u64, reads: &ReadSet) {
        self.bytes -= size_bytes(reads);
        reads.keys.iter().for_each(|key| remove_from(&mut self.by_key, key, subscription));
        reads.ranges.iter().for_each(|range| remove_from(&mut self.by_range, range, subscription));
    }

    /// The subscriptions that have read one of these keys.
    pub(super) fn affected_by(&self, changed: &BTreeSet<Key>) -> BTreeSet<u64> {
        let (Some(first), Some(last)) = (changed.first(), changed.last()) else { return BTreeSet::new() };
        let of_keys = changed.iter().filter_map(|key| self.by_key.get(key));
        // Changes are usually close together, so most ranges can be ruled out by their bounds.
        let near = self.by_range.iter().take_while(|((start, _), _)| start <= last);
        let near = near.filter(|((_, end), _)| end.as_ref().is_none_or(|end| first < end));
        let of_ranges = near.filter(|((start, end), _)| {
            let end = end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            changed.range::<Key, _>((Bound::Included(start), end)).next().is_some()
        });
        of_keys.chain(of_ranges.map(|(_, subscriptions)| subscriptions)).flatten().copied().collect()
    }
}

fn remove_from<K: Ord>(map: &mut BTreeMap<K, BTreeSet<u64>>, key: &K, subscription: u64) {
    if let Some(subscriptions) = map.get_mut(key) {
        subscriptions.remove(&subscription);
        if subscriptions.is_empty() {
            map.remove(key);
        }
    }
}

fn size_bytes(reads: &ReadSet) -> usize {
    let of_ranges = reads.ranges.iter().map(|(start, end)| start.len() + end.as_ref().map_or(0, Key::len));
    reads.keys.iter().map(Key::len).chain(of_ranges).map(|bytes| bytes + ENTRY_BYTES).sum()
}

/// Replaces the keys and ranges by one range that covers them all.
fn widen(reads: ReadSet) -> ReadSet {
    let start = reads.keys.first().into_iter().chain(reads.ranges.iter().map(|(start, _)| start)).min().cloned();
    let after = |key: &Key| Key::from([key, &[0][..]].concat());
    let of_ranges = reads.ranges.iter().map(|(_, end)| end.clone());
    let ends: Option<Vec<Key>> = of_ranges.chain(reads.keys.last().map(|last| Some(after(last)))).collect();
    let end = ends.and_then(|ends| ends.into_iter().max());
    ReadSet { keys: BTreeSet::new(), ranges: vec![(start.unwrap_or_default(), end)], ..reads }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::copy_from_slice(text.as_bytes())
    }

    fn reads(keys: &[&str], ranges: &[(&str, Option<&str>)]) -> ReadSet {
        let ranges = ranges.iter().map(|(start, end)| (key(start), end.map(key))).collect();
        ReadSet { keys: keys.iter().copied().map(key).collect(), ranges, ..ReadSet::default() }
    }

    fn affected(index: &ReadSetIndex, changed: &[&str]) -> Vec<u64> {
        index.affected_by(&changed.iter().copied().map(key).collect()).into_iter().collect()
    }

    #[test]
    fn subscriptions_are_found_by_key_and_by_range() {
        let all = [
            reads(&["a", "m"], &[]),
            reads(&["m"], &[("c", Some("e"))]),
            reads(&[], &[("c", Some("e"))]),
            reads(&[], &[("x", None)]),
        ];
        let mut index = ReadSetIndex::default();
        (0..).zip(&all).for_each(|(subscription, reads)| index.add(subscription, reads));
        assert_eq!(affected(&index, &["a"]), [0]);
        assert_eq!(affected(&index, &["m"]), [0, 1]);
        assert_eq!(affected(&index, &["c"]), [1, 2]);
        assert_eq!(affected(&index, &["e"]), [0; 0], "a range excludes its end");
        assert_eq!(affected(&index, &["b", "f", "zz"]), [3], "no change is within the range between them");
        assert_eq!(affected(&index, &["b", "d", "zz"]), [1, 2, 3]);
        (0..).zip(&all).for_each(|(subscription, reads)| index.remove(subscription, reads));
        assert!(index.by_key.is_empty() && index.by_range.is_empty() && index.bytes == 0);
    }

    #[test]
    fn a_large_read_set_is_widened_to_one_range_if_there_is_no_room() {
        let (none, full) = (ReadSet::default(), ReadSetIndex { bytes: MAX_ALL_READ_BYTES, ..ReadSetIndex::default() });
        let to_watch = |reads| full.to_watch(reads, &none);
        let names: Vec<String> = (100..999).map(|number| format!("k{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        assert_eq!(ReadSetIndex::default().to_watch(reads(&names, &[]), &none), reads(&names, &[]));
        let few = reads(&names[..9], &[("c", Some("e")), ("e", Some("c"))]);
        assert_eq!(to_watch(few.clone()), ReadSet { ranges: few.ranges[..1].to_vec(), ..few });
        let watched = to_watch(reads(&names, &[("c", Some("e"))]));
        assert_eq!(watched.ranges.len() + watched.keys.len(), 1);
        let contained = ["b", "c", "k100", "k5", "k998", "k999"].map(|name| watched.contains(&key(name)));
        assert_eq!(contained, [false, true, true, true, true, false]);
        assert!(to_watch(reads(&names, &[("c", None)])).contains(&key("z")));
    }
}
