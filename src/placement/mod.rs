//! Decides on which nodes the peers of clusters belong: for a new cluster, to empty some nodes, or to even them out.
//!
//! Nodes, zones and clusters are numbers, and equal inputs give equal plans. A plan moves each peer at most once. Its moves
//! for one cluster must be made in order, and none of them gives a zone more than half of the cluster's peers.

mod planner;
#[cfg(test)]
mod tests;
#[cfg(feature = "server")]
mod zone_map;

use std::cmp::Reverse;
use std::collections::BTreeSet;

pub(crate) use planner::{Plan, drain, rebalance};
#[cfg(feature = "server")]
pub(crate) use zone_map::ZoneMap;

use crate::types::Digest;

/// A peer gets a node only if it has this much room, besides that for the peer's state.
const MIN_ROOM_BYTES: u64 = 16 << 20;

/// The disk space that a peer needs, as a multiple of its snapshot and log.
const SPACE_FACTOR: u64 = 3;

/// The same for a component, with its machine code.
const COMPONENT_FACTOR: u64 = 5;

/// Nodes with less room than this are the last choice for a new cluster.
const LOW_ROOM_BYTES: u64 = 1 << 30;

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) zone: usize,
    /// All peers of a cluster have the same.
    pub(crate) architecture: usize,
    pub(crate) is_up: bool,
    /// Whether it is to be emptied.
    pub(crate) is_leaving: bool,
    pub(crate) room_bytes: u64,
    /// The clusters that it hosts and leads. Plans count for themselves.
    pub(crate) peers: usize,
    pub(crate) leaders: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    /// The node of each peer.
    pub(crate) nodes: Vec<usize>,
    /// The node that leads. A cluster without one cannot change its members.
    pub(crate) leader: Option<usize>,
    /// The size of its snapshot and log.
    pub(crate) size_bytes: u64,
    /// A node stores it once for all its peers.
    pub(crate) component: Digest,
    pub(crate) component_bytes: u64,
    /// The nodes that must get none of its peers.
    pub(crate) avoided: Vec<usize>,
    /// The nodes that lack something which its leader needs. They get a peer only if it must move, and no other fits.
    pub(crate) unequipped: Vec<usize>,
}

/// Whether a zone may have the majority of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Zones {
    /// It may not.
    #[default]
    Spread,
    /// It may. The cluster then stops if that zone is lost.
    Ignore,
}

/// Why there is no place for a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlacementError {
    /// Too few nodes can take a peer.
    #[error(
        "{needed} nodes are needed that are up, are not drained, and have free memory, a disk that answers and has \
         space, and the right architecture and feature level, and there are {usable}"
    )]
    TooFewNodes {
        /// The number of peers.
        needed: usize,
        /// The nodes that could take one.
        usable: usize,
    },
    /// One zone would get the majority.
    #[error(
        "one zone would get the majority of the peers: too few zones have a node that is up, with free memory \
         and a disk that answers and has space"
    )]
    TooFewZones,
    /// The cluster cannot change its members.
    #[error("the cluster has no leader")]
    NoLeader,
    /// Only the last list of a node that is down has the peer.
    #[error("no node that answers has its cluster")]
    Stranded,
    /// The nodes that could take the peer lack disk space or memory.
    #[error(
        "no node that could take it has free memory, and room for its component and for three times its snapshot and log"
    )]
    NoRoom,
}

impl Node {
    fn takes_peers(&self) -> bool {
        self.is_up && !self.is_leaving
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        self.takes_peers() && self.room_bytes >= bytes.saturating_add(MIN_ROOM_BYTES)
    }
}

impl Cluster {
    /// The room that a node needs for one of its peers, even if it has the component.
    pub(crate) fn min_room_bytes(&self) -> u64 {
        self.space_bytes(true).saturating_add(MIN_ROOM_BYTES)
    }

    fn space_bytes(&self, has_component: bool) -> u64 {
        let component_bytes = if has_component { 0 } else { self.component_bytes.saturating_mul(COMPONENT_FACTOR) };
        self.size_bytes.saturating_mul(SPACE_FACTOR).saturating_add(component_bytes)
    }
}

impl Zones {
    /// How many peers of a cluster one zone may have.
    fn limit(self, peers: usize) -> usize {
        match self {
            Self::Spread => (peers / 2).max(1),
            Self::Ignore => peers,
        }
    }
}

/// Names that differ only in case stand for the same zone.
pub(crate) fn zone_key(name: &str) -> String {
    name.to_ascii_lowercase()
}

/// Chooses the nodes of a new cluster. The first one, which is to lead, leads the fewest so far.
/// The `unequipped` nodes lack something that its leader needs, and are the last choice in their zones.
pub(crate) fn place(
    nodes: &[Node],
    replicas: usize,
    zones: Zones,
    unequipped: &[usize],
) -> Result<Vec<usize>, PlacementError> {
    let mut usable: Vec<_> = (0..nodes.len()).filter(|node| nodes[*node].has_room_for(0)).collect();
    usable.sort_by_key(|node| {
        let Node { room_bytes, peers, .. } = nodes[*node];
        (unequipped.contains(node), room_bytes < LOW_ROOM_BYTES, peers, Reverse(room_bytes))
    });

    let mut error = PlacementError::TooFewNodes { needed: replicas, usable: 0 };
    let mut tried = BTreeSet::new();
    for architecture in usable.iter().map(|node| nodes[*node].architecture).filter(|it| tried.insert(*it)) {
        let alike: Vec<_> = usable.iter().copied().filter(|node| nodes[*node].architecture == architecture).collect();
        let mut chosen = across_zones(nodes, &alike, replicas, zones);
        if chosen.len() == replicas {
            chosen.sort_by_key(|node| (unequipped.contains(node), nodes[*node].leaders));
            return Ok(chosen);
        }
        match &mut error {
            _ if alike.len() >= replicas => error = PlacementError::TooFewZones,
            PlacementError::TooFewNodes { usable, .. } => *usable = alike.len().max(*usable),
            _ => {}
        }
    }
    Err(error)
}

/// Takes the first candidate of each zone, then the second, and so on.
fn across_zones(nodes: &[Node], candidates: &[usize], replicas: usize, zones: Zones) -> Vec<usize> {
    let mut chosen: Vec<usize> = Vec::new();
    for per_zone in 1..=zones.limit(replicas) {
        for &node in candidates {
            let in_zone = chosen.iter().filter(|other| nodes[**other].zone == nodes[node].zone).count();
            if chosen.len() < replicas && in_zone < per_zone && !chosen.contains(&node) {
                chosen.push(node);
            }
        }
    }
    chosen
}
