//! Decides when a peer tries a hand-over that nobody has asked for. Restarts keep whatever a backend fails to save, so
//! nothing else would reveal that before an upgrade.
//!
//! A build is tried after its first call, soon after each new kind of call, and otherwise after pauses that grow. A
//! state that has not changed is not tried again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::order::TrialResult;
use crate::types::Incarnation;

/// The pause before the next trial grows by this factor, between these bounds.
const PAUSE_FACTOR: u64 = 4;
const MIN_PAUSE_MS: u64 = 1_000;
const MAX_PAUSE_MS: u64 = 6 * 3_600_000;

/// The trials of a node take one in this many parts of a CPU. They can save up for this long.
const CPU_PARTS: u64 = 100;
const MAX_SAVED_MS: u64 = 100_000;

/// The trials of one peer.
#[derive(Default)]
pub(crate) struct TrialSchedule {
    due_ms: Option<u64>,
    /// Zero until the build has served a call.
    pause_ms: u64,
    first: FirstTrial,
    /// Why a hand-over would fail or lose data, according to the latest trial.
    risk: Option<String>,
}

/// Only the log can rebuild a state that its build cannot write and read. So no snapshot replaces it until a trial has.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum FirstTrial {
    #[default]
    NotDue,
    Awaited,
    Over,
}

/// A query whose answer a hand-over would change. The node saves it, so that no trial after a restart lacks it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Witness {
    pub(crate) client: Option<String>,
    pub(crate) query: Bytes,
}

/// How a trial has ended.
pub(crate) enum Verdict {
    /// The backend has written and read its state, with this loss.
    Restored {
        loss: Option<String>,
    },
    Failed(String),
    NotRun,
}

impl TrialSchedule {
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.due_ms
    }

    pub(crate) fn keeps_log(&self) -> bool {
        self.first == FirstTrial::Awaited
    }

    /// Whether the next trial is that for which the log is kept, and has not failed before.
    pub(crate) fn is_urgent(&self) -> bool {
        self.keeps_log() && self.risk.is_none()
    }

    pub(crate) fn risk(&self) -> Option<&str> {
        self.risk.as_deref()
    }

    /// The log is gone, or must go.
    pub(crate) fn release_log(&mut self) {
        self.first = FirstTrial::Over;
    }

    pub(crate) fn upgraded(&mut self, now_ms: u64) {
        *self = Self::default();
        self.served_new_call(now_ms);
    }

    pub(crate) fn served_new_call(&mut self, now_ms: u64) {
        self.pause_ms = MIN_PAUSE_MS;
        let mut due_ms = now_ms + MIN_PAUSE_MS;
        if self.first == FirstTrial::NotDue {
            self.first = FirstTrial::Awaited;
            due_ms = now_ms;
        }
        self.due_ms = Some(self.due_ms.map_or(due_ms, |earlier_ms| earlier_ms.min(due_ms)));
    }

    /// A snapshot from the leader has brought another build.
    pub(crate) fn restored_other_build(&mut self, now_ms: u64) {
        self.upgraded(now_ms);
        self.release_log();
    }

    /// The state has changed. Returns whether a trial is scheduled.
    pub(crate) fn changed(&mut self, now_ms: u64) -> bool {
        if self.pause_ms > 0 {
            self.due_ms.get_or_insert(now_ms + self.pause_ms);
        }
        self.due_ms.is_some()
    }

    pub(crate) fn begin(&mut self) {
        self.due_ms = None;
        self.pause_ms = (self.pause_ms * PAUSE_FACTOR).min(MAX_PAUSE_MS);
    }

    pub(crate) fn tried(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Restored { loss } => {
                self.risk = loss;
                self.release_log();
            }
            Verdict::Failed(reason) => self.risk = Some(reason),
            // A node that lacks room must not also replay a long log after each crash.
            Verdict::NotRun if self.risk.is_none() => self.release_log(),
            Verdict::NotRun => {}
        }
    }
}

