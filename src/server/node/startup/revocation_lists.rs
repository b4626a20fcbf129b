//! Compares this node's revocation lists with those of the nodes to which it is connected.
//!
//! It reads their reports, which all versions answer. Only a node that has revoked something asks, so a deployment
//! without revocations pays nothing, and a node without a list is named by the others.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::telemetry::revocation_lists::DifferingLists;
use crate::transport::Endpoint;
use crate::types::NodeAddr;

/// One node is asked at a time, in turn, so the cost for each node does not grow with their number.
const ASK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub(super) async fn compare(endpoint: Endpoint, events: LoopHandle) {
    let client = Client::on_endpoint(endpoint.clone());
    let mut lists = DifferingLists::default();
    let mut asked: Option<NodeAddr> = None;
    let mut reported: Vec<String> = Vec::new();
    loop {
        sleep(ASK_INTERVAL).await;
        let own = endpoint.credentials().revoked_serials();
        let mut nodes = endpoint.connected_nodes();
        if own.count == 0 {
            nodes.clear();
        }
        lists.retain(&nodes, own);

        asked = nodes.iter().find(|node| Some(*node) > asked.as_ref()).or(nodes.first()).cloned();
        if let Some(node) = &asked
            && let Ok(report) = client.report(node).await
        {
            lists.answered(node, report.revoked, own, Instant::now());
        }

        let warnings = lists.warnings(own);
        if warnings != reported {
            for warning in warnings.iter().filter(|warning| !reported.contains(*warning)) {
                tracing::warn!("{warning}");
            }
            reported.clone_from(&warnings);
            // Sending only fails if the event loop has ended.
            let _ = events.send(LocalEvent::ListWarnings(warnings)).await;
        }
    }
}
