//! A backend on a socket. It looks like a service with the functions `write` and `query`, which take and return bytes.

use std::sync::Arc;

use axum::http::StatusCode;
use bytes::Bytes;
use data_encoding::BASE64;
use tokio::sync::{OnceCell, Semaphore};

use crate::client::session::ScopedSession;
use crate::client::{Follow, Indexed, Session, SessionError, SessionFailure};
use crate::interface::json::{CompactJson, JsonRef};
use crate::protocol::{HostRefusal, MAX_DATA_BYTES, is_malformed_message};
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::Route;
use crate::server::http::api::limits::Limits;
use crate::server::http::api::socket::session::{MAX_UNREACHABLE, SESSION_TIMEOUT};
use crate::server::http::problem_type::ProblemType;
use crate::types::Index;

/// The function of calls.
pub(super) const WRITE: &str = "write";

/// The function of queries and live queries.
pub(super) const QUERY: &str = "query";

/// How many live queries of a socket fetch their answers at once. A socket that is not read keeps these, so they must be a
/// small part of its caller's.
const MAX_REFRESHES: usize = 4;

/// Returns the bytes of a request, which must name the function `expected`.
pub(super) fn data(expected: &str, function: &str, arguments: &CompactJson) -> Result<Bytes, ApiError> {
    if function != expected {
        let detail = format!(
            "the cluster runs a backend, which has no function '{function}' here: call '{WRITE}', or query '{QUERY}'"
        );
        return Err(ApiError::new(StatusCode::NOT_FOUND, detail).with_type(ProblemType::NoSuchFunction));
    }

    let data = match arguments.root() {
        JsonRef::Array(values) if let Some(JsonRef::String(text)) = values.clone().only() => {
            BASE64.decode(text.as_bytes()).ok()
        }
        _ => None,
    };
    let data = data.ok_or_else(|| {
        let detail = format!("'{function}' takes a list of one argument: its bytes in base64");
        ApiError::new(StatusCode::BAD_REQUEST, detail).with_type(ProblemType::InvalidArguments)
    })?;
    if data.len() > MAX_DATA_BYTES {
        return Err(SessionFailure::TooLarge { size_bytes: data.len() }.into());
    }
    Ok(data.into())
}

/// The JSON of the result for a reply.
pub(super) fn result(reply: &[u8]) -> String {
    ["\"", &BASE64.encode(reply), "\""].concat()
}

/// Holds the triggers of a socket's live queries. They have a session of their own, which opens with the first and ends
/// with the socket, so that a client which only reads has nothing to resume. Cheap to clone.
#[derive(Clone)]
pub(super) struct Triggers {
    session: Arc<OnceCell<ScopedSession>>,
    refreshes: Arc<Semaphore>,
}

/// A live query of a backend.
pub(super) struct BackendLive {
    follow: Follow,
    triggers: Triggers,
    limits: Limits,
}

impl Default for Triggers {
    fn default() -> Self {
        Self { session: Arc::default(), refreshes: Arc::new(Semaphore::new(MAX_REFRESHES)) }
    }
}

impl Triggers {
    pub(super) async fn follow(self, route: &Route, request: Bytes) -> Result<BackendLive, ApiError> {
        let open = || async {
            let (client, peers) = route.for_session();
            Session::connect(client, peers, SESSION_TIMEOUT).await.map(|(session, _)| ScopedSession::new(session))
        };
        let follow = self.session.get_or_try_init(open).await?.follow(request);
        Ok(BackendLive { follow, triggers: self, limits: route.limits.clone() })
    }
}

impl BackendLive {
    /// Waits for the next answer or refusal. The outer error ends the query, which happens soon if this node loses the
    /// cluster, so that the client tries another.
    pub(super) async fn next(&mut self) -> Result<Result<(Index, String), ApiError>, ApiError> {
        let Self { follow, triggers, limits } = self;
        let changed = async {
            loop {
                follow.outdated().await;
                let _of_socket = triggers.refreshes.acquire().await.expect("the semaphore is never closed");
                let _of_caller = limits.refresh().await;
                match follow.refresh().await {
                    Ok(None) => {}
                    Ok(Some(Indexed { index, value })) => return Ok(Ok((index, result(&value)))),
                    Err(SessionFailure::Refused(reason)) => {
                        let is_final = is_malformed_message(&reason) || HostRefusal::decode(&reason).is_some();
                        // A backend's refusal is its normal answer, unlike that of a service.
                        let refusal = SessionError::Refused(reason).into();
                        return if is_final { Err(refusal) } else { Ok(Err(refusal)) };
                    }
                    Err(failure) => return Err(failure.into()),
                }
            }
        };

        let session = triggers.session.get().expect("a live query has opened it");
        tokio::select! {
            answer = changed => answer,
            () = session.unreachable_for(MAX_UNREACHABLE) => {
                Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "this node cannot reach the cluster: try another"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_request_has_one_argument_in_base64() {
        let read = |function, arguments| {
            data(WRITE, function, &CompactJson::of(&arguments).unwrap()).map_err(|error| error.status().as_u16())
        };
        assert_eq!(read("write", json!(["AP8="])), Ok(Bytes::from_static(&[0, 255])));
        assert_eq!(read("write", json!([""])), Ok(Bytes::new()));
        assert_eq!(read("query", json!([""])), Err(404));
        for wrong in [json!([]), json!(["a b"]), json!([5]), json!(["", ""]), json!("")] {
            assert_eq!(read("write", wrong), Err(400));
        }
        assert_eq!(read("write", json!([BASE64.encode(&vec![0; MAX_DATA_BYTES + 1])])), Err(413));
    }
}
