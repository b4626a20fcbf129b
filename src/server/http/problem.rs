//! Errors as `application/problem+json` (RFC 9457), and other JSON responses.

use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Map, Value, json};

use crate::protocol::{NodeRefusal, RequestError};
use crate::server::http::problem_type::ProblemType;

/// An error response.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) kind: ProblemType,
    /// What is wrong, and what to do about it.
    pub(crate) detail: String,
    /// Additional members of the JSON object.
    pub(crate) members: Map<String, Value>,
}

impl Problem {
    /// A problem with the default type of its status.
    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self { status, kind: ProblemType::of_status(status), detail: detail.into(), members: Map::new() }
    }

    /// Replaces the type with a more specific one.
    pub(crate) fn with_type(self, kind: ProblemType) -> Self {
        Self { kind, ..self }
    }

    /// The problem document.
    pub(super) fn into_json(self) -> Value {
        let Self { status, kind, detail, members: mut body } = self;
        body.insert("type".to_owned(), json!(kind.to_string()));
        body.insert("title".to_owned(), json!(status.canonical_reason()));
        body.insert("status".to_owned(), json!(status.as_u16()));
        body.insert("detail".to_owned(), json!(detail));
        Value::Object(body)
    }
}

impl From<RequestError> for Problem {
    fn from(error: RequestError) -> Self {
        let (status, kind) = match &error {
            RequestError::Invalid { reason }
                if matches!(NodeRefusal::decode(reason), Some(NodeRefusal::MemoryFull { .. })) =>
            {
                (StatusCode::SERVICE_UNAVAILABLE, ProblemType::MemoryFull)
            }
            RequestError::Invalid { .. } => (StatusCode::BAD_REQUEST, ProblemType::InvalidRequest),
            RequestError::PermissionDenied { .. } => (StatusCode::FORBIDDEN, ProblemType::Forbidden),
            RequestError::AccessDenied(_) => (StatusCode::FORBIDDEN, ProblemType::AccessDenied),
            RequestError::NoSuchPeer { .. } => (StatusCode::NOT_FOUND, ProblemType::NoSuchCluster),
            RequestError::DiskFull { .. } => (StatusCode::SERVICE_UNAVAILABLE, ProblemType::DiskFull),
            _ => (StatusCode::SERVICE_UNAVAILABLE, ProblemType::Unavailable),
        };
        Self::new(status, error.to_string()).with_type(kind)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        respond(self.status, self.into_json().to_string())
    }
}

/// Builds the response with a problem document.
pub(super) fn respond(status: StatusCode, document: String) -> Response {
    // Without this header, caches may store some errors, such as a 404 for a URL that contains a token.
    let headers = [(header::CONTENT_TYPE, "application/problem+json"), (header::CACHE_CONTROL, "no-store")];
    (status, headers, document).into_response()
}

/// Handles the methods that a route does not have. The router adds the `Allow` header.
pub(super) async fn method_not_allowed(method: Method, uri: Uri) -> Problem {
    let path = uri.path();
    let detail = format!("{path} does not accept {method}; the Allow header lists the methods that it accepts");
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, detail)
}

/// Builds a response with a value that displays as JSON.
pub(crate) fn json(value: &impl ToString) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}
