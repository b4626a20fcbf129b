//! Leadership transfers requested by clients.
//!
//! The leader's replica performs the transfer (`raft::transfer`). The client waits in the peer's `leader_transfer`
//! until the result is known. A transfer to a peer that is worse off is postponed, since it would hold up all writes.

use std::cmp::Reverse;

use tokio::sync::oneshot;

use crate::protocol::RequestError;
use crate::raft::{Health, TransferError};
use crate::replica::Replica;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::network::Network;
use crate::server::node::peer::WaitingTransfer;
use crate::types::{Incarnation, NodeAddr, PeerId};

/// Returns the voters on other nodes, best first: those that are connected and healthy, and among them
/// the most up to date.
pub(super) fn transfer_candidates(replica: &Replica, this_node: &NodeAddr, network: &Network) -> Vec<Incarnation> {
    let raft = replica.raft();
    let voters = &raft.configuration().voters;
    let mut followers = raft.status().followers;
    followers.retain(|follower| voters.get(&follower.id).is_some_and(|peer| peer.node() != this_node));
    followers.sort_by_key(|follower| {
        (is_down(replica, follower.id, network), Reverse(replica.health_of(follower.id)), Reverse(follower.matched))
    });
    followers.into_iter().map(|follower| follower.id).collect()
}

/// Whether a voter on another node can take over: that node is connected, and neither starting nor stopping.
pub(super) fn has_successor(leader: &Replica, this_node: &NodeAddr, network: &Network) -> bool {
    let best = transfer_candidates(leader, this_node, network).first().copied();
    best.is_some_and(|voter| !is_down(leader, voter, network) && leader.health_of(voter) != Some(Health::Blocked))
}

fn is_down(leader: &Replica, voter: Incarnation, network: &Network) -> bool {
    let address = &leader.raft().configuration().voters[&voter];
    network.live_nodes().all(|node| node != address.node())
}

fn is_worse_off(leader: &Replica, follower: Incarnation) -> bool {
    leader.health_of(follower).is_some_and(|health| health < leader.health())
}

/// A transfer that the leader has accepted.
struct Begun {
    leader: Incarnation,
    to: PeerId,
    postponed: Option<Incarnation>,
}

impl EventLoop {
    /// Transfers leadership to a voter, by default the healthiest one. Replies once the new leader is known or the
    /// transfer has failed.
    pub(super) fn transfer_leadership(
        &mut self,
        name: &str,
        to: Option<PeerId>,
        timeout_ms: u64,
        reply: oneshot::Sender<Result<PeerId, RequestError>>,
    ) {
        let is_named = to.is_some();
        match self.begin_leader_transfer(name, to) {
            Ok(Begun { leader, to, postponed }) => {
                let deadline_ms = self.now().monotonic_ms.saturating_add(timeout_ms);
                let peer = self.peers.get_mut(&leader).expect("its transfer has just begun");
                let replaced =
                    peer.leader_transfer.replace(WaitingTransfer { to, is_named, postponed, deadline_ms, reply });
                if let Some(WaitingTransfer { to, reply, .. }) = replaced {
                    let reason = "another client has asked for a transfer since".to_owned();
                    let _ = reply.send(Err(RequestError::NotTransferred { to, reason }));
                }
                self.touched.insert(leader);
            }
            Err(result) => drop(reply.send(result)),
        }
    }

    /// If the reply is already known, returns it as the error.
    fn begin_leader_transfer(&mut self, name: &str, to: Option<PeerId>) -> Result<Begun, Result<PeerId, RequestError>> {
        let node = self.parts.node.clone();
        let (leader, _) = self.leader_named(name).map_err(Err)?;
        let peer = self.peers.get_mut(&leader).expect("the leader is hosted");
        let raft = peer.replica.raft();
        let invalid = |reason: &str| Err(RequestError::Invalid { reason: reason.to_owned() });
        let voters = &raft.configuration().voters;
        let candidate = match &to {
            Some(to) if *to == peer.record.peer => return Err(Ok(to.clone())),
            Some(to) => voters.iter().find(|(_, voter)| *voter == to).map(|(incarnation, _)| *incarnation),
            None => transfer_candidates(&peer.replica, &node, &self.parts.network).first().copied(),
        };
        let Some(candidate) = candidate else {
            return Err(invalid(match to {
                Some(_) => "only a peer that votes can lead: `zraft members` shows them",
                None => "there is no other peer that could lead",
            }));
        };
        let to = voters[&candidate].clone();
        if is_worse_off(&peer.replica, candidate) {
            return Ok(Begun { leader, to, postponed: Some(candidate) });
        }
        match peer.replica.transfer(candidate) {
            Ok(()) => Ok(Begun { leader, to, postponed: None }),
            Err(TransferError::InProgress(_)) => Err(Err(RequestError::NotTransferred {
                to,
                reason: "another transfer is in progress; try again in a moment".to_owned(),
            })),
            Err(error) => Err(invalid(&error.to_string())),
        }
    }

    /// Replies to the client that waits for a transfer, once the result is known.
    pub(super) fn finish_leader_transfer(&mut self, incarnation: Incarnation) {
        let now_ms = self.now().monotonic_ms;
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        let Some(WaitingTransfer { mut to, is_named, mut postponed, deadline_ms, reply }) = peer.leader_transfer.take()
        else {
            return;
        };
        if reply.is_closed() {
            return;
        }

        // Another voter might recover first.
        if postponed.is_some()
            && !is_named
            && let Some(&best) = transfer_candidates(&peer.replica, &self.parts.node, &self.parts.network).first()
        {
            to = peer.replica.raft().configuration().voters[&best].clone();
            postponed = Some(best);
        }
        if let Some(successor) = postponed {
            // Only an active follower reports its health.
            peer.replica.wake();
            if !is_worse_off(&peer.replica, successor) && peer.replica.transfer(successor).is_ok() {
                postponed = None;
            }
        }

        let raft = peer.replica.raft();
        let not_transferred =
            |reason: &str| Err(RequestError::NotTransferred { to: to.clone(), reason: reason.into() });
        let result = match peer.replica.leader() {
            Some(leader) if leader == to => Ok(leader),
            Some(leader) if leader != peer.record.peer => not_transferred(&format!("{leader} leads now")),
            Some(_) if postponed.is_some() && now_ms >= deadline_ms => not_transferred(
                "it is starting, is behind, or has a slow or full disk: `zraft status` of its node says which",
            ),
            Some(_) if postponed.is_none() && raft.is_leader() && raft.transferring_to().is_none() => not_transferred(
                "it did not take over in time: is it running, with its state restored, and near the end of the log?",
            ),
            _ if now_ms >= deadline_ms => not_transferred("the new leader is not known yet"),
            _ => {
                peer.leader_transfer = Some(WaitingTransfer { to, is_named, postponed, deadline_ms, reply });
                return;
            }
        };
        let _ = reply.send(result);
    }
}
