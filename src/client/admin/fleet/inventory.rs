//! Collects the nodes and clusters of a fleet, and has `placement` plan for them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::client::admin::fleet::{FleetAdmin, FleetError};
use crate::placement::{self, PlacementError, Zones};
use crate::protocol::PeerStatus;
use crate::protocol::fleet::{FleetNode, NodeFacts, NodeState};
use crate::protocol::location::Location;
use crate::types::{ClusterId, NodeAddr, PeerId};

/// What it takes to empty some nodes, or to even them out. Making one changes nothing.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Plan {
    /// The members of each cluster that is in the middle of a change. The moves assume that it completes.
    pub changing: Vec<Vec<PeerId>>,
    /// The moves of one cluster must be made in this order.
    pub moves: Vec<Move>,
    /// The peers that should move, and cannot.
    pub blocked: Vec<(PeerId, PlacementError)>,
}

/// The move of one peer to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Move {
    /// The peer's cluster.
    pub cluster: ClusterId,
    /// Its members before this move.
    pub members: Vec<PeerId>,
    /// The peer that leaves.
    pub from: PeerId,
    /// The peer that takes its place.
    pub to: PeerId,
}

type Planner = fn(&[placement::Node], &[placement::Cluster], Zones) -> placement::Plan;

impl FleetAdmin {
    /// Chooses the peers of a new cluster, by the zones, the numbers of peers and the free space of the nodes.
    ///
    /// # Errors
    /// [`FleetError::Placement`] if there are too few nodes or zones, or another [`FleetError`].
    pub async fn place(&self, name: &str, replicas: usize, zones: Zones) -> Result<Vec<PeerId>, FleetError> {
        let nodes = self.nodes().await?;
        let chosen = placement::place(&numbered(&nodes), replicas, zones)?;
        Ok(chosen.into_iter().map(|at| PeerId::new(name, nodes[at].node.clone())).collect::<Result<_, _>>()?)
    }

    /// Returns a handle whose plans choose other nodes than these moves did, which have failed.
    #[must_use]
    pub fn avoiding(&self, failed: Vec<Move>) -> Self {
        Self { failed, ..self.clone() }
    }

    /// Plans to move all peers away from these nodes, which may be down.
    ///
    /// # Errors
    /// [`FleetError`].
    pub async fn plan_drain(&self, leaving: &[NodeAddr], zones: Zones) -> Result<Plan, FleetError> {
        let mut nodes = self.nodes().await?;
        if let Some(unknown) = leaving.iter().find(|node| nodes.iter().all(|known| known.node != **node)) {
            return Err(FleetError::NoSuchNode(unknown.clone()));
        }
        for node in nodes.iter_mut().filter(|node| leaving.contains(&node.node)) {
            node.state = node.state.max(NodeState::Draining);
        }

        let mut plan = self.plan(nodes, placement::drain, zones, |node| leaving.contains(node)).await;
        plan.changing.retain(|members| members.iter().any(|peer| leaving.contains(peer.node())));
        Ok(plan)
    }

    /// Plans to finish all drains, to take majorities away from zones, and to give the nodes equal numbers of peers.
    ///
    /// # Errors
    /// [`FleetError`].
    pub async fn plan_rebalance(&self, zones: Zones) -> Result<Plan, FleetError> {
        Ok(self.plan(self.nodes().await?, placement::rebalance, zones, |_| true).await)
    }

    /// Returns the most recent view of each cluster that has a peer on an answering node, and marks the other nodes as silent.
    pub(crate) async fn clusters(&self, nodes: &mut [FleetNode]) -> Vec<PeerStatus> {
        // A node that answers no polls might still run, with an earlier version or without seeds.
        let may_have_peers = |node: &FleetNode| node.silence.is_none() || node.state < NodeState::Drained;
        let asked = nodes.iter().filter(|node| may_have_peers(node)).map(|node| node.node.clone()).collect();
        let mut statuses = self.client.statuses(&asked).await;

        let mut peers = Vec::new();
        for node in nodes {
            match statuses.remove(&node.node) {
                Some(Ok(status)) => peers.extend(status.peers),
                Some(Err(error)) if node.silence.is_none() => node.silence = Some(error.to_string()),
                Some(Err(_)) | None => {}
            }
        }
        latest_of_each_cluster(peers)
    }

    /// Whether a node has refused this cluster, has another of its name, or is pinned below its feature level.
    fn avoids(&self, cluster: &PeerStatus, node: &FleetNode) -> bool {
        let has_refused = |step: &Move| step.cluster == cluster.cluster && *step.to.node() == node.node;
        let is_pinned = node.facts.level.is_some_and(|level| level < cluster.level);
        is_pinned || node.names.contains(cluster.peer.name()) || self.failed.iter().any(has_refused)
    }

