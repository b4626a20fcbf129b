//! `zraft list`: finds the clusters that nodes host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::connect::Identity;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::cli::operate::members::names;
use crate::client::fleet::{Nodes, latest_of_each_cluster, peer_names};
use crate::client::survey::Reach;
use crate::client::{CallError, Client};
use crate::protocol::PeerStatus;
use crate::protocol::location::Survey;

/// How long each node may take to name the others.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub(in crate::cli) struct List {
    /// The nodes to ask, separated by spaces or commas: host:port. The nodes that they know are asked too.
    #[arg(required = true, env = Nodes::VARIABLE)]
    nodes: Vec<Nodes>,
    /// Ask only the given nodes.
    #[arg(long)]
    no_discovery: bool,
    #[command(flatten)]
    identity: Identity,
}

impl List {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let (peers, unreachable) = self.ask_nodes(&self.identity.client()?).await;
            let clusters = latest_of_each_cluster(peers);

            let lines: Vec<_> = clusters.iter().map(as_text).collect();
            let text = if lines.is_empty() { "no clusters".to_owned() } else { lines.join("\n") };
            let all: Vec<_> = clusters.iter().map(as_json).collect();
            output.result(text, &json!({ "clusters": all }));
            warn_of_shared_names(&clusters);
            unreachable.map_or(Ok(()), |error| Err(error.into()))
        })
    }

    /// Returns the peers of all nodes that answer, and the error of a given node that does not.
    async fn ask_nodes(&self, client: &Client) -> (Vec<PeerStatus>, Option<CallError>) {
        let given = || self.nodes.iter().flat_map(Nodes::as_slice);
        let mut nodes: BTreeSet<_> = given().cloned().collect();
        let mut failed = BTreeMap::new();
        if !self.no_discovery {
            let findings =
                client.survey(Survey::default(), None, nodes.clone(), Reach::AllNodes, DISCOVERY_TIMEOUT).await;
            failed = findings.failed;
            nodes.extend(findings.answered);
            nodes.retain(|node| !failed.contains_key(node));
        }

        let mut peers = Vec::new();
        for (node, status) in client.statuses(&nodes).await {
            match status {
                Ok(status) => peers.extend(status.peers),
                Err(error) => drop(failed.insert(node, error)),
            }
        }
        for (node, error) in &failed {
            complain(format_args!("warning: clusters of node {node} may be missing: {error}"));
        }
        let unreachable = given().find_map(|node| failed.remove(node));
        (peers, unreachable)
    }
}

fn warn_of_shared_names(clusters: &[PeerStatus]) {
    let mut by_name: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for status in clusters {
        for name in peer_names(status) {
            by_name.entry(name).or_default().push(status.cluster.to_string());
        }
    }
    for (name, ids) in by_name.iter().filter(|(_, ids)| ids.len() > 1) {
        complain(format_args!("warning: {} different clusters are named '{name}': {}", ids.len(), ids.join(", ")));
    }
}

fn as_text(status: &PeerStatus) -> String {
    let PeerStatus { cluster, leader, members, component, .. } = status;
    let name = peer_names(status).join(",");
    let leader = leader.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
    format!("{name}  leader {leader}  peers {}  cluster {cluster}  backend {component}", names(members).join(","))
}

fn as_json(status: &PeerStatus) -> Value {
    let PeerStatus { cluster, leader, members, component, .. } = status;
    json!({
        "name": peer_names(status).join(","),
        "cluster": cluster.to_string(),
        "peers": names(members),
        "leader": leader.as_ref().map(ToString::to_string),
        "backend": component.to_string(),
    })
}