/// The trials of a node, of which one runs at a time.
pub(crate) struct UnaskedTrials {
    /// The peers for which one is scheduled.
    pub(crate) waiting: BTreeSet<Incarnation>,
    pub(crate) running: Option<(Incarnation, TrialResult)>,
    /// An abandoned trial holds it until it has noticed.
    pub(crate) slot: Arc<Semaphore>,
    pub(crate) share: CpuShare,
    /// The CPU time that the share has yet to count.
    pub(crate) spent_us: Arc<AtomicU64>,
}

impl UnaskedTrials {
    pub(crate) fn new() -> Self {
        let slot = Arc::new(Semaphore::new(1));
        Self { waiting: BTreeSet::new(), running: None, slot, share: CpuShare::default(), spent_us: Arc::default() }
    }
}

/// Limits the CPU time of the trials of all peers of a node.
#[derive(Default)]
pub(crate) struct CpuShare {
    /// When the time so far will have been paid for, plus what may be saved.
    paid_ms: u64,
}

impl CpuShare {
    pub(crate) fn allows_trial(&self, now_ms: u64) -> bool {
        self.paid_ms <= now_ms + MAX_SAVED_MS
    }

    pub(crate) fn spend(&mut self, cpu_us: u64, now_ms: u64) {
        self.paid_ms = self.paid_ms.max(now_ms) + (cpu_us * CPU_PARTS).div_ceil(1000);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSED: Verdict = Verdict::Restored { loss: None };

    #[test]
    fn a_busy_backend_is_tried_at_once_and_then_rarely_and_an_idle_one_never() {
        let mut schedule = TrialSchedule::default();
        assert!(!schedule.changed(0) && !schedule.keeps_log());

        schedule.served_new_call(0);
        let mut trials_s = Vec::new();
        for now_ms in (0..50_000_000).step_by(1_000) {
            if schedule.due_ms().is_some_and(|due_ms| due_ms <= now_ms) {
                schedule.begin();
                schedule.tried(PASSED);
                assert_eq!(schedule.due_ms(), None);
                trials_s.push(now_ms / 1_000);
            }
            schedule.changed(now_ms);
        }
        assert_eq!(trials_s, [0, 4, 20, 84, 340, 1364, 5460, 21_844, 43_444]);

        schedule.served_new_call(50_000_000);
        assert_eq!(schedule.due_ms(), Some(50_001_000));
    }

    #[test]
    fn the_log_is_kept_until_the_build_has_once_read_its_state() {
        let mut schedule = TrialSchedule::default();
        schedule.served_new_call(0);
        let failed = || Verdict::Failed("no".to_owned());
        let lossy = Verdict::Restored { loss: Some("a field".to_owned()) };
        for (verdict, keeps_log, risk) in [
            (failed(), true, Some("no")),
            (Verdict::NotRun, true, Some("no")),
            (lossy, false, Some("a field")),
            (failed(), false, Some("no")),
        ] {
            schedule.tried(verdict);
            assert_eq!((schedule.keeps_log(), schedule.risk()), (keeps_log, risk));
        }

        schedule.upgraded(9);
        assert!(schedule.is_urgent() && schedule.due_ms() == Some(9));
    }

    #[test]
    fn trials_that_are_always_due_take_a_hundredth_of_the_time() {
        const DAY_MS: u64 = 86_400_000;
        for trial_us in [3_000, 7_000_000] {
            let mut share = CpuShare::default();
            let mut spent_us = 0;
            for now_ms in (0..DAY_MS).step_by(100) {
                if share.allows_trial(now_ms) {
                    share.spend(trial_us, now_ms);
                    spent_us += trial_us;
                }
            }
            let percent = spent_us as f64 / (DAY_MS * 10) as f64;
            assert!((0.99..1.01).contains(&percent), "{percent}");
        }
    }
}
