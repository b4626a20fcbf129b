//! The latencies of what a node does, over all its clusters, and how many requests have failed.
//!
//! The layers up to `replica` measure no time, so the event loop does it for them. It takes the time at the beginning of
//! each round: a latency is that from the round in which a request has come to the one in which it is answered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::protocol::RequestError;
use crate::util::histogram::{Histogram, HistogramCounts};

/// Shared by the threads that count, and by those who ask. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct Latencies(Arc<Shared>);

struct Shared {
    /// The store counts here how long it takes to write and sync a commit batch.
    syncs: Arc<Histogram>,
    /// The wasm workers count here how long it takes to apply a batch of entries.
    applies: Arc<Histogram>,
    commits: Histogram,
    writes: Requests,
    queries: Requests,
}

/// The requests of one kind.
#[derive(Default)]
struct Requests {
    answered: Histogram,
    failed: AtomicU64,
}

/// The kinds of requests that are counted apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Counted {
    Write,
    Query,
}

/// All counts at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct LatencyCounts {
    pub(in crate::node) syncs: HistogramCounts,
    pub(in crate::node) commits: HistogramCounts,
    pub(in crate::node) applies: HistogramCounts,
    pub(in crate::node) writes: HistogramCounts,
    pub(in crate::node) queries: HistogramCounts,
    pub(in crate::node) failed_writes: u64,
    pub(in crate::node) failed_queries: u64,
}

impl Latencies {
    pub(in crate::node) fn new(syncs: Arc<Histogram>, applies: Arc<Histogram>) -> Self {
        let (commits, writes, queries) = (Histogram::default(), Requests::default(), Requests::default());
        Self(Arc::new(Shared { syncs, applies, commits, writes, queries }))
    }

    /// A leader has proposed entries, and they were committed so many microseconds later.
    pub(in crate::node) fn committed(&self, latency_us: u64) {
        self.0.commits.observe(Duration::from_micros(latency_us));
    }

    /// A request was answered after so many microseconds, or has failed. One that the client has to send to the leader
    /// instead is counted there.
    pub(in crate::node) fn ended<T>(&self, kind: Counted, latency_us: u64, result: Result<T, &RequestError>) {
        let requests = match kind {
            Counted::Write => &self.0.writes,
            Counted::Query => &self.0.queries,
        };
        match result {
            Ok(_) => requests.answered.observe(Duration::from_micros(latency_us)),
            Err(RequestError::NotLeader { .. }) => {}
            Err(_) => {
                requests.failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    pub(in crate::node) fn counts(&self) -> LatencyCounts {
        let Shared { syncs, applies, commits, writes, queries } = &*self.0;
        LatencyCounts {
            syncs: syncs.counts(),
            commits: commits.counts(),
            applies: applies.counts(),
            writes: writes.answered.counts(),
            queries: queries.answered.counts(),
            failed_writes: writes.failed.load(Ordering::Relaxed),
            failed_queries: queries.failed.load(Ordering::Relaxed),
        }
    }
}

/// Requests of one session stream whose time is remembered. A replica lets fewer wait.
const MAX_OPEN_REQUESTS: usize = 1 << 16;

/// When the unanswered requests of a session stream have come, oldest first.
#[derive(Default)]
pub(in crate::node) struct OpenRequests(VecDeque<OpenRequest>);

struct OpenRequest {
    kind: Counted,
    /// The client's number for the request. Writes and queries are numbered apart.
    number: u64,
    since_us: u64,
}

impl OpenRequests {
    pub(in crate::node) fn begin(&mut self, kind: Counted, number: u64, now_us: u64) {
        if self.0.len() < MAX_OPEN_REQUESTS {
            self.0.push_back(OpenRequest { kind, number, since_us: now_us });
        }
    }

    /// A request is answered. Returns when it came.
    pub(in crate::node) fn end(&mut self, kind: Counted, number: u64) -> Option<u64> {
        // Answers come nearly in the order of the requests, so this looks at few.
        let at = self.0.iter().position(|open| open.kind == kind && open.number == number)?;
        self.0.remove(at).map(|open| open.since_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_belongs_to_the_leader_is_neither_answered_nor_failed() {
        let latencies = Latencies::new(Arc::default(), Arc::default());
        latencies.ended(Counted::Write, 10, Ok(()));
        for error in [RequestError::NotLeader { leader: None }, RequestError::NoLeader] {
            latencies.ended::<()>(Counted::Write, 10, Err(&error));
        }
        let LatencyCounts { writes, queries, failed_writes, failed_queries, .. } = latencies.counts();
        assert_eq!((writes.count(), queries.count(), failed_writes, failed_queries), (1, 0, 1, 0));
    }

    #[test]
    fn requests_of_a_session_are_found_in_any_order() {
        let mut open = OpenRequests::default();
        for (number, now_us) in [(1, 10), (2, 20), (3, 30)] {
            open.begin(Counted::Write, number, now_us);
            open.begin(Counted::Query, number, now_us + 5);
        }
        assert_eq!((open.end(Counted::Query, 2), open.end(Counted::Write, 1)), (Some(25), Some(10)));
        assert_eq!((open.end(Counted::Write, 1), open.end(Counted::Write, 3)), (None, Some(30)));
    }
}
