//! The clients that wait for the replies of this node's replicas.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use crate::feature_level::FeatureLevel;
use crate::protocol::{Reply, RequestError};
use crate::replica::Ticket;
use crate::server::node::messages::event::AdminChange;
use crate::server::node::messages::replies::ReplyTo;
use crate::server::telemetry::latencies::Counted;
use crate::types::Incarnation;
use crate::util::id_map::IdHasher;

/// Maximum number of clients waiting for a reply, across all peers of the node.
const MAX_WAITING_CLIENTS: usize = 1 << 16;

/// The waiting clients, by the tickets that their replicas know them by.
#[derive(Default)]
pub(in crate::server::node) struct WaitingClients {
    by_ticket: HashMap<Ticket, WaitingClient, BuildHasherDefault<IdHasher>>,
    next_id: u64,
}

impl WaitingClients {
    pub(in crate::server::node) fn is_full(&self) -> bool {
        self.by_ticket.len() >= MAX_WAITING_CLIENTS
    }

    /// Returns a number that no other ticket or live query has had.
    pub(in crate::server::node) fn new_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    pub(in crate::server::node) fn add(&mut self, client: WaitingClient) -> Ticket {
        assert!(!self.is_full(), "a full node refuses further requests");
        let ticket = Ticket(self.new_id());
        self.by_ticket.insert(ticket, client);
        ticket
    }

    /// Whether nobody waits for the reply to this ticket any more.
    pub(in crate::server::node) fn has_gone(&self, ticket: Ticket) -> bool {
        self.by_ticket.get(&ticket).is_none_or(|client| client.reply.is_closed())
    }

    /// When the request arrived, in milliseconds since the node started.
    pub(in crate::server::node) fn arrival_ms(&self, ticket: Ticket) -> Option<u64> {
        self.by_ticket.get(&ticket).map(|client| client.since_us / 1_000)
    }

    pub(in crate::server::node) fn remove(&mut self, ticket: Ticket) -> Option<WaitingClient> {
        self.by_ticket.remove(&ticket)
    }

    /// Removes the clients of a peer as the iterator yields them.
    pub(in crate::server::node) fn remove_of(&mut self, peer: Incarnation) -> impl Iterator<Item = WaitingClient> {
        self.by_ticket.extract_if(move |_, client| client.peer == peer).map(|(_, client)| client)
    }

    pub(in crate::server::node) fn fail_all(self, error: &RequestError) {
        for client in self.by_ticket.into_values() {
            client.fail(error.clone());
        }
    }
}

/// A client that is waiting for a replica's reply.
pub(in crate::server::node) struct WaitingClient {
    pub(in crate::server::node) peer: Incarnation,
    pub(in crate::server::node) request: RequestKind,
    /// When the request arrived, in microseconds since the node started.
    pub(in crate::server::node) since_us: u64,
    pub(in crate::server::node) reply: ReplyTo,
}

/// The kind of a client's request, which determines the form of the reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::server::node) enum RequestKind {
    Write,
    /// A write with a request ID.
    WriteOnce,
    Query,
    /// The first result of a live query.
    Live,
    Access,
    /// Carries the feature level that the list needs.
    SetAccess(FeatureLevel),
    Upgrade,
    Settings,
    Timers,
    AdminWrite(AdminChange),
}

impl RequestKind {
    /// Whether it is a write that waits its turn in front of the log. Administration never does.
    pub(in crate::server::node) fn needs_admission(self) -> bool {
        matches!(self, Self::Write | Self::WriteOnce | Self::AdminWrite(AdminChange::Webhook))
    }

    /// The category under which metrics count the request, if any.
    pub(in crate::server::node) fn counted(self) -> Option<Counted> {
        match self {
            Self::Write | Self::WriteOnce => Some(Counted::Write),
            Self::Query | Self::Live => Some(Counted::Query),
            Self::Access | Self::SetAccess(_) | Self::Upgrade | Self::Settings | Self::Timers | Self::AdminWrite(_) => {
                None
            }
        }
    }
}

impl WaitingClient {
    /// Fails the request because the peer will not reply. The outcome of a write is then unknown.
    pub(in crate::server::node) fn fail(self, error: RequestError) {
        let is_write = !matches!(
            self.request,
            RequestKind::Query | RequestKind::Live | RequestKind::Access | RequestKind::Settings | RequestKind::Timers
        );
        let error = if is_write { RequestError::Unknown } else { error };
        self.reply.send(Reply::Failed(error));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    fn client(peer: u64, request: RequestKind) -> (WaitingClient, oneshot::Receiver<Reply>) {
        let (reply, answer) = oneshot::channel();
        (WaitingClient { peer: Incarnation(peer), request, since_us: 0, reply: reply.into() }, answer)
    }

    #[test]
    fn a_client_has_gone_once_it_hangs_up_or_its_peer_ends() {
        let mut clients = WaitingClients::default();
        let (first, _answer) = client(1, RequestKind::Query);
        let (second, hanging_up) = client(2, RequestKind::Query);
        let tickets = [first, second].map(|client| clients.add(client));
        assert_eq!(tickets.map(|ticket| clients.has_gone(ticket)), [false, false]);

        assert_eq!(clients.remove_of(Incarnation(1)).count(), 1);
        assert_eq!(tickets.map(|ticket| clients.has_gone(ticket)), [true, false]);
        drop(hanging_up);
        assert!(clients.has_gone(tickets[1]));
    }

    #[test]
    fn the_outcome_of_a_write_that_gets_no_reply_is_unknown() {
        let mut clients = WaitingClients::default();
        let [mut write, mut query] = [RequestKind::Write, RequestKind::Query].map(|request| {
            let (client, answer) = client(1, request);
            clients.add(client);
            answer
        });
        clients.fail_all(&RequestError::Stopping);
        assert!(matches!(write.try_recv(), Ok(Reply::Failed(RequestError::Unknown))));
        assert!(matches!(query.try_recv(), Ok(Reply::Failed(RequestError::Stopping))));
    }
}
