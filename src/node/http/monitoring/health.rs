//! `/livez` and `/readyz`, for probes.
//!
//! A node is live while its event loop responds, and also during startup, when a restart would not help. It is ready
//! while it serves all of its clusters. `/readyz/NAME` checks one cluster, by the name of its local peer.

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use serde_json::{Map, Value, json};

use crate::node::http::problem::{self, Problem};
use crate::node::http::state::HttpState;
use crate::node::telemetry::metrics::{ClusterMetrics, NodeMetrics};
use crate::protocol::RequestError;

/// Maximum number of clusters named in a problem's `detail`. Its `clusters` object lists all of them.
const MAX_NAMED: usize = 3;

pub(in crate::node::http) fn routes() -> Router<HttpState> {
    Router::new().route("/livez", get(live)).route("/readyz", get(ready)).route("/readyz/{cluster}", get(cluster_ready))
}

async fn live(State(http): State<HttpState>) -> Result<Response, Problem> {
    if http.parts().is_ok() {
        http.check_alive().await?;
    }
    Ok(problem::json(&json!({ "alive": true })))
}

async fn ready(State(http): State<HttpState>) -> Result<Response, Problem> {
    let metrics = http.metrics().await.map_err(not_ready)?;
    readiness(&metrics, |_| true)
}

async fn cluster_ready(State(http): State<HttpState>, Path(name): Path<String>) -> Result<Response, Problem> {
    let metrics = http.metrics().await.map_err(not_ready)?;
    if metrics.clusters.iter().all(|cluster| cluster.peer.name() != name) {
        return Err(RequestError::NoSuchPeer { name, node: http.node().clone() }.into());
    }
    readiness(&metrics, |cluster| cluster.peer.name() == name)
}

/// Builds the readiness response for the selected clusters.
fn readiness(node: &NodeMetrics, is_asked: impl Fn(&ClusterMetrics) -> bool) -> Result<Response, Problem> {
    let asked: Vec<_> = node.clusters.iter().filter(|cluster| is_asked(cluster)).collect();
    let state = |cluster: &&ClusterMetrics| match &cluster.not_ready {
        None => json!({ "ready": true }),
        Some(reason) => json!({ "ready": false, "reason": reason }),
    };
    let clusters: Map<_, _> = asked.iter().map(|cluster| (cluster.peer.name().to_owned(), state(cluster))).collect();
    let failing = asked.iter().filter_map(|cluster| Some((cluster.peer.name(), cluster.not_ready.as_ref()?)));
    let failing: Vec<_> = failing.map(|(name, reason)| format!("{name}: {reason}")).collect();
    let detail = match failing.len() {
        _ if node.is_stopping => "the node is stopping".to_owned(),
        0 => return Ok(problem::json(&json!({ "ready": true, "clusters": clusters }))),
        count if count > MAX_NAMED => {
            format!("{}; and {} more clusters are not ready", failing[..MAX_NAMED].join("; "), count - MAX_NAMED)
        }
        _ => failing.join("; "),
    };
    let mut problem = not_ready(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail));
    problem.members.insert("clusters".to_owned(), Value::Object(clusters));
    Err(problem)
}

fn not_ready(mut problem: Problem) -> Problem {
    problem.members.insert("ready".to_owned(), json!(false));
    problem
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::http::monitoring::metrics::tests::cluster;

    #[test]
    fn a_node_is_ready_while_all_its_clusters_are_and_names_those_that_are_not() {
        let reason = || Some("it has no leader".to_owned());
        let mut node = NodeMetrics {
            clusters: (0..6).map(|number| cluster(&format!("c{number}"))).collect(),
            ..NodeMetrics::default()
        };
        assert!(readiness(&node, |_| true).is_ok());
        node.clusters[1].not_ready = reason();
        let problem = readiness(&node, |_| true).unwrap_err();
        assert_eq!(
            (problem.status, problem.detail.as_str()),
            (StatusCode::SERVICE_UNAVAILABLE, "c1: it has no leader")
        );
        assert_eq!(problem.members["ready"], false);
        assert_eq!(problem.members["clusters"]["c0"], json!({ "ready": true }));
        assert_eq!(problem.members["clusters"]["c1"], json!({ "ready": false, "reason": "it has no leader" }));
        assert!(readiness(&node, |cluster| cluster.peer.name() == "c0").is_ok());
        node.clusters.iter_mut().for_each(|cluster| cluster.not_ready = reason());
        assert!(readiness(&node, |_| true).unwrap_err().detail.ends_with("; and 3 more clusters are not ready"));
        node = NodeMetrics { is_stopping: true, ..NodeMetrics::default() };
        assert_eq!(readiness(&node, |_| true).unwrap_err().detail, "the node is stopping");
    }
}
