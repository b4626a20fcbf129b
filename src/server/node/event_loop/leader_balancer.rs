//! Counts this node's leaders for its fleet, and carries out the transfers that `state::leader_balancer` chooses.

use crate::raft::{FollowerState, Health};
use crate::replica::DiskTroubles;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::leader_balancer::{Handover, Leadership, NodeLoad};
use crate::types::Incarnation;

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

        let lighter = fleet.lighter_nodes(count.leaders);
        let voters = |leader: Incarnation| {
            let voters = &self.peers[&leader].replica.raft().configuration().voters;
            voters.iter().map(|(voter, peer)| (*voter, peer.node()))
        };
        let chosen = count.choose(&lighter, voters, |handover| self.is_possible(handover));
        if let Some(Handover { leader, successor, node, .. }) = chosen
            && let Some(peer) = self.running_peer(leader)
            && peer.replica.transfer(successor).is_ok()
        {
            tracing::debug!(cluster = %peer.cluster(), to = %node, "handing a cluster to a node that leads fewer");
            fleet.count_leader(node);
        }
    }

    fn load(&self) -> NodeLoad {
        let mut leaders = Vec::new();
        let mut leaderless = 0;
        for (incarnation, peer) in &self.peers {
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
            is_starting_or_stopping: self.readiness.starting_count() > 0 || self.shutdown.is_some(),
            has_disk_trouble: self.disk_troubles() != DiskTroubles::default(),
        }
    }

    fn is_possible(&self, handover: &Handover<'_>) -> bool {
        let leader = &self.peers[&handover.leader];
        let raft = leader.replica.raft();
        let is_busy = !raft.configuration().is_settled() || leader.membership_change.is_coordinated();
        let successor = handover.successor;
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
