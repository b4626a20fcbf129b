//! Authenticates a request by its bearer token or by the connection's client certificate. A request with
//! neither is anonymous. A token that is not accepted never makes it so.
//!
//! Browsers cannot add headers to WebSockets and event sources. So a token is also accepted as the WebSocket
//! subprotocol `bearer.TOKEN`, or in the URL of a GET as `access_token` (RFC 6750, section 2.3). No parameter of a
//! function can have that name.

use std::borrow::Cow;
use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use serde_json::Value;

use crate::server::http::api::arguments::{ACCESS_TOKEN, query_value};
use crate::server::http::api::error::ApiError;
use crate::server::http::api::visitors::Visit;
use crate::server::http::caller::Caller;
use crate::server::http::state::HttpState;
use crate::server::http::tokens::{Refusal, ValidToken};
use crate::transport::Role;

/// The prefix of the subprotocol that carries a WebSocket's token.
const TOKEN_PROTOCOL: &str = "bearer.";

/// The sender of a request.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) role: Arc<Role>,
    /// `None` if the client used a certificate, or is anonymous.
    token: Option<ValidToken>,
    /// Counts an anonymous request against its address, for as long as the request or its stream lasts.
    _visit: Option<Arc<Visit>>,
}

impl Identity {
    /// Authenticates a request. Waits only if a token's key must be fetched from its issuer. Returns `None` if the
    /// request has no credentials.
    pub(super) async fn of(http: &HttpState, parts: &Parts) -> Result<Option<Self>, ApiError> {
        if let Some(token) = token(parts)? {
            return Self::of_token(http, &token).await.map(Some);
        }
        let caller = parts.extensions.get::<Caller>().and_then(Caller::shared_identity);
        let Some(role) = caller else {
            // Only a GET may have its token there, and the sender did not mean to be anonymous.
            let has_token = parts.uri.query().is_some_and(|query| query_value(query, ACCESS_TOKEN).is_some());
            return if has_token { Err(ApiError::no_credentials()) } else { Ok(None) };
        };
        if role.is_node() {
            let detail = "a node's certificate is for other nodes: use a client's, made by `zraft cert client NAME`";
            return Err(ApiError::new(StatusCode::FORBIDDEN, detail));
        }
        Ok(Some(Self { role, token: None, _visit: None }))
    }

    pub(super) fn anonymous(visit: Option<Visit>) -> Self {
        Self { role: Arc::new(Role::anonymous()), token: None, _visit: visit.map(Arc::new) }
    }

    /// All claims of its token, if it has one.
    pub(super) fn payload(&self) -> Option<&Value> {
        self.token.as_ref().map(|token| &*token.payload)
    }

    /// Authenticates the same client with a new token. Waits only if the token's key must be fetched from its issuer.
    pub(super) async fn renewed(&self, http: &HttpState, token: &str) -> Result<Self, ApiError> {
        let renewed = Self::of_token(http, token).await?;
        if renewed.role != self.role {
            let detail = format!("the new token is for {}, and this session is for {}", renewed.role, self.role);
            return Err(ApiError::new(StatusCode::FORBIDDEN, detail));
        }
        Ok(renewed)
    }

    /// Waits until requests with the token would be refused, because it has expired or its key is gone. Returns the
    /// reason.
    pub(super) fn expiry(&self) -> impl Future<Output = String> + Send + use<> {
        let token = self.token.clone();
        async move {
            match token {
                Some(token) => token.expiry().await.to_owned(),
                None => std::future::pending().await,
            }
        }
    }

    async fn of_token(http: &HttpState, token: &str) -> Result<Self, ApiError> {
        match http.tokens().check(token).await {
            Ok(token) => Ok(Self { role: Arc::clone(&token.role), token: Some(token), _visit: None }),
            // The token might be valid, so the client should keep it and retry.
            Err(refusal @ Refusal::KeysUnavailable(_)) => {
                Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, refusal.to_string()))
            }
            Err(refusal) => Err(ApiError::invalid_token(refusal.to_string())),
        }
    }
}

/// The token of a request, if it has one.
fn token(parts: &Parts) -> Result<Option<Cow<'_, str>>, ApiError> {
    if let Some(value) = parts.headers.get(header::AUTHORIZATION) {
        let (scheme, token) = value.to_str().ok().and_then(|value| value.split_once(' ')).unwrap_or_default();
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Err(ApiError::new(StatusCode::UNAUTHORIZED, "the header Authorization must be `Bearer TOKEN`"));
        }
        return Ok(Some(token.trim().into()));
    }
    let in_protocols = protocol_token(&parts.headers);
    let in_address = || (parts.method == Method::GET).then(|| query_value(parts.uri.query()?, ACCESS_TOKEN)).flatten();
    Ok(in_protocols.or_else(in_address).map(Cow::Owned))
}

/// Whether a WebSocket will be authenticated by a token that its page supplied. A page cannot set `Authorization` on a
/// WebSocket, so that header does not count: a proxy might have derived it from a cookie, which the browser sends for
/// any page.
pub(in crate::server::http) fn has_token_of_page(headers: &HeaderMap, query: Option<&str>) -> bool {
    let in_url = || query_value(query?, ACCESS_TOKEN);
    !headers.contains_key(header::AUTHORIZATION) && protocol_token(headers).or_else(in_url).is_some()
}

fn protocol_token(headers: &HeaderMap) -> Option<String> {
    let protocols = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let mut protocols = protocols.flat_map(|value| value.split(','));
    protocols.find_map(|protocol| protocol.trim().strip_prefix(TOKEN_PROTOCOL)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn a_token_is_in_a_header_a_protocol_or_the_url_of_a_get() {
        let token = |method: &str, uri: &str, headers: &[(&str, &str)]| {
            let builder = Request::builder().method(method).uri(uri);
            let builder = headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
            let (parts, ()) = builder.body(()).unwrap().into_parts();
            token(&parts).map(|token| token.map(Cow::into_owned)).map_err(|error| error.status())
        };
        let some = |token: &str| Ok(Some(token.to_owned()));
        assert_eq!(token("POST", "/", &[("authorization", "bearer a.b.c")]), some("a.b.c"));
        assert_eq!(token("GET", "/", &[("sec-websocket-protocol", "zraft, bearer.a.b.c")]), some("a.b.c"));
        assert_eq!(token("GET", "/?event=x&access_token=a.b.c", &[]), some("a.b.c"));
        assert_eq!(token("POST", "/?access_token=a.b.c", &[]), Ok(None));
        for other in ["Basic YTpi", "Bearer", ""] {
            assert_eq!(token("GET", "/", &[("authorization", other)]), Err(StatusCode::UNAUTHORIZED), "{other}");
        }
    }
}
