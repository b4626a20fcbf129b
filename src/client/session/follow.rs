//! Follows the answer of a backend's query, by arming its trigger again each time that it fires.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::shared::SharedSession;
use super::{Session, SessionFailure, Watched};
use crate::client::Indexed;
use crate::client::pending::Pending;
use crate::protocol::{TriggerId, TriggerReason};
use crate::types::Digest;

/// The answers to a query of a backend: the current one, and then each that differs from the one before. A refusal is
/// an answer too.
///
/// It takes one of its session's triggers, whose notices do not appear in [`Notices`](super::Notices). Dropping it
/// disarms that trigger. It does not keep the session open.
pub struct Follow<T = Bytes, E = SessionFailure> {
    session: Session,
    request: Bytes,
    decode: fn(Bytes) -> Result<T, E>,
    /// The trigger of the last answer, until it has fired.
    trigger: Option<ArmedTrigger>,
    /// The digest of the last answer, which can be large, unless the query has failed since.
    last: Option<AnswerDigest>,
    /// The query that replaces the last answer. There is none while the trigger is armed.
    pending: Pending<Result<Answer, SessionFailure>>,
}

/// An answer or a refusal, and the trigger that fires when it might have changed.
pub(in crate::client) struct Answer {
    pub(in crate::client) reply: Result<Watched, String>,
    pub(in crate::client) trigger: ArmedTrigger,
}

/// Tells answers and refusals apart without keeping them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::client) struct AnswerDigest(Result<Digest, Digest>);

impl AnswerDigest {
    pub(in crate::client) fn of(answer: Result<&[u8], &str>) -> Self {
        Self(answer.map(Digest::of).map_err(|reason| Digest::of(reason.as_bytes())))
    }
}

/// Completes when it fires. Dropping it disarms it.
pub(in crate::client) struct ArmedTrigger {
    shared: Arc<SharedSession>,
    id: TriggerId,
    /// Closed when the session ends.
    fired: oneshot::Receiver<TriggerReason>,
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
        Follow { session: self.handle(), request, decode, trigger: None, last: None, pending: Pending::new() }
    }

    /// Runs a query whose trigger is a future instead of a notice.
    pub(in crate::client) async fn ask_and_arm(&self, request: Bytes) -> Result<Answer, SessionFailure> {
        let send = |request, caller| {
            let (waker, fired) = oneshot::channel();
            let id = self.shared.follow(request, caller, waker)?;
            Ok(ArmedTrigger { shared: Arc::clone(&self.shared), id, fired })
        };
        let (reply, trigger) = self.ask_with(request, send).await?;
        Ok(Answer { reply, trigger })
    }
}

impl<T, E: From<SessionFailure>> Follow<T, E> {
    /// Waits for the next answer, through any failovers. If answers change faster than they are read, only the newest is
    /// returned. Cancel safe.
    ///
    /// # Errors
    /// Those of a query. After [`SessionFailure::Refused`], the next call waits for another answer or refusal. After any
    /// other, it asks again at once, and returns its answer even if that has not changed.
    pub async fn next(&mut self) -> Result<Indexed<T>, E> {
        loop {
            self.outdated().await;
            if let Some(answer) = self.refresh().await? {
                return Ok(answer);
            }
        }
    }

    pub(in crate::client) fn session(&self) -> &Session {
        &self.session
    }

    /// Waits until the last answer might have changed. Cancel safe.
    pub(crate) async fn outdated(&mut self) {
        if let Some(trigger) = &mut self.trigger {
            trigger.await;
            self.trigger = None;
        }
    }

    /// Asks once the last answer is [outdated](Self::outdated), and returns the answer if it differs. Cancel safe: the
    /// next call continues the query.
    pub(crate) async fn refresh(&mut self) -> Result<Option<Indexed<T>>, E> {
        assert!(self.trigger.is_none(), "only an outdated answer is refreshed");
        let ask = || {
            let session = self.session.handle();
            let request = self.request.clone();
            async move { session.ask_and_arm(request).await }
        };
        let answer = self.pending.finish(ask).await;
        let Answer { reply, trigger } = match answer.unwrap_or(Err(SessionFailure::Dropped)) {
            Ok(answer) => answer,
            Err(failure) => {
                self.last = None;
                return Err(failure.into());
            }
        };
        self.trigger = Some(trigger);

        let digest = AnswerDigest::of(reply.as_ref().map(|watched| &watched.reply[..]).map_err(String::as_str));
        if self.last.replace(digest) == Some(digest) {
            return Ok(None);
        }
        let Watched { index, reply, .. } = reply.map_err(SessionFailure::Refused)?;
        Ok(Some(Indexed { index, value: (self.decode)(reply)? }))
    }
}

impl Future for ArmedTrigger {
    type Output = TriggerReason;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<TriggerReason> {
        Pin::new(&mut self.fired).poll(context).map(|fired| fired.unwrap_or(TriggerReason::SessionExpired))
    }
}

impl Drop for ArmedTrigger {
    fn drop(&mut self) {
        // A session that has ended has no triggers.
        let _ = self.shared.disarm(self.id);
    }
}
