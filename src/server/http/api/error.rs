//! The errors of the API. Each says whether the command might have been applied.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;

use crate::access::{ANONYMOUS, AccessDenied};
use crate::client::{Doubt, ServiceError, SessionError, SessionFailure};
use crate::interface::json::with_member;
use crate::protocol::{HostRefusal, RequestError};
use crate::server::http::problem::{self, Problem};
use crate::server::http::problem_type::ProblemType;

/// The value of `Retry-After` for temporary errors, in seconds.
const RETRY_AFTER_S: u32 = 1;

/// An error for a client of a service.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ApiError {
    problem: Problem,
    /// Whether the command might have been applied, or might still be.
    may_be_applied: bool,
    /// The JSON of the error that a function has returned.
    returned: Option<String>,
}

impl ApiError {
    /// An error before anything was sent to the cluster. It has the default type of its status.
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Problem::new(status, detail).into()
    }

    /// The client has too many open requests, or the cluster is busy.
    pub(super) fn too_much(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, detail)
    }

    /// The request has neither a token nor a certificate, and the cluster does not admit it, or does not exist.
    pub(super) fn no_credentials() -> Self {
        let detail = "this needs a token or a client certificate: send `Authorization: Bearer TOKEN` with one that \
                      `zraft token NAME` has made, or connect by HTTPS with a certificate of `zraft cert client NAME`";
        Self::new(StatusCode::UNAUTHORIZED, detail)
    }

    /// The node has restarted, and does not know yet how the cluster admits callers.
    pub(super) fn replaying() -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "this node is still loading the cluster: try again, or another node")
    }

    /// The request has a token, and the node does not accept it.
    pub(super) fn invalid_token(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, detail).with_type(ProblemType::InvalidToken)
    }

    /// A function has returned the error with this JSON.
    pub(super) fn returned(json: String) -> Self {
        let detail = serde_json::from_str(&json).unwrap_or_else(|_| "the function has returned an error".to_owned());
        Self { returned: Some(json), ..Self::new(StatusCode::UNPROCESSABLE_ENTITY, detail) }
    }

    /// The failure of a backend's command, which some refusals leave in doubt.
    pub(super) fn of_command(error: SessionError) -> Self {
        let SessionError::Refused(reason) = &error else { return error.into() };
        match Doubt::of(reason) {
            Some(Doubt::ReusedId) => ServiceError::RequestIdReused.into(),
            Some(doubt) => Self::new(StatusCode::BAD_GATEWAY, doubt.explain(reason)).and_may_be_applied(),
            None => error.into(),
        }
    }

    /// Gives the error a more specific type.
    pub(super) fn with_type(self, kind: ProblemType) -> Self {
        Self { problem: self.problem.with_type(kind), ..self }
    }

    /// Replaces the text of the error.
    pub(super) fn with_detail(mut self, detail: &str) -> Self {
        self.problem.detail = detail.into();
        self
    }

    /// Marks the error as one after which the command might have been applied.
    pub(super) fn and_may_be_applied(self) -> Self {
        Self { may_be_applied: true, ..self }
    }

    pub(super) fn status(&self) -> StatusCode {
        self.problem.status
    }

    pub(super) fn detail(&self) -> &str {
        &self.problem.detail
    }

    /// The problem document.
    pub(super) fn to_text(&self) -> String {
        let mut document = self.problem.clone().into_json();
        document["applied"] = json!(if self.may_be_applied { "maybe" } else { "no" });
        match &self.returned {
            Some(error) => with_member(&document, "error", error),
            None => document.to_string(),
        }
    }

    #[cfg(test)]
    pub(super) fn to_json(&self) -> serde_json::Value {
        serde_json::from_str(&self.to_text()).unwrap()
    }

    /// The component has trapped or exceeded a limit.
    fn function_failed(detail: String) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, detail).with_type(ProblemType::FunctionFailed)
    }

    /// Maps the refusal of a command or query that was sent as bytes. A backend's own refusal is a normal answer.
    fn refused_bytes(reason: String) -> Self {
        let refusal = HostRefusal::decode(&reason)
            .filter(|refusal| !matches!(refusal, HostRefusal::QueryWrites | HostRefusal::StateFull { .. }));
        match refusal.and_then(status_of) {
            Some((status, kind)) => Self::new(status, reason).with_type(kind),
            None => Self::new(StatusCode::UNPROCESSABLE_ENTITY, reason),
        }
    }

    /// Maps the refusal of a call of a service. A function's own errors are results, not refusals.
    fn refused_call(reason: String) -> Self {
        match HostRefusal::decode(&reason).and_then(status_of) {
            Some((status, kind)) => Self::new(status, reason).with_type(kind),
            None => Self::function_failed(reason),
        }
    }
}

