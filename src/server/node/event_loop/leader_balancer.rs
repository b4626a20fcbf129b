//! Counts this node's leaders for its fleet, and carries out the transfers that `state::leader_balancer` chooses.

use crate::protocol::Sending;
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
        let chosen = count.choose(&lighter, voters, |handover| self.successor_lag(handover));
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
            is_disk_full: self.full_disks.contains(&self.parts.node),
        }
    }

    /// How many entries the successor's machine is behind. `None` if the leader is busy, or the successor not ready.
    fn successor_lag(&self, handover: &Handover<'_>) -> Option<u64> {
        let leader = &self.peers[&handover.leader];
        let raft = leader.replica.raft();
        let is_busy = !raft.configuration().is_settled() || leader.membership_change.is_coordinated();
        if is_busy || raft.transferring_to().is_some() || leader.replica.lacks_machine(handover.successor) {
            return None;
        }

        let successor = raft.address(handover.successor)?;
        let status = leader.status(raft.id(), &self.parts.snapshot_transfers);
        let followers = status.followers.iter().filter(|it| it.peer == *successor && it.sending == Sending::Replicate);
        let machines = followers.filter_map(|follower| follower.machine).filter(|machine| machine.differs.is_none());
        machines.map(|machine| status.applied.0.saturating_sub(machine.applied.0)).min()
    }
}
