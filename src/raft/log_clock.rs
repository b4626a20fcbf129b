//! Keeps the log's time running while the wall clock is behind it.
//!
//! Time in a log never goes backwards, so after a clock was ahead, the wall clock cannot say how much time has passed.
//! The monotonic clock can. Followers measure it too, so a new leader continues where the former one would be by now.

/// A log that is ahead loses one part in this many of the time that passes, so that the clock catches up with it. Timers
/// and leases are then a ninth too long, and never too short.
pub const CATCH_UP_FACTOR: u64 = 10;

/// The time stands still this long after the last entry. A backup knows only that entry's time, and a restore must know
/// which IDs the original can have issued since. A cluster with a deadline appends entries more often.
const MAX_UNRECORDED_MS: u64 = 600_000;

/// Extrapolates the time of a log's last entry.
///
/// It runs slower than real time, so it cannot put a log ahead that is not.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LogClock {
    monotonic_ms: u64,
    /// The time of the last entry that is accounted for.
    last_ms: u64,
    /// What the log's time was at `since_monotonic_ms`. Measuring from each entry would lose fractions of a millisecond.
    since_log_ms: u64,
    since_monotonic_ms: u64,
}

impl LogClock {
    /// Records the monotonic clock, and the time of the log's last entry.
    pub(super) fn advance(&mut self, monotonic_ms: u64, last_ms: u64) {
        self.monotonic_ms = monotonic_ms;
        if last_ms != self.last_ms {
            self.last_ms = last_ms;
            self.since_log_ms = last_ms;
            self.since_monotonic_ms = monotonic_ms;
        }
    }

    /// Counts time that the monotonic clock has missed.
    pub(super) fn skip(&mut self, missed_ms: u64) {
        self.since_log_ms = self.since_log_ms.saturating_add(slowed(missed_ms));
    }

    /// The time of a log whose last entry has `last_ms`.
    pub(super) fn time_ms(&self, last_ms: u64) -> u64 {
        self.time_at_ms(self.monotonic_ms, last_ms)
    }

    /// The same at another reading of the monotonic clock.
    pub(super) fn time_at_ms(&self, monotonic_ms: u64, last_ms: u64) -> u64 {
        if last_ms != self.last_ms {
            return last_ms;
        }
        let elapsed_ms = monotonic_ms.saturating_sub(self.since_monotonic_ms);
        self.since_log_ms.saturating_add(slowed(elapsed_ms)).clamp(last_ms, last_ms.saturating_add(MAX_UNRECORDED_MS))
    }

    /// About how long the time takes to reach `log_ms`.
    pub(super) fn wait_ms(&self, log_ms: u64, last_ms: u64) -> u64 {
        let missing_ms = log_ms.saturating_sub(self.time_ms(last_ms));
        missing_ms.saturating_add(missing_ms.div_ceil(CATCH_UP_FACTOR - 1))
    }

    /// Returns the time for a new entry, which the caller must append.
    pub(super) fn stamp(&mut self, wall_ms: u64, last_ms: u64) -> u64 {
        let own_ms = self.time_ms(last_ms);
        let has_stood_still = own_ms - last_ms == MAX_UNRECORDED_MS;
        // Any other time is left to the next `advance`. The monotonic clock here can be much older than `wall_ms`.
        if own_ms > wall_ms && last_ms == self.last_ms && !has_stood_still {
            self.last_ms = own_ms;
        }
        own_ms.max(wall_ms)
    }
}

fn slowed(elapsed_ms: u64) -> u64 {
    elapsed_ms - elapsed_ms.div_ceil(CATCH_UP_FACTOR)
}
