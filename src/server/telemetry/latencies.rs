//! A node's latencies and failed requests, across all its clusters.
//!
//! The layers up to `replica` do not read clocks, so the event loop measures for them. It reads the time once at the
//! start of each round, so a latency runs from the round in which a request arrived to the round in which it was
//! answered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::protocol::RequestError;
use crate::util::histogram::{Histogram, HistogramCounts};

/// The histograms, shared between the threads that record and read them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Latencies(Arc<Shared>);

struct Shared {
    /// Time to write and sync a commit batch, recorded by the store.
    syncs: Arc<Histogram>,
    /// Time to apply a batch of entries, recorded by the workers.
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

/// The kinds of request that are counted separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    Write,
    Query,
}

/// A snapshot of all counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LatencyCounts {
    pub(crate) syncs: HistogramCounts,
    pub(crate) commits: HistogramCounts,
    pub(crate) applies: HistogramCounts,
    pub(crate) writes: HistogramCounts,
    pub(crate) queries: HistogramCounts,
    pub(crate) failed_writes: u64,
    pub(crate) failed_queries: u64,
}

impl Latencies {
    pub(crate) fn new(syncs: Arc<Histogram>, applies: Arc<Histogram>) -> Self {
        let (commits, writes, queries) = (Histogram::default(), Requests::default(), Requests::default());
        Self(Arc::new(Shared { syncs, applies, commits, writes, queries }))
    }

    /// Records the time from a leader's proposal of entries to their commit.
    pub(crate) fn committed(&self, latency_us: u64) {
        self.0.commits.observe(Duration::from_micros(latency_us));
    }

    /// Records a request's latency or failure. A request that is redirected to the leader is counted there instead.
    pub(crate) fn ended<T>(&self, kind: Counted, latency_us: u64, result: Result<T, &RequestError>) {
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

    pub(crate) fn counts(&self) -> LatencyCounts {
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

/// Maximum number of timed requests per session stream. A replica allows fewer open requests than this.
const MAX_OPEN_REQUESTS: usize = 1 << 16;

/// The arrival times of a session stream's open requests, oldest first.
#[derive(Default)]
pub(crate) struct OpenRequests(VecDeque<OpenRequest>);

struct OpenRequest {
    kind: Counted,
    /// The client's number for the request. Writes and queries are numbered separately.
    number: u64,
    since_us: u64,
}

impl OpenRequests {
    pub(crate) fn begin(&mut self, kind: Counted, number: u64, now_us: u64) {
        if self.0.len() < MAX_OPEN_REQUESTS {
            self.0.push_back(OpenRequest { kind, number, since_us: now_us });
        }
    }

    /// Removes an answered request, and returns its arrival time.
    pub(crate) fn end(&mut self, kind: Counted, number: u64) -> Option<u64> {
        // Replies come almost in request order, so this scan is short.
        let at = self.0.iter().position(|open| open.kind == kind && open.number == number)?;
        self.0.remove(at).map(|open| open.since_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirected_request_counts_as_neither_answered_nor_failed() {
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
