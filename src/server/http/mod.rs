//! HTTP for service clients, monitoring systems and browsers. There is one TCP listener on the I/O threads, so neither
//! a slow client nor a large response delays the event loop.
//!
//! `listener` accepts connections, with or without TLS, and `guard` rejects requests from foreign pages. `api` calls
//! services, `monitoring` serves probes and Prometheus, `console` is the web console, and `page` serves a web page
//! under development. The listener opens before the rest of the node, and reports that the node is starting while the
//! log is being read. After that it reaches the node through a [`NodeHandle`](node::NodeHandle).
//!
//! # Adding routes
//!
//! A group of routes is a module with a function `routes() -> Router<HttpState>`, which [`router`] merges. A handler
//! takes what it needs as arguments:
//!
//! - `State(http): State<HttpState>` queries the node:
//!   - `http.status().await` returns the [`NodeStatus`](crate::protocol::NodeStatus) that `zraft status` shows, and
//!     `http.report().await` the [`NodeReport`](crate::protocol::NodeReport) with its warnings. `http.metrics().await`
//!     returns the [`NodeMetrics`](crate::server::telemetry::metrics::NodeMetrics), and is the cheapest of the three.
//!   - `http.recent_load()` and `http.recent_events()` return the rates, latencies and events of the last few minutes,
//!     oldest first: see [`recent`](crate::server::telemetry::recent).
//!   - `http.request(&caller, request).await` executes a client's request, such as
//!     [`Request::Transfer`](crate::protocol::Request::Transfer), with the same checks as over QUIC.
//! - `caller: Caller` identifies the client by its certificate: use `caller.identity()`, or `caller.require_admin()?`
//!   to restrict a route to administrators.
//!
//! A handler fails with a [`Problem`], which is sent as `application/problem+json`; `?` converts a
//! [`RequestError`](crate::protocol::RequestError) into one. axum is built without its `json` feature: take `Bytes`,
//! and respond with [`problem::json`].
//!
//! Idle connections are closed. A long-lived response, such as an event stream, prevents that by holding an
//! [`OpenStream`](listener::connections::OpenStream).

pub(crate) mod admissions;
mod api;
pub(crate) mod call_origin;
mod caller;
mod coalesced;
mod console;
mod guard;
pub(crate) mod listener;
mod monitoring;
pub(crate) mod node;
mod origins;
mod page;
pub(crate) mod problem;
mod problem_type;
pub(crate) mod state;
mod tokens;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{StatusCode, Uri};
use axum::response::Redirect;
use axum::routing::get;
use tokio::runtime::Handle;

use crate::server::config::{Config, HttpTls};
use crate::server::http::listener::server::{HttpServer, StartError};
use crate::server::http::problem::Problem;
use crate::server::http::state::HttpState;
pub(crate) use listener::open_files::possible_connections;

/// Maximum size of a request body, in bytes, except for service calls.
const MAX_BODY_BYTES: usize = 4 << 10;

/// Starts the HTTP listener on a runtime, if one is configured.
pub(crate) fn start(config: &Config, runtime: &Handle) -> Result<Option<HttpServer>, StartError> {
    let Some(http) = &config.http else { return Ok(None) };
    let is_plain_on_loopback = !http.has_tls() && http.tls != HttpTls::Proxy;
    let state = HttpState::new(config, http, is_plain_on_loopback);
    let credentials = http.has_tls().then_some(&config.credentials);
    // A page under development is only served on loopback.
    let dir = http.page.clone().filter(|_| http.listen.ip().is_loopback());
    let page = dir.map_or_else(Router::new, |dir| page::routes(dir, &http.origins));
    HttpServer::start(http.listen, credentials, state.clone(), router(state, page), runtime).map(Some)
}

/// All routes. Each layer costs a request several allocations, so the listener itself applies what all routes share: the
/// guard, the timeout of bodies, and the metrics.
fn router(state: HttpState, page: Router<HttpState>) -> Router {
    Router::new()
        .route("/", get(|| async { Redirect::temporary("/console") }))
        .merge(monitoring::health::routes())
        .merge(monitoring::metrics::routes())
        .merge(console::routes())
        .merge(page)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .method_not_allowed_fallback(problem::method_not_allowed)
        .merge(api::routes(&state))
        .fallback(not_found)
        .with_state(state)
}

async fn not_found(uri: Uri) -> Problem {
    let detail = format!(
        "there is no {}; there are /v1/CLUSTER/…, /livez, /readyz, /servingz, /maystopz, /metrics and /console",
        uri.path()
    );
    Problem::new(StatusCode::NOT_FOUND, detail)
}
