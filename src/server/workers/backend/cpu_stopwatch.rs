//! Measures the CPU time of work that is usually short. Reading a thread's CPU clock is a system call, which can cost as
//! much as a cheap query.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::sys::clock::thread_cpu_time;

/// By how much a measurement can be too high if its thread was preempted. That is too little to make a cheap query count
/// as slow, or to shorten the next batch.
const MAX_ERROR: Duration = Duration::from_micros(500);

thread_local! {
    /// When a stopwatch has last read this thread's CPU clock at its start, and the result.
    static LAST_READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Must stay on the thread that has started it.
pub(super) struct CpuStopwatch {
    started_at: Instant,
    /// The thread's CPU time, at most [`MAX_ERROR`] before the start.
    cpu_before: Duration,
}

impl CpuStopwatch {
    pub(super) fn start(now: Instant) -> Self {
        if let Some((read_at, cpu_before)) = LAST_READING.get()
            && now - read_at <= MAX_ERROR
        {
            return Self { started_at: now, cpu_before };
        }

        let cpu_before = thread_cpu_time();
        LAST_READING.set(Some((now, cpu_before)));
        Self { started_at: now, cpu_before }
    }

    /// Returns the CPU time since the start.
    pub(super) fn stop(self, now: Instant) -> Duration {
        let wall_time = now - self.started_at;
        if wall_time <= MAX_ERROR {
            return wall_time;
        }
        thread_cpu_time().saturating_sub(self.cpu_before).min(wall_time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_counts_but_neither_earlier_work_nor_preemption() {
        const WORK: Duration = Duration::from_millis(2);
        const PREEMPTED: Duration = Duration::from_secs(60);
        for _ in 0..2 {
            let before = thread_cpu_time();
            let stopwatch = CpuStopwatch::start(Instant::now());
            let until = thread_cpu_time() + WORK;
            while thread_cpu_time() < until {}

            let measured = stopwatch.stop(Instant::now() + PREEMPTED);
            assert!(measured >= WORK);
            assert!(measured <= thread_cpu_time() - before + MAX_ERROR);
        }
    }
}
