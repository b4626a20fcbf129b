//! Range tombstones: the keys that a layer has deleted from the layers below it.
//!
//! The range of a deleted key extends to the next key that exists below. If that one is deleted too, the two ranges
//! touch and are merged. So a run of deleted keys is one range however long it is, and a scan skips it in one step.

use crate::component::Key;
use crate::service::call::reads;
use crate::service::state::layout;
use crate::service::state::map::Map;
use crate::service::state::merge::Merge;
use crate::service::{KeyRange, Order, StoreError};

/// A half-open range of keys: its inclusive start and exclusive end.
pub(in crate::service) type Span = (Key, Key);

/// Ranges that neither overlap nor touch. A clone takes constant time.
#[derive(Clone, Default)]
pub(in crate::service) struct Ranges {
    /// The end of each range, by its start.
    ends: Map<Key>,
}

impl Ranges {
    pub(in crate::service) fn len(&self) -> usize {
        self.ends.len()
    }

    /// All ranges in order.
    pub(in crate::service) fn iter(&self) -> impl Iterator<Item = Span> {
        self.ends.range(&KeyRange::default(), Order::Ascending).map(|(start, end)| (start.to_key(), end.clone()))
    }

    /// The range that contains a key.
    pub(in crate::service) fn containing(&self, key: &[u8]) -> Option<Span> {
        if self.len() == 0 {
            return None;
        }
        let (start, end) = self.ends.floor(key).filter(|(_, end)| key < &end[..])?;
        Some((start.to_key(), end.clone()))
    }

    /// Adds a range, merged with all that it overlaps or touches.
    pub(in crate::service) fn add(&mut self, (mut start, mut end): Span) {
        while let Some((other_start, other_end)) = self.ends.floor(&end).filter(|(_, other_end)| **other_end >= start) {
            end = end.max(other_end.clone());
            let other_start = other_start.to_key();
            if other_start <= start {
                start = other_start;
                break;
            }
            self.ends.remove(&other_start);
        }
        self.ends.insert(&start, end);
    }

    /// Adds the ranges of deleted keys, which are in ascending order. `below` reads the layers that still have them.
    pub(in crate::service) fn add_keys<'a>(
        &mut self,
        keys: &[Key],
        below: impl FnOnce(&KeyRange) -> Merge<'a>,
    ) -> Result<(), StoreError> {
        debug_assert!(keys.is_sorted_by(|key, next| key < next), "deleted keys ascend");
        let Some(first) = keys.first() else { return Ok(()) };
        let after = |key: &Key| KeyRange { start: reads::after(key), end: Some(layout::END) };
        let mut below = below(&after(first)).expecting(1);
        let mut keys = keys.iter().peekable();
        let mut start = first;
        while keys.next().is_some() {
            let end = below.next().transpose()?.map_or(layout::END, |(next, _)| next);
            if keys.peek().is_some_and(|next| **next == end) {
                continue;
            }
            self.add((start.clone(), end));
            if let Some(next) = keys.peek() {
                start = next;
                below.narrow(after(next));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn ranges_contain_what_was_added_and_never_touch(added in prop::collection::vec((0u8..200, 1u8..12), 0..80)) {
            let key = |number: u8| Key::from(vec![number]);
            let mut ranges = Ranges::default();
            added.iter().for_each(|(start, length)| ranges.add((key(*start), key(start + length))));
            for number in 0..220 {
                let is_added = added.iter().any(|(start, length)| (*start..start + length).contains(&number));
                prop_assert_eq!(ranges.containing(&[number]).is_some(), is_added);
            }
            prop_assert!(ranges.iter().flat_map(|(start, end)| [start, end]).is_sorted_by(|a, b| a < b));
        }
    }
}
