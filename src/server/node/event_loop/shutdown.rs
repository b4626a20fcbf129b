//! Carries out a graceful shutdown. `state::shutdown` decides its steps.

use crate::server::node::event_loop::leader_transfer::{has_successor, transfer_candidates};
use crate::server::node::event_loop::state::shutdown::{OpenLeadership, OpenWork, Shutdown, ShutdownAction};
use crate::server::node::event_loop::state::{EventLoop, Parts};

impl EventLoop {
    /// Begins a graceful shutdown. Returns true if one is already in progress, in which case the node stops
    /// immediately.
    pub(super) fn begin_shutdown(&mut self) -> bool {
        if self.shutdown.is_some() {
            return true;
        }
        tracing::info!(node = %self.parts.node,
            "the node is stopping: it transfers leadership and answers open requests");
        self.shutdown = Some(Shutdown::new(self.now().monotonic_ms));
        self.peers.values_mut().for_each(|peer| peer.replica.node_stops());
        self.flush_archives();
        false
    }

    /// Continues a graceful shutdown. Returns whether the node may stop now.
    pub(super) fn advance_shutdown(&mut self) -> bool {
        // Draining and flushing each begin once, which bounds this loop.
        loop {
            match self.next_shutdown_action() {
                ShutdownAction::Wait => return false,
                ShutdownAction::Transfer(transfers) => {
                    for (leader, to) in transfers {
                        let peer = self.running_peer(leader).expect("the leader was just found");
                        // If the transfer fails, another candidate is tried after it.
                        let _ = peer.replica.transfer(to);
                    }
                    return false;
                }
                ShutdownAction::Drain => self.parts.drain.close(),
                ShutdownAction::FlushArchives => self.flush_archives(),
                ShutdownAction::Stop => return true,
                ShutdownAction::Abort if self.parts.drain.has_requests() => {
                    tracing::warn!(
                        "the node is stopping with open requests: their clients might not learn the results"
                    );
                    return true;
                }
                ShutdownAction::Abort => {
                    tracing::info!("the node is stopping although no other node has taken over its leadership");
                    return true;
                }
            }
        }
    }

    fn next_shutdown_action(&mut self) -> ShutdownAction {
        let now_ms = self.now().monotonic_ms;
        let shutdown = self.shutdown.as_mut().expect("the shutdown has begun");
        let Parts { node, network, drain, .. } = &self.parts;

        let mut work =
            OpenWork { has_requests: drain.has_requests(), has_clients: drain.has_clients(), ..OpenWork::default() };
        for (incarnation, peer) in self.peers.iter_mut() {
            let is_flushing = peer.is_archive_flushing();
            work.is_flushing |= is_flushing;
            let is_sending = match peer.outside.sender.as_deref() {
                Some((_, sender)) => sender.wind_down(),
                None => false,
            };
            work.is_sending |= is_sending;

            let raft = peer.replica.raft();
            if peer.is_running() && raft.is_leader() && has_successor(&peer.replica, node, network) {
                let is_transferring = raft.transferring_to().is_some();
                work.leaders.push(OpenLeadership { leader: *incarnation, is_transferring, is_flushing, is_sending });
            }
        }
        shutdown.advance(now_ms, &work, |leader| transfer_candidates(&self.peers[&leader].replica, node, network))
    }
}
