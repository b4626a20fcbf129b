//! An ordered map for the writes of a call. Most calls have so few that a B-tree would cost more than the writes.

use std::collections::BTreeMap;

use crate::component::Key;
use crate::service::KeyRange;

/// A map with more entries becomes a tree, so that insertions never take linear time.
const MAX_FEW_ENTRIES: usize = 16;

#[derive(Debug)]
pub(super) enum SmallMap<V> {
    /// Sorted by key.
    Few(Vec<(Key, V)>),
    Many(BTreeMap<Key, V>),
}

impl<V> Default for SmallMap<V> {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl<V> SmallMap<V> {
    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Few(entries) => entries.is_empty(),
            Self::Many(tree) => tree.is_empty(),
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        match self {
            Self::Few(entries) => search(entries, key).ok().map(|at| &entries[at].1),
            Self::Many(tree) => tree.get(key),
        }
    }

    pub(super) fn insert(&mut self, key: Key, value: V) {
        match self {
            Self::Few(entries) => {
                match search(entries, &key) {
                    Ok(at) => entries[at].1 = value,
                    Err(at) => entries.insert(at, (key, value)),
                }
                if entries.len() > MAX_FEW_ENTRIES {
                    *self = Self::Many(entries.drain(..).collect());
                }
            }
            Self::Many(tree) => drop(tree.insert(key, value)),
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        match self {
            Self::Few(entries) => entries.retain(|(other, _)| other != key),
            Self::Many(tree) => drop(tree.remove(key)),
        }
    }

    /// The entries of a range, which must not end before it starts.
    pub(super) fn range(&self, range: &KeyRange) -> Box<dyn DoubleEndedIterator<Item = (&Key, &V)> + '_> {
        match self {
            Self::Few(entries) => {
                let rest = &entries[entries.partition_point(|(key, _)| *key < range.start)..];
                let count = rest.partition_point(|(key, _)| range.end.as_ref().is_none_or(|end| key < end));
                Box::new(rest[..count].iter().map(|(key, value)| (key, value)))
            }
            Self::Many(tree) => Box::new(tree.range::<Key, _>(range.bounds())),
        }
    }

    pub(super) fn into_sorted(self) -> Vec<(Key, V)> {
        match self {
            Self::Few(entries) => entries,
            Self::Many(tree) => tree.into_iter().collect(),
        }
    }
}

fn search<V>(entries: &[(Key, V)], key: &[u8]) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other[..].cmp(key))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_matches_a_tree_at_any_size(steps in prop::collection::vec((0u8..40, 0u8..4), 0..80)) {
            let key = |number: u8| Key::from(vec![number]);
            let mut map = SmallMap::default();
            let mut model = BTreeMap::new();
            for (number, value) in steps {
                if value == 0 {
                    map.remove(&key(number));
                    model.remove(&key(number));
                } else {
                    map.insert(key(number), value);
                    model.insert(key(number), value);
                }

                prop_assert_eq!(map.is_empty(), model.is_empty());
                prop_assert_eq!(map.get(&key(number / 2)), model.get(&key(number / 2)));
                let range = KeyRange { start: key(number / 2), end: (value > 1).then(|| key(number)) };
                prop_assert!(map.range(&range).eq(model.range::<Key, _>(range.bounds())));
            }
            prop_assert_eq!(map.into_sorted(), Vec::from_iter(model));
        }
    }
}
