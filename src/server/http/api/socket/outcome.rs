//! Determines the answer to a call in a socket's session.
//!
//! The same call can be in flight through several nodes, and one might refuse it while another accepts it. Only the log
//! decides which came first. So a node submits a placeholder for a call that it refuses, and derives every answer from
//! the reply to the call's number.

use std::sync::Arc;

use axum::http::StatusCode;

use crate::client::{Ending, PendingWrite, Prepared, ServiceError, SessionError, SessionFailure, Written};
use crate::protocol::HostRefusal;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::Route;
use crate::server::http::api::socket::backend;
use crate::server::http::problem_type::ProblemType;
use crate::types::Index;

const REFUSED_BEFORE: &str = "a node refused this call when it was sent before: make it again, as a new call";

/// A call that has been assigned its number.
pub(super) struct NumberedCall {
    pub(super) route: Arc<Route>,
    pub(super) function: String,
    /// The submitted call, or why a placeholder was submitted instead.
    pub(super) prepared: Result<Prepared, ApiError>,
    /// Whether the call might be a retry of one that was sent on another socket.
    pub(super) is_retry: bool,
}

/// The index of a call and the JSON of its result, or its error.
pub(super) type Answer = Result<(Index, String), ApiError>;

/// Why a call gets no answer on this socket.
#[derive(Debug, PartialEq)]
pub(super) enum Unanswered {
    /// This node does not know the outcome. The client learns it by resuming.
    Unsettled(String),
    /// The cluster expects a lower number than the client sends next, so no call of the session can ever run.
    Gap(String),
}

impl NumberedCall {
    /// Waits until the log has settled the call's number.
    pub(super) async fn settle(self, pending: PendingWrite) -> Result<Answer, Unanswered> {
        match pending.await {
            Ok(written) => self.read(&written).await,
            Err(failure) => error_of(failure, self.prepared.err(), self.is_retry).map(Err),
        }
    }

    /// Reads the reply of a call that has run.
    async fn read(self, written: &Written) -> Result<Answer, Unanswered> {
        let result = match self.prepared {
            _ if self.is_retry => {
                async { self.route.service().await?.read_earlier_text(&self.function, written).await }.await
            }
            Ok(prepared) => prepared.read_text(&written.reply),
            // The client had sent more calls than it reported when it resumed.
            Err(error) => return Ok(Err(error.and_may_be_applied())),
        };
        match result {
            Err(ServiceError::Session(error)) => Err(Unanswered::Unsettled(error.to_string())),
            Err(error) => Ok(Err(error.into())),
            Ok(answer) => Ok(answer.map(|result| (written.index, result)).map_err(ApiError::returned)),
        }
    }
}

/// Waits until the log has settled a command of a backend.
pub(super) async fn settle_command(pending: PendingWrite, is_retry: bool) -> Result<Answer, Unanswered> {
    match pending.await {
        Ok(Written { index, reply }) => Ok(Ok((index, backend::result(&reply)))),
        Err(SessionFailure::Refused(reason)) => Ok(Err(ApiError::of_command(SessionError::Refused(reason)))),
        Err(failure) => error_of(failure, None, is_retry).map(Err),
    }
}

/// The error for a call without a result. `refusal` is why this node submitted a placeholder, if it did.
fn error_of(failure: SessionFailure, refusal: Option<ApiError>, is_retry: bool) -> Result<ApiError, Unanswered> {
    match failure {
        SessionFailure::Refused(reason) if let Some(HostRefusal::NotACall { .. }) = HostRefusal::decode(&reason) => {
            Ok(refusal.unwrap_or_else(|| {
                ApiError::new(StatusCode::CONFLICT, REFUSED_BEFORE).with_type(ProblemType::RefusedBefore)
            }))
        }
        SessionFailure::Refused(_) | SessionFailure::Denied(_) | SessionFailure::Skipped { .. } => Ok(failure.into()),
        SessionFailure::Ended(Ending::Closed | Ending::Expired) if !is_retry => Ok(failure.into()),
        // Resuming would not bring the reply back.
        SessionFailure::ReplyLost => Ok(failure.into()),
        SessionFailure::NotRun(_) => Err(Unanswered::Gap(failure.to_string())),
        _ => Err(Unanswered::Unsettled(failure.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{RequestError, SessionRefusal};

    #[test]
    fn a_call_is_said_not_to_be_applied_only_if_it_never_will_be() {
        let answered = |failure, refusal, is_retry| {
            let error = error_of(failure, refusal, is_retry).ok()?;
            Some((error.status().as_u16(), error.to_json()["applied"] == "no"))
        };
        let placeholder = || SessionFailure::Refused(HostRefusal::NotACall { error: "it is empty" }.encode());
        let busy = || Some(ApiError::too_much("wait"));
        assert_eq!(answered(placeholder(), busy(), true), Some((429, true)));
        assert_eq!(answered(placeholder(), None, true), Some((409, true)));
        assert_eq!(answered(SessionFailure::Refused("a panic".to_owned()), busy(), true), Some((500, true)));
        assert_eq!(answered(SessionFailure::ReplyLost, busy(), true), Some((504, false)));
        assert_eq!(answered(SessionFailure::Ended(Ending::Expired), None, false), Some((503, true)));
        assert_eq!(answered(SessionFailure::Ended(Ending::Expired), None, true), None, "another node may have run it");
        assert_eq!(answered(SessionFailure::Unknown(Ending::Expired), busy(), false), None);
        let superseded = SessionFailure::Ended(Ending::Refused(RequestError::Superseded));
        assert_eq!(answered(superseded, busy(), false), None, "the client sends it again on its other socket");
        let gap = SessionFailure::NotRun(SessionRefusal::OutOfOrder { expected: 2 });
        assert!(matches!(error_of(gap, None, false), Err(Unanswered::Gap(_))));
    }
}
