//! What went wrong with a request, and whether anything may have been applied.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::client::{ServiceError, SessionError, SessionFailure};
use crate::node::http::problem::Problem;
use crate::protocol::{
    INTERFACE_CHANGED, NO_EPHEMERAL_CALLS, QUERY_WRITES, REQUEST_ID_REUSED, REQUEST_IDS_FULL, RequestError,
};

/// When a client that was refused for a moment should try again, in seconds.
const RETRY_AFTER_S: u32 = 1;

/// An error for a client of a service.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ApiError {
    problem: Problem,
    /// Whether the command may have been applied, or may still be.
    may_be_applied: bool,
    has_to_wait: bool,
}

impl ApiError {
    /// An error before anything was sent to the cluster.
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Problem::new(status, detail).into()
    }

    /// The client has too much open at a time, or the cluster is busy.
    pub(super) fn too_much(detail: impl Into<String>) -> Self {
        Self { has_to_wait: true, ..Self::new(StatusCode::TOO_MANY_REQUESTS, detail) }
    }

    /// The same, but the command may have been applied.
    pub(super) fn and_may_be_applied(self) -> Self {
        Self { may_be_applied: true, ..self }
    }

    pub(super) fn status(&self) -> StatusCode {
        self.problem.status
    }

    /// The members of the problem document.
    pub(super) fn to_json(&self) -> Value {
        let Problem { status, detail, members } = &self.problem;
        let mut body = members.clone();
        body.insert("title".to_owned(), json!(status.canonical_reason()));
        body.insert("status".to_owned(), json!(status.as_u16()));
        body.insert("detail".to_owned(), json!(detail));
        body.insert("applied".to_owned(), json!(if self.may_be_applied { "maybe" } else { "no" }));
        Value::Object(body)
    }

    /// A refusal by the component or by the machine around it.
    fn refused(reason: String, status: StatusCode) -> Self {
        if reason == REQUEST_IDS_FULL {
            return Self::too_much(reason);
        }
        if reason == NO_EPHEMERAL_CALLS {
            return Self::new(StatusCode::FORBIDDEN, reason);
        }
        let is_conflict = reason == INTERFACE_CHANGED || reason == REQUEST_ID_REUSED;
        Self::new(if is_conflict { StatusCode::CONFLICT } else { status }, reason)
    }
}

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        let has_to_wait = problem.status == StatusCode::SERVICE_UNAVAILABLE;
        Self { problem, may_be_applied: false, has_to_wait }
    }
}

impl From<ServiceError> for ApiError {
    fn from(error: ServiceError) -> Self {
        let status = match error {
            ServiceError::Session(error) => return error.into(),
            ServiceError::Returned(value) => {
                let detail = match &value {
                    Value::String(text) => text.clone(),
                    _ => "the function has returned an error".to_owned(),
                };
                let mut problem = Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail);
                problem.members.insert("error".to_owned(), value);
                return problem.into();
            }
            ServiceError::Refused(ref reason) if reason == QUERY_WRITES => StatusCode::BAD_REQUEST,
            ServiceError::Refused(reason) => return Self::refused(reason, StatusCode::INTERNAL_SERVER_ERROR),
            ServiceError::InterfaceChanged | ServiceError::RequestIdReused => StatusCode::CONFLICT,
            ServiceError::NoSuchFunction { .. } => StatusCode::NOT_FOUND,
            ServiceError::Arguments(_) => StatusCode::BAD_REQUEST,
            // The function has run.
            ServiceError::Malformed(_) => {
                return Self::new(StatusCode::BAD_GATEWAY, error.to_string()).and_may_be_applied();
            }
        };
        Self::new(status, error.to_string())
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> Self {
        match error {
            // A normal answer of a backend.
            SessionError::Refused(reason) => Self::refused(reason, StatusCode::UNPROCESSABLE_ENTITY),
            SessionError::Unknown(_) => Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()).and_may_be_applied(),
            SessionError::Failed(error) => error.into(),
            SessionError::AllFailed(_)
            | SessionError::Timeout { .. }
            | SessionError::Call(_)
            | SessionError::NoPeers => Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into(),
        }
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::BackendFault { .. } | RequestError::Skipped { .. } => {
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
            }
            RequestError::Overloaded | RequestError::TooMuch => Self::too_much(error.to_string()),
            RequestError::Unknown => Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()).and_may_be_applied(),
            error => Problem::from(error).into(),
        }
    }
}

impl From<SessionFailure> for ApiError {
    fn from(failure: SessionFailure) -> Self {
        let detail = failure.to_string();
        match failure {
            SessionFailure::Refused(reason) => Self::refused(reason, StatusCode::INTERNAL_SERVER_ERROR),
            SessionFailure::Skipped { .. } => Self::new(StatusCode::INTERNAL_SERVER_ERROR, detail),
            SessionFailure::Denied(_) => Self::new(StatusCode::FORBIDDEN, detail),
            SessionFailure::TooLarge { .. } => Self::new(StatusCode::PAYLOAD_TOO_LARGE, detail),
            SessionFailure::Failed(error) => error.into(),
            SessionFailure::Unanswered { .. }
            | SessionFailure::Unknown(_)
            | SessionFailure::ReplyLost
            | SessionFailure::Dropped => Self::new(StatusCode::GATEWAY_TIMEOUT, detail).and_may_be_applied(),
            _ => Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).into(),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.status();
        let content_type = [(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"))];
        let mut response = (status, content_type, self.to_json().to_string()).into_response();
        let headers = response.headers_mut();
        if self.has_to_wait {
            headers.insert(header::RETRY_AFTER, RETRY_AFTER_S.into());
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{BackendFault, GuestFault};
    use crate::types::Index;

    #[test]
    fn errors_say_whether_anything_may_have_been_applied() {
        let refused = |reason: &str| SessionError::Refused(reason.to_owned());
        let fault = BackendFault { kind: GuestFault::Trap, message: "unreachable".to_owned() };
        let skipped = RequestError::Skipped { index: Index(7), fault };
        for (error, status, applied) in [
            (ApiError::from(SessionError::Unknown("lost".to_owned())), 504, "maybe"),
            (refused("no such key").into(), 422, "no"),
            (ServiceError::from(refused("trap")).into(), 500, "no"),
            (ServiceError::from(refused(QUERY_WRITES)).into(), 400, "no"),
            (ServiceError::from(refused(INTERFACE_CHANGED)).into(), 409, "no"),
            (ServiceError::from(refused(NO_EPHEMERAL_CALLS)).into(), 403, "no"),
            (refused(REQUEST_ID_REUSED).into(), 409, "no"),
            (ServiceError::from(refused(REQUEST_IDS_FULL)).into(), 429, "no"),
            (ServiceError::Returned(json!("sold out")).into(), 422, "no"),
            (ServiceError::Arguments("two are missing".to_owned()).into(), 400, "no"),
            (SessionError::Failed(skipped).into(), 500, "no"),
            (SessionError::Failed(RequestError::Overloaded).into(), 429, "no"),
            (SessionError::NoPeers.into(), 503, "no"),
        ] {
            let body = error.to_json();
            assert_eq!((&body["status"], &body["applied"]), (&json!(status), &json!(applied)), "{body}");
            let response = error.into_response();
            assert_eq!(response.headers().contains_key(header::RETRY_AFTER), matches!(status, 429 | 503));
        }
        let returned = ApiError::from(ServiceError::Returned(json!({ "left": 2 })));
        assert_eq!(returned.to_json()["error"], json!({ "left": 2 }));
    }
}
