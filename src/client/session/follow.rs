//! Follows the answer of a backend's query, by arming its trigger again each time that it fires.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::shared::{PendingCall, SharedSession};
use super::{Session, SessionFailure, Watched, check_size};
use crate::client::Indexed;
use crate::client::routing::retry::{CallKind, Cause, is_transient};
use crate::protocol::TriggerId;
use crate::types::Digest;

/// The pause before a refused query is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The answers to a query of a backend: the current one, and then each that differs from the one before.
///
/// It takes one of its session's triggers, whose notices do not appear in [`Notices`](super::Notices). Dropping it
/// disarms that trigger. It does not keep the session open.
pub struct Follow<T = Bytes, E = SessionFailure> {
    session: Session,
    request: Bytes,
    decode: fn(Bytes) -> Result<T, E>,
    /// The trigger of the last answer, until it has fired.
    trigger: Option<Trigger>,
    /// The digest of the last answer, which can be large, unless an error has been returned since.
    last: Option<Digest>,
}

/// An armed trigger. Dropping it disarms it.
struct Trigger {
    shared: Arc<SharedSession>,
    id: TriggerId,
    /// Closed when the trigger fires, or the session ends.
    fired: oneshot::Receiver<Infallible>,
}

impl Session {
    /// Follows a query of a backend. Nothing is sent before the first [`Follow::next`].
    ///
    /// ```no_run
    /// # async fn example(session: zraft::client::Session) -> Result<(), zraft::client::SessionFailure> {
    /// let mut sum = session.follow("null");
    /// loop {
    ///     println!("the sum is {:?}", sum.next().await?.value);
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn follow(&self, request: impl Into<Bytes>) -> Follow {
        self.follow_as(request.into(), Ok)
    }

    pub(in crate::client) fn follow_as<T, E>(&self, request: Bytes, decode: fn(Bytes) -> Result<T, E>) -> Follow<T, E> {
        Follow { session: self.handle(), request, decode, trigger: None, last: None }
    }
}

impl<T, E: From<SessionFailure>> Follow<T, E> {
    /// Waits for the next answer, through any failovers. If answers change faster than they are read, only the newest is
    /// returned. Cancel safe.
    ///
    /// # Errors
    /// Those of a query. The next call then asks again at once, and returns its answer even if that has not changed. A
    /// query that the backend refuses arms no trigger, so there is nothing to wait for.
    pub async fn next(&mut self) -> Result<Indexed<T>, E> {
        loop {
            self.outdated().await;
            if let Some(answer) = self.refresh().await? {
                return Ok(answer);
            }
        }
    }

    /// Waits until the last answer might have changed. Cancel safe.
    pub(crate) async fn outdated(&mut self) {
        if let Some(trigger) = &mut self.trigger {
            let Err(_) = (&mut trigger.fired).await;
            self.trigger = None;
        }
    }

    /// Asks once, and returns the answer if it differs from the last. Cancel safe.
    pub(crate) async fn refresh(&mut self) -> Result<Option<Indexed<T>>, E> {
        let (Watched { index, reply, .. }, trigger) = self.ask_patiently().await.inspect_err(|_| self.last = None)?;
        self.trigger = Some(trigger);

        let digest = Digest::of(&reply);
        if self.last.replace(digest) == Some(digest) {
            return Ok(None);
        }
        Ok(Some(Indexed { index, value: (self.decode)(reply)? }))
    }

    /// Asks until the leader has time to answer, or the session's timeout for requests has passed.
    async fn ask_patiently(&self) -> Result<(Watched, Trigger), SessionFailure> {
        check_size(&self.request)?;
        let deadline = self.session.deadline();
        loop {
            match self.ask(deadline).await {
                Err(SessionFailure::Failed(error))
                    if is_transient(CallKind::Query, Cause::Refused(&error)) && Instant::now() < deadline =>
                {
                    sleep(RETRY_PAUSE).await;
                }
                answer => return answer,
            }
        }
    }

    async fn ask(&self, deadline: Instant) -> Result<(Watched, Trigger), SessionFailure> {
        let session = &self.session;
        let permit = session.acquire(&session.query_permits, 1, deadline).await?;

        let ((sender, answer), (waker, fired)) = (oneshot::channel(), oneshot::channel());
        let id =
            session.shared.follow(self.request.clone(), PendingCall::new(sender, Some(deadline), permit), waker)?;
        let trigger = Trigger { shared: Arc::clone(&session.shared), id, fired };
        Ok((answer.await.unwrap_or(Err(SessionFailure::Dropped))?, trigger))
    }
}

impl Drop for Trigger {
    fn drop(&mut self) {
        // A session that has ended has no triggers.
        let _ = self.shared.disarm(self.id);
    }
}
