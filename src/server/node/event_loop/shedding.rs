//! Drops waiting requests whose answers nobody would get.
//!
//! Writes wait in their replica, which knows their deadlines, but not whether their clients are still connected. Queries
//! wait at the workers, where they can queue behind thousands of others.

use crate::replica::{Query, Requester, Wanted};
use crate::server::node::event_loop::state::EventLoop;

impl EventLoop {
    pub(super) fn shed_useless_requests(&mut self) {
        let now_ms = self.now().monotonic_ms;
        let clients = &self.waiting_clients;
        let is_useless = |query: &Query| match query.requester {
            Requester::Client(ticket) => {
                let is_late = |arrival_ms| now_ms >= latest_start_ms(query, arrival_ms);
                clients.has_gone(ticket) || clients.arrival_ms(ticket).is_some_and(is_late)
            }
            Requester::Session { stream, .. } => {
                now_ms >= query.deadline_ms || !self.session_streams.contains_key(&stream)
            }
        };

        self.peers.for_each_active(|incarnation, peer| {
            peer.replica.shed_abandoned_writes(|ticket| clients.has_gone(ticket));
            if peer.replica.has_reads() {
                peer.replica.abandoned(self.parts.workers.take_queries(incarnation, &is_useless));
            }
        });
    }
}

/// The component gets half of a query's time. Otherwise an overloaded peer would start each query just before its deadline,
/// and answer none in time. The replica has already halved the time of a session's query.
fn latest_start_ms(query: &Query, arrival_ms: u64) -> u64 {
    match query.wanted {
        Wanted::Answer(_) => arrival_ms.midpoint(query.deadline_ms),
        Wanted::Access | Wanted::Timers(_) | Wanted::Signatures(_) => query.deadline_ms,
    }
}
