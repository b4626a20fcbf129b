//! What a peer tells clients and other nodes about its cluster's members.

use std::collections::BTreeMap;

use crate::protocol::RequestError;
use crate::protocol::location::{Location, Presence};
use crate::raft::Configuration;
use crate::server::node::peer::{HostedPeer, Standing};
use crate::server::node::timing::LEADERLESS_TICKS;
use crate::types::{Incarnation, Index};

impl HostedPeer {
    pub(in crate::server::node) fn location(&self) -> Location {
        let raft = self.replica.raft();
        let Configuration { voters, outgoing, learners, .. } = raft.configuration();
        let mut members: BTreeMap<_, _> = voters.iter().chain(outgoing).chain(learners).collect();
        let mut index = raft.configuration_index();

        // The log of a joining peer is empty, or shows the members of long ago.
        let has_joined = raft.configuration().contains(raft.id()) || self.directory.last_member_at > Index::ZERO;
        if let Some(introduction) = self.record.introduction.as_ref().filter(|_| !has_joined) {
            members = introduction.peers.iter().collect();
            index = Index::ZERO;
        }

        let counts = |member: &Incarnation| *member != raft.id() || !raft.is_rolled_back();
        let presence = if self.is_current() { Presence::Current } else { Presence::Unconfirmed };
        Location {
            peer: self.record.peer.clone(),
            cluster: self.cluster(),
            presence: presence(raft.id()),
            incarnations: Some(members.keys().map(|member| **member).filter(counts).collect()),
            members: members.into_values().cloned().collect(),
            index,
            term: raft.term(),
            leader: self.replica.leader(),
        }
    }

    /// The peer's own view, or a later one that it has found.
    pub(in crate::server::node) fn latest_view(&self) -> Location {
        let own = self.location();
        self.directory.found_view.as_deref().filter(|found| found.index > own.index).cloned().unwrap_or(own)
    }

    pub(in crate::server::node) fn is_leftover(&self) -> bool {
        self.standing != Standing::Member
    }

    pub(in crate::server::node) fn is_isolated(&self) -> bool {
        self.standing == Standing::Isolated
    }

    /// Where the cluster continues after this peer's removal.
    pub(in crate::server::node) fn location_after_removal(&self) -> Location {
        let mut location = self.location();
        if let Some(found) = &self.directory.found_cluster {
            location = Location { peer: location.peer, ..Location::clone(found) };
        }
        location.members.remove(&location.peer);
        Location { presence: Presence::Left, ..location }
    }

    /// Wakes the clients that wait for a change of the location.
    pub(in crate::server::node) fn announce_location(&self) {
        let version = (self.replica.raft().configuration_index(), self.is_current());
        self.location_version.send_if_modified(|announced| std::mem::replace(announced, version) != version);
    }

    /// Whether the peer has had no leader for longer than an election takes.
    pub(in crate::server::node) fn is_long_leaderless(&self) -> bool {
        self.directory.leaderless_ticks >= LEADERLESS_TICKS
    }

    /// Whether the peer is a voter, and no earlier configuration can still need the peer that it replaces.
    pub(in crate::server::node) fn votes(&self) -> bool {
        let raft = self.replica.raft();
        let configuration = raft.configuration();
        let is_committed = raft.committed().index >= raft.configuration_index();
        configuration.is_voter(raft.id()) && !configuration.is_joint() && is_committed
    }

    /// Sends the clients of a peer that has not joined yet to its leader. They know it as a member, but it might need
    /// minutes to receive the state.
    pub(in crate::server::node) fn check_has_joined(&self) -> Result<(), RequestError> {
        let raft = self.replica.raft();
        if self.has_caught_up || raft.configuration().is_voter(raft.id()) {
            return Ok(());
        }

        // Its log might not have the leader's address yet.
        let introduced = || self.record.introduction.as_ref()?.peers.get(&raft.leader()?).cloned();
        Err(RequestError::NotLeader { leader: self.replica.leader().or_else(introduced) })
    }

    fn is_current(&self) -> bool {
        self.has_caught_up && self.is_running() && !self.is_long_leaderless() && !self.is_leftover()
    }
}
