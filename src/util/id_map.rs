//! A map optimized for frequent lookups and rare changes, such as the session table, which every write consults.
//!
//! With thousands of entries, a tree lookup takes four or five CPU cache misses, while a hash table takes one or two. A
//! separate ordered set of IDs ensures that every replica iterates in the same order.
//!
//! Together with `Sessions::prefetch` and replies stored in place, this saves 3% of the cost of a write in a session.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hash, Hasher};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A map keyed by IDs. The hash is not collision-resistant: IDs must be counters, log-assigned numbers or seeded
/// hashes, so that no client can choose colliding ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdMap<K: Eq + Hash, V> {
    by_id: HashMap<K, V, BuildHasherDefault<IdHasher>>,
    ids: BTreeSet<K>,
}

impl<K: Eq + Hash, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self { by_id: HashMap::default(), ids: BTreeSet::new() }
    }
}

impl<K: Copy + Ord + Hash, V> IdMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub(crate) fn contains(&self, id: K) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn get(&self, id: K) -> Option<&V> {
        self.by_id.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: K) -> Option<&mut V> {
        self.by_id.get_mut(&id)
    }

    /// Inserts a value, and returns the previous value for this ID.
    pub(crate) fn insert(&mut self, id: K, value: V) -> Option<V> {
        self.ids.insert(id);
        self.by_id.insert(id, value)
    }

    pub(crate) fn remove(&mut self, id: K) -> Option<V> {
        self.ids.remove(&id);
        self.by_id.remove(&id)
    }

    /// All entries in ascending order of their IDs.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &V)> {
        self.ids.iter().map(|id| (*id, &self.by_id[id]))
    }

    /// The IDs in ascending order.
    pub(crate) fn into_ids(self) -> impl Iterator<Item = K> {
        self.ids.into_iter()
    }
}

/// Serialized as a map, in ascending order of the IDs.
impl<K: Copy + Ord + Hash + Serialize, V: Serialize> Serialize for IdMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de, K: Copy + Ord + Hash + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for IdMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = BTreeMap::<K, V>::deserialize(deserializer)?;
        let ids = entries.keys().copied().collect();
        Ok(Self { by_id: entries.into_iter().collect(), ids })
    }
}

/// Hashes IDs that consist of one number.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, number: u64) {
        /// 2^64 divided by the golden ratio (Knuth, The Art of Computer Programming, section 6.4).
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        let product = u128::from(self.0 ^ number) * u128::from(SPREAD);
        // The hash table uses the lowest and the highest bits, so both halves are mixed into all of them.
        self.0 = product as u64 ^ (product >> 64) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn it_behaves_and_is_encoded_like_a_btree_map() {
        let (mut map, mut tree) = (IdMap::default(), BTreeMap::new());
        for number in 0..1_000_u64 {
            let id = number * 7919 % 101;
            if number % 3 == 0 {
                assert_eq!(map.remove(id), tree.remove(&id));
            } else {
                assert_eq!(map.insert(id, number), tree.insert(id, number));
            }
            assert_eq!((map.get(id), map.contains(id)), (tree.get(&id), tree.contains_key(&id)));
        }
        assert!(!map.is_empty() && map.len() == tree.len());
        assert!(map.iter().eq(tree.iter().map(|(id, number)| (*id, number))));
        let bytes = codec::encode(&tree);
        assert_eq!(codec::encode(&map), bytes);
        assert_eq!(codec::decode::<IdMap<u64, u64>>(&bytes).unwrap(), map);
        assert!(map.into_ids().eq(tree.into_keys()));
    }

    #[test]
    fn ids_at_regular_distances_are_spread() {
        // The distance between IDs of sessions or streams can be any power of two.
        for step in (0..40).map(|shift| 1_u64 << shift) {
            let hash = |number: u64| {
                let mut hasher = IdHasher::default();
                hasher.write_u64(number * step);
                hasher.finish()
            };
            let places: BTreeSet<_> = (0..1_024).map(|number| hash(number) % 2_048).collect();
            assert!(places.len() > 400, "{} places for ids {step} apart", places.len());
        }
    }
}
