//! The idle instances of all services of a node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The default memory for the idle instances of a node, in bytes.
pub(crate) const DEFAULT_INSTANCE_CACHE_BYTES: usize = 128 << 20;

/// An instance counts as at least this many bytes. It has more than its written pages: the engine's metadata, page
/// tables, and a slot of the pool.
const MIN_INSTANCE_BYTES: usize = 512 << 10;

/// How many instances a cache of this size can hold.
pub(in crate::wasm) fn max_idle_instances(cache_bytes: usize) -> u32 {
    u32::try_from(cache_bytes / MIN_INSTANCE_BYTES).unwrap_or(u32::MAX)
}

/// Identifies a loaded service within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner(u64);

impl Owner {
    pub(super) fn unique() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self(COUNT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The least recently used instances make room for another.
pub(super) struct IdleInstances<T>(Mutex<Instances<T>>);

struct Instances<T> {
    /// Each with its size, by its owner and the number of its last use.
    by_owner: BTreeMap<(Owner, u64), (T, usize)>,
    by_use: BTreeMap<u64, Owner>,
    uses: u64,
    bytes: usize,
    max_bytes: usize,
    /// A second limit, which the node lowers while its memory is low.
    room_bytes: usize,
}

impl<T> IdleInstances<T> {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self(Mutex::new(Instances {
            by_owner: BTreeMap::new(),
            by_use: BTreeMap::new(),
            uses: 0,
            bytes: 0,
            max_bytes,
            room_bytes: usize::MAX,
        }))
    }

    /// Lowers the limit, so that at most `count` instances are idle from the next one on.
    pub(super) fn limit_count(&self, count: u32) {
        let mut idle = self.lock();
        idle.max_bytes = idle.max_bytes.min((count as usize + 1) * MIN_INSTANCE_BYTES - 1);
    }

    /// Sets the second limit, and drops the instances beyond it under the lock, like [`put`](Self::put).
    pub(super) fn set_room(&self, room_bytes: usize) {
        let mut idle = self.lock();
        idle.room_bytes = room_bytes;
        drop(idle.evict());
    }

    /// Takes the most recently used instance of a service, if it is suitable.
    pub(super) fn take(&self, owner: Owner, is_suitable: impl FnOnce(&T) -> bool) -> Option<T> {
        let mut idle = self.lock();
        let (number, _) = idle.latest_of(owner).filter(|(_, instance)| is_suitable(instance))?;
        Some(idle.remove(owner, number))
    }

    /// Adds an instance that has written this many bytes. The caller must still hold its slot for running calls, which
    /// covers one evicted instance until that is dropped. Further ones are dropped under the lock, so that their slots in
    /// the pool are free before other instances take their places here.
    pub(super) fn put(&self, owner: Owner, instance: T, written_bytes: usize) {
        let (mut idle, bytes) = (self.lock(), written_bytes.max(MIN_INSTANCE_BYTES));
        idle.uses += 1;
        let number = idle.uses;
        idle.by_owner.insert((owner, number), (instance, bytes));
        idle.by_use.insert(number, owner);
        idle.bytes += bytes;

        let evicted = idle.evict();
        drop(idle);
        drop(evicted);
    }

    /// Drops the instances of a service, under the lock like [`put`](Self::put).
    pub(super) fn drop_all_of(&self, owner: Owner) {
        let mut idle = self.lock();
        while let Some((number, _)) = idle.latest_of(owner) {
            drop(idle.remove(owner, number));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Instances<T>> {
        // Each change is complete before anything can panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Instances<T> {
    /// Removes instances until the rest fit, and returns the last of them.
    fn evict(&mut self) -> Option<T> {
        let mut evicted = None;
        while self.bytes > self.max_bytes.min(self.room_bytes) {
            let (&number, &owner) = self.by_use.first_key_value().expect("only instances take bytes");
            evicted = Some(self.remove(owner, number));
        }
        evicted
    }

    fn latest_of(&self, owner: Owner) -> Option<(u64, &T)> {
        let ((_, number), (instance, _)) = self.by_owner.range((owner, 0)..=(owner, u64::MAX)).next_back()?;
        Some((*number, instance))
    }

    fn remove(&mut self, owner: Owner, number: u64) -> T {
        self.by_use.remove(&number);
        let (instance, bytes) = self.by_owner.remove(&(owner, number)).expect("both maps have the same instances");
        self.bytes -= bytes;
        instance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(idle: &IdleInstances<u32>, owner: Owner) -> Vec<u32> {
        std::iter::from_fn(|| idle.take(owner, |_| true)).collect()
    }

    #[test]
    fn the_least_recently_used_instance_makes_room() {
        let (idle, [rare, busy]) = (IdleInstances::new(4 * MIN_INSTANCE_BYTES), [(); 2].map(|()| Owner::unique()));
        [0, 1].into_iter().for_each(|number| idle.put(rare, number, 0));
        (1..4).for_each(|number| idle.put(busy, number, 0));
        assert_eq!(idle.take(rare, |_| false), None);
        assert_eq!(take_all(&idle, rare), [1]);
        assert_eq!(idle.take(busy, |_| true), Some(3));

        idle.put(rare, 2, 0);
        idle.drop_all_of(busy);
        assert_eq!([busy, rare].map(|owner| take_all(&idle, owner)), [vec![], vec![2]]);
    }

    #[test]
    fn instances_give_way_while_the_node_has_little_room() {
        let (idle, owner) = (IdleInstances::new(4 * MIN_INSTANCE_BYTES), Owner::unique());
        (0..4).for_each(|number| idle.put(owner, number, 0));
        idle.set_room(MIN_INSTANCE_BYTES);
        idle.set_room(usize::MAX);
        idle.put(owner, 4, 0);
        assert_eq!(take_all(&idle, owner), [4, 3]);
    }

    #[test]
    fn a_large_instance_takes_the_room_of_several() {
        let (idle, owner) = (IdleInstances::new(4 * MIN_INSTANCE_BYTES), Owner::unique());
        (0..4).for_each(|number| idle.put(owner, number, 0));
        idle.put(owner, 4, 3 * MIN_INSTANCE_BYTES);
        assert_eq!(take_all(&idle, owner), [4, 3]);

        idle.limit_count(2);
        (0..4).for_each(|number| idle.put(owner, number, 0));
        assert_eq!(take_all(&idle, owner), [3, 2]);
    }
}
