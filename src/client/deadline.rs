//! One deadline for all steps of a call, although they go through sessions that many callers share. The leader needs it to
//! refuse a request that it cannot answer in time.

use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Runs `work`, in which the calls of sessions and light sessions end by `deadline` at the latest.
pub(crate) fn with_deadline<F: Future>(deadline: Instant, work: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, work)
}

/// Shortens the timeout of a call that has `started` then, if it runs with a deadline.
pub(super) fn limit(timeout: Duration, started: Instant) -> Duration {
    DEADLINE.try_with(|deadline| timeout.min(deadline.saturating_duration_since(started))).unwrap_or(timeout)
}
