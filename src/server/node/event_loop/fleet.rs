//! The event loop's part in a fleet: it publishes this node's names, redirects clients, and spreads leaders.

use crate::protocol::fleet::{CatalogEntry, Lookup};
use crate::protocol::{FollowerStatus, RequestError, Sending};
use crate::server::fleet::Fleet;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::HostedPeer;
use crate::types::{ClusterId, Incarnation, NodeAddr, PeerId};

/// A node hands over at most one leader in this time, in milliseconds.
const SPREAD_INTERVAL_MS: u64 = 1_000;

/// A node neither gives nor takes leaders until it has run for this long, in milliseconds.
const SETTLE_MS: u64 = 15_000;

/// Nor does it while more than this share of its peers has no leader.
const CALM_DIVISOR: usize = 10;

/// A follower whose machine is further behind than this many entries gets no leadership, since it could not serve yet.
const MAX_SUCCESSOR_LAG: u64 = 1_000;

impl EventLoop {
    pub(super) fn publish_catalog(&self) {
        let Some(fleet) = &self.parts.coordinator.fleet else { return };
        let entry =
            |peer: &PeerId, cluster, is_hosted| CatalogEntry { name: peer.name().to_owned(), cluster, is_hosted };

        let hosted = self.peers.values().map(|peer| entry(&peer.record.peer, peer.cluster(), true));
        let reserved = self.creations.specs().flat_map(|spec| {
            let here = spec.peers.iter().filter(|(_, peer)| *peer.node() == self.parts.node);
            here.map(|(_, peer)| entry(peer, spec.cluster, false))
        });
        fleet.publish(hosted.chain(reserved).collect());
    }

    /// The fleet's answer to a request for a peer that is not here. `None` if it knows that there is no such cluster.
    pub(super) fn fleet_redirect(&self, name: &str, cluster: Option<ClusterId>) -> Option<RequestError> {
        let fleet = self.parts.coordinator.fleet.as_ref()?;
        let here = PeerId::new(name, self.parts.node.clone()).ok()?;
        let member = match fleet.try_find(name, cluster) {
            Some(Lookup::Absent) => return None,
            Some(Lookup::Ambiguous(reason)) => return Some(RequestError::Invalid { reason }),
            Some(Lookup::Found { answering, .. }) => {
                let choice = (self.round_us as usize).checked_rem(answering.len());
                choice.and_then(|choice| answering.into_iter().nth(choice))
            }
            Some(Lookup::Unknown(_)) | None => None,
        };
        // Without a member, clients of all versions try again after a pause.
        Some(RequestError::NotLeader { leader: member.map(|node| here.on(node)) })
    }

    /// Sends the clients of a new peer to its leader, or to another node of its cluster, until it has joined.
    pub(super) fn joining_redirect(&self, name: &str) -> Option<RequestError> {
        let peer = self.peers.get(&self.incarnation_named(name)?)?;
        let own = peer.check_has_joined().err().filter(|_| !peer.replica.raft().is_leader())?;
        let leads_on = |error: &RequestError| matches!(error, RequestError::NotLeader { leader: Some(_) });
        let of_fleet = || self.fleet_redirect(peer.record.peer.name(), Some(peer.cluster())).filter(leads_on);
        Some(own).filter(leads_on).or_else(of_fleet)
    }

    /// Returns whether the peer exists.
    pub(super) fn pin_leader(&mut self, name: &str) -> bool {
        self.peer_named(name).map(|(_, peer)| peer.pinned_term = peer.replica.raft().term()).is_ok()
    }

    pub(super) fn tick_fleet(&mut self) {
        let now_ms = self.now().monotonic_ms;
        if now_ms < self.next_spread_ms {
            return;
        }
        let Some(fleet) = self.parts.coordinator.fleet.clone() else { return };
        self.next_spread_ms = now_ms + SPREAD_INTERVAL_MS;

        let mut leaders = 0;
        let mut movable = Vec::new();
        for (incarnation, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.replica.raft().is_leader()) {
            leaders += 1;
            // A new leader stays for an interval, in which the operator's transfer can pin it.
            let term = peer.replica.raft().term();
            if std::mem::replace(&mut peer.counted_term, term) == term && peer.pinned_term != term {
                movable.push(*incarnation);
            }
        }

        // Transfers would add to the elections that follow a large outage.
        let leaderless = self.peers.values().filter(|peer| peer.replica.raft().leader().is_none()).count();
        let is_calm = leaderless <= 1 + self.peers.len() / CALM_DIVISOR;
        let is_settled =
            is_calm && now_ms >= SETTLE_MS && self.startup_progress.waiting() == 0 && self.shutdown.is_none();
        let may_lead = is_settled && !self.full_disks.contains(&self.parts.node);
        fleet.set_facts(|facts| (facts.leaders, facts.may_lead) = (leaders, may_lead));
        if is_settled {
            self.spread_leaders(&fleet, leaders, &movable);
        }
    }

    /// Hands one of the `movable` clusters to a node that leads at least two fewer.
    fn spread_leaders(&mut self, fleet: &Fleet, leaders: u64, movable: &[Incarnation]) {
        let lighter = fleet.lighter_nodes(leaders);
        let mut candidates: Vec<(u64, Incarnation, Incarnation, &NodeAddr)> = Vec::new();
        for leader in movable.iter().filter(|_| !lighter.is_empty()) {
            for (voter, peer) in &self.peers[leader].replica.raft().configuration().voters {
                candidates
                    .extend(lighter.get_key_value(peer.node()).map(|(node, count)| (*count, *leader, *voter, node)));
            }
        }
        candidates.sort_unstable();

        let chosen = candidates.into_iter().find(|(_, leader, to, _)| self.can_take_over(&self.peers[leader], *to));
        if let Some((_, leader, to, node)) = chosen
            && let Some(peer) = self.running_peer(leader)
            && peer.replica.transfer(to).is_ok()
        {
            tracing::debug!(cluster = %peer.cluster(), to = %node, "handing a cluster to a node that leads fewer");
            fleet.count_leader(node);
        }
    }

    fn can_take_over(&self, leader: &HostedPeer, successor: Incarnation) -> bool {
        let raft = leader.replica.raft();
        let is_busy = !raft.configuration().is_settled() || leader.membership_change.is_coordinated();
        if is_busy || raft.transferring_to().is_some() || leader.replica.lacks_machine(successor) {
            return false;
        }

        let status = leader.status(raft.id(), &self.parts.snapshot_transfers);
        let is_ready = |FollowerStatus { peer, sending, machine, .. }: &FollowerStatus| {
            let has_state =
                machine.is_some_and(|it| it.differs.is_none() && it.applied.0 + MAX_SUCCESSOR_LAG >= status.applied.0);
            raft.address(successor) == Some(peer) && *sending == Sending::Replicate && has_state
        };
        status.followers.iter().any(is_ready)
    }
}
