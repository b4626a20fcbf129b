//! Watches the answer to a backend's query: once with a trigger, or continuously.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::time::sleep;

use super::implicit_session::ImplicitSession;
use super::target::{BACKOFF, OUTAGE_AFTER};
use super::updates::Source;
use super::{Error, ErrorKind, Result};
use crate::client::session::{Answer, AnswerDigest, ArmedTrigger, ScopedSession};
use crate::client::{Follow, Session, SessionFailure};
use crate::protocol::TriggerReason;
use crate::transport::Backoff;

/// A future that completes when the answer to a query has changed, or may have changed. Dropping it disarms it.
///
/// It also fires when its session ends, or its cluster is deleted. Whatever the reason, read again.
#[must_use = "dropping it disarms it"]
pub struct Trigger {
    armed: ArmedTrigger,
    /// Keeps an implicit session open, even if all handles of the cluster are dropped.
    _session: Option<Arc<ScopedSession>>,
}

impl Trigger {
    /// Runs a query, and returns its answer with its trigger.
    pub(super) async fn arm(session: &Session, request: Bytes) -> Result<(Bytes, Self)> {
        let Answer { reply, trigger } = session.ask_and_arm(request).await.map_err(Error::of_read)?;
        let watched = reply.map_err(|reason| Error::of_read(SessionFailure::Refused(reason)))?;
        Ok((watched.reply, Self { armed: trigger, _session: None }))
    }

    pub(super) fn keeping_open(self, session: Arc<ScopedSession>) -> Self {
        Self { _session: Some(session), ..self }
    }
}

impl Future for Trigger {
    type Output = TriggerReason;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<TriggerReason> {
        Pin::new(&mut self.armed).poll(context)
    }
}

impl fmt::Debug for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trigger").finish_non_exhaustive()
    }
}

/// The session in which a query is followed.
pub(super) enum FollowIn {
    /// The query continues in the next session when one ends.
    Implicit(Arc<ImplicitSession>),
    /// The query ends with this session, and does not keep it open.
    Explicit(Session),
}

/// The answers to a query, each of which differs from the one before.
pub(super) struct Answers {
    session: FollowIn,
    /// A query that cannot be encoded fails at the first item, like one that the backend cannot decode.
    request: Result<Bytes>,
    follow: Option<Follow>,
    /// The last item. `Follow` repeats its answer after an outage.
    last: Option<AnswerDigest>,
    /// Set while the query crashes the backend. That arms no trigger, so the query is polled.
    polling: Option<Backoff>,
}

impl Answers {
    pub(super) fn new(session: FollowIn, request: Result<Bytes>) -> Self {
        Self { session, request, follow: None, last: None, polling: None }
    }

    async fn next_reply(&mut self) -> Result<Bytes> {
        let follow = match (&mut self.follow, &self.session) {
            (Some(follow), _) => follow,
            (none, FollowIn::Explicit(session)) => none.insert(session.follow(self.request.clone()?)),
            (none, FollowIn::Implicit(session)) => none.insert(session.get().await?.follow(self.request.clone()?)),
        };

        // An armed trigger would wait through an outage without a warning.
        let outage = follow.session().unreachable_for(OUTAGE_AFTER);
        tokio::select! {
            biased;
            answer = follow.next() => Ok(answer?.value),
            () = outage => Err(Error::new(ErrorKind::Unavailable, "no leader serves the session")),
        }
    }

    /// Prepares the next attempt after an error, and returns what to report.
    fn handle_failure(&mut self, error: Error) -> Error {
        match (error.kind(), &self.session) {
            (ErrorKind::SessionEnded, FollowIn::Implicit(_)) => {
                self.follow = None;
                Error::caused_by(ErrorKind::Unavailable, error)
            }
            (ErrorKind::Crashed, _) => {
                self.last = None;
                self.polling.get_or_insert(BACKOFF);
                error
            }
            _ => error,
        }
    }
}

impl Source for Answers {
    type Item = Bytes;

    async fn next(&mut self) -> Result<Bytes> {
        if let Some(backoff) = &mut self.polling {
            sleep(backoff.next_pause()).await;
        }
        loop {
            let reply = match self.next_reply().await {
                Err(error) if error.kind() != ErrorKind::Refused => return Err(self.handle_failure(error)),
                reply => reply,
            };
            self.polling = None;

            let digest = match &reply {
                Ok(reply) => AnswerDigest::of(Ok(reply)),
                Err(refusal) => AnswerDigest::of(Err(&refusal.to_string())),
            };
            if self.last.replace(digest) != Some(digest) {
                return reply;
            }
        }
    }
}
