//! Reads that a leader runs while it confirms that it still leads, instead of afterwards.
//!
//! Confirmation takes a round trip to a follower, during which the machine would be idle. It proves that the leader's
//! state was current when the read arrived, so the query can just as well run first. The answer is withheld until the
//! confirmation arrives. If the leader is deposed instead, the answer is dropped and the read is retried.
//!
//! Queries of sessions never run early: the events of their streams would have to wait for them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::raft::{ReadId, ReadReady};
use crate::replica::{Query, QueryAnswer, Requester, Ticket};

/// The reads that were handed to the machine before confirmation, until both the answer and the confirmation have
/// arrived.
#[derive(Default)]
pub(super) struct EarlyReads {
    reads: BTreeMap<Ticket, EarlyRead>,
}

struct EarlyRead {
    query: Query,
    /// The ReadIndex request that confirms the read. `None` if it was lost while the query was running.
    request: Option<ReadId>,
    answer: Option<QueryAnswer>,
}

/// What to do with an answer from the machine.
pub(super) enum Disposition {
    /// The answer can be delivered.
    Valid(QueryAnswer),
    /// The answer is held until the read is confirmed.
    Held,
    /// The answer might be stale, so this query must run again.
    Dropped(Query),
}

impl EarlyReads {
    /// Maximum number of early reads. Their answers stay in memory, and with more readers the machine is busy anyway.
    pub(super) const MAX: usize = 128;

    /// How many more reads may run early.
    pub(super) fn room(&self) -> usize {
        Self::MAX.saturating_sub(self.reads.len())
    }

    /// Whether a query may run early.
    pub(super) fn accepts(query: &Query) -> bool {
        ticket(query.requester).is_some()
    }

    /// Registers queries that are handed to the machine before `request` confirms them.
    pub(super) fn add(&mut self, queries: &[Query], request: ReadId) {
        debug_assert!(queries.len() <= self.room(), "early reads are bounded");
        for query in queries {
            // Its answer would otherwise be delivered without a confirmation.
            assert!(Self::accepts(query), "a query of a session does not run early");
            let read = EarlyRead { query: query.clone(), request: Some(request), answer: None };
            self.reads.extend(ticket(query.requester).map(|ticket| (ticket, read)));
        }
    }

    /// Handles the machine's answer to any query, early or not.
    pub(super) fn answered(&mut self, answer: QueryAnswer) -> Disposition {
        let Some(Entry::Occupied(mut read)) = ticket(answer.requester).map(|ticket| self.reads.entry(ticket)) else {
            return Disposition::Valid(answer);
        };
        if read.get().request.is_none() {
            return Disposition::Dropped(read.remove().query);
        }
        read.get_mut().answer = Some(answer);
        Disposition::Held
    }

    /// Forgets a query, early or not, that the machine returned without an answer.
    pub(super) fn declined(&mut self, query: &Query) {
        if let Some(ticket) = ticket(query.requester) {
            self.reads.remove(&ticket);
        }
    }

    /// Handles confirmed ReadIndex requests. Returns the answers that were waiting for them.
    pub(super) fn confirmed(&mut self, requests: &[ReadReady]) -> Vec<QueryAnswer> {
        if requests.is_empty() {
            return Vec::new();
        }
        let is_confirmed = |read: &EarlyRead| requests.iter().any(|ready| Some(ready.id) == read.request);
        self.reads.extract_if(.., |_, read| is_confirmed(read)).filter_map(|(_, read)| read.answer).collect()
    }

    /// Handles lost ReadIndex requests. Returns the queries whose answers were waiting for them.
    pub(super) fn lost(&mut self, requests: &[ReadId]) -> Vec<Query> {
        if requests.is_empty() {
            return Vec::new();
        }
        for read in self.reads.values_mut() {
            read.request.take_if(|request| requests.contains(request));
        }
        let is_dropped = |_: &Ticket, read: &mut EarlyRead| read.request.is_none() && read.answer.is_some();
        self.reads.extract_if(.., is_dropped).map(|(_, read)| read.query).collect()
    }

    /// Drops the held answers of the matching queries, and returns those queries. Queries that are still running are
    /// not affected.
    pub(super) fn extract(&mut self, is_wanted: impl Fn(&Query) -> bool) -> Vec<Query> {
        let is_dropped = |_: &Ticket, read: &mut EarlyRead| read.answer.is_some() && is_wanted(&read.query);
        self.reads.extract_if(.., is_dropped).map(|(_, read)| read.query).collect()
    }
}

fn ticket(requester: Requester) -> Option<Ticket> {
    match requester {
        Requester::Client(ticket) => Some(ticket),
        Requester::Session { .. } => None,
    }
}
