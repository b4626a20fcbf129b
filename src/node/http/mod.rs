//! HTTP for clients of services, for machines that watch a node, and for browsers: one TCP listener with its own thread, so
//! that neither a slow client nor a large answer delays the event loop.
//!
//! `server` accepts connections, by TLS or without; `guard` refuses what other pages make a browser send; `api` calls
//! services, `health` and `metrics` are for probes and for Prometheus, `console` is for people, `page` for the page of somebody
//! who develops one. The listener opens before the node does, and says so while a long log is being read.
//!
//! # Adding routes
//!
//! A group of routes is a module with a function `routes() -> Router<HttpState>`, which [`router`] merges. A handler
//! takes what it needs as arguments:
//!
//! - `State(http): State<HttpState>` asks the node:
//!   - `http.status().await` is the [`NodeStatus`](crate::protocol::NodeStatus) that `zraft status` shows,
//!     `http.report().await` the [`NodeReport`](crate::protocol::NodeReport) with its warnings, and `http.metrics().await`
//!     the [`NodeMetrics`](crate::node::telemetry::metrics::NodeMetrics), which cost least;
//!   - `http.recent_load()` has rates and latencies of the last minutes, `http.recent_events()` what has happened lately,
//!     both oldest first: see [`recent`](crate::node::telemetry::recent);
//!   - `http.request(&caller, request).await` carries out a client's request, such as
//!     [`Request::Transfer`](crate::protocol::Request::Transfer), with the same checks as over QUIC.
//! - `caller: Caller` is who asks, by the client certificate of the connection: `caller.identity()`, and
//!   `caller.require_admin()?` for what only an administrator may do.
//!
//! A handler fails with a [`Problem`], which is answered as `application/problem+json`; `?` makes one
//! of a [`RequestError`](crate::protocol::RequestError). axum is built without its feature `json`: take `Bytes`, and
//! answer with [`problem::json`].
//!
//! A connection that has carried no request for a while is ended. An answer that lasts, such as a stream of events, holds an
//! [`OpenStream`](listener::connections::OpenStream) meanwhile.

mod api;
mod caller;
mod coalesced;
mod console;
mod guard;
pub(super) mod listener;
mod monitoring;
mod page;
pub(super) mod problem;
mod problem_type;
pub(super) mod state;
mod tokens;

use std::time::Duration;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn_with_state;
use axum::response::Redirect;
use axum::routing::get;
use tower_http::timeout::RequestBodyTimeoutLayer;

use crate::node::config::{Config, HttpTls};
use crate::node::error::NodeError;
use crate::node::http::listener::server::HttpServer;
use crate::node::http::problem::Problem;
use crate::node::http::state::HttpState;
pub(crate) use listener::open_files::possible_connections;

/// Largest body of a request that no service gets.
const MAX_BODY_BYTES: usize = 4 << 10;

/// How long a client may pause while it sends the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts to serve HTTP, if the configuration says so.
pub(super) fn start(config: &Config) -> Result<Option<HttpServer>, NodeError> {
    let Some(http) = &config.http else { return Ok(None) };
    let is_plain_on_loopback = !http.has_tls() && http.tls != HttpTls::Proxy;
    let state = HttpState::new(config, http, is_plain_on_loopback);
    let credentials = http.has_tls().then_some(&config.credentials);
    // A page that is being developed is for this machine alone.
    let folder = http.page.clone().filter(|_| http.listen.ip().is_loopback());
    let page = folder.map_or_else(Router::new, |folder| page::routes(folder, &http.origins));
    HttpServer::start(http.listen, credentials, state.clone(), router(state, page)).map(Some)
}

/// All routes.
fn router(state: HttpState, page: Router<HttpState>) -> Router {
    Router::new()
        .route("/", get(|| async { Redirect::temporary("/console") }))
        .merge(monitoring::health::routes())
        .merge(monitoring::metrics::routes())
        .merge(console::routes())
        .merge(api::routes(&state))
        .merge(page)
        .fallback(not_found)
        .layer(from_fn_with_state(state.clone(), guard::guard))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(RequestBodyTimeoutLayer::new(BODY_TIMEOUT))
        .with_state(state)
}

async fn not_found(uri: Uri) -> Problem {
    let detail = format!("there is no {}; there are /v1/CLUSTER/…, /livez, /readyz, /metrics and /console", uri.path());
    Problem::new(StatusCode::NOT_FOUND, detail)
}
