//! Decides when a leader hands its backend over by itself. Linear memory never shrinks, and a restart continues the very
//! instance, so nothing else sheds a leak.
//!
//! Once the instance nears its budget, a trial shows how much memory its state really needs. If that is much less and
//! nothing is lost, the hand-over follows. Otherwise the next trial waits until half of the remaining room is used.
//! A full instance cannot grow, so an attempt that has failed is also repeated after a pause.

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

/// The pause after a failed attempt doubles between these.
const MIN_PAUSE_MS: u64 = 5_000;
const MAX_PAUSE_MS: u64 = 600_000;

/// A full node asks for a trial again and again. After each that frees nothing, more requests are ignored, up to this
/// many in a row, since the trial's own memory would keep the node full.
const MAX_IGNORED_REQUESTS: u32 = 7;

/// `T` stands for the trial that is running.
pub(crate) struct LeakWatch<T> {
    phase: Phase<T>,
    /// The memory of the instance after the last attempt.
    attempted_bytes: u64,
    /// The memory of a fresh instance in the last trial.
    fresh_bytes: u64,
    /// The end and the length of the pause after a failed attempt.
    pause_ms: Option<(u64, u64)>,
    /// Why the last trial has ruled a hand-over out.
    obstacle: Option<String>,
    /// How many requests of a full node are ignored before the next trial, and how many have been.
    requests_to_ignore: u32,
    ignored_requests: u32,
}

enum Phase<T> {
    Watching,
    Trying(T),
    /// The hand-over is at this entry.
    Proposed(Index),
}

impl<T> Default for LeakWatch<T> {
    fn default() -> Self {
        Self {
            phase: Phase::Watching,
            attempted_bytes: 0,
            fresh_bytes: 0,
            pause_ms: None,
            obstacle: None,
            requests_to_ignore: 0,
            ignored_requests: 0,
        }
    }
}

impl<T> LeakWatch<T> {
    pub(crate) fn is_watching(&self) -> bool {
        matches!(self.phase, Phase::Watching)
    }

    /// Whether it is time for a trial.
    pub(crate) fn is_due(&mut self, memory: ComponentMemory, now_ms: u64) -> bool {
        let ComponentMemory { used_bytes, budget_bytes } = memory;
        if used_bytes < self.attempted_bytes && used_bytes > 0 && self.is_watching() {
            // Another instance has taken over.
            *self = Self::default();
        }

        let room_bytes = budget_bytes.saturating_sub(self.attempted_bytes);
        let growth_bytes = (room_bytes / 2).max(percent_of(budget_bytes, MIN_GROWTH_PERCENT));
        let has_grown = used_bytes >= self.attempted_bytes + growth_bytes;
        let is_retry_due = self.pause_ms.is_some_and(|(until_ms, _)| now_ms >= until_ms);
        self.is_watching() && used_bytes >= percent_of(budget_bytes, TRIAL_PERCENT) && (has_grown || is_retry_due)
    }

    /// Counts a request of a node that is full. Returns whether it is time for a trial.
    pub(crate) fn is_due_on_full_node(&mut self) -> bool {
        if self.ignored_requests < self.requests_to_ignore {
            self.ignored_requests += 1;
            return false;
        }
        self.ignored_requests = 0;
        true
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
        let is_promising = self.pause_ms.is_none() && is_worthwhile(self.fresh_bytes, memory.used_bytes);
        matches!(self.phase, Phase::Trying(_)) && is_nearly_full && is_promising
    }

    /// Ends a trial, whose result is the memory of a fresh instance. Returns whether to propose the hand-over.
    pub(crate) fn tried(&mut self, result: Result<u64, String>, used_bytes: u64, now_ms: u64) -> bool {
        self.phase = Phase::Watching;
        self.attempted_bytes = used_bytes;
        self.obstacle = result.as_ref().err().cloned();

        let is_fruitful = result.as_ref().is_ok_and(|fresh_bytes| is_worthwhile(*fresh_bytes, used_bytes));
        self.requests_to_ignore =
            if is_fruitful { 0 } else { (2 * self.requests_to_ignore + 1).min(MAX_IGNORED_REQUESTS) };

        let Ok(fresh_bytes) = result else {
            self.pause(now_ms);
            return false;
        };
        self.fresh_bytes = fresh_bytes;
        if is_fruitful {
            // In case the hand-over fails. A new instance ends the pause.
            self.pause(now_ms);
        } else {
            self.pause_ms = None;
        }
        is_fruitful
    }

