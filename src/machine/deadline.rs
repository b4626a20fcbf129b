//! Deadlines: a backend says when something of it is due, and the leader proposes [`Command::AdvanceTime`] then
//! (`replica/deadlines.rs`).
//!
//! If the backend dies of what is due and cannot give it up, or leaves it undone, the deadline stays in the past. It would
//! be proposed again at once, and would cost each replica its machine each time. So the machine postpones such a
//! deadline, each time for longer. Every replica does, since the next leader must know it too. Snapshots do not have
//! this: a restored machine causes one attempt more.
//!
//! [`Command::AdvanceTime`]: super::Command::AdvanceTime

use crate::machine::{Fault, Instance, Key, Machine, Moment};
use crate::protocol::TimerAction;

/// How long a deadline is postponed at first, by the log's time.
const FIRST_WAIT_MS: u64 = 10_000;

/// The longest time for which a deadline is postponed.
const MAX_WAIT_MS: u64 = 3_600_000;

/// Until when the deadline of a backend that cannot keep it is postponed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Postponed {
    until_ms: u64,
    wait_ms: u64,
}

impl Postponed {
    fn again(self, now_ms: u64) -> Self {
        let wait_ms = (2 * self.wait_ms).clamp(FIRST_WAIT_MS, MAX_WAIT_MS);
        Self { until_ms: now_ms.saturating_add(wait_ms), wait_ms }
    }
}

impl Machine {
    /// The time, in milliseconds since the Unix epoch, at which the leader is to have time advance. It changes only with
    /// an entry. `None` if nothing depends on time.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.instance.next_deadline_ms().map(|deadline_ms| deadline_ms.max(self.postponed.until_ms))
    }

    /// Has the backend do what is due, and returns the changed keys.
    pub(super) fn advance_time(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        let before_ms = self.instance.next_deadline_ms();
        let changed = self.instance.advance_time(at)?;
        self.postpone_if_undone(at, before_ms, &changed);
        Ok(changed)
    }

    /// Continues after the component has died of what was due, and returns the changed keys. A service marks the timer as
    /// failed. Only its own code could change a backend, so its deadline is postponed.
    pub(super) fn skip_due(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        let before_ms = self.instance.next_deadline_ms();
        let changed = match &mut self.instance {
            Instance::Backend(_) => Vec::new(),
            Instance::Service(service) => service.skip_due(at)?,
        };
        self.postpone_if_undone(at, before_ms, &changed);
        Ok(changed)
    }

    /// Makes a service's timer due now, or drops it. Returns the changed keys, or `None` if there is no such timer.
    pub(super) fn change_timer(
        &mut self,
        at: Moment,
        name: &str,
        action: TimerAction,
    ) -> Result<Option<Vec<Key>>, Fault> {
        let Instance::Service(service) = &mut self.instance else { return Ok(None) };
        let changed = service.change_timer(at, name, action)?;
        if changed.is_some() {
            self.postponed = Postponed::default();
        }
        Ok(changed)
    }

    fn postpone_if_undone(&mut self, at: Moment, before_ms: Option<u64>, changed: &[Key]) {
        let was_due = before_ms.is_some_and(|deadline_ms| deadline_ms <= at.time_ms);
        let is_undone = was_due && changed.is_empty() && self.instance.next_deadline_ms() == before_ms;
        self.postponed = if is_undone { self.postponed.again(at.time_ms) } else { Postponed::default() };
    }
}
