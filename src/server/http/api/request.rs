//! Request parsing and responses that all handlers share.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::time::Instant;

use crate::client::{SessionOptions, with_deadline};
use crate::protocol::MAX_REQUEST_ID_BYTES;
use crate::server::http::api::accept;
use crate::server::http::api::body::AnswerBody;
use crate::server::http::api::claims::{StreamClaims, kept_claims};
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::{Gateway, Route};
use crate::server::http::api::headers::{IDEMPOTENCY_KEY, INDEX, TIMEOUT};
use crate::server::http::api::identity::Identity;
use crate::server::http::api::limits::RequestPermit;
use crate::server::http::call_origin::on_connection;
use crate::server::http::caller::Caller;
use crate::server::http::listener::connections::{Connection, OpenStream};
use crate::types::Index;

/// Minimum size of an anonymous caller's request ID. A counter would give one visitor the reply to another.
const MIN_ANONYMOUS_ID_BYTES: usize = 16;

/// An admitted request to a cluster. It is validated before the body is read.
pub(super) struct ClusterRequest {
    gateway: Gateway,
    pub(super) identity: Identity,
    pub(super) route: Arc<Route>,
    /// The name of the function or the stream. Empty on routes without one.
    pub(super) function: String,
    /// The connection's slot for a long-lived response, if the request asks for one.
    stream: Option<OpenStream>,
    /// `None` for the default timeout of the route's session.
    timeout: Option<Duration>,
    /// See [`Connection::call_begins`].
    connection_number: u64,
}

impl FromRequestParts<Gateway> for ClusterRequest {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, gateway: &Gateway) -> Result<Self, ApiError> {
        let path = RawPathParams::from_request_parts(parts, gateway).await;
        let param = |name: &str| path.iter().flatten().find(|(found, _)| *found == name).map_or("", |(_, value)| value);
        let cluster = param("cluster");
        let address = parts.extensions.get::<Caller>().and_then(|caller| caller.address);
        let identity = match Identity::of(gateway.http(), parts).await? {
            Some(identity) => identity,
            None => gateway.admit_anonymous(cluster, address).await?,
        };
        let timeout = timeout(&parts.headers)?;
        let connection = parts.extensions.get::<Connection>();
        connection.map_or(Ok(()), Connection::check_room)?;
        let connection_number = connection.map_or(0, |connection| connection.call_begins(address));
        // Reserve it before waiting for the cluster. Otherwise a burst of such requests would occupy the slots of
        // calls.
        let stream = connection.filter(|_| is_long_lived(parts)).map(Connection::open_stream).transpose()?;
        path.as_ref().map_err(|error| ApiError::new(StatusCode::BAD_REQUEST, error.to_string()))?;
        let claims = kept_claims(gateway, cluster, &identity).await?;
        let route = gateway.route(cluster, &(Arc::clone(&identity.role), claims)).await?;
        let function = param("function").to_owned();
        Ok(Self { gateway: gateway.clone(), route, function, identity, stream, timeout, connection_number })
    }
}

impl ClusterRequest {
    /// Takes the slot for a long-lived response.
    pub(super) fn take_stream(&mut self) -> Result<OpenStream, ApiError> {
        let missing = || ApiError::new(StatusCode::BAD_REQUEST, "a live query or a session must be requested with GET");
        self.stream.take().ok_or_else(missing)
    }

    /// The request ID of a command, if it has one.
    pub(super) fn request_id(&self, headers: &HeaderMap) -> Result<Option<String>, ApiError> {
        match request_id(headers)? {
            Some(id) if self.identity.role.is_anonymous() && id.len() < MIN_ANONYMOUS_ID_BYTES => {
                let detail = format!(
                    "anonymous callers share their request IDs, so the header Idempotency-Key needs at least \
                     {MIN_ANONYMOUS_ID_BYTES} characters: use a random one, such as a UUID"
                );
                Err(ApiError::new(StatusCode::BAD_REQUEST, detail))
            }
            id => Ok(id),
        }
    }

    /// Returns what a long-lived response needs to notice that its claims are outdated.
    pub(super) fn stream_claims(&self) -> StreamClaims {
        StreamClaims { gateway: self.gateway.clone(), route: Arc::clone(&self.route) }
    }

