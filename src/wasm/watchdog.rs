//! Logs slow calls into guests. It does not interrupt them, because fuel limits each call.
//!
//! Wasmtime's epochs could do this too, but guests would then check a counter in each loop iteration, which slows small
//! commands down by 10 to 25%.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use crate::machine::Moment;
use crate::types::ClusterId;

/// The interval of the watchdog.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// A call is reported after this many ticks, and again after each further period.
const LONG_CALL_TICKS: u64 = 10;

/// The current call of an instance, if there is one.
type CallSlot = Mutex<Option<RunningCall>>;

/// All watched instances. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Watchdog {
    calls: Arc<Mutex<Vec<Weak<CallSlot>>>>,
}

/// The handle by which an instance reports its calls.
#[derive(Clone, Debug, Default)]
pub(super) struct WatchedInstance {
    call: Arc<CallSlot>,
}

/// A call that is running.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RunningCall {
    cluster: ClusterId,
    name: &'static str,
    at: Moment,
    ticks: u64,
}

impl Watchdog {
    /// Watches an instance until the returned handle is dropped.
    pub(super) fn watch(&self) -> WatchedInstance {
        let watched = WatchedInstance::default();
        let mut calls = lock(&self.calls);
        // Every call of a service can create an instance, so the cleanup is amortized to stay cheap with thousands of
        // them.
        if calls.len() == calls.capacity() {
            calls.retain(|call| call.strong_count() > 0);
            let alive = calls.len();
            calls.reserve(alive);
        }
        calls.push(Arc::downgrade(&watched.call));
        watched
    }

    /// Logs slow calls. Must be called once per [`TICK`].
    pub(super) fn tick(&self) {
        for RunningCall { cluster, name, at, ticks } in self.long_calls() {
            let seconds = ticks * TICK.as_secs();
            tracing::warn!(%cluster, call = name, index = at.index, seconds, "a call into a backend is taking long");
        }
    }

    /// The calls that have reached the next multiple of [`LONG_CALL_TICKS`].
    fn long_calls(&self) -> Vec<RunningCall> {
        let calls: Vec<_> = lock(&self.calls).iter().filter_map(Weak::upgrade).collect();
        let mut long = Vec::new();
        for call in calls {
            if let Some(running) = &mut *lock(&call) {
                running.ticks += 1;
                long.extend(running.ticks.is_multiple_of(LONG_CALL_TICKS).then(|| running.clone()));
            }
        }
        long
    }
}

impl WatchedInstance {
    pub(super) fn begin(&self, cluster: ClusterId, name: &'static str, at: Moment) {
        *lock(&self.call) = Some(RunningCall { cluster, name, at, ticks: 0 });
    }

    pub(super) fn end(&self) {
        *lock(&self.call) = None;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that can panic runs between related changes.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_call_is_reported_at_intervals_until_it_ends() {
        let watchdog = Watchdog::default();
        let (long, short) = (watchdog.watch(), watchdog.watch());
        long.begin(ClusterId(1), "apply", Moment { index: 7, time_ms: 0 });
        let mut reported = Vec::new();
        for tick in 1..=25 {
            short.begin(ClusterId(2), "query", Moment::default());
            reported.extend(watchdog.long_calls().iter().map(|call| (tick, call.name, call.at.index, call.ticks)));
            short.end();
        }
        assert_eq!(reported, [(10, "apply", 7, 10), (20, "apply", 7, 20)]);
        long.end();
        assert!((0..20).all(|_| watchdog.long_calls().is_empty()));
    }

    #[test]
    fn dropped_instances_are_forgotten() {
        let watchdog = Watchdog::default();
        let _kept = watchdog.watch();
        (0..1000).for_each(|_| drop(watchdog.watch()));
        assert!(lock(&watchdog.calls).len() < 10);
    }
}
