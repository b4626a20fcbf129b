//! Reads that a leader runs while it confirms that it still leads, instead of afterwards.
//!
//! The confirmation takes a round trip to a follower, in which the machine would be idle. It proves that the state which
//! the leader had when a read came was current, so it makes no difference whether the query runs before or after it. But
//! no answer leaves without it. If the leader is deposed instead, the answer is dropped and the read begins anew.
//!
//! Queries of sessions never run early: the events of their streams would have to wait for them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::raft::{ReadId, ReadReady};
use crate::replica::{Query, QueryAnswer, Requester, Ticket};

/// The reads that the machine was given without a confirmation, until both have come.
#[derive(Default)]
pub(super) struct EarlyReads {
    reads: BTreeMap<Ticket, EarlyRead>,
}

struct EarlyRead {
    query: Query,
    /// The request that confirms it. None if that was lost while the machine had the query.
    request: Option<ReadId>,
    answer: Option<QueryAnswer>,
}

/// What becomes of an answer of the machine.
pub(super) enum Fate {
    /// It needs no further confirmation.
    Valid(QueryAnswer),
    /// It waits for its confirmation.
    Held,
    /// It may be stale, so this query must run again.
    Dropped(Query),
}

impl EarlyReads {
    /// Most early reads. Their answers stay in memory, and with more readers the machine is busy anyway.
    pub(super) const MAX: usize = 128;

    /// How many more reads may run early.
    pub(super) fn room(&self) -> usize {
        Self::MAX.saturating_sub(self.reads.len())
    }

    /// Whether a query may run early.
    pub(super) fn accepts(query: &Query) -> bool {
        ticket(query.requester).is_some()
    }

    /// The machine is given these queries, which `request` will confirm.
    pub(super) fn add(&mut self, queries: &[Query], request: ReadId) {
        for query in queries {
            let read = EarlyRead { query: query.clone(), request: Some(request), answer: None };
            self.reads.extend(ticket(query.requester).map(|ticket| (ticket, read)));
        }
    }

    /// The machine has answered a query, early or not.
    pub(super) fn answered(&mut self, answer: QueryAnswer) -> Fate {
        let Some(Entry::Occupied(mut read)) = ticket(answer.requester).map(|ticket| self.reads.entry(ticket)) else {
            return Fate::Valid(answer);
        };
        if read.get().request.is_none() {
            return Fate::Dropped(read.remove().query);
        }
        read.get_mut().answer = Some(answer);
        Fate::Held
    }

    /// The machine has returned a query, early or not, without an answer.
    pub(super) fn declined(&mut self, query: &Query) {
        if let Some(ticket) = ticket(query.requester) {
            self.reads.remove(&ticket);
        }
    }

    /// These requests were answered. Returns the answers that have waited for that.
    pub(super) fn confirmed(&mut self, requests: &[ReadReady]) -> Vec<QueryAnswer> {
        if requests.is_empty() {
            return Vec::new();
        }
        let is_confirmed = |read: &EarlyRead| requests.iter().any(|ready| Some(ready.id) == read.request);
        self.reads.extract_if(.., |_, read| is_confirmed(read)).filter_map(|(_, read)| read.answer).collect()
    }

    /// These requests were lost. Returns the queries whose answers have waited for them.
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

    /// Drops the answers of the queries that match, and returns these queries. Those that the machine has stay.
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
