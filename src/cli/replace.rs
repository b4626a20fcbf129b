//! `zraft replace`: replaces the peers of a node in all their clusters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cli::connect::Identity;
use crate::cli::output::{Failure, Output};
use crate::cli::progress;
use crate::cli::runtime::block_on;
use crate::client::{Client, MembershipError};
use crate::protocol::{ChangeRefusal, MAX_REQUEST_TIMEOUT_MS, PeerStatus, RequestError};
use crate::types::{ClusterId, Incarnation, NodeAddr, PeerId};

/// Number of clusters that are changed concurrently. Each might have to send its whole state to a new peer.
const MAX_CONCURRENT: usize = 8;

/// Maximum number of nodes to query for their clusters.
const MAX_NODES: usize = 1024;

/// How often to poll a cluster whose change has to wait.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct Replace {
    /// The node whose peers are replaced: host:port.
    node: NodeAddr,
    /// Any other node that shares a cluster with it. The remaining nodes are discovered from there.
    #[arg(long, value_name = "NODE")]
    via: NodeAddr,
    /// The node that hosts the new peers. [default: the same node, whose files were lost or rolled back]
    #[arg(long, value_name = "NODE")]
    with: Option<NodeAddr>,
    /// Timeout for each cluster, in milliseconds. A change that has started continues after the timeout.
    #[arg(long, value_name = "MS", default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

/// A peer to be replaced.
#[derive(Clone)]
struct Lost {
    cluster: ClusterId,
    peer: PeerId,
    /// A member on another node.
    other: PeerId,
    /// The ID of the peer that is currently on the node, if any.
    before: Option<Incarnation>,
}

/// The outcome of replacing a peer.
enum Outcome {
    Replaced(PeerId),
    /// There was nothing to do.
    Intact,
    Failed(Failure),
}

impl Replace {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let (node, timeout) = (self.node.clone(), Duration::from_millis(self.timeout_ms));
        block_on(async {
            let client = self.identity.client()?;
            let lost = find_peers(&client, &node, &self.via).await?;
            if lost.is_empty() {
                return Err(Failure::absent(format!(
                    "no cluster that can be found through {} has a peer on {node}",
                    self.via
                )));
            }
            let with = self.with.unwrap_or_else(|| node.clone());
            let mut failed = 0;
            for some in lost.chunks(MAX_CONCURRENT) {
                let mut replacing = JoinSet::new();
                for lost in some {
                    let (client, lost, with) = (client.clone(), lost.clone(), with.clone());
                    replacing.spawn(async move {
                        let outcome = replace(&client, &lost, with, timeout).await;
                        (lost, outcome)
                    });
                }
                let replaced = {
                    let waiting = async || "new peers get their state".to_owned();
                    progress::during(replacing.join_all(), waiting).await
                };
                for (lost, outcome) in replaced {
                    failed += usize::from(matches!(outcome, Outcome::Failed(_)));
                    show(&lost, &outcome, output);
                }
            }
            match failed {
                0 => Ok(()),
                _ => Err(Failure::unfinished(format!("{failed} of {} peers are not replaced", lost.len()))),
            }
        })
    }
}

fn show(lost: &Lost, outcome: &Outcome, output: Output) {
    let Lost { cluster, peer, .. } = lost;
    let (text, result, now) = match outcome {
        Outcome::Replaced(now) => {
            (format!("{peer} is replaced by a new peer, {now}"), "replaced", Some(now.to_string()))
        }
        Outcome::Intact => (format!("{peer} needs no replacement"), "intact", Some(peer.to_string())),
        Outcome::Failed(failure) => (format!("{peer} is not replaced: {failure}"), "failed", None),
    };
    let error = if let Outcome::Failed(failure) = outcome { json!(failure.to_string()) } else { Value::Null };
    let json = json!({ "peer": peer.to_string(), "cluster": cluster.to_string(), "result": result, "now": now, "error": error });
    output.result(text, &json);
}

