//! Keeps the peers that a deletion has missed from serving. Such a *leftover* keeps its files, but holds no name.
//!
//! A peer that a record of `deletions` covers is also *isolated*: it neither sends nor receives Raft's messages, so no
//! majority of leftovers elects a leader. To Raft that is a partition, which can end. It does if the peer has merely
//! missed the removal of the deleted one, which the surveys of leaderless peers find out.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use crate::raft::Message;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::CoordinatorEvent;
use crate::server::node::peer::archive::PeerArchive;
use crate::server::node::peer::{HostedPeer, Standing};
use crate::server::node::timing::ELECTION_TICKS;
use crate::types::{Incarnation, NodeAddr};
use crate::util::task;

/// How long the peers of a starting node wait for silent nodes before they can be elected.
const STARTUP_TICKS: u32 = 2 * ELECTION_TICKS;

/// Whether a peer must ignore this message, because it could be elected before its node knows what was deleted.
///
/// The peer still asks for pre-votes. That begins its roll call, so the two waits for a dead node overlap.
pub(super) fn holds_back_election(peer: &HostedPeer, message: &Message) -> bool {
    peer.directory.awaits_deletions && matches!(message, Message::PreVoteReply { granted: true })
}

impl EventLoop {
    /// Asks the other nodes what was deleted while this one was down. Its peers win no pre-vote meanwhile.
    pub(super) fn learn_deletions(&mut self) {
        let mut nodes = BTreeSet::new();
        for peer in self.peers.values_mut() {
            nodes.extend(peer.other_nodes(&self.parts.node).cloned());
            let has_other_nodes = peer.other_nodes(&self.parts.node).next().is_some();
            peer.directory.awaits_deletions = has_other_nodes;
        }
        if nodes.is_empty() {
            return;
        }
        let coordinator = self.parts.coordinator.clone();
        if let Some(fleet) = &coordinator.fleet {
            nodes = fleet.awaited_nodes(nodes);
        }

        let limit = self.parts.tick * STARTUP_TICKS;
        task::spawn(async move {
            let client = coordinator.client_for_deletions();
            let exchanges = nodes.iter().map(|node| coordinator.deletions.exchange(&client, node));
            drop(tokio::time::timeout(limit, join_all(exchanges)).await);
            // Sending only fails if the event loop has ended.
            let _ = coordinator.events.send(CoordinatorEvent::DeletionsLearned).await;
        });
    }

    pub(super) fn deletions_learned(&mut self) {
        for peer in self.peers.values_mut() {
            peer.directory.awaits_deletions = false;
        }
    }

    /// Passes the deletions on to a node that might have missed one.
    pub(super) fn notify_of_deletions(&self, node: &NodeAddr) {
        let coordinator = &self.parts.coordinator;
        if !coordinator.deletions.list().all().is_empty() {
            coordinator.deletions.notify(coordinator.client_for_deletions(), node.clone());
        }
    }

    /// Runs before each round, so that nothing is acknowledged once a deletion is known.
    pub(super) fn apply_new_deletions(&mut self) {
        if !self.deletion_changes.has_changed().unwrap_or(false) {
            return;
        }
        self.deletion_changes.mark_unchanged();
        let list = self.parts.coordinator.deletions.list();
        let concerned = self.peers.iter().filter(|(_, peer)| list.of(peer.cluster()).next().is_some());
        for incarnation in Vec::from_iter(concerned.map(|(incarnation, _)| *incarnation)) {
            self.review_standing(incarnation);
        }
    }

    /// Decides whether a peer is a leftover, and takes or returns its name.
    pub(super) fn review_standing(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get(&incarnation) else { return };
        let standing = if self.parts.coordinator.deletions.judge(incarnation, &peer.latest_view()) {
            Standing::Isolated
        } else if peer.directory.found_deletion {
            Standing::Nameless
        } else {
            Standing::Member
        };
        let outdated = self.peers.set_standing(incarnation, standing);
        let peer = self.peers.get_mut(&incarnation).expect("the peer was just found");
        self.parts.coordinator.deletions.refute(&peer.location());
        let Some(outdated) = outdated else { return };

        self.touched.insert(incarnation);
        if !peer.is_leftover() {
            tracing::info!(peer = %peer.record.peer, "the peer no longer counts as the leftover of a deleted cluster");
            return self.publish(outdated);
        }

        tracing::warn!(peer = %peer.record.peer, cluster = %peer.cluster(),
            "the cluster was deleted: its peer serves nobody, and keeps its files until it is removed");
        peer.replica.wake();
        peer.archive = PeerArchive::default();
        peer.live_clients.revoke_all();
        // First, since the error depends on the catalog.
        self.publish(outdated);
        let error = self.absence_error(self.peers[&incarnation].record.peer.name());
        self.fail_clients(incarnation, &error);
    }

    pub(super) fn leftovers_named(&self, name: &str) -> impl Iterator<Item = &HostedPeer> {
        self.peers.leftovers().filter(move |peer| peer.record.peer.name() == name)
    }
}
