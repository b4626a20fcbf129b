//! Provides the current time to a service's queries.
//!
//! A query runs at the timestamp of the last entry applied, so no later command can see an earlier time. On an idle
//! cluster that timestamp is stale. If a query depends on it, the answer is discarded, an entry advances the time, and
//! the query runs again. Queries that do not depend on the time add no entries.
//!
//! Only the leader knows the log's clock. A follower marks its next request for a read index
//! ([`NeedsTime`](super::Piggyback::NeedsTime)), and the leader holds that request back until it has applied an entry
//! with the current time. A follower's clock therefore only determines when it asks.
//!
//! Live queries that have read the clock periodically request a later time in the same way.

use crate::feature_level::FeatureLevel;
use crate::raft::{Envelope, Message, ReadId};
use crate::replica::{Now, Query, QueryTime, Replica, Requester, Wanted};

/// An entry's timestamp is stale after this long. Query time is guaranteed to be at most a second behind; the rest of
/// that second is left for running the query.
const MAX_AGE_MS: u64 = 500;
/// A leader adds no entry for a request if the last entry is at most this much older than the request.
const RECENT_MS: u64 = 100;
/// Maximum number of follower requests that a leader holds back. It drops further ones, and the followers retry them.
const MAX_HELD_REQUESTS: usize = 1_024;

impl Replica {
    /// Reports that the answer to a query [depends on a stale time](Query::needs_present_time). The query will run
    /// again.
    pub fn outdated(&mut self, query: Query) {
        if let Requester::Session { stream, .. } = query.requester {
            self.streams.events.query_returned(stream);
        }
        self.reads.outdated(query);
    }

    /// Reports when live queries that have read the clock must run again, by the log's time. `None` if there are none.
    pub fn live_queries_need_time(&mut self, at_ms: Option<u64>) {
        self.present.live_ms = at_ms;
    }

    /// Marks the queries that are about to run if the machine's time is stale. If a deadline is overdue as well, any of
    /// them might observe it, so they are postponed until the time has advanced.
    pub(super) fn check_time_of(&mut self, queries: &mut Vec<Query>, now: Now) {
        if queries.is_empty() || !self.has_present_time() {
            return;
        }
        let is_old = self.age_ms(now) > MAX_AGE_MS;
        for query in queries.iter_mut().filter(|query| query.time != QueryTime::Advanced) {
            let may_depend = is_old && matches!(query.wanted, Wanted::Answer(_));
            query.time = if may_depend { QueryTime::Old } else { QueryTime::Recent };
        }
        // Do not postpone them while entries wait for a checkpoint, or no query would be answered at all.
        if is_old && self.deadlines.is_due(now.wall_ms) && !self.snapshots.holds_entries() {
            queries.extract_if(.., |query| query.time == QueryTime::Old).for_each(|query| self.reads.outdated(query));
        }
    }

    /// Holds back a follower's request for a read index until the machine has the current time.
    pub(super) fn on_needs_time(&mut self, request: Envelope, now: Now) {
        if !self.raft.is_leader() || !matches!(request.message, Message::ReadIndex { .. }) {
            self.raft.step(request, now.wall_ms);
        } else if self.present.held.len() < MAX_HELD_REQUESTS {
            let needed_ms = self.needed_ms(now);
            self.present.held.push_back((needed_ms, request));
        }
    }

    /// Resumes the requests that were waiting for the time to advance, once it has.
    pub(super) fn serve_present_time(&mut self, now: Now) {
        let is_leader = self.raft.is_leader();
        let applied_ms = self.apply_queue.reported_time_ms();
        let is_reached = |needed_ms: u64| !is_leader || applied_ms >= needed_ms;
        while let Some((_, request)) = self.present.held.pop_front_if(|(needed_ms, _)| is_reached(*needed_ms)) {
            self.raft.step(request, now.wall_ms);
        }
        self.present.own_ms.take_if(|needed_ms| is_reached(*needed_ms));
        if self.reads.has_outdated() {
            let needed_ms = self.needed_ms(now);
            self.reads.retry_outdated(needed_ms, is_reached);
        }
    }

    /// Whether any request is waiting for an entry with the current time.
    pub(super) fn awaits_present_time(&self) -> bool {
        self.present.own_ms.is_some() || !self.present.held.is_empty() || self.reads.has_outdated()
    }

    /// Records the ReadIndex request that was just issued for the newest reads.
    pub(super) fn note_read_request(&mut self, request: ReadId) {
        if self.reads.needs_present_time(request) {
            self.present.request = Some(request);
        }
    }

    /// Requests an entry that advances the time if live queries need one.
    pub(super) fn follow_clock(&mut self, now: Now) {
        let applied_ms = self.apply_queue.reported_time_ms();
        let is_due = |live_ms: u64| applied_ms < live_ms && applied_ms + self.age_ms(now) >= live_ms;
        if !self.present.live_ms.is_some_and(is_due) || !self.has_present_time() {
            return;
        }
        if self.raft.is_leader() {
            let needed_ms = self.needed_ms(now);
            self.present.own_ms.get_or_insert(needed_ms);
        } else if let Ok(request) = self.raft.read_index() {
            self.present.request = Some(request);
        }
    }

    fn has_present_time(&self) -> bool {
        self.snapshots.is_service() && self.feature_level() >= FeatureLevel::PRESENT_TIME
    }

    /// The age of the machine's time. The monotonic clock covers the case that this node's wall clock is behind the
    /// log.
    fn age_ms(&self, now: Now) -> u64 {
        let by_wall_clock = now.wall_ms.saturating_sub(self.apply_queue.reported_time_ms());
        by_wall_clock.max(now.monotonic_ms.saturating_sub(self.present.applied_at_ms))
    }

    /// The earliest timestamp that counts as current for a request that arrives now.
    fn needed_ms(&self, now: Now) -> u64 {
        self.raft.log_time_ms().max(now.wall_ms).saturating_sub(RECENT_MS)
    }
}
