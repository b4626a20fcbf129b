//! Automatically replaces peers whose files were rolled back to an older copy, or lost. See `raft::rollback`.
//!
//! A rolled-back peer reports this to its leader. If the node was given an empty directory, so that the peer no longer
//! exists, the node reports it instead (`answer_for_missing_peer`). The leader's node then performs an ordinary
//! membership change that keeps the same members, but gives the lost one a new replica ID (`coordinator::members`). The
//! new peer is created on the same node, receives the state from the leader, and votes once the change is committed.
//! The old peer then detects that it has left, and its files are deleted (`removal_check`).
//!
//! If a new peer loses its files before it votes, its change would wait for ever. The leader withdraws it.
//!
//! All of this requires a majority of the other voters. Without one, nothing changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::ChangeMembers;
use crate::raft::Raft;
use crate::replica::PeerMessage;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::wire::{NodeFrame, PeerFrame};
use crate::server::node::peer::HostedPeer;
use crate::sys::clock::to_ms;
use crate::types::{ClusterId, LogPosition, NodeAddr, PeerId};
use crate::util::task;

/// How long a leader waits before it replaces a peer. While a cluster is being deleted, its nodes remove their peers
/// one by one, and those must not be replaced.
const DELAY: Duration = Duration::from_secs(3);

/// Time limit for one attempt to replace peers.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Minimum time between two replacements in a cluster, since each might transfer the whole state.
const INTERVAL: Duration = Duration::from_secs(10);

impl EventLoop {
    /// Starts replacing the rolled-back peers of local leaders, one change per cluster at a time.
    pub(super) fn replace_rolled_back_peers(&mut self, now_ms: u64) {
        self.peers.for_each_active(|incarnation, peer| {
            if !peer.is_running() {
                return;
            }
            let raft = peer.replica.raft();
            let may_replace = raft.configuration().is_settled() && !peer.membership_change.is_coordinated();
            let must_withdraw = has_lost_learner(raft);
            if !(must_withdraw || may_replace && raft.rolled_back_voters().next().is_some()) {
                return;
            }
            let due_ms = *peer.membership_change.next_replacement_ms.get_or_insert(now_ms.saturating_add(to_ms(DELAY)));
            if now_ms < due_ms {
                return;
            }

            // Attempts at a node that is down again would keep the slots from the others.
            let is_connected = |lost: &PeerId| self.parts.network.live_nodes().any(|node| node == lost.node());
            if !must_withdraw && !raft.rolled_back_voters().filter_map(|voter| raft.address(voter)).all(is_connected) {
                return;
            }
            let Ok(slot) = Arc::clone(&self.parts.coordinator.replacement_slots).try_acquire_owned() else { return };

            let members = peer.membership().peers;
            let change = ChangeMembers { old: members.clone(), new: members.clone() };
            // If another change is under way, or this leader is too new, the next tick tries again.
            let Ok(plan) = peer.plan_membership(incarnation, &change) else { return };
            peer.membership_change.next_replacement_ms = Some(now_ms.saturating_add(to_ms(INTERVAL)));
            let (coordinator, cluster) = (self.parts.coordinator.clone(), plan.genesis.cluster);
            let members: BTreeSet<PeerId> = members.into_iter().collect();
            if must_withdraw {
                tracing::warn!(%cluster, "withdrawing a change of members, because a new peer has lost its files");
                // If this fails, a later tick tries again.
                task::spawn(async move {
                    coordinator.carry_out_plan(&plan, &members, Instant::now() + TIMEOUT, Some(slot)).await
                });
                return;
            }

            let lost = plan.rolled_back.iter().filter_map(|voter| plan.voters.get(voter));
            let lost: Vec<_> = lost.map(ToString::to_string).collect();
            tracing::warn!(%cluster, ?lost, "replacing peers whose files were put back to an older copy, or are gone");
            task::spawn(async move {
                match coordinator.carry_out_plan(&plan, &members, Instant::now() + TIMEOUT, Some(slot)).await {
                    Ok(()) => tracing::info!(%cluster, ?lost, "new peers have replaced the lost ones"),
                    Err(error) => tracing::warn!(%cluster, ?lost, %error, "lost peers are not replaced yet"),
                }
            });
        });
    }

    /// Replies to a message for a peer that is not on this node. If the message shows that a leader relies on the peer,
    /// its files must have been lost, and the reply says so. Messages for a peer that has just left get no reply.
    pub(super) fn answer_for_missing_peer(&mut self, from: &NodeAddr, frame: &PeerFrame) {
        if self.has_peer(frame.message.envelope.to) {
            return;
        }
        let deletions = self.parts.coordinator.deletions.list();
        for deletion in deletions.of(frame.cluster) {
            self.notify_of_deletions(from);
            // A leader that replaced this peer would no longer count as deleted.
            if deletion.through == Some(frame.message.envelope.to) {
                return;
            }
        }

        if let Some(envelope) = Raft::rolled_back_reply(&frame.message.envelope, LogPosition::ZERO) {
            self.note_missing_peer(frame.cluster, from);
            let message = PeerMessage { envelope, piggyback: None };
            let is_disk_full = self.full_disks.contains(&self.parts.node);
            let frame = PeerFrame { cluster: frame.cluster, message, is_disk_full };
            self.parts.network.send(from, true, &NodeFrame::Peer(frame));
        }
    }

    /// Makes the node unready, unless the leader's message was for a peer that has just left or been replaced.
    fn note_missing_peer(&mut self, cluster: ClusterId, leader: &NodeAddr) {
        let is_replaced = || self.peers.values().any(|peer| peer.cluster() == cluster && peer.has_caught_up());
        self.parts.discovery.heard_from_leader(cluster, leader, is_replaced);
    }

    /// Returns the warnings for `zraft status` about peers that local leaders are going to replace.
    pub(super) fn replacement_warnings(&self) -> Vec<String> {
        let of_leader = |peer: &HostedPeer| -> Vec<String> {
            let raft = peer.replica.raft();
            let lost = raft.rolled_back_voters().filter_map(|voter| raft.address(voter));
            lost.map(|lost| {
                format!("the files of {lost} were put back to an older copy, or are gone: a new peer takes its place")
            })
            .collect()
        };
        self.peers.values().flat_map(of_leader).collect()
    }
}

fn has_lost_learner(raft: &Raft) -> bool {
    let learners = &raft.configuration().learners;
    !learners.is_empty() && raft.status().followers.iter().any(|it| it.is_rolled_back && learners.contains_key(&it.id))
}
