//! The idle instances of all services of a node.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Maximum number of idle instances on a node. Each occupies a slot of the pool, and the pages that it has written.
pub const MAX_IDLE_INSTANCES: u32 = 32;

/// Identifies a loaded service within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner(u64);

impl Owner {
    pub(super) fn unique() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self(COUNT.fetch_add(1, Ordering::Relaxed))
    }
}

/// Instances in the order of their last use. The least recently used one makes room for another.
pub(super) struct IdleInstances<T>(Mutex<VecDeque<(Owner, T)>>);

impl<T> Default for IdleInstances<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> IdleInstances<T> {
    /// Takes the most recently used instance of a service, if it is suitable.
    pub(super) fn take(&self, owner: Owner, is_suitable: impl FnOnce(&T) -> bool) -> Option<T> {
        let mut idle = self.lock();
        let position = idle.iter().rposition(|(other, _)| *other == owner).filter(|at| is_suitable(&idle[*at].1))?;
        idle.remove(position).map(|(_, instance)| instance)
    }

    /// Adds an instance. The caller must still hold its slot for running calls, which covers the evicted instance until
    /// that is dropped.
    pub(super) fn put(&self, owner: Owner, instance: T) {
        let mut idle = self.lock();
        let evicted = if idle.len() >= MAX_IDLE_INSTANCES as usize { idle.pop_front() } else { None };
        idle.push_back((owner, instance));
        drop(idle);
        drop(evicted);
    }

    /// Drops the instances of a service. That happens under the lock, so that their slots in the pool are free before
    /// other instances take their places here.
    pub(super) fn drop_all_of(&self, owner: Owner) {
        self.lock().retain(|(other, _)| *other != owner);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Owner, T)>> {
        // Each change is complete before anything can panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_instance_makes_room() {
        let (idle, [rare, busy]) = (IdleInstances::default(), [(); 2].map(|()| Owner::unique()));
        [0, 1].into_iter().for_each(|number| idle.put(rare, number));
        (1..MAX_IDLE_INSTANCES).for_each(|number| idle.put(busy, number));
        assert_eq!(idle.take(rare, |_| false), None);
        assert_eq!([(); 2].map(|()| idle.take(rare, |_| true)), [Some(1), None]);
        assert_eq!(idle.take(busy, |_| true), Some(MAX_IDLE_INSTANCES - 1));
        idle.put(rare, 2);
        idle.drop_all_of(busy);
        assert_eq!([busy, rare].map(|owner| idle.take(owner, |_| true)), [None, Some(2)]);
    }
}
