//! Asks all nodes of a fleet for their clusters, and keeps track of those that it cannot see.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::client::admin::fleet::FleetAdmin;
use crate::protocol::PeerStatus;
use crate::protocol::fleet::{FleetNode, NodeState};
use crate::protocol::location::Location;
use crate::types::{ClusterId, PeerId};

pub(crate) struct Census {
    /// The most recent view of each cluster that has a peer on an answering node.
    pub(crate) clusters: Vec<PeerStatus>,
    /// The nodes that might have peers, and have not answered.
    pub(crate) down: Vec<FleetNode>,
}

impl FleetAdmin {
    /// Also marks the nodes that do not answer as silent.
    pub(crate) async fn census(&self, nodes: &mut [FleetNode]) -> Census {
        // A node that answers no polls might still run, with an earlier version or without seeds.
        let may_have_peers = |node: &FleetNode| node.silence.is_none() || node.state < NodeState::Drained;
        let asked = nodes.iter().filter(|node| may_have_peers(node)).map(|node| node.node.clone()).collect();
        let mut statuses = self.client.statuses(&asked).await;

        let mut peers = Vec::new();
        let mut down = Vec::new();
        for node in nodes {
            match statuses.remove(&node.node) {
                Some(Ok(status)) => peers.extend(status.peers),
                Some(Err(error)) => {
                    node.silence.get_or_insert_with(|| error.to_string());
                    down.push(node.clone());
                }
                None => {}
            }
        }
        Census { clusters: latest_of_each_cluster(peers), down }
    }
}

impl Census {
    /// The last known peers of the nodes that are down, if no other node has their clusters.
    ///
    /// A new peer does not have its cluster before the entry that adds it has arrived. It knows no members, or only
    /// earlier ones, so a peer that it does not name might still be needed.
    pub(crate) fn stranded(&self) -> Vec<PeerId> {
        let has_joined = |status: &&PeerStatus| named_peers(status).any(|peer| *peer == status.peer);
        let seen: BTreeSet<_> = self.clusters.iter().filter(has_joined).flat_map(peer_names).collect();
        let named: BTreeSet<_> = self.clusters.iter().flat_map(named_peers).collect();

        let mut stranded = Vec::new();
        for FleetNode { node, names, .. } in &self.down {
            let unseen = names.iter().filter(|name| !seen.contains(name.as_str()));
            let peers = unseen.filter_map(|name| PeerId::new(name, node.clone()).ok());
            stranded.extend(peers.filter(|peer| !named.contains(peer)));
        }
        stranded
    }
}

fn named_peers(status: &PeerStatus) -> impl Iterator<Item = &PeerId> {
    status.members.iter().chain(&status.joining).chain(&status.leaving)
}

/// Keeps the peer with the most recent view of each cluster, and sorts them by name. Forced recoveries of one cluster
/// share its ID, and each counts as a cluster.
pub(crate) fn latest_of_each_cluster(mut peers: Vec<PeerStatus>) -> Vec<PeerStatus> {
    peers.retain(|peer| !peer.is_leftover());
    peers.sort_by_key(|peer| Reverse((peer.term, peer.leader.is_some(), peer.commit, peer.last)));
    let mut latest: BTreeMap<ClusterId, Vec<PeerStatus>> = BTreeMap::new();
    for peer in peers {
        let view = Location::from(peer.clone());
        let is_other = |newer: &PeerStatus| view.is_current() && view.may_be_other_recovery(&newer.clone().into());
        let recoveries = latest.entry(peer.cluster).or_default();
        if recoveries.iter().all(is_other) {
            recoveries.push(peer);
        }
    }

    let mut clusters: Vec<_> = latest.into_values().flatten().collect();
    clusters.sort_by_cached_key(|cluster| peer_names(cluster).join(","));
    clusters
}

/// The distinct names of a cluster's peers, sorted. Most clusters have one.
pub(crate) fn peer_names(status: &PeerStatus) -> Vec<&str> {
    let names: BTreeSet<_> = status.members.iter().chain([&status.peer]).map(PeerId::name).collect();
    names.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::protocol::fleet::NodeFacts;
    use crate::types::{Digest, HashChain, Incarnation, Index, RoleName, Term};

    fn peers(names: &[&str]) -> Vec<PeerId> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    /// The stranded peers if `t@down:1` is down, and `t@up:1` knows these members.
    fn stranded(members: &[&str], joining: &[&str]) -> Vec<PeerId> {
        let view = PeerStatus {
            peer: "t@up:1".parse().unwrap(),
            members: peers(members),
            joining: peers(joining),
            leaving: Vec::new(),
            incarnation: Incarnation(1),
            cluster: ClusterId(1),
            component: Digest::of(b""),
            upgrade: None,
            level: FeatureLevel::NEWEST,
            role: RoleName::Follower,
            term: Term(2),
            leader: None,
            followers: Vec::new(),
            last: Index::ZERO,
            first: Index(1),
            commit: Index::ZERO,
            applied: Index::ZERO,
            chain: HashChain::default(),
            snapshot: Index::ZERO,
            snapshot_time_ms: None,
            snapshot_bytes: None,
            triggers: 0,
            sessions: 0,
            is_asleep: false,
            has_machine: false,
            receiving: None,
            sending: Vec::new(),
            refused: 0,
            quarantine: None,
            stopped: None,
        };
        let down = FleetNode {
            node: "down:1".parse().unwrap(),
            state: NodeState::Draining,
            silence: Some("no answer".to_owned()),
            facts: NodeFacts::default(),
            names: ["t".to_owned()].into(),
        };
        Census { clusters: vec![view], down: vec![down] }.stranded()
    }

    #[test]
    fn a_peer_that_has_not_joined_yet_does_not_stand_for_its_cluster() {
        assert_eq!(stranded(&[], &[]), peers(&["t@down:1"]));
        assert_eq!(stranded(&["t@earlier:1"], &[]), peers(&["t@down:1"]));
    }

    #[test]
    fn a_peer_is_not_stranded_if_its_cluster_names_it_or_has_moved_on() {
        assert_eq!(stranded(&["t@down:1"], &[]), []);
        assert_eq!(stranded(&["t@down:1"], &["t@up:1"]), []);
        assert_eq!(stranded(&["t@up:1"], &[]), []);
    }
}
