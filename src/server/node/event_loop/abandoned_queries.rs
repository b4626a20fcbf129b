//! Drops queries whose clients have stopped waiting, before a worker runs them.
//!
//! A replica hands its queries to the workers immediately, where they can queue behind thousands of others. Without
//! this, clients that have given up could keep a cluster busy for minutes.

use crate::replica::{Query, Requester};
use crate::server::node::event_loop::state::EventLoop;

impl EventLoop {
    /// Returns abandoned queries to their replicas, which complete them.
    pub(super) fn take_back_abandoned_queries(&mut self) {
        let now_ms = self.now().monotonic_ms;
        let has_gone = |requester| match requester {
            Requester::Client(ticket) => self.waiting_clients.has_gone(ticket),
            Requester::Session { stream, .. } => !self.session_streams.contains_key(&stream),
        };
        let is_abandoned = |query: &Query| query.deadline_ms <= now_ms || has_gone(query.requester);
        for incarnation in &self.quiescence.active {
            let Some(peer) = self.peers.get_mut(incarnation).filter(|peer| peer.replica.has_reads()) else { continue };
            peer.replica.abandoned(self.parts.workers.take_queries(*incarnation, &is_abandoned));
        }
    }
}
