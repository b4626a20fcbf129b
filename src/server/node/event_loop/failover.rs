//! Fast failover when a leader's process exits, or its node hears nothing.
//!
//! When a process is killed, its host reports that immediately (`transport::ProcessWatch`). Followers on this node then
//! forget the leaders on that node, which frees them to vote, and campaign after a short delay instead of an election
//! timeout. A false report is harmless: elections are safe at any time, and one only succeeds if a majority has
//! forgotten the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::raft::Message;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::CoordinatorEvent;
use crate::types::{Incarnation, NodeAddr};
use crate::util::task;

/// Time for all other nodes to notice the exit. A candidate that campaigns earlier gets no votes.
const DETECTION_DELAY: Duration = Duration::from_millis(40);

/// Voters campaign in turns of this length, to avoid split votes. An election takes less than one turn.
const TURN: Duration = Duration::from_millis(150);

impl EventLoop {
    pub(super) fn process_ended(&mut self, node: &NodeAddr) {
        let mut candidates_by_turn: BTreeMap<u32, Vec<Incarnation>> = BTreeMap::new();
        for (incarnation, peer) in self.peers.running() {
            let raft = peer.replica.raft();
            let is_there = |leader: &Incarnation| raft.address(*leader).is_some_and(|peer| peer.node() == node);
            let Some(leader) = raft.leader().filter(is_there) else { continue };
            if let Some(turn) = raft.turn(*incarnation, leader) {
                candidates_by_turn.entry(turn).or_default().push(*incarnation);
            }
            peer.replica.forget_leader();
            self.touched.insert(*incarnation);
        }
        if !candidates_by_turn.is_empty() {
            tracing::info!(%node, "its process has ended: electing new leaders for the clusters that it led");
        }
        for (turn, peers) in candidates_by_turn {
            let events = self.parts.events.clone();
            task::spawn(async move {
                tokio::time::sleep(DETECTION_DELAY + TURN * turn).await;
                // If the event loop has ended, the node is stopping.
                let _ = events.send(CoordinatorEvent::Campaign { peers }).await;
            });
        }
    }

    /// Makes followers give up on leaders whose node has acknowledged nothing for an election timeout.
    ///
    /// Such a leader resigns by itself. But without acknowledgements, congestion control can hold that message back for
    /// seconds, behind old messages that trickle through.
    pub(super) fn give_up_deaf_leaders(&mut self) {
        for node in self.parts.network.tick_silences() {
            self.peers.for_each_active(|incarnation, peer| {
                if peer.is_running() && peer.replica.leader().is_some_and(|leader| leader.node() == node) {
                    peer.replica.give_up_leader();
                    self.touched.insert(incarnation);
                }
            });
        }
    }

    /// Whether a message is a deaf leader's, and must be dropped. It would win a follower back in the middle of the election.
    /// That follower would then ignore the request for its vote, and the candidate would wait for a whole timeout.
    pub(super) fn is_of_deaf_leader(&self, from: &NodeAddr, message: &Message) -> bool {
        matches!(message, Message::Append { .. } | Message::Heartbeat { .. } | Message::Quiesce { .. })
            && self.parts.network.is_deaf(from)
    }

    pub(super) fn campaign(&mut self, peers: &[Incarnation]) {
        for incarnation in peers {
            if let Some(peer) = self.running_peer(*incarnation) {
                peer.replica.campaign_if_leaderless();
            }
        }
    }
}
