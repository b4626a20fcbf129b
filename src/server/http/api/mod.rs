//! `/v1`: calls of services, live queries and sessions, for clients in any language.
//!
//! The listener is a client of the cluster, like any QUIC client. It forwards each request, on behalf of its sender, to
//! the leader or to any peer that can answer. So the same access lists, quotas and retries apply.
//!
//! - `identity`: authentication by certificate or token
//! - `claims`: the claims of a token that a cluster gets
//! - `gateway`: the cached route of each caller to each cluster
//! - `request`, `headers`: what all handlers read from a request, and how they respond
//! - `accept`: whether a query is answered once or with an event stream
//! - `compression`: gzip for large responses
//! - `limits`, `visitors`: per-caller limits, and per-address limits for anonymous callers
//! - `calls`, `live`, `events`, `socket`: the handlers
//! - `error`: problem documents, which say whether the command might have been applied

mod accept;
mod arguments;
mod body;
mod calls;
mod claims;
mod compression;
mod error;
mod events;
mod gateway;
mod headers;
mod identity;
mod limits;
mod live;
mod remote;
mod request;
mod socket;
mod visitors;

use std::time::Duration;

use axum::Router;
use axum::http::{Method, header};
use axum::routing::{get, post};
use tower_http::cors::{AllowOrigin, CorsLayer};

use crate::server::http::api::gateway::Gateway;
use crate::server::http::api::headers::{IDEMPOTENCY_KEY, INDEX, LAST_EVENT_ID, TIMEOUT};
use crate::server::http::origins::AllowedOrigins;
use crate::server::http::problem::method_not_allowed;
use crate::server::http::state::HttpState;

pub(super) use identity::has_token_of_page;

/// The prefix of every path in this API.
pub(super) const PREFIX: &str = "/v1/";

/// How long browsers may cache the result of a CORS preflight request.
const CORS_MAX_AGE: Duration = Duration::from_secs(3600);

pub(super) fn routes(http: &HttpState) -> Router<HttpState> {
    let routes = Router::new()
        .route("/v1/{cluster}/call/{function}", post(calls::call))
        .route("/v1/{cluster}/query/{function}", get(calls::get_query).post(calls::post_query))
        .route("/v1/{cluster}/write", post(calls::write))
        .route("/v1/{cluster}/query", post(calls::raw_query))
        .route("/v1/{cluster}/openapi.json", get(calls::openapi))
        .route("/v1/{cluster}/streams/{function}", get(events::streams::follow))
        .route("/v1/{cluster}/webhooks/{kind}", post(events::webhooks::receive))
        .route("/v1/{cluster}/session", get(socket::open))
        // Before the layers, so that they wrap it: a CORS preflight request has such a method.
        .method_not_allowed_fallback(method_not_allowed);
    let routes = compression::compress(routes);
    let routes = if http.origins().is_empty() { routes } else { routes.layer(cors(http.origins().clone())) };
    routes.with_state(Gateway::new(http.clone()))
}

/// Lets pages from these origins read the responses. Browsers send no client certificate with such requests, so the
/// pages need tokens.
fn cors(origins: AllowedOrigins) -> CorsLayer {
    CorsLayer::new()
        .allow_origin(AllowOrigin::predicate(move |origin, _| origin.to_str().is_ok_and(|it| origins.contains(it))))
        .allow_methods([Method::GET, Method::POST])
        .allow_headers([header::AUTHORIZATION, header::CONTENT_TYPE, IDEMPOTENCY_KEY, TIMEOUT, LAST_EVENT_ID])
        .expose_headers([INDEX, header::RETRY_AFTER])
        .max_age(CORS_MAX_AGE)
}
