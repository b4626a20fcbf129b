//! A peer's activity since its node started, for metrics.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::types::Index;
use crate::wasm::Meter;

/// Maximum number of in-flight batches whose commit latency is measured. Further batches are not measured.
const MAX_PROPOSED: usize = 256;

/// Refusals belong to one overload until they pause for this long.
const OVERLOAD_PAUSE_MS: u64 = 10_000;

/// A shorter overload gets no warning, since retries hide it. A new cluster refuses some requests too.
const MIN_OVERLOAD_MS: u64 = 5_000;

pub(in crate::server::node) struct PeerUsage {
    /// Writes that clients have sent to this peer while it led.
    pub(in crate::server::node) writes: u64,
    pub(in crate::server::node) queries: u64,
    /// Commands and queries on which the component faulted.
    pub(in crate::server::node) faults: u64,
    /// Requests that were refused because the peer could not serve them in time.
    pub(in crate::server::node) shed: u64,
    /// The times of the first and the last refusal of the latest overload.
    overload_ms: Option<Range<u64>>,
    /// The part of the meter's apply time that the replica knows.
    reported_apply_time: Duration,
    /// Records the component's resource usage.
    pub(in crate::server::node) meter: Arc<Meter>,
    /// The last index of each uncommitted batch that this leader has proposed, with the proposal time in microseconds.
    proposed: VecDeque<(Index, u64)>,
}

impl PeerUsage {
    pub(in crate::server::node) fn new(meter: Arc<Meter>) -> Self {
        Self {
            writes: 0,
            queries: 0,
            faults: 0,
            shed: 0,
            overload_ms: None,
            reported_apply_time: Duration::ZERO,
            meter,
            proposed: VecDeque::new(),
        }
    }

    /// Returns how long the machine has applied entries since the last call.
    pub(in crate::server::node) fn take_apply_time(&mut self) -> Duration {
        let total = self.meter.apply_time();
        total - std::mem::replace(&mut self.reported_apply_time, total)
    }

    pub(in crate::server::node) fn request_shed(&mut self, now_ms: u64) {
        self.shed += 1;
        self.overload_ms = Some(self.current_overload(now_ms).map_or(now_ms, |overload| overload.start)..now_ms);
    }

    /// Whether requests keep being refused.
    pub(in crate::server::node) fn is_overloaded(&self, now_ms: u64) -> bool {
        self.current_overload(now_ms).is_some_and(|overload| overload.end - overload.start >= MIN_OVERLOAD_MS)
    }

    fn current_overload(&self, now_ms: u64) -> Option<&Range<u64>> {
        self.overload_ms.as_ref().filter(|overload| now_ms < overload.end + OVERLOAD_PAUSE_MS)
    }

    /// Records that this leader has proposed the entries up to `last`.
    pub(in crate::server::node) fn proposed(&mut self, last: Index, now_us: u64) {
        if self.proposed.len() < MAX_PROPOSED {
            self.proposed.push_back((last, now_us));
        }
    }

    /// Removes the oldest batch that `commit` covers, and returns its commit latency in microseconds. Call this until
    /// it returns `None`.
    pub(in crate::server::node) fn committed(&mut self, commit: Index, now_us: u64) -> Option<u64> {
        let (_, since_us) = self.proposed.pop_front_if(|(last, _)| *last <= commit)?;
        Some(now_us.saturating_sub(since_us))
    }

    /// Forgets the proposals of a peer that no longer leads, since another leader decides their outcome.
    pub(in crate::server::node) fn stepped_down(&mut self) {
        self.proposed.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_refusals_that_continue_are_an_overload() {
        let mut usage = PeerUsage::new(Arc::default());
        usage.request_shed(0);
        usage.request_shed(OVERLOAD_PAUSE_MS);
        let later_ms = OVERLOAD_PAUSE_MS + MIN_OVERLOAD_MS;
        assert!(!usage.is_overloaded(later_ms));
        usage.request_shed(later_ms);
        assert!(usage.is_overloaded(later_ms) && !usage.is_overloaded(later_ms + OVERLOAD_PAUSE_MS));
    }

    #[test]
    fn each_batch_is_timed_from_its_proposal_to_its_commit() {
        let mut usage = PeerUsage::new(Arc::default());
        usage.proposed(Index(3), 100);
        usage.proposed(Index(9), 150);
        usage.proposed(Index(10), 300);
        assert_eq!(usage.committed(Index(2), 200), None);
        assert_eq!(std::iter::from_fn(|| usage.committed(Index(9), 400)).collect::<Vec<_>>(), [300, 250]);
        usage.stepped_down();
        assert_eq!(usage.committed(Index(10), 500), None, "another leader may have committed another entry there");
        (0..2 * MAX_PROPOSED as u64).for_each(|number| usage.proposed(Index(11 + number), 0));
        assert_eq!(std::iter::from_fn(|| usage.committed(Index(u64::MAX), 1)).count(), MAX_PROPOSED);
    }
}
