//! The console: one page at `/console` that shows all nodes and clusters, whichever node serves it.
//!
//! The page (`page/`) has no build step: the binary embeds its files unchanged. It polls `/console/data` for changes
//! every few seconds. To respond, the node queries the other nodes as `zraft status` would ([`collector`]), combines
//! their reports ([`overview`], [`cluster`], [`load`]), and shares the result among all open pages.
//!
//! Like `/metrics`, the console can be read by any client that reaches the port. Actions require an administrator
//! ([`actions`]), and so do the logs and the data of clusters ([`inspection`]).

mod actions;
mod cluster;
mod collector;
mod functions;
mod inspection;
mod load;
mod logs;
mod overview;
mod remote;
mod service;

use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use serde_json::json;

use crate::server::http::caller::Caller;
use crate::server::http::console::collector::Collector;
use crate::server::http::console::inspection::{SharedClient, inspector, private_json};
use crate::server::http::problem::Problem;
use crate::server::http::state::HttpState;

/// The page loads nothing from other hosts, has no inline scripts or styles, and cannot be framed.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const PAGE: &str = include_str!("page/index.html");

/// The page's other files: name, type and content.
const FILES: [(&str, &str, &str); 17] = [
    ("icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    script("actions.js", include_str!("page/actions.js")),
    script("charts.js", include_str!("page/charts.js")),
    script("clusters.js", include_str!("page/clusters.js")),
    script("component.js", include_str!("page/component.js")),
    script("data.js", include_str!("page/data.js")),
    script("dom.js", include_str!("page/dom.js")),
    script("events.js", include_str!("page/events.js")),
    script("format.js", include_str!("page/format.js")),
    script("icons.js", include_str!("page/icons.js")),
    script("inspection.js", include_str!("page/inspection.js")),
    script("live.js", include_str!("page/live.js")),
    script("main.js", include_str!("page/main.js")),
    script("nodes.js", include_str!("page/nodes.js")),
    script("tables.js", include_str!("page/tables.js")),
    script("visitor.js", include_str!("page/visitor.js")),
];

const fn script(name: &'static str, text: &'static str) -> (&'static str, &'static str, &'static str) {
    (name, "text/javascript; charset=utf-8", text)
}

pub(super) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/console", get(|| async { file("text/html; charset=utf-8", PAGE) }))
        // The page's URLs are relative to `/console`.
        .route("/console/", get(|| async { Redirect::permanent("/console") }))
        .route("/console/data", get(data))
        .route("/console/transfer", post(actions::transfer))
        .route("/console/delete", post(actions::delete))
        .route("/console/logs", post(logs::logs))
        .route("/console/outline", post(service::outline))
        .route("/console/rows", post(service::rows))
        .route("/console/{file}", get(page_file))
        .layer(middleware::from_fn(protect))
        .layer(Extension(Collector::default()))
        .layer(Extension(SharedClient::default()))
}

fn file(content_type: &'static str, content: &'static str) -> Response {
    // A page must not mix old and new files after the node is upgraded.
    let headers = [(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, "no-cache")];
    (headers, content).into_response()
}

async fn page_file(Path(wanted): Path<String>) -> Result<Response, Problem> {
    let found = FILES.iter().find(|(name, ..)| *name == wanted);
    let &(_, content_type, content) =
        found.ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "the console has no such file"))?;
    Ok(file(content_type, content))
}

/// Adds the headers that keep other sites away from the page and its data.
async fn protect(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Serves the page's data. `?since=VERSION` omits the clusters that have not changed since that version.
async fn data(
    State(http): State<HttpState>,
    Extension(collector): Extension<Collector>,
    caller: Caller,
    uri: Uri,
) -> Result<Response, Problem> {
    let since = uri.query().and_then(|query| query.strip_prefix("since=")).and_then(|version| version.parse().ok());
    let overview = collector.overview(&http, collector::MAX_AGE).await?;
    let mut changes = json!(overview.since(since.unwrap_or(0)));
    changes["visitor"] = json!({
        "identity": caller.identity().map(ToString::to_string),
        "is_admin": caller.require_admin().is_ok(),
        "may_inspect": inspector(&http, &caller).is_ok(),
    });
    Ok(private_json(&changes))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn the_binary_has_every_file_of_the_page() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/http/console/page");
        let names = dir.read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let served: BTreeSet<_> = FILES.iter().map(|(name, ..)| (*name).to_owned()).collect();
        assert_eq!(names.filter(|name| name != "index.html").collect::<BTreeSet<_>>(), served);
    }
}
