//! A cache that is bounded in bytes, and keeps only what is in use.

use std::borrow::Borrow;
use std::hash::Hash;
use std::time::{Duration, Instant};

use lru::LruCache;

/// An entry that was not used for this long makes room even if there is enough.
const MAX_UNUSED_TIME: Duration = Duration::from_secs(600);

/// How many such entries an insertion removes at most, so that no single one is slow.
const MAX_UNUSED_PER_INSERTION: usize = 4;

/// Evicts the least recently used entries, one at a time.
pub(crate) struct Cache<K, V> {
    entries: LruCache<K, Entry<V>>,
    bytes: usize,
    max_bytes: usize,
}

struct Entry<V> {
    value: V,
    bytes: usize,
    used_at: Instant,
}

impl<K: Hash + Eq, V> Cache<K, V> {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { entries: LruCache::unbounded(), bytes: 0, max_bytes }
    }

    pub(crate) fn get<Q: Hash + Eq + ?Sized>(&mut self, key: &Q, now: Instant) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let entry = self.entries.get_mut(key)?;
        entry.used_at = now;
        Some(&entry.value)
    }

    /// Adds or replaces an entry that takes about `bytes` of memory.
    pub(crate) fn insert(&mut self, key: K, value: V, bytes: usize, now: Instant) {
        let replaced = self.entries.put(key, Entry { value, bytes, used_at: now });
        self.bytes = self.bytes + bytes - replaced.map_or(0, |entry| entry.bytes);

        for _ in 0..MAX_UNUSED_PER_INSERTION {
            if self.entries.peek_lru().is_some_and(|(_, entry)| now >= entry.used_at + MAX_UNUSED_TIME) {
                self.evict();
            }
        }
        while self.bytes > self.max_bytes {
            self.evict();
        }
    }

    fn evict(&mut self) {
        let (_, entry) = self.entries.pop_lru().expect("only entries take bytes");
        self.bytes -= entry.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(cache: &Cache<u32, ()>) -> Vec<u32> {
        cache.entries.iter().rev().map(|(key, _)| *key).collect()
    }

    #[test]
    fn only_as_many_entries_make_room_as_are_needed() {
        let (mut cache, now) = (Cache::new(10), Instant::now());
        (0..5).for_each(|key| cache.insert(key, (), 2, now));
        cache.get(&0, now);
        cache.insert(5, (), 3, now);
        assert_eq!(keys(&cache), [3, 4, 0, 5]);

        cache.insert(5, (), 4, now);
        assert_eq!(keys(&cache), [3, 4, 0, 5], "a replaced entry returns its bytes");
        cache.insert(6, (), 11, now);
        assert_eq!((keys(&cache), cache.bytes), (vec![], 0));
    }

    #[test]
    fn unused_entries_give_way_to_new_ones() {
        let (mut cache, start) = (Cache::new(100), Instant::now());
        (0..7).for_each(|key| cache.insert(key, (), 1, start));
        cache.get(&0, start + MAX_UNUSED_TIME / 2);
        cache.insert(7, (), 1, start + MAX_UNUSED_TIME);
        assert_eq!(keys(&cache), [5, 6, 0, 7]);
        cache.insert(8, (), 1, start + MAX_UNUSED_TIME);
        assert_eq!(keys(&cache), [0, 7, 8]);
    }
}
