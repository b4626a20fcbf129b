//! Timeouts that a slow link does not exhaust.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

/// How long to wait for an answer. A request that is sent again on a slow link only queues behind its first copy, so
/// progress extends the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) struct Timeout {
    /// Counts from the beginning of the wait, or from the last progress.
    pub(in crate::client) idle: Duration,
    /// Progress extends the wait up to this length.
    pub(in crate::client) total: Duration,
}

/// A timeout that nothing extends.
impl From<Duration> for Timeout {
    fn from(timeout: Duration) -> Self {
        Self { idle: timeout, total: timeout }
    }
}

impl Timeout {
    /// When a wait that `began` then ends, unless there is further progress.
    pub(in crate::client) fn expiry(self, began: Instant, progress_at: Option<Instant>) -> Instant {
        let extension = progress_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(began));
        began + self.idle + extension.min(self.total.saturating_sub(self.idle))
    }

    /// Waits for `work`. Returns `None` if the time is up first.
    pub(in crate::client) async fn run<T>(
        self,
        progress_at: impl Fn() -> Option<Instant>,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let began = Instant::now();
        let mut work = pin!(work);
        loop {
            if let Ok(result) = timeout_at(self.expiry(began, progress_at()), &mut work).await {
                return Some(result);
            }
            if self.expiry(began, progress_at()) <= Instant::now() {
                return None;
            }
        }
    }
}

/// The node gives up slightly earlier than the client, so that its own error still arrives.
pub(in crate::client) fn node_timeout_ms(timeout: Duration) -> u64 {
    (timeout.as_millis() * 9 / 10).try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// How long a wait lasts that makes progress for this long.
    async fn wait(timeout: Timeout, progress: Duration) -> Duration {
        let began = Instant::now();
        let progress_at = || Some(Instant::now().min(began + progress));
        assert_eq!(timeout.run(progress_at, std::future::pending::<()>()).await, None);
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn progress_extends_a_wait_up_to_its_total() {
        let timeout = Timeout { idle: 2 * SECOND, total: 10 * SECOND };
        assert_eq!(wait(timeout, Duration::ZERO).await, 2 * SECOND);
        assert_eq!(wait(timeout, 5 * SECOND).await, 7 * SECOND);
        assert_eq!(wait(timeout, 60 * SECOND).await, 10 * SECOND);

        assert_eq!(wait(Timeout { total: Duration::MAX, ..timeout }, 60 * SECOND).await, 62 * SECOND);
        assert_eq!(wait(Timeout { total: SECOND, ..timeout }, 60 * SECOND).await, 2 * SECOND);
        assert_eq!(wait(SECOND.into(), 60 * SECOND).await, SECOND);
    }
}
