//! Delivers messages from other nodes' peers to local replicas, after checking that the sender is authorized.

use crate::raft::Envelope;
use crate::replica::Piggyback;
use crate::server::node::event_loop::leftovers::holds_back_election;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::wire::PeerFrame;
use crate::server::node::peer::HostedPeer;
use crate::server::telemetry::refusals::{Refusal, Refused};
use crate::types::{ClusterId, NodeAddr};

impl EventLoop {
    /// Handles a message that has just arrived, and announces no snapshot.
    pub(super) fn handle_peer_message(&mut self, from: NodeAddr, frame: PeerFrame) {
        self.quiescence.heard_from(&from);
        debug_assert!(frame.snapshot().is_none(), "a snapshot's message arrives with its file");
        self.deliver_message(&from, frame);
    }

    /// Passes a message to its replica, or refuses it.
    pub(super) fn deliver_message(&mut self, from: &NodeAddr, mut frame: PeerFrame) {
        if self.is_of_deaf_leader(from, &frame.message.envelope.message) {
            // Only a follower that is awake gives up on a deaf leader.
            if let Some(peer) = self.running_peer(frame.message.envelope.to) {
                peer.replica.wake();
            }
            return;
        }

        // Peers before version 0.4.0 do not count a full disk against their health.
        if frame.is_disk_full
            && let Some(Piggyback::Report(report) | Piggyback::Hashed(report, _)) = &mut frame.message.piggyback
        {
            report.degrade();
        }

        let now = self.now_of(frame.message.envelope.to);
        let sender = frame.message.envelope.from;
        match self.receiver_of(from, frame.cluster, &frame.message.envelope) {
            // The sender does not seem to know.
            Ok(peer) if peer.is_isolated() => self.notify_of_deletions(from),
            Ok(peer) if holds_back_election(peer, &frame.message.envelope.message) => {}
            Ok(peer) => {
                peer.contacts.heard(sender, now.monotonic_ms);
                peer.replica.step(frame.message, now);
                self.note_disk_of(from, frame.is_disk_full);
            }
            Err(Refusal::UnknownPeer) => {
                let former = frame.message.envelope.to;
                if !self.reply_if_recovered(from, frame.cluster, sender, former) {
                    self.answer_for_missing_peer(from, &frame);
                }
            }
            Err(refusal) => {
                if let Some(unlogged) = self.parts.refusal_log.admit(from, Refused::Message(refusal)) {
                    let cluster = frame.cluster;
                    tracing::warn!(node = %from, %cluster, peer = %sender, %refusal, unlogged,
                        "refused a message of a peer");
                }
            }
        }
    }

    /// Returns the recipient of a message, if it belongs to the message's cluster and accepts the sender from that
    /// node. Refusals are counted in the peer's status.
    pub(super) fn receiver_of(
        &mut self,
        from: &NodeAddr,
        cluster: ClusterId,
        envelope: &Envelope,
    ) -> Result<&mut HostedPeer, Refusal> {
        let peer = self.running_peer(envelope.to).ok_or(Refusal::UnknownPeer)?;
        let refusal = if peer.record.genesis.cluster != cluster {
            Refusal::OtherCluster
        } else if !peer.accepts(envelope, from) {
            Refusal::ForeignSender
        } else {
            return Ok(peer);
        };
        peer.refused += 1;
        Err(refusal)
    }
}
