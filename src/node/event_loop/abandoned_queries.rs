//! Drops queries that nobody waits for any more, before a worker runs them.
//!
//! A replica gives its queries to the workers at once, where they may wait behind thousands of others. Clients that have
//! given up would otherwise keep a cluster busy for minutes.

use crate::node::event_loop::state::EventLoop;
use crate::replica::{Query, Requester};

impl EventLoop {
    /// Returns such queries to their replicas, which end them.
    pub(super) fn take_back_abandoned_queries(&mut self) {
        let now_ms = self.now().monotonic_ms;
        let has_gone = |requester| match requester {
            Requester::Client(ticket) => {
                self.waiting_clients.get(&ticket).is_none_or(|client| client.reply.is_closed())
            }
            Requester::Session { stream, .. } => !self.session_streams.contains_key(&stream),
        };
        let is_abandoned = |query: &Query| query.deadline_ms <= now_ms || has_gone(query.requester);
        for incarnation in &self.quiescence.active {
            let Some(peer) = self.peers.get_mut(incarnation).filter(|peer| peer.replica.has_reads()) else { continue };
            peer.replica.abandoned(self.parts.workers.take_queries(*incarnation, &is_abandoned));
        }
    }
}
