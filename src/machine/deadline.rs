//! Deadlines: a component reports when it next has work due, and the leader proposes [`Command::AdvanceTime`] at that
//! time (`replica::deadlines`).
//!
//! If a backend faults on the due work, or keeps leaving it undone, its deadline stays in the past. The leader would propose
//! it again immediately, and each fault would force every replica to rebuild its machine. So the machine postpones such
//! a deadline, with exponential backoff. Every replica does so, because any of them can become the leader. Snapshots do
//! not record the backoff, so a restored machine causes one extra attempt.
//!
//! [`Command::AdvanceTime`]: super::Command::AdvanceTime

use crate::machine::postponed::Postponed;
use crate::machine::{Fault, Instance, Key, Kind, Machine, Moment};
use crate::protocol::{BackendFault, TimerAction};

impl Machine {
    /// When the leader should advance time, in milliseconds since the Unix epoch. Only entries change it. `None` if
    /// nothing depends on time.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        if !self.extended.timers {
            return self.service()?.housekeeping_deadline_ms(self.time_ms);
        }
        let deadline_ms = self.instance.next_deadline_ms()?;
        Some(deadline_ms.max(self.postponed.until_ms))
    }

    /// The count that a leader should give [`Command::RunTimers`](super::Command::RunTimers), or `None` if it should
    /// propose [`Command::AdvanceTime`](super::Command::AdvanceTime). It can differ between replicas, and change when an
    /// entry faults.
    #[must_use]
    pub fn timers_per_entry(&self) -> Option<u32> {
        self.service()?.timers_per_entry()
    }

    /// Whether the machine runs a backend that has timers. Those of a service are in its state, and outlast upgrades.
    #[must_use]
    pub fn has_backend_timers(&self) -> bool {
        matches!(&self.instance, Instance::Backend(backend) if backend.has_timers())
    }

    /// Brings the deadline up to date after a replay.
    pub(super) fn refresh_deadline(&mut self) -> Result<(), Fault> {
        let at = self.moment();
        match &mut self.instance {
            Instance::Backend(backend) => backend.refresh_deadline(at),
            Instance::Service(_) => Ok(()),
        }
    }

    /// Runs the component's due work, and returns the changed keys.
    pub(super) fn advance_time(&mut self, at: Moment, count: Option<u32>) -> Result<Vec<Key>, Fault> {
        if !self.extended.timers {
            return self.service_mut().map_or(Ok(Vec::new()), |service| service.run_housekeeping(at));
        }
        self.refresh_deadline()?;
        let before_ms = self.instance.next_deadline_ms();
        let changed = match &mut self.instance {
            Instance::Backend(backend) => backend.advance_time(at)?,
            Instance::Service(service) => service.run_timers(at, count)?,
        };
        let postpone = if self.kind() == Kind::Backend { Postponed::after_silent_portion } else { Postponed::again };
        self.postpone_if_undone(at, before_ms, &changed, postpone);
        Ok(changed)
    }

    /// Recovers after the component faulted on its due work, and returns the changed keys. A service marks the timer as
    /// failed. The host cannot change a backend's state, so it postpones a backend's deadline instead.
    pub(super) fn skip_due(&mut self, at: Moment, count: Option<u32>, fault: &BackendFault) -> Result<Vec<Key>, Fault> {
        debug_assert!(self.extended.timers, "nothing faults while the timers are off");
        self.refresh_deadline()?;
        let before_ms = self.instance.next_deadline_ms();
        let changed = match &mut self.instance {
            Instance::Backend(_) => Vec::new(),
            // The next entries single out the timer, so there is no reason to wait.
            Instance::Service(service) if service.has_verdicts() => return service.skip_due(at, count, fault),
            Instance::Service(service) => service.skip_due(at, count, fault)?,
        };
        self.postpone_if_undone(at, before_ms, &changed, Postponed::again);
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

    fn postpone_if_undone(
        &mut self,
        at: Moment,
        before_ms: Option<u64>,
        changed: &[Key],
        postpone: fn(Postponed, u64) -> Postponed,
    ) {
        let was_due = before_ms.is_some_and(|deadline_ms| deadline_ms <= at.time_ms);
        let is_undone = was_due && changed.is_empty() && self.instance.next_deadline_ms() == before_ms;
        self.postponed = if is_undone { postpone(self.postponed, at.time_ms) } else { Postponed::default() };
    }
}
