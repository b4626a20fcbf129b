//! A session's record of a caller that waits for the answer to a write or a query.

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::client::session::SessionFailure;

/// A call that waits for its answer. A session limits its unanswered calls with a semaphore, and each `PendingCall`
/// holds one permit until it is dropped.
pub(in crate::client::session) struct PendingCall<T> {
    /// Sends the result to the caller. `None` if `fail` has already sent an error, for example after a timeout.
    answer: Option<oneshot::Sender<Result<T, SessionFailure>>>,
    /// When the call times out, if ever. The session's task watches all deadlines, because a timer for each call would
    /// make calls much more expensive.
    pub(super) deadline: Option<Instant>,
    _permit: OwnedSemaphorePermit,
}

impl<T> PendingCall<T> {
    pub(in crate::client::session) fn new(
        answer: oneshot::Sender<Result<T, SessionFailure>>,
        deadline: Option<Instant>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { answer: Some(answer), deadline, _permit: permit }
    }

    /// Delivers the answer. Returns false if the caller has given up, or the call has already failed.
    pub(super) fn answer(self, result: Result<T, SessionFailure>) -> bool {
        self.answer.is_some_and(|answer| answer.send(result).is_ok())
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.answer.as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    /// Fails the call with `failure` if its deadline has passed. Returns the deadline if the call has one and is still
    /// waiting.
    pub(super) fn time_out(&mut self, now: Instant, failure: impl Fn() -> SessionFailure) -> Option<Instant> {
        let deadline = self.deadline?;
        if deadline > now {
            return self.answer.as_ref().map(|_| deadline);
        }
        self.fail(failure);
        None
    }

    /// Sends the caller an error, unless the call has already failed. The call still counts against the session's limit
    /// of unanswered calls until this `PendingCall` is dropped.
    pub(super) fn fail(&mut self, failure: impl Fn() -> SessionFailure) {
        if let Some(answer) = self.answer.take() {
            // Sending fails if the caller has given up, which is harmless.
            let _ = answer.send(Err(failure()));
        }
    }
}
