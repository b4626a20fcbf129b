//! The read set of a query.

use std::collections::BTreeSet;

use crate::component::Key;

/// The keys and ranges that a query has read, including those without data. Its answer can change only if one of them
/// does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadSet {
    /// Single keys.
    pub keys: BTreeSet<Key>,
    /// Half-open ranges of keys. A range without an end is unbounded.
    pub ranges: Vec<(Key, Option<Key>)>,
    /// Whether the query has read the time.
    pub clock: bool,
    /// Whether the query has looked at its caller. Otherwise every caller gets the same answer.
    pub caller: bool,
    /// Whether the query has drawn random numbers, so that no other query may get its answer.
    pub random: bool,
}

impl ReadSet {
    /// A service reports this key as changed whenever anything has changed.
    pub const ANY_CHANGE: Key = Key::from_static(&[2]);

    /// Maximum number of individual keys that a session's trigger watches.
    const MAX_TRIGGER_KEYS: usize = 256;

    /// The keys for a session's trigger to watch. Triggers have no ranges, so a query that read one watches every
    /// change.
    #[must_use]
    pub fn into_trigger_keys(self) -> Vec<Key> {
        if self.ranges.is_empty() && self.keys.len() <= Self::MAX_TRIGGER_KEYS {
            self.keys.into_iter().collect()
        } else {
            vec![Self::ANY_CHANGE]
        }
    }

    /// Whether a change to this key can affect the answer.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        let is_inside = |(start, end): &(Key, Option<Key>)| start <= key && end.as_ref().is_none_or(|end| key < end);
        self.keys.contains(key) || self.ranges.iter().any(is_inside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_trigger_of_a_query_with_a_range_watches_everything() {
        let keys = BTreeSet::from([Key::from_static(b"a"), Key::from_static(b"b")]);
        let single = ReadSet { keys: keys.clone(), ..ReadSet::default() };
        assert_eq!(single.clone().into_trigger_keys(), keys.into_iter().collect::<Vec<_>>());
        let with_range = ReadSet { ranges: vec![(Key::new(), None)], ..single };
        assert_eq!(with_range.into_trigger_keys(), [ReadSet::ANY_CHANGE]);
    }

    #[test]
    fn a_range_has_its_start_and_not_its_end() {
        let key = |name: &'static str| Key::from_static(name.as_bytes());
        let ranges = vec![(key("b"), Some(key("d"))), (key("x"), None)];
        let reads = ReadSet { keys: BTreeSet::from([key("a")]), ranges, ..ReadSet::default() };
        let contained: Vec<_> = ["", "a", "aa", "b", "cz", "d", "w", "x", "zz"]
            .into_iter()
            .filter(|name| reads.contains(&key(name)))
            .collect();
        assert_eq!(contained, ["a", "b", "cz", "x", "zz"]);
    }
}
