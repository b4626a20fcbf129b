//! Keeps a node within its memory limit.
//!
//! The [`limit`] covers the whole process, whose memory is measured, so nothing escapes it. Services adapt to their
//! [`shares`] of it. Backends cannot, so two mechanisms watch them:
//!
//! - The [`policy`] acts early, on the event loop. It keeps room for the copies that a backend needs, by refusing writes
//!   before they enter the log, and by refusing new peers.
//! - The [`MemoryGauge`] acts last, on the workers, because a committed entry cannot be refused: a leader can have more
//!   room than its followers, and a node can restart with a lower limit. A machine that does not fit is dropped, or is
//!   not built (`workers::memory`).
//!
//! Both use the [`thresholds`]. Neither changes the outcome of an entry. A dropped machine is rebuilt from its
//! snapshot and its log, with the same memory. Only a hand-over frees what a backend [`leaks`].

pub(crate) mod leaks;
pub(crate) mod limit;
pub(crate) mod policy;
pub(crate) mod shares;
mod thresholds;

pub(crate) use thresholds::Purpose;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use crate::server::memory::limit::Limit;
use crate::server::memory::policy::MemoryUsage;
use crate::sys::cgroup::MemoryLimitFiles;
use crate::sys::{heap, process};
use crate::util::task;
use crate::wasm::{Meter, with_growth_check};

/// How often free memory is returned, and the cgroup's limit is read.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// An instance of a backend does not fit into the node's memory.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the backend needs at least {} MiB, which do not fit into the node's memory limit of {} MiB with {} MiB in use",
    needed_bytes >> 20,
    usage.limit.bytes >> 20,
    usage.used_bytes >> 20
)]
pub(crate) struct Shortage {
    pub(crate) needed_bytes: u64,
    usage: MemoryUsage,
}

impl Shortage {
    /// Adds memory that is in use now, but will be needed again once the machine has been dropped.
    pub(crate) fn with_added(self, size_bytes: u64) -> Self {
        Self { needed_bytes: self.needed_bytes + size_bytes, ..self }
    }
}

/// Compares the memory of the process with its limit. The default has no limit. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct MemoryGauge(Arc<Shared>);

#[derive(Default)]
struct Shared {
    limit: Mutex<Option<Limit>>,
    /// Set if the limit follows the cgroup's, which can change while the node runs.
    cgroup: Option<MemoryLimitFiles>,
    /// The room below [`Purpose::Optional`] at the last measurement, less what was asked for since. While there is some,
    /// checks need no measurement.
    ample_bytes: AtomicI64,
    /// Whether the last measurement was [tight](MemoryUsage::is_tight).
    is_tight: AtomicBool,
    is_low: AtomicBool,
    is_full: AtomicBool,
    /// [`Shares::changes_bytes`](shares::Shares::changes_bytes), or zero.
    changes_share_bytes: AtomicU64,
    /// The meters of the trials that run. Their slots bound the number.
    trials: Mutex<Vec<Weak<Meter>>>,
    /// Replaces the memory of the process.
    #[cfg(test)]
    meter: Option<Arc<Meter>>,
}

impl MemoryGauge {
    /// Takes the setting `memory_limit_bytes`.
    pub(crate) fn new(configured_bytes: Option<u64>) -> Self {
        let cgroup = configured_bytes.is_none().then(MemoryLimitFiles::of_this_process);
        Self(Arc::new(Shared { limit: Limit::find(configured_bytes).into(), cgroup, ..Shared::default() }))
    }

    /// A gauge for which only the instances of one peer take memory.
    #[cfg(test)]
    pub(crate) fn of_meter(limit_bytes: u64, meter: Arc<Meter>) -> Self {
        Self(Arc::new(Shared { limit: Limit::find(Some(limit_bytes)).into(), meter: Some(meter), ..Shared::default() }))
    }

    /// Returns free memory to the kernel, and follows the cgroup's limit. Runs until it is aborted.
    pub(crate) async fn maintain(self) {
        loop {
            tokio::time::sleep(MAINTENANCE_INTERVAL).await;
            let gauge = self.clone();
            // It only fails if the runtime is shutting down.
            let _ = task::spawn_blocking(move || gauge.maintain_once()).await;
        }
    }

    pub(crate) fn limit(&self) -> Option<Limit> {
        *self.lock_limit()
    }

    /// `None` if there is no limit, or the system does not report the memory in use.
    pub(crate) fn measure(&self) -> Option<MemoryUsage> {
        let usage = MemoryUsage { limit: self.limit()?, used_bytes: self.used_bytes()? };
        let ample_bytes = (usage.limit.bytes / 100 * Purpose::Optional as u64).saturating_sub(usage.used_bytes);
        self.0.ample_bytes.store(i64::try_from(ample_bytes).unwrap_or(i64::MAX), Ordering::Relaxed);
        self.0.is_tight.store(usage.is_tight(), Ordering::Relaxed);
        Some(usage)
    }

    /// Whether so much was in use at the last measurement that nothing is exempt any more.
    pub(crate) fn is_tight(&self) -> bool {
        self.0.is_tight.load(Ordering::Relaxed)
    }

    /// Whether the node should give up what it can rebuild, as the policy has last decided.
    pub(crate) fn is_low(&self) -> bool {
        self.0.is_low.load(Ordering::Relaxed)
    }

    pub(crate) fn set_low(&self, is_low: bool) {
        self.0.is_low.store(is_low, Ordering::Relaxed);
    }

    /// Whether the node takes no new peers, as the policy has last decided.
    pub(crate) fn is_full(&self) -> bool {
        self.0.is_full.load(Ordering::Relaxed)
    }

