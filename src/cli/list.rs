//! `zraft list`: finds the clusters that nodes host.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::connect::Identity;
use crate::cli::members::names;
use crate::cli::output::{Failure, Output};
use crate::cli::runtime::block_on;
use crate::protocol::PeerStatus;
use crate::types::{ClusterId, NodeAddr};

#[derive(Debug, Args)]
pub(super) struct List {
    /// The nodes to ask: host:port.
    #[arg(required = true)]
    nodes: Vec<NodeAddr>,
    #[command(flatten)]
    identity: Identity,
}

impl List {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let client = self.identity.client()?;
            let mut clusters: BTreeMap<ClusterId, Vec<PeerStatus>> = BTreeMap::new();
            let mut unreachable = None;
            for node in &self.nodes {
                match client.status(node).await {
                    Ok(status) => {
                        status.peers.into_iter().for_each(|peer| clusters.entry(peer.cluster).or_default().push(peer));
                    }
                    Err(error) => {
                        output.say(format_args!("node {node}: {error}"));
                        unreachable = Some(error);
                    }
                }
            }
            let lines: Vec<_> = clusters.iter().map(|(cluster, peers)| as_text(*cluster, peers)).collect();
            let text = if lines.is_empty() { "no clusters".to_owned() } else { lines.join("\n") };
            let all: Vec<_> = clusters.iter().map(|(cluster, peers)| as_json(*cluster, peers)).collect();
            output.result(text, &json!({ "clusters": all }));
            unreachable.map_or(Ok(()), |error| Err(error.into()))
        })
    }
}

/// The status of the peer with the highest term, which has the most recent view of its cluster.
fn latest(peers: &[PeerStatus]) -> &PeerStatus {
    peers.iter().max_by_key(|peer| (peer.term, peer.leader.is_some())).expect("each listed cluster has a peer")
}

fn as_text(cluster: ClusterId, peers: &[PeerStatus]) -> String {
    let PeerStatus { leader, members, component, .. } = latest(peers);
    let leader = leader.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
    format!("cluster {cluster}\n  peers {}\n  leader {leader}\n  backend {component}", names(members).join(" "))
}

fn as_json(cluster: ClusterId, peers: &[PeerStatus]) -> Value {
    let PeerStatus { leader, members, component, .. } = latest(peers);
    json!({
        "cluster": cluster.to_string(),
        "peers": names(members),
        "leader": leader.as_ref().map(ToString::to_string),
        "backend": component.to_string(),
    })
}
