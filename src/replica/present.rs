//! The present time for the queries of a service.
//!
//! A query has the time of the last entry applied, so no later command can have an earlier one. On an idle cluster that
//! time is old. A query that depends on it is then not answered: time advances by an entry, and the query runs again.
//! Queries that do not depend on it leave the log alone.
//!
//! Only the leader knows the log's clock. A follower marks its next request for a read index ([`Piggyback::NeedsTime`]),
//! and the leader holds that request back until it has applied an entry with the present time. So a follower's clock
//! decides only when it asks.
//!
//! Live queries that have read the clock need a later time now and then, which is requested in the same way.

use std::collections::VecDeque;

use crate::feature_level::FeatureLevel;
use crate::raft::{Envelope, Message, ReadId};
use crate::replica::{Now, Piggyback, Query, QueryTime, Replica, Requester, Wanted};

/// The time of an entry is old after this long. The rest of the second that is promised is left for the query to run.
const MAX_AGE_MS: u64 = 500;
/// A leader adds no entry for a request if the last one is at most so much older.
const RECENT_MS: u64 = 100;
/// Most requests of followers that a leader holds back. It drops further ones, which their followers send again.
const MAX_HELD_REQUESTS: usize = 1_024;

/// What a replica knows of the need for the present time.
#[derive(Default)]
pub(super) struct Present {
    /// The time that the leader's machine must reach for its live queries.
    own_ms: Option<u64>,
    /// The requests of followers, oldest first, each with the time that the machine must reach.
    held: VecDeque<(u64, Envelope)>,
    /// The latest request of this follower that needs the present time.
    request: Option<ReadId>,
    /// When live queries need to run again, by the log's time.
    live_ms: Option<u64>,
    /// When the machine last reported an entry, by [`Now::monotonic_ms`].
    applied_at_ms: u64,
}

impl Present {
    pub(super) fn applied(&mut self, monotonic_ms: u64) {
        self.applied_at_ms = monotonic_ms;
    }

    /// Whether live queries follow the clock, for which the replica needs ticks.
    pub(super) fn is_followed(&self) -> bool {
        self.live_ms.is_some()
    }

    /// What goes with a message of a follower instead of its report.
    pub(super) fn piggyback(&self, message: &Message) -> Option<Piggyback> {
        matches!(message, Message::ReadIndex { id } if self.request == Some(*id)).then_some(Piggyback::NeedsTime)
    }
}

impl Replica {
    /// Reports that the answer to a query [depends on a time that is old](Query::needs_present_time). It runs again.
    pub fn outdated(&mut self, query: Query) {
        if let Requester::Session { stream, .. } = query.requester {
            self.streams.events.query_returned(stream);
        }
        self.reads.outdated(query);
    }

    /// Reports when live queries that have read the clock are to run again, by the log's time. `None` if there are none.
    pub fn live_queries_need_time(&mut self, at_ms: Option<u64>) {
        self.present.live_ms = at_ms;
    }

    /// Marks queries that are about to run if the machine's time is old, and takes out those that need not try: something
    /// is overdue that any of them may see.
    pub(super) fn check_time_of(&mut self, queries: &mut Vec<Query>, now: Now) {
        if queries.is_empty() || !self.has_present_time() {
            return;
        }
        let is_old = self.age_ms(now) > MAX_AGE_MS;
        for query in queries.iter_mut().filter(|query| query.time != QueryTime::Advanced) {
            let may_depend = is_old && matches!(query.wanted, Wanted::Answer(_));
            query.time = if may_depend { QueryTime::Old } else { QueryTime::Recent };
        }
        // A machine that waits for a checkpoint could answer nothing at all.
        if is_old && self.deadlines.is_due(now.wall_ms) && !self.snapshots.holds_entries() {
            queries.extract_if(.., |query| query.time == QueryTime::Old).for_each(|query| self.reads.outdated(query));
        }
    }

    /// Holds back a follower's request for a read index until the machine has the present time.
    pub(super) fn on_needs_time(&mut self, request: Envelope, now: Now) {
        if !self.raft.is_leader() || !matches!(request.message, Message::ReadIndex { .. }) {
            self.raft.step(request, now.wall_ms);
        } else if self.present.held.len() < MAX_HELD_REQUESTS {
            let needed_ms = self.needed_ms(now);
            self.present.held.push_back((needed_ms, request));
        }
    }

    /// Lets the requests continue that have waited for the present time.
    pub(super) fn serve_present_time(&mut self, now: Now) {
        let (is_leader, applied_ms) = (self.raft.is_leader(), self.apply_queue.reported_time_ms());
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

    /// Whether anybody waits for an entry with the present time.
    pub(super) fn awaits_present_time(&self) -> bool {
        self.present.own_ms.is_some() || !self.present.held.is_empty() || self.reads.has_outdated()
    }

    /// This request for a read index was just made for the newest reads.
    pub(super) fn note_read_request(&mut self, request: ReadId) {
        if self.reads.needs_present_time(request) {
            self.present.request = Some(request);
        }
    }

    /// Has time advance if live queries need it.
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
        self.snapshots.is_of_service() && self.feature_level() >= FeatureLevel::PRESENT_TIME
    }

    /// How old the time of the machine is. The monotonic clock tells that if this node's wall clock is behind the log.
    fn age_ms(&self, now: Now) -> u64 {
        let by_wall_clock = now.wall_ms.saturating_sub(self.apply_queue.reported_time_ms());
        by_wall_clock.max(now.monotonic_ms.saturating_sub(self.present.applied_at_ms))
    }

    /// The earliest time that counts as the present for a request that comes now.
    fn needed_ms(&mut self, now: Now) -> u64 {
        self.raft.log_time_ms().max(now.wall_ms).saturating_sub(RECENT_MS)
    }
}
