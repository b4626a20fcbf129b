//! What went wrong with a request, and whether anything may have been applied.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::client::{ServiceError, SessionError, SessionFailure};
use crate::node::http::problem::Problem;
use crate::node::http::problem_type::ProblemType;
use crate::node::peer::live_clients::TOO_MANY_LIVE_QUERIES;
use crate::protocol::{
    INTERFACE_CHANGED, NO_EPHEMERAL_CALLS, QUERY_WRITES, REQUEST_ID_REUSED, REQUEST_IDS_FULL, RequestError, STATE_FULL,
};

/// When a client that was refused for a moment should try again, in seconds.
const RETRY_AFTER_S: u32 = 1;

/// An error for a client of a service.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ApiError {
    problem: Problem,
    /// Whether the command may have been applied, or may still be.
    may_be_applied: bool,
}

impl ApiError {
    /// An error before anything was sent to the cluster. It has the default type of its status.
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Problem::new(status, detail).into()
    }

    /// The client has too much open at a time, or the cluster is busy.
    pub(super) fn too_much(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, detail)
    }

    /// The request has a token, and the node does not accept it.
    pub(super) fn invalid_token(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, detail).with_type(ProblemType::InvalidToken)
    }

    /// The same error with a more specific type.
    pub(super) fn with_type(self, kind: ProblemType) -> Self {
        Self { problem: self.problem.with_type(kind), ..self }
    }

    /// The same, but the command may have been applied.
    pub(super) fn and_may_be_applied(self) -> Self {
        Self { may_be_applied: true, ..self }
    }

    pub(super) fn status(&self) -> StatusCode {
        self.problem.status
    }

    /// The problem document.
    pub(super) fn to_json(&self) -> Value {
        self.clone().into_problem().into_json()
    }

    fn into_problem(self) -> Problem {
        let Self { mut problem, may_be_applied } = self;
        problem.members.insert("applied".to_owned(), json!(if may_be_applied { "maybe" } else { "no" }));
        problem
    }

    /// The component has trapped or exceeded a limit.
    fn function_failed(detail: String) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, detail).with_type(ProblemType::FunctionFailed)
    }

    /// A refusal by the machine, for a component of either kind. Any other reason is passed to `otherwise`.
    fn refused(reason: String, otherwise: fn(String) -> Self) -> Self {
        let (status, kind) = match reason.as_str() {
            REQUEST_IDS_FULL => (StatusCode::TOO_MANY_REQUESTS, ProblemType::TooManyRequests),
            NO_EPHEMERAL_CALLS => (StatusCode::FORBIDDEN, ProblemType::EphemeralCallsDisabled),
            INTERFACE_CHANGED => (StatusCode::CONFLICT, ProblemType::InterfaceChanged),
            REQUEST_ID_REUSED => (StatusCode::CONFLICT, ProblemType::RequestIdReused),
            _ => return otherwise(reason),
        };
        Self::new(status, reason).with_type(kind)
    }

    /// A refusal by the host of a service. The function's own errors are results, and do not come here.
    fn refused_by_host(reason: String) -> Self {
        if reason == QUERY_WRITES {
            Self::new(StatusCode::BAD_REQUEST, reason).with_type(ProblemType::QueryWrites)
        } else if reason.starts_with(STATE_FULL) {
            Self::new(StatusCode::INSUFFICIENT_STORAGE, reason).with_type(ProblemType::QuotaExceeded)
        } else {
            Self::function_failed(reason)
        }
    }
}

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        Self { problem, may_be_applied: false }
    }
}

impl From<ServiceError> for ApiError {
    fn from(error: ServiceError) -> Self {
        let (status, kind) = match error {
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
            ServiceError::Refused(reason) => return Self::refused(reason, Self::refused_by_host),
            ServiceError::InterfaceChanged => (StatusCode::CONFLICT, ProblemType::InterfaceChanged),
            ServiceError::RequestIdReused => (StatusCode::CONFLICT, ProblemType::RequestIdReused),
            ServiceError::NoSuchFunction { .. } => (StatusCode::NOT_FOUND, ProblemType::NoSuchFunction),
            ServiceError::Arguments(_) => (StatusCode::BAD_REQUEST, ProblemType::InvalidArguments),
            // The function has run.
            ServiceError::Malformed(_) => {
                return Self::new(StatusCode::BAD_GATEWAY, error.to_string()).and_may_be_applied();
            }
        };
        Self::new(status, error.to_string()).with_type(kind)
    }
}

