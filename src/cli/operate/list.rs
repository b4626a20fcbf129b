//! `zraft list`: finds the clusters that nodes host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::connect::Identity;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::cli::common::selection::listed;
use crate::cli::operate::members::names;
use crate::client::fleet::{Census, FleetNode, NodeState, Nodes, latest_of_each_cluster, peer_names};
use crate::client::survey::Reach;
use crate::client::{CallError, Client};
use crate::placement::ZoneMap;
use crate::protocol::PeerStatus;
use crate::protocol::location::Survey;
use crate::types::{NodeAddr, PeerId};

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
            let client = self.identity.client()?;
            let fleet = self.fleet_nodes(&client).await;
            let (peers, mut failed) = self.ask_nodes(&client, &fleet).await;
            let clusters = latest_of_each_cluster(peers);

            let lines: Vec<_> = clusters.iter().map(as_text).collect();
            let if_empty =
                if failed.is_empty() { "no clusters" } else { "the clusters are unknown: nodes did not answer" };
            let text = if lines.is_empty() { if_empty.to_owned() } else { lines.join("\n") };
            let all: Vec<_> = clusters.iter().map(as_json).collect();
            output.result(text, &json!({ "clusters": all }));
            warn_of_shared_names(&clusters);
            warn_of_majorities(&clusters, &fleet);

            if let Some(error) = self.given().find_map(|node| failed.remove(node)) {
                return Err(error.into());
            }
            let down = fleet.into_iter().filter(|node| failed.contains_key(&node.node)).collect();
            check_complete(&Census { clusters, down })
        })
    }

    fn given(&self) -> impl Iterator<Item = &NodeAddr> {
        self.nodes.iter().flat_map(Nodes::as_slice)
    }

    /// The nodes of the fleet that are not drained, if there is one. A survey does not find those that are down.
    async fn fleet_nodes(&self, client: &Client) -> Vec<FleetNode> {
        if self.no_discovery {
            return Vec::new();
        }
        for given in &self.nodes {
            if let Ok(nodes) = client.fleet(given.clone()).nodes().await {
                return nodes.into_iter().filter(|node| node.state < NodeState::Drained).collect();
            }
        }
        Vec::new()
    }

    /// Returns the peers of all nodes that answer, and the errors of the others.
    async fn ask_nodes(
        &self,
        client: &Client,
        fleet: &[FleetNode],
    ) -> (Vec<PeerStatus>, BTreeMap<NodeAddr, CallError>) {
        let mut nodes: BTreeSet<_> = self.given().chain(fleet.iter().map(|node| &node.node)).cloned().collect();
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
        (peers, failed)
    }
}

/// Fails if clusters are known to be missing from the list.
fn check_complete(census: &Census) -> Result<(), Failure> {
    let peers: Vec<_> = census.stranded().iter().map(PeerId::to_string).collect();
    if peers.is_empty() {
        return Ok(());
    }
    Err(Failure::unfinished(format!("the list lacks the clusters of {}, whose nodes are all down", listed(&peers))))
}

fn warn_of_majorities(clusters: &[PeerStatus], fleet: &[FleetNode]) {
    let zones = ZoneMap::new(fleet.iter().map(|node| (node.node.clone(), node.facts.zone.clone())).collect());
    let voters = clusters.iter().map(|status| (status.peer.name(), status.members.iter().map(PeerId::node).collect()));
    for warning in zones.warnings(voters) {
        complain(format_args!("warning: {warning}"));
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
