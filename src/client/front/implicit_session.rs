//! The session through which the clones of a cluster's handle write.
//!
//! Request IDs would make writes run exactly once too, but a cluster remembers only a few thousand of them a second. A
//! session has no such limit. This one holds no ephemeral data, so it can be replaced without anybody noticing. Its
//! writes do not depend on each other, so it leaves out those that would be late.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::target::Target;
use super::{Error, ErrorKind, Result};
use crate::client::deadline::with_deadline;
use crate::client::session::ScopedSession;

/// The session's shortest timeout. Nobody waits for its expiry, so it can outlast most network outages.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

/// An attempt that began with its caller gets this much time to say why it has failed.
const GRACE: Duration = Duration::from_millis(20);

/// Maximum number of sessions that one call tries.
pub(super) const MAX_SESSIONS_PER_CALL: usize = 3;

/// The result of an attempt to open the session, or `None` while that is running.
type Opening = watch::Receiver<Option<Result<Arc<ScopedSession>>>>;

/// A session that is opened when it is needed, and closed when this is dropped.
///
/// - At most one attempt to open it runs at a time, and all callers share its result.
/// - That attempt runs on a task, with a whole timeout, so it does not depend on the caller that has started it.
/// - A call moves to another session only if it has certainly not run.
pub(super) struct ImplicitSession {
    target: Arc<Target>,
    latest: Mutex<Option<Opening>>,
}

impl ImplicitSession {
    pub(super) fn new(target: Arc<Target>) -> Self {
        Self { target, latest: Mutex::default() }
    }

    /// Makes a call in the session, or in the next one if that ends before it has run the call. All of that has one deadline.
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

            // Boxed because it is rare and large.
            match Box::pin(result_by(opening, deadline)).await? {
                // The attempt began before this call.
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
            let opened = target.open_session(target.options.request_timeout.max(MIN_TIMEOUT), deadline).await;
            if let Ok(session) = &opened {
                session.drop_late_writes();
            }
            // If all handles are gone, the session is dropped with the channel, which closes it.
            sender.send_replace(Some(opened.map(Arc::new)));
        });
        opening
    }
}

/// Waits for the result of an attempt.
async fn result_by(mut opening: Opening, deadline: Instant) -> Result<Result<Arc<ScopedSession>>> {
    match timeout_at(deadline + GRACE, opening.wait_for(Option::is_some)).await {
        Ok(Ok(opened)) => Ok(opened.clone().expect("the attempt has ended")),
        Ok(Err(_)) => Err(Error::new(ErrorKind::Unavailable, "the session's tokio runtime has ended")),
        Err(_) => Err(Error::new(ErrorKind::Unavailable, "no session was opened in time; try again later")),
    }
}

/// Whether an attempt has no usable session, and never will.
fn is_over(opening: &Opening) -> bool {
    let has_task_ended = opening.has_changed().is_err();
    match &*opening.borrow() {
        Some(Ok(session)) => session.has_ended(),
        Some(Err(_)) => true,
        None => has_task_ended,
    }
}
