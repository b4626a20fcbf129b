//! Counts this node's leaders for its fleet, and carries out the transfers that `state::leader_balancer` chooses.
//!
//! A leader also hands over if its node lacks an archive target, an endpoint or a webhook that another voter's node has.
//! No transfer loses one of those, so a leadership cannot move back and forth for them.

use crate::raft::{FollowerState, Health};
use crate::replica::DiskTroubles;
use crate::server::fleet::Fleet;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::leader_balancer::{Handover, Leadership, NodeLoad};
use crate::types::Incarnation;

/// Maximum number of leaders that a node hands over for lack of resources, at each count.
const MAX_RESOURCE_HANDOVERS: usize = 32;

impl EventLoop {
    /// Returns whether the peer exists.
    pub(super) fn pin_leader(&mut self, name: &str) -> bool {
        let Ok((incarnation, peer)) = self.peer_named(name) else { return false };
        let term = peer.replica.raft().term();
        self.leader_balancer.pin(incarnation, term);
        true
    }

    pub(super) fn tick_leader_balancer(&mut self) {
        let now_ms = self.now().monotonic_ms;
        if !self.leader_balancer.is_due(now_ms) {
            return;
        }
        let Some(fleet) = self.parts.coordinator.fleet.clone() else { return };
        let load = self.load();
        let count = self.leader_balancer.count(now_ms, load);
        fleet.set_facts(|facts| {
            facts.leaders = count.leaders;
            facts.may_lead = count.may_lead;
        });

        self.hand_over_for_resources(&fleet);

        let lighter = fleet.lighter_nodes(count.leaders);
        let voters = |leader: Incarnation| {
            let voters = &self.peers[&leader].replica.raft().configuration().voters;
            voters.iter().map(|(voter, peer)| (*voter, peer.node()))
        };
        let chosen = count.choose(&lighter, voters, |&Handover { leader, successor, .. }| {
            self.is_possible(leader, successor) && self.resource_gain(&fleet, leader, successor).is_some()
        });
        if let Some(Handover { leader, successor, node, .. }) = chosen
            && let Some(peer) = self.running_peer(leader)
            && peer.replica.transfer(successor).is_ok()
        {
            tracing::debug!(cluster = %peer.cluster(), to = %node, "handing a cluster to a node that leads fewer");
            fleet.count_leader(node);
        }
    }

    /// This waits for nothing and overrides pins, because the cluster's archive or requests have stopped.
    fn hand_over_for_resources(&mut self, fleet: &Fleet) {
        let handovers =
            self.peers.iter().filter_map(|(peer, _)| Some((*peer, self.better_equipped_voter(fleet, *peer)?)));
        for (leader, successor) in Vec::from_iter(handovers.take(MAX_RESOURCE_HANDOVERS)) {
            if let Some(peer) = self.running_peer(leader)
                && peer.replica.transfer(successor).is_ok()
            {
                tracing::warn!(peer = %peer.record.peer,
                    "handing over: this node lacks an archive target, an endpoint or a webhook that the cluster uses");
            }
        }
    }

    fn better_equipped_voter(&self, fleet: &Fleet, leader: Incarnation) -> Option<Incarnation> {
        let peer = &self.peers[&leader];
        let raft = peer.replica.raft();
        if !raft.is_leader() || self.parts.resources.lacking(peer.record.peer.name(), &peer.used_resources()).is_empty()
        {
            return None;
        }

        // A quiescent leader does not notice that a follower has gone.
        let answering = fleet.answering();
        let mut best = None;
        for (&voter, address) in &raft.configuration().voters {
            let gain = self.resource_gain(fleet, leader, voter).unwrap_or(0);
            if gain > 0 && answering.contains(address.node()) && self.is_possible(leader, voter) {
                best = best.max(Some((gain, voter)));
            }
        }
        best.map(|(_, voter)| voter)
    }

    /// How many more of the cluster's resources a successor has. `None` if it might lack one that the leader has.
    fn resource_gain(&self, fleet: &Fleet, leader: Incarnation, successor: Incarnation) -> Option<usize> {
        let peer = &self.peers[&leader];
        let used = peer.used_resources();
        let here = self.parts.resources.lacking(peer.record.peer.name(), &used);
        let there =
            fleet.lacking(peer.replica.raft().address(successor)?, &used).unwrap_or_else(|| used.iter().collect());
        there.iter().all(|resource| here.contains(resource)).then(|| here.len() - there.len())
    }

    fn load(&self) -> NodeLoad {
        let mut leaders = Vec::new();
        let mut leaderless = 0;
        for (incarnation, peer) in self.peers.iter().filter(|(_, peer)| !peer.is_leftover()) {
            let raft = peer.replica.raft();
            if raft.is_leader() {
                leaders.push(Leadership { leader: *incarnation, term: raft.term() });
            }
            leaderless += usize::from(raft.leader().is_none());
        }
        NodeLoad {
            leaders: leaders.into_iter().collect(),
            peers: self.peers.len(),
            leaderless,
            is_starting_or_stopping: self.peers.starting_count() > 0 || self.shutdown.is_some(),
            has_disk_trouble: self.disk_troubles() != DiskTroubles::default(),
        }
    }

    fn is_possible(&self, leader: Incarnation, successor: Incarnation) -> bool {
        let leader = &self.peers[&leader];
        let raft = leader.replica.raft();
        let is_busy = !raft.configuration().is_settled() || leader.membership_change.is_coordinated();
        if is_busy || raft.transferring_to().is_some() || !leader.replica.may_hand_over_to(successor, Health::Healthy) {
            return false;
        }

        // A peer that has just begun to receive a snapshot or to run a migration does not count as behind yet.
        let upgrade = raft.upgrades().last().map(|(index, _)| *index);
        let has_upgraded = leader.replica.machine_of(successor).map(|machine| machine.applied) >= upgrade;
        has_upgraded
            && raft.status().followers.iter().any(|it| it.id == successor && it.state == FollowerState::Replicate)
    }
}
