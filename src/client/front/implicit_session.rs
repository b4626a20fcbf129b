//! The session through which the clones of a cluster's handle write.
//!
//! Request IDs would make writes run exactly once too, but a cluster remembers only a few thousand of them a second. A
//! session has no such limit. This one holds no ephemeral data, so it can be replaced without anybody noticing.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

use super::target::Target;
use super::{Error, ErrorKind, Result};
use crate::client::session::ScopedSession;

/// The session's shortest timeout. Nobody waits for its expiry, so it can outlast most network outages.
const MIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of sessions that one call tries.
pub(super) const MAX_SESSIONS_PER_CALL: usize = 3;

/// The result of an attempt to open the session, or `None` while that is running.
type Opening = watch::Receiver<Option<Result<Arc<ScopedSession>>>>;

/// A session that is opened when it is needed, and closed when this is dropped.
///
/// - At most one attempt to open it runs at a time, and all callers share its result.
/// - That attempt runs on a task, so it does not depend on the caller that has started it.
/// - A call moves to another session only if it has certainly not run.
pub(super) struct ImplicitSession {
    target: Arc<Target>,
    latest: Mutex<Option<Opening>>,
}

impl ImplicitSession {
    pub(super) fn new(target: Arc<Target>) -> Self {
        Self { target, latest: Mutex::default() }
    }

    /// Makes a call in the session, or in the next one if that ends before it has run the call.
    pub(super) async fn run<T, F>(&self, call: impl Fn(Arc<ScopedSession>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        for _ in 0..MAX_SESSIONS_PER_CALL {
            match call(self.get().await?).await {
                Err(error) if error.kind() == ErrorKind::SessionEnded && !error.may_be_applied() => {}
                result => return result,
            }
        }
        Err(Error::new(ErrorKind::Unavailable, "each new session has ended before it ran the call; try again later"))
    }

    /// Returns the session, once it is open. Cancel safe.
    pub(super) async fn get(&self) -> Result<Arc<ScopedSession>> {
        let mut opening = {
            let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
            latest.take_if(|opening| is_over(opening));
            let opening = latest.get_or_insert_with(|| self.start_opening());
            if let Some(opened) = &*opening.borrow() {
                return opened.clone();
            }
            opening.clone()
        };

        let opened = opening.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
        opened.unwrap_or_else(|| Err(Error::new(ErrorKind::Unavailable, "the session's tokio runtime has ended")))
    }

    fn start_opening(&self) -> Opening {
        let (sender, opening) = watch::channel(None);
        let target = Arc::clone(&self.target);
        tokio::spawn(async move {
            let opened = target.open_session(target.options.request_timeout.max(MIN_TIMEOUT)).await;
            // If all handles are gone, the session is dropped with the channel, which closes it.
            sender.send_replace(Some(opened.map(Arc::new)));
        });
        opening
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