    /// Of the nodes that are not active, only those that `may_empty` selects lose their peers.
    async fn plan(
        &self,
        mut nodes: Vec<FleetNode>,
        planner: Planner,
        zones: Zones,
        may_empty: impl Fn(&NodeAddr) -> bool,
    ) -> Plan {
        let statuses = self.clusters(&mut nodes).await;
        let mut members: Vec<_> = statuses.iter().map(final_members).collect();
        add_outsiders(&mut nodes, members.iter().flatten());

        let mut numbered = numbered(&nodes);
        for (node, FleetNode { node: address, .. }) in numbered.iter_mut().zip(&nodes) {
            if node.is_leaving && !may_empty(address) {
                (node.is_leaving, node.room_bytes) = (false, 0);
            }
        }
        let numbers: BTreeMap<_, _> = nodes.iter().enumerate().map(|(number, node)| (&node.node, number)).collect();
        let describe = |(status, members): (&PeerStatus, &Vec<PeerId>)| placement::Cluster {
            nodes: members.iter().map(|peer| numbers[peer.node()]).collect(),
            leader: status.leader.as_ref().and_then(|leader| numbers.get(leader.node()).copied()),
            size_bytes: status.snapshot_bytes.unwrap_or(0),
            avoided: (0..nodes.len()).filter(|at| self.avoids(status, &nodes[*at])).collect(),
        };
        let clusters: Vec<_> = statuses.iter().zip(&members).map(describe).collect();
        let placement::Plan { moves, blocked } = planner(&numbered, &clusters, zones);

        let mut plan = Plan::default();
        plan.blocked.extend(blocked.into_iter().map(|((cluster, at), why)| (members[cluster][at].clone(), why)));
        for ((cluster, at), to) in moves {
            let before = members[cluster].clone();
            let to = before[at].on(nodes[to].node.clone());
            let from = std::mem::replace(&mut members[cluster][at], to.clone());
            plan.moves.push(Move { cluster: statuses[cluster].cluster, members: before, from, to });
        }

        let changing = statuses.iter().filter(|status| !status.joining.is_empty() || !status.leaving.is_empty());
        plan.changing.extend(changing.map(|it| [&it.members[..], &it.joining, &it.leaving].concat()));
        let is_emptied = |node: &&FleetNode| node.state == NodeState::Draining && may_empty(&node.node);
        plan.blocked.extend(nodes.iter().filter(is_emptied).flat_map(|node| stranded(node, &statuses)));
        plan
    }
}

/// The members of a cluster once its current change has completed.
fn final_members(status: &PeerStatus) -> Vec<PeerId> {
    // A peer that replaces one with lost files has the same address.
    let staying = status.members.iter().filter(|member| !status.leaving.contains(member));
    Vec::from_iter(staying.chain(&status.joining).cloned().collect::<BTreeSet<_>>())
}

/// Adds the nodes of these peers that are not in the fleet. Nothing moves to them, or away from them.
fn add_outsiders<'a>(nodes: &mut Vec<FleetNode>, peers: impl Iterator<Item = &'a PeerId>) {
    let mut known: BTreeSet<_> = nodes.iter().map(|node| node.node.clone()).collect();
    for node in peers.map(PeerId::node).filter(|node| known.insert(NodeAddr::clone(node))) {
        nodes.push(FleetNode {
            node: node.clone(),
            state: NodeState::Active,
            silence: Some("it is not in the fleet".to_owned()),
            facts: NodeFacts::default(),
            names: BTreeSet::new(),
        });
    }
}

/// The peers of a silent node whose clusters no other node has.
fn stranded(node: &FleetNode, clusters: &[PeerStatus]) -> Vec<(PeerId, PlacementError)> {
    let seen: BTreeSet<_> = clusters.iter().flat_map(peer_names).collect();
    let unseen = node.names.iter().filter(|name| node.silence.is_some() && !seen.contains(name.as_str()));
    unseen.filter_map(|name| Some((PeerId::new(name, node.node.clone()).ok()?, PlacementError::Stranded))).collect()
}

/// Rounds down by at most a sixteenth, so that small writes seldom change a plan.
fn rounded(bytes: u64) -> u64 {
    let dropped_bits = bytes.checked_ilog2().unwrap_or(0).saturating_sub(4);
    bytes >> dropped_bits << dropped_bits
}

fn numbered(nodes: &[FleetNode]) -> Vec<placement::Node> {
    let first_with = |is_same: &dyn Fn(&NodeFacts) -> bool| nodes.iter().position(|other| is_same(&other.facts));
    let describe = |(number, FleetNode { state, silence, facts, names, .. }): (usize, &FleetNode)| placement::Node {
        zone: first_with(&|other| facts.zone.is_some() && other.zone == facts.zone).unwrap_or(number),
        architecture: first_with(&|other| other.architecture == facts.architecture).unwrap_or(number),
        is_up: silence.is_none(),
        is_leaving: *state != NodeState::Active,
        room_bytes: rounded(facts.room_bytes),
        peers: names.len(),
        leaders: facts.leaders,
    };
    nodes.iter().enumerate().map(describe).collect()
}

/// Keeps the peer with the most recent view of each cluster, and sorts them by name. Forced recoveries of one cluster
/// share its ID, and each counts as a cluster.
pub(crate) fn latest_of_each_cluster(mut peers: Vec<PeerStatus>) -> Vec<PeerStatus> {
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
