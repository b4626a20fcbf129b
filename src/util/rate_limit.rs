//! Limits the rate at which snapshots and backups are sent. With the default `snapshot_bytes_per_second`, a transfer barely
//! slows down writes on two CPUs.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The burst allowance after a pause, as a duration at the configured rate. Timers have millisecond resolution, so a
/// smaller value would lower the effective rate.
const BURST: Duration = Duration::from_millis(4);

/// A limit in bytes per second, which all transfers of a node share.
pub(crate) struct RateLimiter {
    /// 0 means no limit.
    bytes_per_second: u64,
    /// The time at which all bytes admitted so far will have been sent at this rate.
    busy_until: Mutex<Instant>,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, busy_until: Mutex::new(Instant::now()) }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.bytes_per_second > 0
    }

    /// Waits until this many bytes may be sent.
    pub(crate) async fn take(&self, bytes: usize) {
        if self.is_limited() {
            sleep_until(self.reserve(bytes, Instant::now())).await;
        }
    }

    /// Reserves bandwidth for `bytes`, and returns the time at which they may be sent.
    fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let duration = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let mut busy_until = self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
        let start = (*busy_until).max(now.checked_sub(BURST).unwrap_or(now));
        *busy_until = start + duration;
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_transfers_share_the_rate() {
        let start = Instant::now();
        let rate_limiter = RateLimiter { bytes_per_second: 1_000_000, busy_until: Mutex::new(start) };
        let after = |bytes| rate_limiter.reserve(bytes, start).saturating_duration_since(start).as_millis();
        assert_eq!([after(100_000), after(100_000), after(100_000)], [0, 100, 200]);
        let later = start + Duration::from_secs(60);
        assert!(rate_limiter.reserve(100_000, later) <= later, "after a pause, bytes need not wait");
        assert_eq!((rate_limiter.reserve(100_000, later) - later).as_millis(), 96, "one burst makes up for a pause");
    }
}