    fn pause(&mut self, now_ms: u64) {
        let length_ms = self.pause_ms.map_or(MIN_PAUSE_MS, |(_, length_ms)| (2 * length_ms).min(MAX_PAUSE_MS));
        self.pause_ms = Some((now_ms + length_ms, length_ms));
    }

    pub(crate) fn proposed(&mut self, at: Index) {
        self.phase = Phase::Proposed(at);
    }

    /// Follows the machine, which has applied this entry.
    pub(crate) fn applied(&mut self, index: Index) {
        if matches!(self.phase, Phase::Proposed(at) if at <= index) {
            self.phase = Phase::Watching;
        }
    }

    pub(crate) fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }
}

fn is_worthwhile(fresh_bytes: u64, used_bytes: u64) -> bool {
    fresh_bytes <= percent_of(used_bytes, SHRUNK_PERCENT)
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
            if watch.is_due(memory(used_bytes), 0) {
                watch.begin(());
                trials.push((used_bytes, watch.holds_writes(memory(used_bytes.max(850)))));
                assert!(!watch.tried(Ok(used_bytes - 10), used_bytes, 0));
            }
        }
        assert_eq!(trials, [(750, true), (875, false), (937, false), (968, false), (988, false)]);
    }

    #[test]
    fn a_leak_is_shed_each_time_and_a_failed_hand_over_is_not_repeated_at_once() {
        let mut watch = LeakWatch::default();
        for (after_bytes, next_bytes) in [(100, 750), (100, 750), (800, 900)] {
            assert!(watch.is_due(memory(800), 0));
            watch.begin(());
            assert!(!watch.holds_writes(memory(800)) && watch.holds_writes(memory(850)));
            assert!(watch.tried(Ok(100), 800, 0));

            watch.proposed(Index(9));
            watch.applied(Index(8));
            assert!(!watch.is_due(memory(990), 0) && !watch.holds_writes(memory(990)));
            watch.applied(Index(9));
            assert!(!watch.is_due(memory(after_bytes), 0));
            assert_eq!([next_bytes - 1, next_bytes].map(|bytes| watch.is_due(memory(bytes), 0)), [false, true]);
        }
    }

    #[test]
    fn a_loss_is_reported_until_the_instance_is_replaced() {
        let mut watch = LeakWatch::<()>::default();
        assert!(!watch.tried(Err("a loss".to_owned()), 800, 0));
        // An unloaded machine has no memory.
        for (used_bytes, obstacle) in [(810, Some("a loss")), (0, Some("a loss")), (100, None)] {
            assert!(!watch.is_due(memory(used_bytes), 0));
            assert_eq!(watch.obstacle(), obstacle);
        }
    }

    #[test]
    fn a_full_instance_is_tried_again_after_growing_pauses() {
        let mut watch = LeakWatch::<()>::default();
        let is_tried = |now_ms: &u64| {
            let is_due = watch.is_due(memory(1_000), *now_ms);
            is_due && !watch.tried(Err("the disk is full".to_owned()), 1_000, *now_ms)
        };
        assert_eq!(Vec::from_iter((0..60_000).step_by(1_000).filter(is_tried)), [0, 5_000, 15_000, 35_000]);
    }

    #[test]
    fn a_full_node_gets_ever_fewer_trials_while_they_free_nothing() {
        let mut watch = LeakWatch::<()>::default();
        let is_tried = |_: &u32| watch.is_due_on_full_node() && !watch.tried(Ok(500), 500, 0);
        assert_eq!(Vec::from_iter((0..25).filter(is_tried)), [0, 2, 6, 14, 22]);
    }

    #[test]
    fn writes_wait_for_a_later_trial_once_the_last_one_promises_enough() {
        let mut watch = LeakWatch::default();
        assert!(!watch.tried(Ok(690), 750, 0));
        watch.begin(());
        assert_eq!([900, 920].map(|used_bytes| watch.holds_writes(memory(used_bytes))), [false, true]);
    }
}
