//! Loads the cold pages of a large state in parallel, ahead of the thread that applies.
//!
//! That thread would read them one after the other, while a disk can serve many reads at a time. Only a call knows which
//! keys it reads, so helper threads try the calls of a batch, and discard the results. That costs as much CPU time as the
//! calls themselves, so it only happens while the batches do read from the disk.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;

use crate::machine::TrialCalls;
use crate::sys::memory::bytes_read_by_thread;
use crate::wasm::{GUEST_THREAD_STACK_BYTES, MAX_TRIAL_CALLS};

/// Starting a helper costs about as much as one read from a fast disk, so each must have several calls to try.
const MIN_CALLS_PER_HELPER: usize = 4;

/// Maximum number of helpers for one batch, which leaves some for another cluster.
const MAX_HELPERS: usize = MAX_TRIAL_CALLS / 2;

/// A batch is cold if it reads at least this many bytes from the disk for each entry: a page for one in eight.
const COLD_BYTES_PER_ENTRY: u64 = 512;

/// The number of helpers in this process.
static HELPERS: AtomicUsize = AtomicUsize::new(0);

#[derive(Default)]
pub(in crate::server::workers) struct Prefetcher {
    /// Whether the last batch was cold.
    pub(in crate::server::workers) is_cold: bool,
}

impl Prefetcher {
    /// Whether the calls of a batch of this size should be tried.
    pub(super) fn is_useful(&self, entries: usize) -> bool {
        self.is_cold && entries >= MIN_CALLS_PER_HELPER
    }

    /// Runs `apply` for a batch of this size, while helpers try its calls if there are any.
    pub(super) fn run<T>(&mut self, entries: usize, calls: Option<TrialCalls>, apply: impl FnOnce() -> T) -> T {
        if entries < MIN_CALLS_PER_HELPER {
            return apply();
        }

        let read_bytes = AtomicU64::new(0);
        let applied = match &calls {
            Some(calls) => with_helpers(calls, &read_bytes, apply),
            None => counting(&read_bytes, apply),
        };
        self.is_cold = read_bytes.into_inner() >= entries as u64 * COLD_BYTES_PER_ENTRY;
        applied
    }
}

fn with_helpers<T>(calls: &TrialCalls, read_bytes: &AtomicU64, apply: impl FnOnce() -> T) -> T {
    // The applying thread begins with the first call.
    let next = AtomicUsize::new(1);
    let numbers = || std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|it| *it < calls.len());

    thread::scope(|scope| {
        for permit in std::iter::from_fn(Permit::take).take(MAX_HELPERS.min(calls.len() / MIN_CALLS_PER_HELPER)) {
            let help = move || {
                counting(read_bytes, || numbers().for_each(|number| calls.run(number)));
                drop(permit);
            };
            let builder = thread::Builder::new().name("zraft-prefetch".to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
            // Without the thread, the batch is only slower.
            drop(builder.spawn_scoped(scope, help));
        }

        let applied = counting(read_bytes, apply);
        next.store(calls.len(), Ordering::Relaxed);
        applied
    })
}

/// Runs `work`, and adds what it has read from the disk to `read_bytes`.
fn counting<T>(read_bytes: &AtomicU64, work: impl FnOnce() -> T) -> T {
    let before = bytes_read_by_thread().unwrap_or(0);
    let result = work();
    read_bytes.fetch_add(bytes_read_by_thread().unwrap_or(0).saturating_sub(before), Ordering::Relaxed);
    result
}

/// Counts a helper until it is dropped.
struct Permit(());

impl Permit {
    fn take() -> Option<Self> {
        let one_more = |count| (count < MAX_TRIAL_CALLS).then_some(count + 1);
        HELPERS.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok().map(|_| Self(()))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        HELPERS.fetch_sub(1, Ordering::Relaxed);
    }
}
