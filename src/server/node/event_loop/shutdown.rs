//! Graceful shutdown, so that no client loses a request.
//!
//! The node first transfers all its leaderships to other nodes. It then drains its connections (`messages::drain`): it
//! tells clients to use other nodes, and completes their open requests. It stops once no request has been open for a
//! moment and its archives have the last writes, or after a timeout.

use std::collections::BTreeMap;

use crate::server::node::event_loop::leader_transfer::transfer_candidates;
use crate::server::node::event_loop::state::{EventLoop, Shutdown};
use crate::server::node::peer::HostedPeer;
use crate::types::{Incarnation, NodeAddr};

/// Time limit for a shutdown, in milliseconds. Leaders without a majority step down within this time.
const SHUTDOWN_TIMEOUT_MS: u64 = 5_000;

/// How long the node must be idle before it stops, in milliseconds. This allows for requests that clients sent before
/// they learned of the shutdown, and for the last replies to be delivered.
const IDLE_MS: u64 = 100;

/// How long a transfer waits for the leader's upload to its archive, in milliseconds. The successor might be stopping too.
const UPLOAD_BEFORE_TRANSFER_MS: u64 = 1_000;

impl EventLoop {
    /// Begins a graceful shutdown. Returns true if one is already in progress, in which case the node stops
    /// immediately.
    pub(super) fn begin_shutdown(&mut self) -> bool {
        if self.shutdown.is_some() {
            return true;
        }
        tracing::info!(node = %self.parts.node,
            "the node is stopping: it transfers leadership and answers open requests");
        let deadline_ms = self.now().monotonic_ms + SHUTDOWN_TIMEOUT_MS;
        self.shutdown = Some(Shutdown { deadline_ms, tried: BTreeMap::new(), idle_since_ms: None, is_drained: false });
        self.flush_archives();
        false
    }

    /// Continues a graceful shutdown, if there is one. Returns whether the node may stop now.
    pub(super) fn advance_shutdown(&mut self) -> bool {
        let Some(Shutdown { deadline_ms, is_drained, .. }) = self.shutdown else { return false };
        let now_ms = self.now().monotonic_ms;
        if now_ms >= deadline_ms {
            if !is_drained {
                tracing::warn!("the node is stopping with open requests: their clients might not learn the results");
            }
            return true;
        }

        if !is_drained {
            if !self.transfer_and_drain(now_ms) {
                return false;
            }
            self.shutdown.iter_mut().for_each(|shutdown| shutdown.is_drained = true);
            self.flush_archives();
        }
        !self.peers.values_mut().any(|peer| peer.is_archive_flushing())
    }

    /// Returns whether no leadership is left to transfer, and no request to answer.
    fn transfer_and_drain(&mut self, now_ms: u64) -> bool {
        let Some(shutdown) = &mut self.shutdown else { return false };
        let may_upload = now_ms < shutdown.deadline_ms - SHUTDOWN_TIMEOUT_MS + UPLOAD_BEFORE_TRANSFER_MS;
        let mut has_leaders = false;
        for (incarnation, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.stopped.is_none()) {
            let raft = peer.replica.raft();
            if !raft.is_leader() || !has_other_voters(peer, &self.parts.node) {
                continue;
            }
            has_leaders = true;
            if raft.transferring_to().is_none()
                && !(may_upload && peer.is_archive_flushing())
                && let Some(to) = shutdown.next_candidate(
                    *incarnation,
                    transfer_candidates(&peer.replica, &self.parts.node, &self.parts.network),
                )
            {
                // If the transfer fails, another candidate is tried after it.
                let _ = peer.replica.transfer(to);
                self.touched.insert(*incarnation);
            }
        }
        let drain = &self.parts.drain;
        if has_leaders {
            shutdown.idle_since_ms = None;
            return false;
        }
        drain.close();
        if drain.has_requests() {
            shutdown.idle_since_ms = None;
            return false;
        }
        if !drain.has_clients() {
            return true;
        }
        now_ms >= *shutdown.idle_since_ms.get_or_insert(now_ms) + IDLE_MS
    }
}

impl Shutdown {
    /// Picks the next transfer target: the best candidate that has not been tried yet. Starts
    /// over once all have been tried.
    fn next_candidate(&mut self, this: Incarnation, candidates: Vec<Incarnation>) -> Option<Incarnation> {
        let tried = self.tried.entry(this).or_default();
        if candidates.iter().all(|candidate| tried.contains(candidate)) {
            tried.clear();
        }
        let to = candidates.into_iter().find(|candidate| !tried.contains(candidate))?;
        tried.insert(to);
        Some(to)
    }
}

/// Whether the cluster has a voter on another node.
fn has_other_voters(peer: &HostedPeer, this_node: &NodeAddr) -> bool {
    peer.replica.raft().configuration().voters.values().any(|voter| voter.node() != this_node)
}