    /// Awaits `work` within the caller's timeout. `may_write` is whether a command might still be applied after a
    /// timeout.
    pub(super) async fn in_time<T, E: Into<ApiError>>(
        &self,
        may_write: bool,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, ApiError> {
        let work = on_connection(self.connection_number, work);
        let worked = match self.timeout {
            None => work.await,
            Some(timeout) => match tokio::time::timeout(timeout, with_deadline(Instant::now() + timeout, work)).await {
                Ok(worked) => worked,
                Err(_) => {
                    let detail = format!("there was no answer within {} ms", timeout.as_millis());
                    let error = ApiError::new(StatusCode::GATEWAY_TIMEOUT, detail);
                    return Err(if may_write { error.and_may_be_applied() } else { error });
                }
            },
        };
        worked.map_err(Into::into)
    }
}

/// Whether a request asks for an event stream or a WebSocket.
fn is_long_lived(Parts { method, uri, headers, .. }: &Parts) -> bool {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return false;
    }
    let is_stream = uri.path().split('/').nth(3) == Some("streams");
    let is_socket = headers.get(header::UPGRADE).is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
    is_socket || is_stream || accept::prefers_events(headers)
}

fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, ApiError> {
    let Some(value) = headers.get(TIMEOUT) else { return Ok(None) };
    let longest = SessionOptions::default().request_timeout;
    let timeout = value.to_str().ok().and_then(|text| text.parse().ok()).map(Duration::from_millis);
    let timeout = timeout.filter(|timeout| !timeout.is_zero() && *timeout <= longest);
    let detail = || format!("the header Zraft-Timeout-Ms must be between 1 and {}", longest.as_millis());
    timeout.map(Some).ok_or_else(|| ApiError::new(StatusCode::BAD_REQUEST, detail()))
}

/// The request ID of a command, if it has one. The IETF draft for the header puts it in quotes.
fn request_id(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let Some(value) = headers.get(IDEMPOTENCY_KEY) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default().trim();
    let id = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    if (1..=MAX_REQUEST_ID_BYTES).contains(&id.len()) {
        return Ok(Some(id.to_owned()));
    }
    let detail = format!("the header Idempotency-Key must have 1 to {MAX_REQUEST_ID_BYTES} ASCII characters");
    Err(ApiError::new(StatusCode::BAD_REQUEST, detail))
}

/// Builds a JSON response.
pub(super) fn json(text: String, index: Option<Index>, permit: RequestPermit) -> Result<Response, ApiError> {
    answer("application/json", text.into(), index, permit)
}

/// Builds a response. `index` is the entry that ran the command, if the request was one.
pub(super) fn answer(
    content_type: &'static str,
    data: Bytes,
    index: Option<Index>,
    permit: RequestPermit,
) -> Result<Response, ApiError> {
    let body = AnswerBody::with(data, permit);
    let body = body.map_err(|error| if index.is_some() { error.and_may_be_applied() } else { error })?;
    let mut response = body.into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(Index(index)) = index {
        headers.insert(INDEX, index.into());
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_carry_the_request_id_and_the_timeout() {
        let headers = |name, value: &str| HeaderMap::from_iter([(name, HeaderValue::from_str(value).unwrap())]);
        let id = |value: &str| request_id(&headers(IDEMPOTENCY_KEY, value)).map_err(|error| error.status());
        assert_eq!((id("\"a b\""), id("a-1")), (Ok(Some("a b".to_owned())), Ok(Some("a-1".to_owned()))));
        assert_eq!(request_id(&HeaderMap::new()), Ok(None));
        for wrong in ["", "\"\"", &"x".repeat(129)] {
            assert_eq!(id(wrong), Err(StatusCode::BAD_REQUEST), "{wrong}");
        }
        let time = |value: &str| timeout(&headers(TIMEOUT, value)).map_err(|error| error.status());
        assert_eq!(time("250"), Ok(Some(Duration::from_millis(250))));
        for wrong in ["0", "10001", "1s", ""] {
            assert_eq!(time(wrong), Err(StatusCode::BAD_REQUEST), "{wrong}");
        }
    }
}
