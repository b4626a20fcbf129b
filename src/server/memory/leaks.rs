//! Decides when a leader hands its backend over by itself. Linear memory never shrinks, and a restart continues the very
//! instance, so nothing else sheds a leak.
//!
//! Once the instance nears its budget, a trial shows how much memory its state really needs. If that is much less and
//! nothing is lost, the hand-over follows. Otherwise the next trial waits until half of the remaining room is used.

use crate::protocol::ComponentMemory;
use crate::types::Index;

/// The share of the budget at which the first trial begins.
const TRIAL_PERCENT: u64 = 75;

/// From this share on, writes wait for a trial that will probably make room for them.
const HOLD_PERCENT: u64 = 85;

/// A hand-over is worth its pause if it leaves at most this much of the memory.
const SHRUNK_PERCENT: u64 = 75;

/// Between two trials, the instance grows by at least this share of the budget.
const MIN_GROWTH_PERCENT: u64 = 2;

/// `T` stands for the trial that is running.
pub(crate) struct LeakWatch<T> {
    phase: Phase<T>,
    /// The memory of the instance after the last attempt.
    attempted_bytes: u64,
    /// Whether the last attempt has freed nothing, which suggests that the state itself is that large.
    was_in_vain: bool,
    /// Why the last trial has ruled a hand-over out.
    obstacle: Option<String>,
}

enum Phase<T> {
    Watching,
    Trying(T),
    /// The hand-over is at this entry.
    Proposed(Index),
}

impl<T> Default for LeakWatch<T> {
    fn default() -> Self {
        Self { phase: Phase::Watching, attempted_bytes: 0, was_in_vain: false, obstacle: None }
    }
}

impl<T> LeakWatch<T> {
    pub(crate) fn is_watching(&self) -> bool {
        matches!(self.phase, Phase::Watching)
    }

    /// Whether the instance has grown enough for a trial.
    pub(crate) fn is_due(&mut self, memory: ComponentMemory) -> bool {
        let ComponentMemory { used_bytes, budget_bytes } = memory;
        if used_bytes < self.attempted_bytes && used_bytes > 0 && self.is_watching() {
            // An upgrade or an operator has replaced the instance.
            *self = Self::default();
        }

        let room_bytes = budget_bytes.saturating_sub(self.attempted_bytes);
        let growth_bytes = (room_bytes / 2).max(percent_of(budget_bytes, MIN_GROWTH_PERCENT));
        let next_bytes = percent_of(budget_bytes, TRIAL_PERCENT).max(self.attempted_bytes + growth_bytes);
        self.is_watching() && used_bytes >= next_bytes
    }

    pub(crate) fn begin(&mut self, trial: T) {
        self.phase = Phase::Trying(trial);
    }

    pub(crate) fn trial(&mut self) -> Option<&mut T> {
        if let Phase::Trying(trial) = &mut self.phase { Some(trial) } else { None }
    }

    /// Whether writes should wait, because they might exhaust the budget before the trial ends.
    pub(crate) fn holds_writes(&self, memory: ComponentMemory) -> bool {
        let is_nearly_full = memory.used_bytes >= percent_of(memory.budget_bytes, HOLD_PERCENT);
        matches!(self.phase, Phase::Trying(_)) && is_nearly_full && !self.was_in_vain
    }

    /// Ends a trial, whose result is the memory of a fresh instance. Returns whether to propose the hand-over.
    pub(crate) fn tried(&mut self, result: Result<u64, String>, used_bytes: u64) -> bool {
        let is_worthwhile =
            result.as_ref().is_ok_and(|fresh_bytes| *fresh_bytes <= percent_of(used_bytes, SHRUNK_PERCENT));
        *self = if is_worthwhile {
            Self::default()
        } else {
            Self { phase: Phase::Watching, attempted_bytes: used_bytes, was_in_vain: true, obstacle: result.err() }
        };
        is_worthwhile
    }

    pub(crate) fn proposed(&mut self, at: Index) {
        self.phase = Phase::Proposed(at);
    }

    /// Follows the machine. If the hand-over has failed, the instance is as large as before, and must grow for another.
    pub(crate) fn applied(&mut self, index: Index, used_bytes: u64) {
        if matches!(self.phase, Phase::Proposed(at) if at <= index) {
            self.phase = Phase::Watching;
            self.attempted_bytes = used_bytes;
        }
    }

    pub(crate) fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }
}

fn percent_of(size_bytes: u64, percent: u64) -> u64 {
    size_bytes.saturating_mul(percent) / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    fn memory(used_bytes: u64) -> ComponentMemory {
        ComponentMemory { used_bytes, budget_bytes: 1_000 }
    }

    #[test]
    fn a_state_that_really_grows_is_tried_a_few_times_and_holds_writes_at_most_once() {
        let mut watch = LeakWatch::default();
        let mut trials = Vec::new();
        for used_bytes in 1..=1_000 {
            if watch.is_due(memory(used_bytes)) {
                watch.begin(());
                trials.push((used_bytes, watch.holds_writes(memory(900))));
                assert!(!watch.tried(Ok(used_bytes - 100), used_bytes));
            }
        }
        assert_eq!(trials, [(750, true), (875, false), (937, false), (968, false), (988, false)]);
    }

    #[test]
    fn a_leak_is_shed_each_time_and_a_failed_hand_over_is_not_repeated_at_once() {
        let mut watch = LeakWatch::default();
        for (after_bytes, next_bytes) in [(100, 750), (100, 750), (800, 900)] {
            assert!(watch.is_due(memory(800)));
            watch.begin(());
            assert!(!watch.holds_writes(memory(800)) && watch.holds_writes(memory(850)));
            assert!(watch.tried(Ok(100), 800));

            watch.proposed(Index(9));
            watch.applied(Index(8), 800);
            assert!(!watch.is_due(memory(990)) && !watch.holds_writes(memory(990)));
            watch.applied(Index(9), after_bytes);
            assert_eq!([next_bytes - 1, next_bytes].map(|bytes| watch.is_due(memory(bytes))), [false, true]);
        }
    }

    #[test]
    fn a_loss_is_reported_until_the_instance_is_replaced() {
        let mut watch = LeakWatch::<()>::default();
        assert!(!watch.tried(Err("a loss".to_owned()), 800));
        // An unloaded machine has no memory.
        for (used_bytes, obstacle) in [(810, Some("a loss")), (0, Some("a loss")), (100, None)] {
            assert!(!watch.is_due(memory(used_bytes)));
            assert_eq!(watch.obstacle(), obstacle);
        }
    }
}
