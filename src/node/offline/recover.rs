//! Makes peers of a stopped node go on alone, after the majority of their clusters was lost for good. `raft::recovery`
//! says what keeps the lost peers away from them.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::error::NodeError;
use crate::node::messages::wire::{Introduction, PeerRecord};
use crate::node::offline::StoppedNode;
use crate::raft::{Configuration, HardState, Write};
use crate::store::{PeerRecovery, StoredPeer};
use crate::types::{ClusterId, Incarnation, Index, NodeAddr, PeerId};

/// Which peers are lost.
#[derive(Clone, Debug, Default)]
pub struct LostPeers {
    /// The nodes that are lost for good. If there are none here, all other nodes are lost.
    pub nodes: BTreeSet<NodeAddr>,
    /// The names of the peers that are to go on; all if there are none.
    pub names: BTreeSet<String>,
}

/// A peer that can go on alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The peer.
    pub peer: PeerId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The other members, which will be none any more.
    pub others: Vec<PeerId>,
    /// The last entry that it has.
    pub last: Index,
    /// That entry's time, in milliseconds since the Unix epoch.
    pub last_time_ms: u64,
    /// How many of its last entries are not known to be committed.
    pub unconfirmed: u64,
    incarnation: Incarnation,
}

impl StoppedNode {
    /// The peers that have lost the majority of their cluster. Of several peers of a cluster, the one that has most of
    /// the log.
    #[must_use]
    pub fn without_majority(&self, lost: &LostPeers) -> Vec<Recovery> {
        let is_lost =
            |node: &NodeAddr| if lost.nodes.is_empty() { node != self.node() } else { lost.nodes.contains(node) };
        let mut found: BTreeMap<ClusterId, (&StoredPeer, &PeerRecord)> = BTreeMap::new();
        for (stored, record) in &self.peers {
            // A peer whose cluster was recovered elsewhere would become another cluster beside that.
            let is_excluded = stored.restored.hard_state.vote == Some(HardState::EXCLUDED);
            let is_named = lost.names.contains(record.peer.name());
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
        found.into_values().map(|(stored, record)| describe(stored, record)).collect()
    }

    /// Makes these peers the only members of their clusters.
    ///
    /// # Errors
    /// [`NodeError`]. All peers are as before then.
    pub fn recover(self, recoveries: &[Recovery]) -> Result<(), NodeError> {
        let chosen = |(stored, _): &&(StoredPeer, PeerRecord)| {
            recoveries.iter().any(|recovery| recovery.incarnation == stored.incarnation)
        };
        let mut recovered = Vec::new();
        for (stored, record) in self.peers.iter().filter(chosen) {
            let (new, peer) = (Incarnation(getrandom::u64()?), record.peer.clone());
            let term = Write::recovery(&stored.restored, new, peer.clone()).hard_state.unwrap_or_default().term;
            // By this, the peer knows that leaders of the former cluster do not speak for the recovered one.
            let introduction = Some(Introduction { term, peers: [(new, peer.clone())].into() });
            let cluster = record.genesis.cluster;
            let record = PeerRecord { introduction, ..record.clone() }.encode();
            recovered.push(PeerRecovery { former: stored.incarnation, new, cluster, peer, record });
        }
        Ok(self.store.recover(&recovered)?)
    }
}

fn describe(stored: &StoredPeer, record: &PeerRecord) -> Recovery {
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
        incarnation: this,
    }
}
