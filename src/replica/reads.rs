//! Pending reads. Each waits first for a read index, then for the machine to apply that index.
//!
//! Raft answers with the leader's commit index. But no client can have observed an entry that the leader has not
//! applied, because the leader does not reply earlier and followers do not apply further. So a read only needs to see
//! what the leader has applied (`Replica::visible_index`), and does not wait for an entry that crashed the component.

use crate::protocol::RequestError;
use crate::raft::{Raft, ReadId, ReadReady};
use crate::replica::admission::{Activity, Crash, HeldQueries};
use crate::replica::early_reads::{Disposition, EarlyReads};
use crate::replica::read_index_queue::{Extracted, ReadIndexQueue};
use crate::replica::{Query, QueryAnswer, QueryTime, Wanted};
use crate::types::Index;

/// The waiting reads of one replica.
#[derive(Default)]
pub(super) struct Reads {
    queries: ReadIndexQueue<Query>,
    /// Reads that the machine was given and has not answered, or whose answers `early` holds.
    given: usize,
    early: EarlyReads,
    /// Reads that wait for time to advance, each with the time that it needs once that is known.
    outdated: Vec<(Option<u64>, Query)>,
    held: HeldQueries<Query>,
    /// Reads that `pacing` delays, each with the time at which it may start.
    paced: Vec<(u64, Query)>,
    /// For how long reads have waited for an index, while none has arrived.
    unconfirmed_ms: u64,
    pub(super) query_machine: QueryMachineState,
}

/// Whether a query could start soon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum QueryMachineState {
    #[default]
    Ready,
    /// A large state would have to be copied first.
    Missing,
    /// The machine is missing, and a reader has been redirected for that since the last effects.
    Wanted,
    /// The machine is missing, and has been asked for since the driver's last report.
    Ordered,
}

impl Reads {
    pub(super) fn len(&self) -> usize {
        self.queries.len() + self.given + self.outdated.len() + self.held.len() + self.paced.len()
    }

    pub(super) fn add(&mut self, query: Query) {
        self.queries.add(query);
    }

    /// Adds a read that waits for the first [`release`](Self::release) at or after `start_ms`.
    pub(super) fn add_later(&mut self, query: Query, start_ms: u64) {
        self.paced.push((start_ms, query));
    }

    pub(super) fn ask(&mut self, raft: &mut Raft) -> Option<ReadId> {
        self.queries.ask(raft)
    }

    pub(super) fn lost(&mut self, ids: &[ReadId]) {
        self.queries.lost(ids);
        self.early.lost(ids).into_iter().for_each(|query| self.requeue(query));
    }

    /// Handles confirmed ReadIndex requests, and returns the answers that were waiting for them. On a leader,
    /// `visible_index` is the last entry that the reads need to see.
    pub(super) fn confirmed(&mut self, reads: &[ReadReady], visible_index: Option<Index>) -> Vec<QueryAnswer> {
        let needed = |read: &ReadReady| ReadReady {
            index: visible_index.map_or(read.index, |visible_index| read.index.min(visible_index)),
            ..*read
        };
        if !reads.is_empty() {
            self.unconfirmed_ms = 0;
        }
        self.queries.confirmed(&reads.iter().map(needed).collect::<Vec<_>>());
        let answers = self.early.confirmed(reads);
        self.returned(answers.len());
        answers
    }

    /// Removes and returns the reads that a leader can run before their ReadIndex request is confirmed.
    pub(super) fn early(&mut self, request: ReadId) -> Vec<Query> {
        let queries = self.queries.take_asked(request, self.early.room(), EarlyReads::accepts);
        self.early.add(&queries, request);
        self.given += queries.len();
        queries
    }

    /// Removes and returns the reads that a machine at `applied` can answer, with the index that they need.
    pub(super) fn servable(&mut self, applied: Index) -> (Index, Vec<Query>) {
        let needed = self.queries.last_confirmed(applied);
        let queries = self.queries.take(applied);
        self.given += queries.len();
        (needed, queries)
    }

    /// Handles the machine's answer to a read. Returns the answer if the read is confirmed.
    pub(super) fn answered(&mut self, answer: QueryAnswer) -> Option<QueryAnswer> {
        match self.early.answered(answer) {
            Disposition::Valid(answer) => {
                self.returned(1);
                return Some(answer);
            }
            Disposition::Held => {}
            Disposition::Dropped(query) => self.requeue(query),
        }
        None
    }

    /// Requeues a read that the machine returned without an answer.
    pub(super) fn declined(&mut self, query: Query) {
        self.early.declined(&query);
        self.requeue(query);
    }

    /// Forgets a read that was handed to the machine and will not be answered.
    pub(super) fn abandoned(&mut self, query: &Query) {
        self.early.declined(query);
        self.returned(1);
    }

    pub(super) fn crashed(&mut self, crash: Crash, activity: &Activity) {
        self.held.charge(crash, activity);
    }

