//! Runs the reads with which peers catch up (`state::readiness`), and gathers the facts for `state::probes`.

use std::sync::atomic::Ordering;

use crate::protocol::MAX_REQUEST_TIMEOUT_MS;
use crate::replica::Wanted;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::event_loop::state::probes::{NodeCondition, PeerCondition, Probes};
use crate::server::node::event_loop::state::readiness::{LaggingPeer, ReadinessAction};
use crate::server::node::event_loop::state::waiting_clients::RequestKind;
use crate::types::Incarnation;

impl EventLoop {
    pub(super) fn tick_readiness(&mut self) {
        let actions = self.readiness.tick(|incarnation| {
            let peer = self.peers.get(&incarnation)?;
            let votes = peer.votes();
            let can_read = votes
                && peer.replica.raft().leader().is_some()
                && peer.applies_entries()
                && self.peers.holder_of(peer.record.peer.name()) == Some(incarnation);
            Some(LaggingPeer { votes, is_starting: peer.machine_state().is_starting(), can_read })
        });
        for action in actions {
            match action {
                ReadinessAction::Read { peer, reply } => {
                    let name = self.peers[&peer].record.peer.name().to_owned();
                    self.query(&name, None, RequestKind::Access, Wanted::Access, MAX_REQUEST_TIMEOUT_MS, reply.into());
                }
                ReadinessAction::CaughtUp(peer) => {
                    // Its admission is complete from now on.
                    self.touched.insert(peer);
                    self.peers.get_mut(&peer).expect("the peer was just found").mark_caught_up();
                }
            }
        }
    }

    pub(super) fn probes(&self) -> Probes {
        let discovery = &self.parts.discovery;
        let peers = self.peers.listed().into_iter().map(|(name, peer)| (name.to_owned(), self.condition_of(peer)));
        let condition = NodeCondition {
            peers: peers.collect(),
            missing: self.missing_locations(),
            uncertainty: self.uncertainty(),
            is_stopping: self.shutdown.is_some(),
            reaches_fleet: self.parts.coordinator.fleet.as_ref().is_some_and(|fleet| !fleet.answering().is_empty()),
            has_moved_clusters: discovery.has_moved_clusters(),
        };
        condition.probe()
    }

    /// Why the node cannot name all the peers that it should have, if it cannot.
    fn uncertainty(&self) -> Option<String> {
        if self.parts.is_deploying.load(Ordering::Acquire) {
            return Some("`zraft dev` has not deployed its components yet; its output shows any errors".to_owned());
        }
        self.parts.discovery.uncertainty()
    }

    /// The condition of a peer that has a name.
    pub(super) fn condition_of(&self, incarnation: Incarnation) -> PeerCondition {
        let Some(peer) = self.peers.get(&incarnation) else { return PeerCondition::BeingCreated };
        let outage = peer.outage();
        match outage.or_else(|| peer.lag(self.parts.snapshot_transfers.received_by(incarnation))) {
            Some(reason) => PeerCondition::Unavailable(reason),
            None => {
                // A stale peer sends its readers to the leader, so its node still serves.
                let lag = || peer.replica.stale_by().is_some().then(|| "its peer here has fallen behind".to_owned());
                let blockage = self.describe_write_blockage(peer).map(|text| format!("it {text}"));
                let blockage = blockage.or_else(|| self.hung_disk()).or_else(lag);
                blockage.map_or(PeerCondition::Ready, PeerCondition::ReadOnly)
            }
        }
    }
}
