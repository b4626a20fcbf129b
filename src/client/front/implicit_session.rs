//! The implicit session: the session that all clones of a `Cluster` handle share for their writes.
//!
//! The session makes each write run exactly once. A request ID on each write would give the same guarantee, but a
//! cluster can remember only a few thousand new IDs a second. A session has no such limit.
//!
//! The implicit session differs in two ways from a session that the user opens:
//!
//! - It holds no ephemeral data. So if it expires, a new session can replace it without anybody noticing.
//! - It promises no order among its writes. So a write that would miss its deadline can be dropped, while later writes
//!   still run.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::target::{Owner, Target};
use super::{Error, ErrorKind, Result};
use crate::client::deadline::with_deadline;
use crate::client::session::ScopedSession;

/// Minimum timeout of the session, long enough to outlast most network outages. A long timeout delays nobody, because
/// the session has no ephemeral data to release when it expires.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long past its deadline a call waits for the session to open. The attempt to open the session can time out at the
/// same moment as the call. The extra time lets the call report that attempt's error, which names the cause, instead of
/// a plain timeout.
const GRACE: Duration = Duration::from_millis(20);

/// Maximum number of sessions that one call tries.
pub(super) const MAX_SESSIONS_PER_CALL: usize = 3;

/// The result of an attempt to open the session, or `None` while the attempt is running.
type Opening = watch::Receiver<Option<Result<Arc<ScopedSession>>>>;

/// A session that opens on first use, and closes when this value is dropped.
///
/// - At most one attempt to open the session runs at a time, and all callers share the attempt's result.
/// - The attempt has its own task and its own deadline, so it continues if the caller that started it gives up.
/// - A call is retried in another session only if the call has certainly not run.
pub(super) struct ImplicitSession {
    target: Arc<Target>,
    latest: Mutex<Option<Opening>>,
}

impl ImplicitSession {
    pub(super) fn new(target: Arc<Target>) -> Self {
        Self { target, latest: Mutex::default() }
    }

    /// Makes a call in the session. If the session ends before the call has run, retries the call in a new session. All
    /// attempts share one deadline.
    pub(super) async fn run<T, F>(&self, call: impl Fn(Arc<ScopedSession>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let deadline = self.target.deadline();
        for _ in 0..MAX_SESSIONS_PER_CALL {
            match with_deadline(deadline, call(self.get_by(deadline).await?)).await {
                Err(error) if error.kind() == ErrorKind::SessionEnded && !error.may_be_applied() => {}
                result => return result.map_err(Error::of_droppable_write),
            }
        }
        Err(Error::new(ErrorKind::Unavailable, "each new session has ended before it ran the call; try again later"))
    }

    /// Returns the session, once it is open. Cancel safe.
    pub(super) async fn get(&self) -> Result<Arc<ScopedSession>> {
        self.get_by(self.target.deadline()).await
    }

    async fn get_by(&self, deadline: Instant) -> Result<Arc<ScopedSession>> {
        loop {
            let opening = {
                let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
                latest.take_if(|opening| is_over(opening));
                let opening = latest.get_or_insert_with(|| self.start_opening());
                if let Some(Ok(session)) = &*opening.borrow() {
                    return Ok(Arc::clone(session));
                }
                opening.clone()
            };

            // `result_by` has a large future and is seldom needed. Boxing it keeps the future of every call small.
            match Box::pin(result_by(opening, deadline)).await? {
                // The attempt to open the session has timed out. An earlier call may have started that attempt, with an
                // earlier deadline. This call still has time, so start another attempt.
                Err(error) if error.kind() == ErrorKind::Unavailable && Instant::now() < deadline => {}
                opened => return opened,
            }
        }
    }

    fn start_opening(&self) -> Opening {
        let (sender, opening) = watch::channel(None);
        let target = Arc::clone(&self.target);
        let deadline = target.deadline();
        tokio::spawn(async move {
            let timeout = target.options.request_timeout.max(MIN_TIMEOUT);
            let opened = target.open_session(Owner::Handle, timeout, deadline).await;
            if let Ok(session) = &opened {
                session.drop_late_writes();
            }
            // If all `Cluster` handles are gone, no receiver is left. The session is then dropped together with
            // `sender` at the end of this task, which closes the session.
            sender.send_replace(Some(opened.map(Arc::new)));
        });
        opening
    }
}

/// Waits for the result of an attempt to open the session. The inner `Result` is the attempt's own. The outer `Result`
/// is an error if the attempt gave no result in time, or its task has ended without one.
async fn result_by(mut opening: Opening, deadline: Instant) -> Result<Result<Arc<ScopedSession>>> {
    match timeout_at(deadline + GRACE, opening.wait_for(Option::is_some)).await {
        Ok(Ok(opened)) => Ok(opened.clone().expect("the attempt has ended")),
        Ok(Err(_)) => Err(Error::new(ErrorKind::Unavailable, "the session's tokio runtime has ended")),
        Err(_) => Err(Error::new(ErrorKind::Unavailable, "no session was opened in time; try again later")),
    }
}

/// Whether a new attempt to open the session is needed: this attempt has failed, its task has ended without a result,
/// or the session that it opened has ended.
fn is_over(opening: &Opening) -> bool {
    let has_task_ended = opening.has_changed().is_err();
    match &*opening.borrow() {
        Some(Ok(session)) => session.has_ended(),
        Some(Err(_)) => true,
        None => has_task_ended,
    }
}
