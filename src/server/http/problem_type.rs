//! The `type` of a problem document (RFC 9457).
//!
//! Each cause that clients handle differently has its own type. Clients match on the names, so they never change. Add
//! each new type to the table in `docs/reference/http.md` too; a test compares them.

use std::fmt;

use axum::http::StatusCode;

/// Defines the enum from one table, so that no type lacks its name or is missing from `ALL`.
macro_rules! problem_types {
    ($($variant:ident = $name:literal,)*) => {
        /// The cause of a problem. `docs/reference/http.md` explains each one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum ProblemType {
            $($variant,)*
        }

        impl ProblemType {
            #[cfg(test)]
            const ALL: &[Self] = &[$(Self::$variant,)*];

            fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }
    };
}

problem_types! {
    InvalidRequest = "invalid-request",
    InvalidArguments = "invalid-arguments",
    QueryWrites = "query-writes",
    Unauthenticated = "unauthenticated",
    InvalidToken = "invalid-token",
    InvalidSignature = "invalid-signature",
    Forbidden = "forbidden",
    AccessDenied = "access-denied",
    FunctionForbidden = "function-forbidden",
    StreamForbidden = "stream-forbidden",
    ClaimsTooLarge = "claims-too-large",
    NotEphemeral = "not-ephemeral",
    EphemeralCallsDisabled = "ephemeral-calls-disabled",
    NotFound = "not-found",
    NoSuchCluster = "no-such-cluster",
    AmbiguousCluster = "ambiguous-cluster",
    NoSuchFunction = "no-such-function",
    NoSuchStream = "no-such-stream",
    BodyTimeout = "body-timeout",
    InterfaceChanged = "interface-changed",
    RequestIdReused = "request-id-reused",
    Duplicate = "duplicate",
    RefusedBefore = "refused-before",
    SessionMoved = "session-moved",
    SessionEnded = "session-ended",
    CursorExpired = "cursor-expired",
    TooLarge = "too-large",
    FunctionError = "function-error",
    TooManyRequests = "too-many-requests",
    TooManyStreams = "too-many-streams",
    FunctionFailed = "function-failed",
    Internal = "internal",
    UnreadableResult = "unreadable-result",
    Unavailable = "unavailable",
    DiskFull = "disk-full",
    MemoryFull = "memory-full",
    Timeout = "timeout",
    QuotaExceeded = "quota-exceeded",
}

impl ProblemType {
    /// The default type for a status.
    pub(super) fn of_status(status: StatusCode) -> Self {
        match status {
            StatusCode::UNAUTHORIZED => Self::Unauthenticated,
            StatusCode::FORBIDDEN => Self::Forbidden,
            StatusCode::NOT_FOUND => Self::NotFound,
            StatusCode::REQUEST_TIMEOUT => Self::BodyTimeout,
            StatusCode::GONE => Self::SessionEnded,
            StatusCode::PAYLOAD_TOO_LARGE => Self::TooLarge,
            StatusCode::UNPROCESSABLE_ENTITY => Self::FunctionError,
            StatusCode::TOO_MANY_REQUESTS => Self::TooManyRequests,
            StatusCode::BAD_GATEWAY => Self::UnreadableResult,
            StatusCode::SERVICE_UNAVAILABLE => Self::Unavailable,
            StatusCode::GATEWAY_TIMEOUT => Self::Timeout,
            status if status.is_client_error() => Self::InvalidRequest,
            _ => Self::Internal,
        }
    }
}

/// Formats the type as its URI.
impl fmt::Display for ProblemType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "urn:zraft:problem:{}", self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documented_types_are_those_that_exist() {
        let (_, errors) = include_str!("../../../docs/reference/http.md").split_once("\n## Errors\n").unwrap();
        let rows =
            errors.lines().take_while(|line| !line.starts_with("## ")).skip_while(|line| !line.starts_with("|-"));
        let documented: Vec<_> = rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0)).collect();
        assert_eq!(documented, ProblemType::ALL.iter().map(|kind| kind.name()).collect::<Vec<_>>());
    }
}
