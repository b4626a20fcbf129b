//! The probes.
//!
//! - `/livez`: the event loop responds, or the node is still starting, when a restart would not help.
//! - `/readyz`: the node has caught up. `/readyz/NAME` checks one cluster, by the name of its local peer.
//! - `/servingz`: the node should get requests.
//! - `/maystopz`: its clusters can do without it.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use axum::routing::get;
use serde_json::{Map, json};

use crate::protocol::{ProbeResult, RequestError};
use crate::server::http::problem::{self, Problem};
use crate::server::http::state::HttpState;

pub(in crate::server::http) fn routes() -> Router<HttpState> {
    Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route("/readyz/{cluster}", get(cluster_ready))
        .route("/servingz", get(serving))
        .route("/maystopz", get(may_stop))
}

async fn live(State(http): State<HttpState>) -> Result<Response, Problem> {
    if http.parts().is_ok() {
        http.check_alive().await?;
    }
    Ok(problem::json(&json!({ "alive": true })))
}

async fn ready(State(http): State<HttpState>, uri: Uri) -> Result<Response, Problem> {
    respond("ready", &http.metrics().await.map_err(failed("ready"))?.ready.excluding(&excluded(&uri)))
}

async fn cluster_ready(State(http): State<HttpState>, Path(name): Path<String>) -> Result<Response, Problem> {
    let metrics = http.metrics().await.map_err(failed("ready"))?;
    let Some(mut result) = metrics.ready.only(&name) else {
        return Err(RequestError::NoSuchPeer { name, node: http.node().clone() }.into());
    };
    if metrics.is_stopping {
        result.failure.clone_from(&metrics.ready.failure);
    }
    respond("ready", &result)
}

async fn serving(State(http): State<HttpState>) -> Result<Response, Problem> {
    respond("serving", &http.metrics().await.map_err(failed("serving"))?.serving)
}

async fn may_stop(State(http): State<HttpState>, uri: Uri) -> Result<Response, Problem> {
    respond("may_stop", &http.may_stop().await.map_err(failed("may_stop"))?.excluding(&excluded(&uri)))
}

/// The names in `?exclude=a,b`. Names have no characters that need escaping.
fn excluded(uri: &Uri) -> Vec<&str> {
    let lists = uri.query().unwrap_or_default().split('&').filter_map(|parameter| parameter.strip_prefix("exclude="));
    lists.flat_map(|list| list.split(',')).flat_map(|list| list.split("%2C")).collect()
}

/// Builds the response of a probe, in which `key` says whether it has passed.
fn respond(key: &str, result: &ProbeResult) -> Result<Response, Problem> {
    let state = |failure: &Option<String>| match failure {
        None => json!({ key: true }),
        Some(reason) => json!({ key: false, "reason": reason }),
    };
    let clusters: Map<_, _> = result.clusters.iter().map(|(name, failure)| (name.clone(), state(failure))).collect();
    let Some(detail) = &result.failure else { return Ok(problem::json(&json!({ key: true, "clusters": clusters }))) };

    let mut problem = failed(key)(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail.clone()));
    problem.members.insert("clusters".to_owned(), clusters.into());
    Err(problem)
}

fn failed(key: &str) -> impl FnOnce(Problem) -> Problem {
    move |mut problem| {
        problem.members.insert(key.to_owned(), json!(false));
        problem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_while_all_its_clusters_are_and_names_those_that_are_not() {
        let with_failing = |count| {
            let cluster = |number| (format!("c{number}"), (number < count).then(|| "it has no leader".to_owned()));
            ProbeResult::of_all((0..6).map(cluster).collect())
        };
        assert!(respond("ready", &with_failing(0)).is_ok());

        let problem = respond("ready", &with_failing(1)).unwrap_err();
        assert_eq!((problem.status, &*problem.detail), (StatusCode::SERVICE_UNAVAILABLE, "c0: it has no leader"));
        assert_eq!(problem.members["ready"], false);
        assert_eq!(problem.members["clusters"]["c0"], json!({ "ready": false, "reason": "it has no leader" }));
        assert_eq!(problem.members["clusters"]["c1"], json!({ "ready": true }));
        assert!(respond("ready", &with_failing(1).only("c1").unwrap()).is_ok());
        assert!(respond("ready", &with_failing(6)).unwrap_err().detail.ends_with("; and 3 more clusters"));
    }
}
