//! Turns peers of a stopped node into single-member clusters after the permanent loss of a majority. `raft::recovery`
//! explains how the lost peers are fenced off.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::{Configuration, HardState, Write};
use crate::server::deletions::SavedDeletions;
use crate::server::node::error::NodeError;
use crate::server::node::messages::wire::{Introduction, PeerRecord};
use crate::server::node::offline::StoppedNode;
use crate::store::{PeerRecovery, StoredPeer};
use crate::types::{ClusterId, Incarnation, Index, NodeAddr, PeerId};

/// Which peers are lost.
#[derive(Clone, Debug, Default)]
pub struct LostPeers {
    /// The nodes that are permanently lost. If this is empty, all other nodes count as lost.
    pub nodes: BTreeSet<NodeAddr>,
    /// The names of the peers to recover. If this is empty, all peers are candidates.
    pub names: BTreeSet<String>,
}

/// A peer that can be recovered as the only member of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The peer.
    pub peer: PeerId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The other members, which recovery removes.
    pub others: Vec<PeerId>,
    /// The index of its last entry.
    pub last: Index,
    /// That entry's time, in milliseconds since the Unix epoch.
    pub last_time_ms: u64,
    /// How many of its last entries are not known to be committed.
    pub unconfirmed: u64,
    /// How many of its last entries no recorded hash chain covers, so that nothing checks their replay.
    pub unverified: u64,
    incarnation: Incarnation,
}

impl StoppedNode {
    /// Returns the peers whose cluster has lost its majority. If a cluster has several peers on this node, returns the
    /// most up-to-date one.
    #[must_use]
    pub fn without_majority(&self, lost: &LostPeers) -> Vec<Recovery> {
        let is_lost =
            |node: &NodeAddr| if lost.nodes.is_empty() { node != self.node() } else { lost.nodes.contains(node) };
        // A node replaces an unreadable file when it starts.
        let deletions: SavedDeletions = self.hints.of_deletions().read().ok().flatten().unwrap_or_default();
        let is_leftover = |peer: &StoredPeer| deletions.leftovers.contains_key(&peer.incarnation);
        let is_held = |name: &str| self.peers.iter().any(|(peer, it)| it.peer.name() == name && !is_leftover(peer));

        let mut found: BTreeMap<ClusterId, (&StoredPeer, &PeerRecord)> = BTreeMap::new();
        for (stored, record) in &self.peers {
            // Recovering a peer whose cluster was already recovered elsewhere would create a second copy of that
            // cluster.
            let is_excluded = stored.restored.hard_state.vote == Some(HardState::EXCLUDED);
            let is_named = lost.names.contains(record.peer.name());
            // A deleted cluster returns only on request, and not beside its successor.
            if is_leftover(stored) && (!is_named || is_held(record.peer.name())) {
                continue;
            }
            let is_wanted = is_named || lost.names.is_empty() && !is_excluded;
            let configuration = stored.restored.configuration_at(stored.restored.last);
            let has_majority = |configuration: &Configuration| {
                configuration.has_quorum(|id| configuration.address(id).is_some_and(|peer| !is_lost(peer.node())))
            };
            // A peer that has not received anything yet has no configuration.
            if !is_wanted || configuration.is_none_or(has_majority) {
                continue;
            }
            let known = found.entry(record.genesis.cluster).or_insert((stored, record));
            if known.0.restored.last_position() < stored.restored.last_position() {
                *known = (stored, record);
            }
        }
        found.into_values().map(|(stored, record)| describe(stored, record, self.chains.verified(stored))).collect()
    }

    /// Makes these peers the only members of their clusters. They continue at their last index, so they repeat the
    /// indexes of lost entries: prefer [`recover_with_new_indexes`](Self::recover_with_new_indexes).
    ///
    /// # Errors
    /// [`NodeError`]. All peers are then unchanged.
    pub fn recover(mut self, recoveries: &[Recovery]) -> Result<(), NodeError> {
        let recovered = self.new_peers(recoveries)?;

        // The node replays the log when it starts, and checks it then.
        for peer in &recovered {
            self.chains.copy(peer.former, peer.new);
        }
        self.chains.write()?;
        Ok(self.store.recover(&recovered)?)
    }

    /// Describes the peers that replace the recovered ones.
    pub(super) fn new_peers(&self, recoveries: &[Recovery]) -> Result<Vec<PeerRecovery>, NodeError> {
        let chosen = |(stored, _): &&(StoredPeer, PeerRecord)| {
            recoveries.iter().any(|recovery| recovery.incarnation == stored.incarnation)
        };
        let mut recovered = Vec::new();
        for (stored, record) in self.peers.iter().filter(chosen) {
            let (new, peer) = (Incarnation(getrandom::u64()?), record.peer.clone());
            let term = Write::recovery(&stored.restored, new, peer.clone()).hard_state.unwrap_or_default().term;
            // The introduction lets the peer reject leaders of the former cluster.
            let introduction = Some(Introduction { term, peers: [(new, peer.clone())].into() });
            let cluster = record.genesis.cluster;
            let record = PeerRecord { introduction, ..record.clone() }.encode();
            recovered.push(PeerRecovery { former: stored.incarnation, new, cluster, peer, record });
        }
        Ok(recovered)
    }
}

fn describe(stored: &StoredPeer, record: &PeerRecord, verified: Index) -> Recovery {
    let (state, this) = (&stored.restored, stored.incarnation);
    let members = state.configuration_at(state.last).map(|configuration| {
        let Configuration { voters, outgoing, learners, .. } = configuration;
        voters.iter().chain(outgoing).chain(learners).filter(move |(id, _)| **id != this)
    });
    let others: BTreeSet<_> = members.into_iter().flatten().map(|(_, peer)| peer.clone()).collect();
    Recovery {
        peer: record.peer.clone(),
        cluster: record.genesis.cluster,
        others: others.into_iter().collect(),
        last: state.last,
        last_time_ms: state.last_time_ms,
        unconfirmed: state.last.0 - state.committed().0,
        unverified: state.last.0.saturating_sub(verified.0),
        incarnation: this,
    }
}
