//! Membership changes on the leader's node: the plan, the first entry, and the reply at the end.
//!
//! `coordinator::members` drives a change, and `peer::membership` defines the rules. After its first entry, the change
//! completes on its own, even under another leader.

use tokio::sync::oneshot;

use crate::protocol::{ChangeMembers, ChangeRefusal, Membership, RequestError};
use crate::raft::MembershipError;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::plan::{MembershipChange, MembershipPlan};
use crate::server::node::messages::wire::{NodeFrame, RemovalCheck, RemovalCheckFrame};
use crate::server::node::peer::membership_change::WaitingChange;
use crate::types::Incarnation;

impl EventLoop {
    /// The members of a cluster, as its leader knows them.
    pub(super) fn membership(&mut self, name: &str) -> Result<Membership, RequestError> {
        self.leader_named(name).map(|(_, peer)| peer.membership())
    }

    /// Decides whether a cluster's members may be changed, and returns what the change needs.
    pub(super) fn plan_membership(
        &mut self,
        name: &str,
        change: &ChangeMembers,
    ) -> Result<MembershipPlan, RequestError> {
        let (leader, peer) = self.leader_named(name)?;
        // A quiescent leader would not notice that a peer has lost its files.
        peer.replica.wake();
        let plan = peer.plan_membership(leader, change).map_err(RequestError::NotChanged);
        self.touched.insert(leader);
        plan
    }

    /// Proposes the first entry of a change, if the leader and the members still match the plan. Replies when the
    /// change is complete.
    pub(super) fn change_membership(
        &mut self,
        change: MembershipChange,
        reply: oneshot::Sender<Result<(), RequestError>>,
    ) {
        let MembershipChange { leader, term, before, voters, timeout_ms } = change;
        let now = self.now_of(leader);
        let target = voters.keys().copied().collect();
        let removed = before.voters.clone().into_iter().filter(|(voter, _)| !voters.contains_key(voter)).collect();
        let begun = match self.running_peer(leader) {
            None => Err(ChangeRefusal::LeaderChanged),
            Some(peer) if peer.replica.raft().term() != term => Err(ChangeRefusal::LeaderChanged),
            // The configuration's index cannot be compared: it moves when a snapshot replaces its entry.
            Some(peer) if *peer.replica.raft().configuration() != before => Err(ChangeRefusal::NewerExists),
            Some(peer) => peer.replica.change_members(voters, now).map_err(refusal),
        };
        match (begun, self.peers.get_mut(&leader)) {
            (Ok(first_step), Some(peer)) => {
                let deadline_ms = now.monotonic_ms.saturating_add(timeout_ms);
                let waiting = WaitingChange { first_step, target, removed, deadline_ms, reply };
                // This change might have superseded another one whose client is still waiting.
                if let Some(withdrawn) = peer.membership_change.waiting.replace(waiting) {
                    let overtaken = ChangeRefusal::Overtaken { now: peer.membership().peers };
                    let _ = withdrawn.reply.send(Err(RequestError::NotChanged(overtaken)));
                }
            }
            (Ok(_), None) => {}
            (Err(refusal), _) => drop(reply.send(Err(RequestError::NotChanged(refusal)))),
        }
    }

    /// Replies to the client that waits for a change, once the change is over.
    pub(super) fn finish_membership_change(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        let Some(waiting) = peer.membership_change.waiting.take() else { return };
        let Some(result) = peer.change_result(&waiting) else {
            peer.membership_change.waiting = Some(waiting);
            return;
        };

        // The removed peers rarely see their removal committed, and would ask only after two election timeouts.
        for (to, removed) in waiting.removed.iter().filter(|(to, _)| result.is_ok() && *to != incarnation) {
            let content = RemovalCheck::Left { term: peer.replica.raft().term() };
            let frame = RemovalCheckFrame { cluster: peer.cluster(), from: incarnation, to: *to, content };
            self.parts.network.send(removed.node(), false, &NodeFrame::RemovalCheck(frame));
        }
        let _ = waiting.reply.send(result.map_err(RequestError::NotChanged));
    }

    /// Replies to the clients whose timeout has passed. Their changes continue.
    pub(super) fn expire_membership_changes(&mut self, now_ms: u64) {
        self.peers.for_each_active(|_, peer| {
            let is_late = |waiting: &mut WaitingChange| waiting.deadline_ms <= now_ms;
            if let Some(waiting) = peer.membership_change.waiting.take_if(is_late) {
                let _ = waiting.reply.send(Err(RequestError::NotChanged(ChangeRefusal::Unfinished)));
            }
        });
    }
}

fn refusal(error: MembershipError) -> ChangeRefusal {
    match error {
        MembershipError::NotLeader { .. } | MembershipError::Transferring => ChangeRefusal::LeaderChanged,
        MembershipError::InProgress => ChangeRefusal::InProgress,
        MembershipError::NotReady => ChangeRefusal::NotStable,
        MembershipError::Diverged => ChangeRefusal::Diverged,
        // The coordinator has checked that there is a change, and that the cluster does not become too large.
        MembershipError::Same | MembershipError::TooMany(_) | MembershipError::Empty => ChangeRefusal::NewerExists,
    }
}
