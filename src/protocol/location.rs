//! Where clusters are. Only a cluster's log is the truth about its members: everything here is one node's view of it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::protocol::PeerStatus;
use crate::types::{ClusterId, Incarnation, Index, NodeAddr, PeerId, Term};

/// What a node knows about the cluster of one of its present, former or lost peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) peer: PeerId,
    pub(crate) cluster: ClusterId,
    pub(crate) presence: Presence,
    /// Includes the peers that are joining or leaving.
    pub(crate) members: BTreeSet<PeerId>,
    /// Their IDs, without that of this peer if its files were rolled back. `None` from nodes of earlier versions.
    pub(crate) incarnations: Option<BTreeSet<Incarnation>>,
    /// The members are as of this entry.
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) leader: Option<PeerId>,
}

/// Whether a node has a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Presence {
    /// The peer has caught up, and is in contact with a leader.
    Current(Incarnation),
    /// The peer exists, but the members might have changed without its knowledge.
    Unconfirmed(Incarnation),
    /// The cluster counts on the peer, but the node has lost its files.
    Missing,
    /// The peer was removed, and the cluster continues elsewhere.
    Left,
    /// The cluster was deleted.
    Deleted,
}

/// Selects the clusters that match any of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) clusters: BTreeSet<ClusterId>,
    /// The names of peers.
    pub(crate) names: BTreeSet<String>,
    /// The node of any member.
    pub(crate) member_on: Option<NodeAddr>,
}

/// A node's answer to a [`Survey`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SurveyAnswer {
    /// The advertised address.
    pub(crate) node: NodeAddr,
    pub(crate) locations: Vec<Location>,
    /// The nodes of all clusters in which this node has a current peer, whether or not they were selected.
    pub(crate) member_nodes: BTreeSet<NodeAddr>,
    /// All nodes that this one is in contact with.
    pub(crate) known_nodes: BTreeSet<NodeAddr>,
}

impl Location {
    pub(crate) fn is_current(&self) -> bool {
        matches!(self.presence, Presence::Current(_))
    }

    /// The ID of the peer, if the node has it.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        match self.presence {
            Presence::Current(incarnation) | Presence::Unconfirmed(incarnation) => Some(incarnation),
            Presence::Missing | Presence::Left | Presence::Deleted => None,
        }
    }

    /// Whether the peer of `other` is a member in this view, and not merely at the address of one.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        match (&self.incarnations, other.incarnation()) {
            (Some(members), Some(incarnation)) => members.contains(&incarnation),
            _ => self.members.contains(&other.peer),
        }
    }

    /// Whether this view has the members of `other`, or later ones. Equal members can have different indexes, since a peer
    /// that has compacted its log reports the index of its snapshot.
    #[cfg(feature = "server")]
    pub(crate) fn is_as_recent_as(&self, other: &Self) -> bool {
        self.index >= other.index || self.members == other.members && self.incarnations == other.incarnations
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeAddr> {
        self.members.iter().map(PeerId::node)
    }

    /// Whether a client that knows `other` learns nothing from this. It finds leaders by itself.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.presence == other.presence && self.members == other.members
    }
}

/// For nodes of versions that can only report their status.
impl From<PeerStatus> for Location {
    fn from(status: PeerStatus) -> Self {
        let is_current = status.leader.is_some() && status.stopped.is_none() && status.members.contains(&status.peer);
        let presence = if is_current { Presence::Current } else { Presence::Unconfirmed };
        Self {
            peer: status.peer,
            cluster: status.cluster,
            presence: presence(status.incarnation),
            members: [status.members, status.joining, status.leaving].into_iter().flatten().collect(),
            incarnations: None,
            index: status.commit,
            term: status.term,
            leader: status.leader,
        }
    }
}

impl Survey {
    /// Builds the answer of a node that has these locations.
    pub(crate) fn answer(
        &self,
        node: NodeAddr,
        locations: impl Iterator<Item = Location>,
        known_nodes: BTreeSet<NodeAddr>,
    ) -> SurveyAnswer {
        let mut answer = SurveyAnswer { node, locations: Vec::new(), member_nodes: BTreeSet::new(), known_nodes };
        for location in locations {
            if location.is_current() {
                answer.member_nodes.extend(location.nodes().cloned());
            }
            if self.selects(&location) {
                answer.locations.push(location);
            }
        }
        answer
    }

    fn selects(&self, location: &Location) -> bool {
        self.clusters.contains(&location.cluster)
            || self.names.contains(location.peer.name())
            || location.nodes().any(|node| Some(node) == self.member_on.as_ref())
    }
}

/// Locations for tests. Each peer is named `t`, and a letter stands for its node.
#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    pub(crate) const CURRENT: Presence = Presence::Current(Incarnation(1));
    pub(crate) const UNCONFIRMED: Presence = Presence::Unconfirmed(Incarnation(1));

    pub(crate) fn peer(node: char) -> PeerId {
        format!("t@{node}:1").parse().unwrap()
    }

    pub(crate) fn peers(nodes: &str) -> Vec<PeerId> {
        nodes.chars().map(peer).collect()
    }

    pub(crate) fn location(cluster: u128, node: char, presence: Presence, members: &str) -> Location {
        Location {
            peer: peer(node),
            cluster: ClusterId(cluster),
            presence,
            members: members.chars().map(peer).collect(),
            incarnations: None,
            index: Index(2),
            term: Term(3),
            leader: None,
        }
    }
}
