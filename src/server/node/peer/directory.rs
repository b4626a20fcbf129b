//! What a peer knows about its cluster's other peers in addition to its log. `removal_check` explains why it is needed.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::location::Location;
use crate::server::node::messages::wire::Introduction;
use crate::types::{Incarnation, Index, NodeAddr, PeerId, Term};

/// Maximum number of unknown peers whose nodes are tracked.
const MAX_UNKNOWN_PEERS: usize = 64;

/// Maximum number of former members to track. Beyond that, some are treated as unknown peers again.
const MAX_FORMER_MEMBERS: usize = 1024;

/// Where the other peers are, and which have left the cluster.
#[derive(Debug, Default)]
pub(in crate::server::node) struct PeerDirectory {
    /// The term of the introduction, zero for a peer that was in the cluster from the beginning.
    pub(in crate::server::node) introduced_term: Term,
    /// The peers in the introduction.
    pub(in crate::server::node) introduced_peers: BTreeMap<Incarnation, NodeAddr>,
    /// Peers that have sent messages, but appear in neither the log nor the introduction.
    pub(in crate::server::node) unknown_peers: BTreeMap<Incarnation, NodeAddr>,
    /// The members in the latest configuration that is known to be committed, including learners.
    pub(in crate::server::node) members: BTreeSet<Incarnation>,
    /// The index of that configuration.
    pub(in crate::server::node) members_at: Index,
    /// Members of earlier configurations that have left. They never come back, since replica IDs are not reused.
    pub(in crate::server::node) former_members: BTreeSet<Incarnation>,
    /// The index of the latest configuration that includes this peer, or zero if there has been none.
    pub(in crate::server::node) last_member_at: Index,
    /// While the peer has no leader, the view of another peer that has one.
    pub(in crate::server::node) found_cluster: Option<Box<Location>>,
    /// Whether the latest search has found that the cluster was deleted without this peer.
    pub(in crate::server::node) found_deletion: bool,
    /// The latest view of another member that a search has found while this peer was isolated.
    pub(in crate::server::node) found_view: Option<Box<Location>>,
    /// Set while its starting node asks the others for deletions.
    pub(in crate::server::node) awaits_deletions: bool,
    /// Ticks without a leader.
    pub(in crate::server::node) leaderless_ticks: u32,
}

impl PeerDirectory {
    pub(in crate::server::node) fn new(introduction: Option<&Introduction>) -> Self {
        let node = |(incarnation, peer): (&Incarnation, &PeerId)| (*incarnation, peer.node().clone());
        Self {
            introduced_term: introduction.map_or(Term::ZERO, |introduction| introduction.term),
            introduced_peers: introduction.iter().flat_map(|introduction| &introduction.peers).map(node).collect(),
            ..Self::default()
        }
    }

    /// Records the members of the next committed configuration. Previous members that are not among them have left.
    pub(in crate::server::node) fn set_members(&mut self, members: BTreeSet<Incarnation>, at: Index) {
        let before = std::mem::replace(&mut self.members, members);
        self.former_members.extend(before.difference(&self.members));
        self.members_at = at;
        while self.former_members.len() > MAX_FORMER_MEMBERS {
            self.former_members.pop_first();
        }
    }

    pub(in crate::server::node) fn add_unknown(&mut self, peer: Incarnation, node: &NodeAddr) {
        if self.unknown_peers.len() >= MAX_UNKNOWN_PEERS {
            // If the evicted peer still exists, its next message adds it again.
            self.unknown_peers.pop_first();
        }
        self.unknown_peers.insert(peer, node.clone());
    }
}
