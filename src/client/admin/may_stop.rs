//! Whether a node may stop: each of its clusters must keep a current majority without it.
//!
//! The other members are asked themselves, since a leader's record of a follower outlives that follower's disk. Only
//! their status is needed, which nodes of all versions report without waking a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::client::admin::status_poll::{Polled, StatusPoll};
use crate::client::{CallError, Client};
use crate::protocol::{NodeStatus, PeerStatus, ProbeResult};
use crate::types::{ClusterId, Index, NodeAddr, PeerId};

/// Under load, followers are always slightly behind. They get this many pauses to reach the entry that the most
/// advanced peer had applied when the check began.
const CATCH_UP_PAUSES: u32 = 5;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(150);

/// A node that takes longer to answer does not count.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The peers on the other nodes that can take writes.
type Others = BTreeMap<ClusterId, Vec<PeerStatus>>;

impl Client {
    /// Checks that each cluster of a node keeps a majority of running, up-to-date voters if the node stops now. Nodes
    /// that this client cannot reach count as down. The answer reserves nothing, so stop one node at a time.
    ///
    /// # Errors
    /// [`CallError`] if the node itself does not answer.
    pub async fn may_stop(&self, node: &NodeAddr) -> Result<ProbeResult, CallError> {
        Ok(self.may_stop_with(&self.status(node).await?).await)
    }

    /// Like [`may_stop`](Self::may_stop), for the node with this status.
    pub(crate) async fn may_stop_with(&self, own: &NodeStatus) -> ProbeResult {
        let mut excluded = BTreeSet::from([own.node.clone()]);
        let mut others = Others::new();
        let mut targets = BTreeMap::new();
        let mut pauses = 0;
        loop {
            let views = own.peers.iter().flat_map(|peer| [peer, latest(peer, &others)]);
            let members = views.flat_map(|view| view.members.iter().chain(&view.leaving));
            let nodes: BTreeSet<_> = members.map(|member| member.node().clone()).collect();
            others = self.peers_on(&nodes - &excluded, &mut excluded).await;

            let check = |peer: &PeerStatus| {
                let applied = views_of(peer, &others).map(|view| view.applied).max().unwrap_or_default();
                let target = *targets.entry(peer.cluster).or_insert(applied);
                (peer.peer.name().to_owned(), obstacle(peer, &others, target))
            };
            let result = ProbeResult::of_all(own.peers.iter().map(check).collect());
            if result.failure.is_none() || pauses == CATCH_UP_PAUSES {
                return result;
            }
            pauses += 1;
            sleep(CATCH_UP_PAUSE).await;
        }
    }

    /// Returns the peers on these nodes. Nodes that are down, stopping or full are added to `excluded` instead.
    async fn peers_on(&self, nodes: BTreeSet<NodeAddr>, excluded: &mut BTreeSet<NodeAddr>) -> Others {
        let mut poll = StatusPoll::new();
        for node in nodes {
            poll.ask(node.clone(), self.clone().status_if_writable(node));
        }

        let mut others = Others::new();
        while let Some(Polled { node, result }) = poll.next().await {
            let Some(status) = result else {
                excluded.insert(node);
                continue;
            };
            for peer in status.peers {
                others.entry(peer.cluster).or_default().push(peer);
            }
        }
        others
    }

    /// Returns the status of a node, unless it is down, stopping or full.
    async fn status_if_writable(self, node: NodeAddr) -> Option<NodeStatus> {
        let asking = async {
            let connection = self.node_connection(&node, STATUS_TIMEOUT).await.ok()?;
            let status = self.status(&node).await.ok()?;
            (!status.is_disk_full && !connection.drain.is_draining()).then_some(status)
        };
        timeout(STATUS_TIMEOUT, asking).await.ok().flatten()
    }
}

fn views_of<'a>(own: &'a PeerStatus, others: &'a Others) -> impl Iterator<Item = &'a PeerStatus> {
    others.get(&own.cluster).into_iter().flatten().chain([own])
}

/// The most recent view of a peer's cluster.
fn latest<'a>(own: &'a PeerStatus, others: &'a Others) -> &'a PeerStatus {
    views_of(own, others).max_by_key(|view| (view.commit, view.last)).unwrap_or(own)
}

/// Why a cluster needs its peer `own`, if it does. Peers that have applied `target` are up to date.
fn obstacle(own: &PeerStatus, others: &Others, target: Index) -> Option<String> {
    let PeerStatus { members, joining, leaving, .. } = latest(own, others);
    let counts = |view: &&PeerStatus| {
        let is_healthy = view.stopped.is_none() && view.quarantine.is_none() && view.receiving.is_none();
        let is_current = view.leader.is_some() && view.applied >= target;
        view.peer.node() != own.peer.node() && is_healthy && is_current && !joining.contains(&view.peer)
    };
    let current: BTreeSet<&PeerId> = views_of(own, others).filter(counts).map(|view| &view.peer).collect();

    // During a change, both the old and the new voters need their majority.
    let new: BTreeSet<_> = members.iter().collect();
    let old = members.iter().filter(|member| !joining.contains(member)).chain(leaving).collect();
    let lacks_majority = |voters: &BTreeSet<&PeerId>| 2 * voters.intersection(&current).count() <= voters.len();
    let voters = [new, old].into_iter().find(|voters| voters.contains(&own.peer) && lacks_majority(voters))?;

    let left = voters.intersection(&current).count();
    let absent = voters.difference(&current).filter(|voter| voter.node() != own.peer.node());
    let absent: Vec<_> = absent.map(ToString::to_string).collect();
    let cause = if absent.is_empty() {
        "it needs more peers on other nodes".to_owned()
    } else {
        format!("down, behind or out of disk space: {}", absent.join(", "))
    };
    Some(format!("only {left} of its {} voters would be left ({cause})", voters.len()))
}