impl From<SessionError> for ApiError {
    fn from(error: SessionError) -> Self {
        match error {
            // A normal answer of a backend.
            SessionError::Refused(reason) => {
                Self::refused(reason, |reason| Self::new(StatusCode::UNPROCESSABLE_ENTITY, reason))
            }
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
                Self::function_failed(error.to_string())
            }
            RequestError::Overloaded | RequestError::TooMuch => Self::too_much(error.to_string()),
            RequestError::Invalid { reason } if reason.starts_with(TOO_MANY_LIVE_QUERIES) => {
                Self::too_much(reason).with_type(ProblemType::TooManyStreams)
            }
            RequestError::Unknown => Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()).and_may_be_applied(),
            error => Problem::from(error).into(),
        }
    }
}

impl From<SessionFailure> for ApiError {
    fn from(failure: SessionFailure) -> Self {
        let detail = failure.to_string();
        match failure {
            SessionFailure::Refused(reason) => Self::refused(reason, Self::refused_by_host),
            SessionFailure::Skipped { .. } => Self::function_failed(detail),
            SessionFailure::Denied(_) => Self::new(StatusCode::FORBIDDEN, detail).with_type(ProblemType::AccessDenied),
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
        let (status, kind) = (self.status(), self.problem.kind);
        let mut response = self.into_problem().into_response();
        let headers = response.headers_mut();
        if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            headers.insert(header::RETRY_AFTER, RETRY_AFTER_S.into());
        }
        if status == StatusCode::UNAUTHORIZED {
            // RFC 6750, section 3.1: a request without a token gets no error code.
            let challenge =
                if kind == ProblemType::InvalidToken { r#"Bearer error="invalid_token""# } else { "Bearer" };
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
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
    fn errors_have_a_type_and_say_whether_anything_may_have_been_applied() {
        let refused = |reason: &str| SessionError::Refused(reason.to_owned());
        let fault = BackendFault { kind: GuestFault::Trap, message: "unreachable".to_owned() };
        let skipped = RequestError::Skipped { index: Index(7), fault };
        let full = format!("{STATE_FULL}: its keys and values may take 1 bytes");
        let too_many = RequestError::Invalid { reason: format!("{TOO_MANY_LIVE_QUERIES}: end one") };
        let disk_full = RequestError::DiskFull { nodes: Vec::new() };
        for (error, status, kind, applied) in [
            (ApiError::from(SessionError::Unknown("lost".to_owned())), 504, "timeout", "maybe"),
            (refused("no such key").into(), 422, "function-error", "no"),
            (ServiceError::from(refused("trap")).into(), 500, "function-failed", "no"),
            (ServiceError::from(refused(QUERY_WRITES)).into(), 400, "query-writes", "no"),
            (ServiceError::from(refused(INTERFACE_CHANGED)).into(), 409, "interface-changed", "no"),
            (ServiceError::from(refused(NO_EPHEMERAL_CALLS)).into(), 403, "ephemeral-calls-disabled", "no"),
            (refused(REQUEST_ID_REUSED).into(), 409, "request-id-reused", "no"),
            (ServiceError::from(refused(REQUEST_IDS_FULL)).into(), 429, "too-many-requests", "no"),
            (ServiceError::from(refused(&full)).into(), 507, "quota-exceeded", "no"),
            (SessionFailure::Refused(full.clone()).into(), 507, "quota-exceeded", "no"),
            // A backend may say anything.
            (refused(&full).into(), 422, "function-error", "no"),
            (ServiceError::Returned(json!("sold out")).into(), 422, "function-error", "no"),
            (ServiceError::Arguments("two are missing".to_owned()).into(), 400, "invalid-arguments", "no"),
            (SessionError::Failed(skipped).into(), 500, "function-failed", "no"),
            (SessionError::Failed(RequestError::Overloaded).into(), 429, "too-many-requests", "no"),
            (SessionError::Failed(disk_full).into(), 503, "disk-full", "no"),
            (SessionError::Failed(too_many).into(), 429, "too-many-streams", "no"),
            (SessionError::NoPeers.into(), 503, "unavailable", "no"),
        ] {
            let body = error.to_json();
            assert_eq!((&body["status"], &body["applied"]), (&json!(status), &json!(applied)), "{body}");
            assert_eq!(body["type"], format!("urn:zraft:problem:{kind}"));
            let response = error.into_response();
            assert_eq!(response.headers().contains_key(header::RETRY_AFTER), matches!(status, 429 | 503));
            assert_eq!(response.headers()[header::CACHE_CONTROL], "no-store");
        }
        let returned = ApiError::from(ServiceError::Returned(json!({ "left": 2 })));
        assert_eq!(returned.to_json()["error"], json!({ "left": 2 }));
    }

    #[test]
    fn the_challenge_says_whether_a_token_was_refused() {
        let challenge = |error: ApiError| error.into_response().headers()[header::WWW_AUTHENTICATE].clone();
        assert_eq!(challenge(ApiError::new(StatusCode::UNAUTHORIZED, "there is no token")), "Bearer");
        assert_eq!(challenge(ApiError::invalid_token("it has expired")), r#"Bearer error="invalid_token""#);
    }
}