/// Finds all peers on a node by querying the other members of their clusters. Starts with `via`, continues with the
/// nodes of the clusters found there, and so on.
async fn find_peers(client: &Client, node: &NodeAddr, via: &NodeAddr) -> Result<Vec<Lost>, Failure> {
    let on_node = client.status(node).await.map(|status| status.peers).unwrap_or_default();
    let (mut seen, mut next) = (BTreeSet::from([node.clone(), via.clone()]), VecDeque::from([via.clone()]));
    let mut found = BTreeMap::new();
    while let Some(other) = next.pop_front() {
        let status = match client.status(&other).await {
            Ok(status) => status,
            Err(error) if other == *via => return Err(error.into()),
            Err(_) => continue,
        };
        for PeerStatus { peer: other, members, cluster, .. } in status.peers {
            for member in members {
                if seen.len() < MAX_NODES && seen.insert(member.node().clone()) {
                    next.push_back(member.node().clone());
                }
                if member.node() == node {
                    let before = on_node.iter().find(|status| is_there(status, cluster, &member));
                    let before = before.map(|status| status.incarnation);
                    let lost = Lost { cluster, peer: member.clone(), other: other.clone(), before };
                    found.entry((cluster, member)).or_insert(lost);
                }
            }
        }
    }
    Ok(found.into_values().collect())
}

/// Replaces a peer with a new one on the node `with`, and waits until the new peer has joined.
async fn replace(client: &Client, lost: &Lost, with: NodeAddr, timeout: Duration) -> Outcome {
    let deadline = Instant::now() + timeout;
    let new = lost.peer.on(with);
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let problem = match set_members(client, lost, &new, left).await {
            Ok(()) => match find_new(client, lost, &new).await {
                Ok(now) if Some(now) == lost.before => return Outcome::Intact,
                Ok(_) => return Outcome::Replaced(new),
                Err(problem) => problem,
            },
            // The leader might already be replacing the peer automatically.
            Err(MembershipError::NotChanged(refusal)) if may_pass(&refusal) => {
                MembershipError::NotChanged(refusal).into()
            }
            Err(error) => return Outcome::Failed(error.into()),
        };
        if left.is_zero() {
            return Outcome::Failed(problem);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Asks the leader to replace the lost peer with the new one. If both have the same name, the leader replaces a peer
/// that has lost its files.
async fn set_members(client: &Client, lost: &Lost, new: &PeerId, left: Duration) -> Result<(), MembershipError> {
    let timeout = left.clamp(RETRY_PAUSE, Duration::from_millis(MAX_REQUEST_TIMEOUT_MS));
    let membership = client.get_conf(&lost.other, timeout).await?;
    if !membership.is_stable() {
        return Err(MembershipError::NotChanged(ChangeRefusal::InProgress));
    }
    let old = membership.peers;
    if *new != lost.peer && old.contains(&lost.peer) && old.contains(new) {
        let reason = format!("{new} is already a member: choose a node that has no peer of this cluster");
        return Err(MembershipError::Failed(RequestError::Invalid { reason }));
    }
    let renamed = old.iter().map(|peer| if *peer == lost.peer { new } else { peer }).cloned().collect::<BTreeSet<_>>();
    let wanted: Vec<_> = renamed.into_iter().collect();
    client.set_new_conf(&lost.other, &wanted, &old, timeout).await
}

/// The ID of the new peer, once it takes part in its cluster.
async fn find_new(client: &Client, lost: &Lost, new: &PeerId) -> Result<Incarnation, Failure> {
    let status = client.status(new.node()).await.map_err(|error| {
        Failure::unreachable(format!("{error}; start the node, or specify its replacement with --with"))
    })?;
    match status.peers.iter().find(|status| is_there(status, lost.cluster, new)) {
        Some(PeerStatus { stopped: None, incarnation, .. }) => Ok(*incarnation),
        Some(PeerStatus { stopped: Some(reason), .. }) => Err(Failure::failed(format!("{new} has stopped: {reason}"))),
        None => Err(Failure::failed(format!("{} has no such peer yet", new.node()))),
    }
}

fn is_there(status: &PeerStatus, cluster: ClusterId, peer: &PeerId) -> bool {
    status.cluster == cluster && status.peer == *peer
}

/// Whether a refused change is worth retrying.
fn may_pass(refusal: &ChangeRefusal) -> bool {
    matches!(
        refusal,
        ChangeRefusal::InProgress
            | ChangeRefusal::NotStable
            | ChangeRefusal::LeaderChanged
            | ChangeRefusal::NewerExists
            | ChangeRefusal::PeersChanged { .. }
    )
}
