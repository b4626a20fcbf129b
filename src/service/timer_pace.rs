//! Chooses how many timers an entry runs.
//!
//! The choice reads counts of fuel, which differ between engines. So it is not part of the state: each replica makes its
//! own, and the leader's goes into the entry.

use crate::service::limits::{MAX_TIMER_ENTRY_FUEL, MAX_TIMERS_PER_ENTRY};

/// How many timers an entry runs while nothing is known about their cost.
const FIRST_COUNT: u64 = 16;

/// Each timer makes up one part in this many of the mean.
const MEAN_WEIGHT: u64 = 32;

/// What a replica has learned from recent timers.
#[derive(Debug)]
pub(super) struct TimerPace {
    mean_fuel: u64,
    /// How many timers precede one that has faulted. That one runs alone, so that a verdict on its entry can blame it.
    before_suspect: Option<u32>,
}

impl Default for TimerPace {
    fn default() -> Self {
        Self { mean_fuel: MAX_TIMER_ENTRY_FUEL / FIRST_COUNT, before_suspect: None }
    }
}

impl TimerPace {
    pub(super) fn count(&self) -> u32 {
        let affordable = (MAX_TIMER_ENTRY_FUEL / self.mean_fuel.max(1)).min(MAX_TIMERS_PER_ENTRY.into());
        self.before_suspect.unwrap_or(affordable as u32).max(1)
    }

    /// Records the fuel of one timer.
    pub(super) fn learn(&mut self, fuel: u64) {
        self.mean_fuel = self.mean_fuel - self.mean_fuel / MEAN_WEIGHT + fuel / MEAN_WEIGHT;
    }

    /// Records that an entry has run this many timers.
    pub(super) fn entry_passed(&mut self, ran: u32) {
        self.before_suspect = self.before_suspect.and_then(|before| before.checked_sub(ran));
    }

    /// Records that an entry has faulted after this many timers, which are rolled back.
    pub(super) fn entry_faulted(&mut self, ran: u32) {
        self.before_suspect = Some(ran);
    }
}