    pub(crate) fn set_full(&self, is_full: bool) {
        self.0.is_full.store(is_full, Ordering::Relaxed);
    }

    /// How much a service may change before it commits, if the services together have changed too much.
    pub(crate) fn changes_share_bytes(&self) -> Option<u64> {
        Some(self.0.changes_share_bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(crate) fn set_changes_share(&self, share_bytes: Option<u64>) {
        self.0.changes_share_bytes.store(share_bytes.unwrap_or(0), Ordering::Relaxed);
    }

    /// Checks that there is room for an instance or an image of this size. For [`Purpose::Growth`], that exists already.
    pub(crate) fn room_for(&self, purpose: Purpose, size_bytes: u64) -> Result<(), Shortage> {
        match purpose {
            // Nothing is freed for optional work.
            Purpose::Optional => {
                let is_short = |usage: &MemoryUsage| self.is_low() || usage.percent_with(size_bytes) >= purpose as u64;
                self.measure()
                    .filter(is_short)
                    .map_or(Ok(()), |usage| Err(Shortage { needed_bytes: size_bytes, usage }))
            }
            Purpose::Admission | Purpose::Required => self.check(size_bytes, size_bytes, purpose),
            Purpose::Growth => self.check(size_bytes, 0, purpose),
        }
    }

    /// Whether an [optional](Purpose::Optional) copy of this size fitted at the last measurement. Unlike
    /// [`room_for`](Self::room_for), it is cheap enough to call for every run of entries.
    pub(crate) fn had_spare_room(&self, size_bytes: u64) -> bool {
        let ample_bytes = self.0.ample_bytes.load(Ordering::Relaxed);
        !self.is_low() && u64::try_from(ample_bytes).is_ok_and(|ample_bytes| ample_bytes > size_bytes)
    }

    /// Returns a meter for the instances of a trial, which do not count as demand.
    pub(crate) fn meter_for_trial(&self) -> Arc<Meter> {
        let meter = Arc::default();
        let mut trials = self.0.trials.lock().unwrap_or_else(PoisonError::into_inner);
        trials.retain(|trial| trial.strong_count() > 0);
        trials.push(Arc::downgrade(&meter));
        meter
    }

    /// The linear memory of those instances.
    pub(crate) fn trial_bytes(&self) -> u64 {
        let trials = self.0.trials.lock().unwrap_or_else(PoisonError::into_inner);
        trials.iter().filter_map(Weak::upgrade).map(|meter| meter.linear_memory_bytes()).sum()
    }

    /// Runs work that can be repeated later, and discards its result if a backend finds no room to grow. That instance
    /// dies. Estimates cannot replace this: a snapshot does not tell how much memory its backend needs.
    pub(crate) fn bounded<T>(&self, work: impl FnOnce() -> T) -> Result<T, Shortage> {
        let shortage = Rc::new(Cell::new(None));
        let gauge = self.clone();
        let found = Rc::clone(&shortage);
        let total_bytes = Cell::new(0);
        let largest_bytes = Cell::new(0);
        let may_grow = move |from_bytes: u64, to_bytes: u64| {
            total_bytes.set(total_bytes.get() + (to_bytes - from_bytes));
            largest_bytes.set(to_bytes.max(largest_bytes.get()));
            let Err(shortage) = gauge.check(to_bytes, to_bytes - from_bytes, Purpose::Required) else { return true };

            // The replay of an upgrade has two instances, and a retry needs room for both.
            let needed_bytes = total_bytes.get().clamp(to_bytes, 2 * largest_bytes.get());
            found.set(Some(Shortage { needed_bytes, ..shortage }));
            false
        };
        let result = with_growth_check(Box::new(may_grow), work);
        shortage.get().map_or(Ok(result), Err)
    }

    /// Checks for an instance of `needed_bytes`, of which `added_bytes` are not in use yet.
    fn check(&self, needed_bytes: u64, added_bytes: u64, purpose: Purpose) -> Result<(), Shortage> {
        let excess = || self.measure().filter(|usage| usage.percent_with(added_bytes) >= purpose as u64);
        if self.take_ample_room(needed_bytes) || excess().is_none() {
            return Ok(());
        }
        heap::release_now();
        excess().map_or(Ok(()), |usage| Err(Shortage { needed_bytes, usage }))
    }

    /// Whether this much fits for certain. It spares the many small steps of a growing instance a measurement each.
    fn take_ample_room(&self, size_bytes: u64) -> bool {
        let Ok(size_bytes) = i64::try_from(size_bytes) else { return false };
        size_bytes == 0 || self.0.ample_bytes.fetch_sub(size_bytes, Ordering::Relaxed) >= size_bytes
    }

    /// The memory of the process, if the system reports it.
    pub(crate) fn used_bytes(&self) -> Option<u64> {
        #[cfg(test)]
        if let Some(meter) = &self.0.meter {
            return Some(meter.linear_memory_bytes());
        }
        process::unreclaimable_bytes()
    }

    fn lock_limit(&self) -> MutexGuard<'_, Option<Limit>> {
        // The lock is held only to copy the value.
        self.0.limit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn maintain_once(&self) {
        if let Some(cgroup) = &self.0.cgroup
            && let Ok(limit) = Limit::read(cgroup)
        {
            *self.lock_limit() = limit;
        }
        // Freed memory would count as demand, and keep images from being made.
        if self.room_for(Purpose::Optional, 0).is_err() { heap::release_now() } else { heap::release_expired() }
    }
}
