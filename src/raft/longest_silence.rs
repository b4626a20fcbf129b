//! Measures the gaps between a leader's messages, from which `leader_timeout` derives a follower's timeout.

use crate::raft::ConfigValues;

/// The longest silence decays by one tick after this many election timeouts without an equally long one.
const DECAY_TIMEOUTS: u32 = 50;

/// The longest recent gap between two messages from a live leader.
#[derive(Clone, Debug)]
pub(super) struct LongestSilence {
    pub(super) longest_ticks: u32,
    /// Ticks since a gap of that length was last observed.
    ticks_since_longest: u32,
}

impl LongestSilence {
    /// Before anything is measured, followers wait for the whole election timeout.
    pub(super) fn new(config: &ConfigValues) -> Self {
        Self { longest_ticks: config.election_ticks.div_ceil(2), ticks_since_longest: 0 }
    }

    /// Records a gap of `silent_ticks` between two messages from the leader, capped at the election timeout.
    pub(super) fn observe(&mut self, silent_ticks: u32, election_ticks: u32) {
        let silent_ticks = silent_ticks.min(election_ticks);
        if silent_ticks >= self.longest_ticks {
            self.longest_ticks = silent_ticks;
            self.ticks_since_longest = 0;
        }
    }

    /// Counts a tick of a follower.
    pub(super) fn tick(&mut self, election_ticks: u32) {
        self.ticks_since_longest += 1;
        if self.ticks_since_longest >= election_ticks.saturating_mul(DECAY_TIMEOUTS) {
            self.longest_ticks = self.longest_ticks.saturating_sub(1);
            self.ticks_since_longest = 0;
        }
    }
}