/// The status and problem type of a refusal by the host, if it has its own.
fn status_of(refusal: HostRefusal<'_>) -> Option<(StatusCode, ProblemType)> {
    Some(match refusal {
        HostRefusal::RequestIdsFull => (StatusCode::TOO_MANY_REQUESTS, ProblemType::TooManyRequests),
        HostRefusal::NoEphemeralCalls => (StatusCode::FORBIDDEN, ProblemType::EphemeralCallsDisabled),
        HostRefusal::InterfaceChanged => (StatusCode::CONFLICT, ProblemType::InterfaceChanged),
        HostRefusal::RequestIdReused => (StatusCode::CONFLICT, ProblemType::RequestIdReused),
        HostRefusal::QueryWrites => (StatusCode::BAD_REQUEST, ProblemType::QueryWrites),
        HostRefusal::StateFull { .. } => (StatusCode::INSUFFICIENT_STORAGE, ProblemType::QuotaExceeded),
        HostRefusal::Unauthenticated => (StatusCode::UNAUTHORIZED, ProblemType::Unauthenticated),
        HostRefusal::Forbidden { .. } => (StatusCode::FORBIDDEN, ProblemType::FunctionForbidden),
        HostRefusal::NotEphemeral => (StatusCode::FORBIDDEN, ProblemType::NotEphemeral),
        HostRefusal::Duplicate { .. } => (StatusCode::CONFLICT, ProblemType::Duplicate),
        HostRefusal::NoSuchFunction { .. }
        | HostRefusal::NotACall { .. }
        | HostRefusal::TooManyLiveQueries { .. }
        | HostRefusal::WriteDropped => {
            return None;
        }
    })
}

impl From<Problem> for ApiError {
    fn from(problem: Problem) -> Self {
        Self { problem, may_be_applied: false, returned: None }
    }
}

impl From<AccessDenied> for ApiError {
    fn from(denied: AccessDenied) -> Self {
        if denied.client == ANONYMOUS {
            return Self::no_credentials();
        }
        Problem::from(RequestError::AccessDenied(denied)).into()
    }
}

impl From<ServiceError> for ApiError {
    fn from(error: ServiceError) -> Self {
        let (status, kind) = match error {
            ServiceError::Session(error) => return error.into(),
            _ if error.is_too_large() => return Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            ServiceError::Returned(value) => return Self::returned(value.to_string()),
            ServiceError::Refused(reason) => return Self::refused_call(reason),
            ServiceError::InterfaceChanged => (StatusCode::CONFLICT, ProblemType::InterfaceChanged),
            ServiceError::RequestIdReused => {
                let conflict = Self::new(StatusCode::CONFLICT, error.to_string());
                return conflict.with_type(ProblemType::RequestIdReused).and_may_be_applied();
            }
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
            SessionError::Refused(reason) => Self::refused_bytes(reason),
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
            RequestError::Invalid { reason }
                if matches!(HostRefusal::decode(&reason), Some(HostRefusal::TooManyLiveQueries { .. })) =>
            {
                Self::too_much(reason).with_type(ProblemType::TooManyStreams)
            }
            RequestError::Unknown => Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()).and_may_be_applied(),
            RequestError::AccessDenied(denied) => denied.into(),
            error => Problem::from(error).into(),
        }
    }
}

