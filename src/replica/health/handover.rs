//! Times the transfers that a leader begins by itself. Each one holds up writes, even if it fails.

use std::collections::BTreeMap;

use crate::types::Incarnation;

/// For how many election timeouts another peer must be better off. Nodes that share a fault do not notice it together.
const GRACE_TIMEOUTS: u64 = 4;

/// A peer that has failed to take over is avoided for this many election timeouts, and twice as long after each further
/// failure.
const MIN_BACKOFF_TIMEOUTS: u64 = 4;
const MAX_BACKOFF_TIMEOUTS: u64 = 128;

/// The handovers of one term. All times are in ticks.
pub(super) struct Handover {
    election_ticks: u64,
    now: u64,
    /// Since when another peer has been better off.
    wanted_since: Option<u64>,
    /// At most one for each voter of this term.
    failures: BTreeMap<Incarnation, Backoff>,
}

struct Backoff {
    timeouts: u64,
    until: u64,
}

impl Handover {
    pub(super) fn new(election_ticks: u32) -> Self {
        Self { election_ticks: election_ticks.into(), now: 0, wanted_since: None, failures: BTreeMap::new() }
    }

    /// Records that this peer does not lead.
    pub(super) fn reset(&mut self) {
        self.wanted_since = None;
        self.failures.clear();
    }

    /// Returns whether a handover has been wanted for the grace period.
    pub(super) fn tick(&mut self, is_wanted: bool) -> bool {
        self.now += 1;
        if !is_wanted {
            self.wanted_since = None;
            return false;
        }
        self.now - *self.wanted_since.get_or_insert(self.now) >= GRACE_TIMEOUTS * self.election_ticks
    }

    pub(super) fn failed(&mut self, successor: Incarnation) {
        let doubled = |last: &Backoff| MAX_BACKOFF_TIMEOUTS.min(2 * last.timeouts);
        let timeouts = self.failures.get(&successor).map_or(MIN_BACKOFF_TIMEOUTS, doubled);
        self.failures.insert(successor, Backoff { timeouts, until: self.now + timeouts * self.election_ticks });
    }

    pub(super) fn avoids(&self, successor: Incarnation) -> bool {
        self.failures.get(&successor).is_some_and(|backoff| self.now < backoff.until)
    }

    /// Whether any peer is avoided.
    pub(super) fn is_backing_off(&self) -> bool {
        self.failures.values().any(|backoff| self.now < backoff.until)
    }
}