    /// Takes the reads of held origins out of those for the machine. Returns the ones that have no room to wait.
    pub(super) fn hold(&mut self, queries: &mut Vec<Query>, now_ms: u64) -> Vec<Query> {
        let held: Vec<_> = queries.extract_if(.., |query| self.held.holds(query.origin, now_ms)).collect();
        let mut refused = Vec::new();
        for query in held {
            self.abandoned(&query);
            refused.extend(self.held.add(query.origin, query));
        }
        refused
    }

    /// Requeues the reads of the origins that are no longer held, and those whose pause is over.
    pub(super) fn release(&mut self, now_ms: u64, activity: &Activity) {
        let paced = self.paced.extract_if(.., |(start_ms, _)| *start_ms <= now_ms).map(|(_, query)| query);
        for query in self.held.release(now_ms, activity).into_iter().chain(paced) {
            self.queries.add(query);
        }
    }

    /// Postpones a read that was, or was about to be, handed to the machine until the time has advanced.
    pub(super) fn outdated(&mut self, query: Query) {
        self.abandoned(&query);
        self.outdated.push((None, Query { time: QueryTime::Advanced, ..query }));
    }

    pub(super) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    /// Whether a read has become outdated since the last [`retry_outdated`](Self::retry_outdated).
    pub(super) fn has_newly_outdated(&self) -> bool {
        self.outdated.last().is_some_and(|(needed_ms, _)| needed_ms.is_none())
    }

    /// Requeues the outdated reads whose required time has been reached. Newly outdated reads require `present_ms`.
    pub(super) fn retry_outdated(&mut self, present_ms: u64, is_reached: impl Fn(u64) -> bool) {
        let reached = self.outdated.extract_if(.., |(needed_ms, _)| is_reached(*needed_ms.get_or_insert(present_ms)));
        reached.for_each(|(_, query)| self.queries.add(query));
    }

    /// Whether a read that needs the current time is waiting for this request.
    pub(super) fn needs_present_time(&self, request: ReadId) -> bool {
        self.queries.asked(request).iter().any(|query| query.time == QueryTime::Advanced)
    }

    fn requeue(&mut self, query: Query) {
        self.returned(1);
        self.queries.add(query);
    }

    fn returned(&mut self, count: usize) {
        self.given = self.given.saturating_sub(count);
    }

    /// Removes the matching reads, except those that are running on the machine.
    fn extract(&mut self, is_wanted: impl Fn(&Query) -> bool) -> Extracted<Query> {
        let mut extracted = self.queries.extract(&is_wanted);
        extracted.confirmed.extend(self.outdated.extract_if(.., |(_, query)| is_wanted(query)).map(|(_, query)| query));
        extracted.confirmed.extend(self.held.extract(&is_wanted));
        extracted.confirmed.extend(self.paced.extract_if(.., |(_, query)| is_wanted(query)).map(|(_, query)| query));
        let early = self.early.extract(is_wanted);
        self.returned(early.len());
        extracted.unconfirmed.extend(early);
        extracted
    }

    /// Removes all reads that are not running on the machine.
    pub(super) fn take_all(&mut self) -> Vec<Query> {
        let Extracted { mut unconfirmed, confirmed } = self.extract(|_| true);
        unconfirmed.extend(confirmed);
        unconfirmed
    }

    /// Counts a tick. Returns for how long reads have waited for an index, while none has arrived.
    pub(super) fn tick(&mut self, tick_ms: u64) -> u64 {
        self.unconfirmed_ms = if self.queries.awaits_index() { self.unconfirmed_ms + tick_ms } else { 0 };
        self.unconfirmed_ms
    }

    /// Removes the waiting reads that another peer can answer as well. Those of a session move with its stream.
    pub(super) fn take_movable(&mut self) -> impl Iterator<Item = Query> + use<> {
        let is_movable = |query: &Query| {
            query.stream().is_none() && matches!(query.wanted, Wanted::Answer(_) | Wanted::Signatures(_))
        };
        let Extracted { unconfirmed, confirmed } = self.extract(is_movable);
        unconfirmed.into_iter().chain(confirmed)
    }

    /// Removes the reads of clients that have disconnected.
    pub(super) fn forget(&mut self, has_gone: impl Fn(&Query) -> bool) {
        self.extract(has_gone);
    }

    /// Removes the reads whose deadline has passed, and returns them with the reason why they were not answered.
    pub(super) fn expired(&mut self, monotonic_ms: u64) -> impl Iterator<Item = (Query, RequestError)> + use<> {
        let Extracted { unconfirmed, confirmed } = self.extract(|query| query.deadline_ms <= monotonic_ms);
        let leaderless = unconfirmed.into_iter().map(|query| (query, RequestError::NoLeader));
        leaderless.chain(confirmed.into_iter().map(|query| (query, RequestError::Overloaded)))
    }
}