impl From<SessionFailure> for ApiError {
    fn from(failure: SessionFailure) -> Self {
        let detail = failure.to_string();
        match failure {
            SessionFailure::Refused(reason) => Self::refused_call(reason),
            SessionFailure::Skipped { .. } => Self::function_failed(detail),
            SessionFailure::Denied(denied) if denied.client == ANONYMOUS => denied.into(),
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
        let mut response = problem::respond(status, self.to_text());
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
    use crate::protocol::{
        BackendFault, GuestFault, INTERFACE_CHANGED, NO_EPHEMERAL_CALLS, QUERY_WRITES, REQUEST_ID_REUSED,
        REQUEST_IDS_FULL,
    };
    use crate::types::Index;

    #[test]
    fn errors_have_a_type_and_say_whether_anything_may_have_been_applied() {
        let refused = |reason: &str| SessionError::Refused(reason.to_owned());
        let fault = BackendFault { kind: GuestFault::Trap, message: "unreachable".to_owned() };
        let skipped = RequestError::Skipped { index: Index(7), fault };
        let full = HostRefusal::StateFull { quota_bytes: 1, advice: "raise the limit" }.encode();
        let too_many = RequestError::Invalid { reason: HostRefusal::TooManyLiveQueries { advice: "end one" }.encode() };
        let memory_full =
            RequestError::Invalid { reason: crate::protocol::NodeRefusal::MemoryFull { node: "h:1" }.encode() };
        let disk_full = RequestError::DiskFull { nodes: Vec::new() };
        let by_rule = |refusal: HostRefusal<'_>| ApiError::from(ServiceError::Refused(refusal.encode()));
        let denied = |client: &str| AccessDenied { client: client.to_owned(), needed: crate::access::Access::Write };
        for (error, status, kind, applied) in [
            (by_rule(HostRefusal::Unauthenticated), 401, "unauthenticated", "no"),
            (by_rule(HostRefusal::Forbidden { callers: "administrators" }), 403, "function-forbidden", "no"),
            (by_rule(HostRefusal::NotEphemeral), 403, "not-ephemeral", "no"),
            (by_rule(HostRefusal::Duplicate { index: "users.email" }), 409, "duplicate", "no"),
            (RequestError::AccessDenied(denied("ann")).into(), 403, "access-denied", "no"),
            (RequestError::AccessDenied(denied(ANONYMOUS)).into(), 401, "unauthenticated", "no"),
            (SessionFailure::Denied(denied(ANONYMOUS)).into(), 401, "unauthenticated", "no"),
            (ApiError::from(SessionError::Unknown("lost".to_owned())), 504, "timeout", "maybe"),
            (refused("no such key").into(), 422, "function-error", "no"),
            (ServiceError::from(refused("trap")).into(), 500, "function-failed", "no"),
            (ServiceError::from(refused(QUERY_WRITES)).into(), 400, "query-writes", "no"),
            (ServiceError::from(refused(INTERFACE_CHANGED)).into(), 409, "interface-changed", "no"),
            (ServiceError::from(refused(NO_EPHEMERAL_CALLS)).into(), 403, "ephemeral-calls-disabled", "no"),
            (ApiError::of_command(refused(REQUEST_ID_REUSED)), 409, "request-id-reused", "maybe"),
            (ApiError::of_command(refused("key must be a string")), 502, "unreadable-result", "maybe"),
            (ApiError::of_command(refused("no such key")), 422, "function-error", "no"),
            (ServiceError::from(refused(REQUEST_IDS_FULL)).into(), 429, "too-many-requests", "no"),
            (ServiceError::from(refused(&full)).into(), 507, "quota-exceeded", "no"),
            (SessionFailure::Refused(full.clone()).into(), 507, "quota-exceeded", "no"),
            // The routes for bytes have no status for a full state.
            (refused(&full).into(), 422, "function-error", "no"),
            (ServiceError::Returned(json!("sold out")).into(), 422, "function-error", "no"),
            (ServiceError::Arguments("two are missing".to_owned()).into(), 400, "invalid-arguments", "no"),
            (SessionError::Failed(skipped).into(), 500, "function-failed", "no"),
            (SessionError::Failed(RequestError::Overloaded).into(), 429, "too-many-requests", "no"),
            (SessionError::Failed(disk_full).into(), 503, "disk-full", "no"),
            (SessionError::Failed(memory_full).into(), 503, "memory-full", "no"),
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
