//! One deadline for all steps of a call, although they go through sessions that many callers share. The leader needs it to
//! refuse a request that it cannot answer in time.

use std::time::Duration;

use futures_util::future::Either;
use tokio::time::Instant;

/// A busy leader keeps 100 ms of work in its log, and admits a call only with twice that time and a commit to spare. The call
/// also waits for its turn there.
const MIN_LEADERS_SHARE: Duration = Duration::from_millis(500);

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Runs `work`, in which the calls of sessions and light sessions end by `deadline` at the latest.
pub(crate) fn with_deadline<F: Future>(deadline: Instant, work: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, work)
}

/// Passes the caller's deadline, if it has one, on to `work` that runs in another task.
pub(super) fn with_same_deadline<F: Future>(work: F) -> impl Future<Output = F::Output> {
    match DEADLINE.try_with(|deadline| *deadline) {
        Ok(deadline) => Either::Left(with_deadline(deadline, work)),
        Err(_) => Either::Right(work),
    }
}

/// Shortens the timeout of a call that has `started` then, if it runs with a deadline.
pub(super) fn limit(timeout: Duration, started: Instant) -> Duration {
    DEADLINE.try_with(|deadline| timeout.min(deadline.saturating_duration_since(started))).unwrap_or(timeout)
}

/// The last part of a timeout, which a call that the leader may drop must not spend waiting for room in its session.
///
/// An overloaded session sends each call with just this much time left. With less, the leader would drop calls while its
/// machine is idle.
pub(super) fn leaders_share(timeout: Duration) -> Duration {
    MIN_LEADERS_SHARE.clamp(timeout / 4, timeout / 2)
}
