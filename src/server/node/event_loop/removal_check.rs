//! Removes peers that have left their cluster. `peer::removal_check` explains how they detect this.

use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::wire::{ClusterSpec, NodeFrame, RemovalCheck, RemovalCheckFrame};
use crate::server::node::peer::HostedPeer;
use crate::server::node::timing::LEADERLESS_TICKS;
use crate::types::{Incarnation, NodeAddr};

impl EventLoop {
    /// Makes peers that have long been leaderless ask the peers they know whether they are still members. Stopped peers
    /// ask too, since they have no other way to find out.
    pub(super) fn tick_removal_checks(&mut self) {
        let mut asking = Vec::new();
        let mut revived = Vec::new();
        let deletions = self.parts.coordinator.deletions.list();
        // Quiescent peers have a leader.
        self.peers.for_each_active(|this, peer| {
            let is_leaderless = !peer.is_running() || peer.replica.raft().leader().is_none();
            peer.directory.leaderless_ticks =
                if is_leaderless { peer.directory.leaderless_ticks.saturating_add(1) } else { 0 };
            peer.directory.found_cluster.take_if(|_| !is_leaderless);
            let seems_deleted = peer.directory.found_deletion || deletions.has_missed(peer.cluster(), &self.parts.node);
            if seems_deleted && !is_leaderless {
                peer.directory.found_deletion = false;
                revived.push(this);
            }
            peer.announce_location();
            if !is_leaderless || !peer.directory.leaderless_ticks.is_multiple_of(LEADERLESS_TICKS) {
                return;
            }
            let members = peer.replica.raft().configuration().members();
            let known = members.iter().chain(peer.directory.introduced_peers.keys());
            for to in known.filter(|to| **to != this) {
                let Some(node) = peer.known_node(*to) else { continue };
                let content = RemovalCheck::OpenRequest;
                let frame = RemovalCheckFrame { cluster: peer.cluster(), from: this, to: *to, content };
                self.parts.network.send(node, true, &NodeFrame::RemovalCheck(frame));
            }
            let content = RemovalCheck::OpenRequest;
            let frame = RemovalCheckFrame { cluster: peer.cluster(), from: this, to: this, content };
            if peer.may_be_forgotten(&self.parts.node) {
                self.parts.network.send_to_all(&NodeFrame::RemovalCheck(frame));
            } else if let Some(node) = peer.found_leader() {
                self.parts.network.send(node, true, &NodeFrame::RemovalCheck(frame));
            }
            if !peer.replica.raft().has_forked() {
                asking.push(this);
            }
        });
        for this in revived {
            self.review_standing(this);
        }

        // The leader might be on this node without the removed peer knowing it, namely if the leader is its
        // replacement.
        for this in asking {
            let Some(peer) = self.peers.get(&this) else { continue };
            if self.peers.values().any(|leader| leader.knows_removed(this, peer)) {
                self.remove_former_member(this);
            }
        }
    }

    /// Handles a removal check from another peer, or the reply to one.
    pub(super) fn handle_removal_check(&mut self, from: &NodeAddr, frame: RemovalCheckFrame) {
        let RemovalCheckFrame { cluster, from: other, to, content } = frame;
        let is_leader = |(_, peer): &(&Incarnation, &HostedPeer)| peer.cluster() == cluster && peer.knows_members();
        let this = match content {
            // The sender does not know the leader's ID, so the request goes to whichever peer leads on this node.
            RemovalCheck::OpenRequest if to == other => self.peers.iter().find(is_leader).map_or(to, |(this, _)| *this),
            _ => to,
        };
        let Some(peer) = self.peers.get_mut(&this).filter(|peer| peer.cluster() == cluster) else {
            if let RemovalCheck::OpenRequest = content {
                self.reply_if_recovered(from, cluster, other, this);
            }
            return;
        };
        match content {
            RemovalCheck::OpenRequest => {
                if peer.knows_members() && !peer.replica.raft().configuration().contains(other) {
                    let content = RemovalCheck::Left { term: peer.replica.raft().term() };
                    let frame = RemovalCheckFrame { cluster, from: this, to: other, content };
                    self.parts.network.send(from, true, &NodeFrame::RemovalCheck(frame));
                }
            }
            RemovalCheck::Left { term } => {
                let is_forgotten = peer.may_be_forgotten(&self.parts.node);
                let is_found = peer.found_leader() == Some(from) && peer.shares_history_with(term);
                let is_genuine = is_forgotten || is_found || peer.known_node(other) == Some(from);
                if !is_genuine || peer.directory.introduced_term > term {
                    return;
                }
                if is_forgotten {
                    peer.replica.mark_outgrown();
                    self.touched.insert(this);
                }
                // A forked peer keeps its entries, since it might have acknowledged them on its own.
                if !peer.replica.raft().has_forked() {
                    self.remove_former_member(this);
                }
            }
            RemovalCheck::Recovered { term, log } => self.recovered_without(this, other, from, term, &log),
        }
    }

    /// Removes a peer whose own log shows that it has left. Checked on ticks, and when the configuration has changed.
    pub(super) fn remove_if_left(&mut self, incarnation: Incarnation, is_tick: bool) {
        let Some(peer) = self.peers.get_running(&incarnation) else { return };
        let has_changed = peer.replica.raft().configuration_index() != peer.directory.members_at;
        if !is_tick && !has_changed {
            return;
        }
        peer.update_members();
        peer.announce_location();
        if peer.has_left(incarnation) {
            self.finish_membership_change(incarnation);
            self.remove_former_member(incarnation);
        } else if has_changed {
            self.review_standing(incarnation);
        }
    }

    /// Removes peers whose names are needed for new peers of the same cluster, unless the leader that creates the new
    /// peers still counts them as members. Also drops the cluster's earlier reservations.
    pub(super) fn remove_superseded_peers(&mut self, spec: &ClusterSpec) {
        let Some(introduction) = &spec.introduction else { return };
        self.creations.discard_superseded(spec);
        let is_superseded = |incarnation: &Incarnation| {
            self.peers.get(incarnation).is_some_and(|peer| {
                let is_member = introduction.peers.contains_key(incarnation);
                let is_older = peer.directory.introduced_term <= introduction.term;
                // A peer from before a recovery might hold the last copy of acknowledged writes.
                peer.cluster() == spec.cluster && !is_member && is_older && !peer.is_from_before(introduction.term)
            })
        };
        let here = spec.peers.iter().filter(|(_, peer)| *peer.node() == self.parts.node);
        let same_name = here.filter_map(|(_, peer)| self.peers.holder_of(peer.name()));
        for incarnation in same_name.filter(is_superseded).collect::<Vec<_>>() {
            self.remove_former_member(incarnation);
        }
    }

    pub(super) fn remove_former_member(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get(&incarnation) else { return };
        tracing::info!(peer = %peer.record.peer, cluster = %peer.cluster(), "the peer has left its cluster and is removed");
        self.remove_peer(incarnation, peer.location_after_removal());
        self.delete_unused_components();
    }
}
