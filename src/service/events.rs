//! Work that no client requests: expiring keys, firing timers and ending sessions.
//!
//! Each entry does a bounded part of the due work and leaves the rest to the next, so that other calls can run in
//! between.

use crate::component::{Caller, Fault, Key, Moment};
use crate::feature_level::FeatureLevel;
use crate::protocol::{BackendFault, GuestFault};
use crate::service::call::changes::Changed;
use crate::service::call::component::written;
use crate::service::call::overlay::Overlay;
use crate::service::call::timers::Timer;
use crate::service::limits::{
    EARLY_TIMERS_PER_ENTRY, MAX_EMITTED_BYTES, MAX_TIMER_ENTRY_FUEL, MAX_TIMERS_PER_ENTRY, MAX_WRITTEN_BYTES,
    TIMER_ENTRY_BUDGET, TIMER_FUEL,
};
use crate::service::state::layout;
use crate::service::{Invocation, Service, UnknownReason};

impl Service {
    /// Deletes the next batch of expired keys.
    pub(super) fn delete_expired(&mut self, at: Moment, changed: &mut Changed) -> Result<(), Fault> {
        if self.has_expired_keys(at) {
            let max_bytes = if self.hides_expired_keys() { MAX_WRITTEN_BYTES as u64 } else { u64::MAX };
            self.change(changed, |overlay| overlay.delete_expired(at.time_ms, max_bytes))?;
        }
        Ok(())
    }

    pub(super) fn has_expired_keys(&self, at: Moment) -> bool {
        self.state.summary().expiry_ms.is_some_and(|expiry_ms| expiry_ms <= at.time_ms)
    }

    /// Whether reads hide expired keys. Otherwise expired keys are deleted before each call.
    pub(super) fn hides_expired_keys(&self) -> bool {
        self.component.level >= FeatureLevel::PRESENT_TIME
    }

    /// Deletes expired keys and unneeded indexes, and calls the component for due timers, ordered by time and then by
    /// name. `count` is the most that the entry allows.
    pub(super) fn run_due_work(&mut self, at: Moment, count: Option<u32>) -> Result<Vec<Key>, Fault> {
        let mut changed = self.clean_up(at)?;
        let limit = match Overlay::new(self.state.clone()).lone_timers()? {
            // A timer must not see a key that expires before it is due.
            _ if !self.hides_expired_keys() && self.has_expired_keys(at) => 0,
            0 => self.max_timers(count),
            _ => 1,
        };

        let mut ran = 0;
        let mut fuel = 0;
        while ran < limit && self.has_due_timer(at) && (ran == 0 || !self.has_done_enough(fuel)) {
            match self.run_timer(at, fuel, &mut changed) {
                Ok(Some(used_fuel)) => fuel += used_fuel,
                Ok(None) => break,
                Err(fault) => {
                    self.timer_pace.entry_faulted(ran);
                    return Err(fault);
                }
            }
            ran += 1;
        }
        self.timer_pace.entry_passed(ran);
        Ok(changed.into_keys())
    }

    fn has_due_timer(&self, at: Moment) -> bool {
        self.state.summary().timer_ms.is_some_and(|timer_ms| timer_ms <= at.time_ms)
    }

    /// Whether an entry whose timers have used this much fuel leaves the others to the next one.
    fn has_done_enough(&self, fuel: u64) -> bool {
        let ends_by_fuel = self.retries_timers() && !self.has_verdicts();
        self.emitted.size_bytes() >= MAX_EMITTED_BYTES / 2 || ends_by_fuel && fuel >= MAX_TIMER_ENTRY_FUEL
    }

    /// Runs the first due timer, if any, after others of its entry have used `entry_fuel`. Returns its own fuel.
    fn run_timer(&mut self, at: Moment, entry_fuel: u64, changed: &mut Changed) -> Result<Option<u64>, Fault> {
        let is_exhausted = entry_fuel >= self.component.budget.scale(TIMER_ENTRY_BUDGET);
        if is_exhausted && self.has_verdicts() && !self.is_fork {
            let message = "the timers of one entry have used up their fuel".to_owned();
            return Err(Fault::Guest { kind: GuestFault::OutOfFuel, message });
        }
        let Some(timer) = self.change(changed, |overlay| overlay.take_due_timer(at.time_ms))? else { return Ok(None) };

        self.trace_fired(&timer.name);
        let event = Invocation::Timer { name: &timer.name, data: &timer.data };
        let (used_fuel, failure) = self.notify(at, event, Some(&timer.unknown_reason), timer.size_bytes(), changed)?;
        if let Some(reason) = failure {
            self.timer_failed(at, timer, &reason, changed)?;
        }
        self.timer_pace.learn(TIMER_FUEL + used_fuel);
        Ok(Some(TIMER_FUEL + used_fuel))
    }

    /// Recovers after a verdict has skipped the timers of an entry. If it could run only one, that one counts as failed.
    /// Otherwise the culprit is unknown: the leader singles it out through the `count` of the next entries. Without
    /// counts, those run one timer each.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    pub fn skip_due(&mut self, at: Moment, count: Option<u32>, fault: &BackendFault) -> Result<Vec<Key>, Fault> {
        let mut changed = Changed::default();
        self.delete_expired(at, &mut changed)?;
        let failed = match self.suspects(at, count)? {
            0 | 1 => self.change(&mut changed, |overlay| overlay.take_due_timer(at.time_ms))?,
            _ if count.is_some() => None,
            suspects => self.change(&mut changed, |overlay| overlay.set_lone_timers(suspects).map(|()| None))?,
        };

        if let Some(timer) = failed {
            self.record_skipped(Invocation::Timer { name: &timer.name, data: &timer.data }, at, fault);
            let reason = self.refusal_of(fault).unwrap_or_else(|| "it has overflowed the stack".to_owned());
            self.timer_failed(at, timer, &reason, &mut changed)?;
        }
        Ok(changed.into_keys())
    }

    /// How many timers an entry could run, and so can be to blame for its fault.
    pub(crate) fn suspects(&self, at: Moment, count: Option<u32>) -> Result<u64, Fault> {
        let overlay = Overlay::new(self.state.clone());
        let limit = if overlay.lone_timers()? > 0 { 1 } else { self.max_timers(count) };
        Ok(overlay.due_timers(at.time_ms, limit.into())?)
    }

    /// Deletes the keys of a session, and notifies the component.
    pub(super) fn end_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        let mut changed = Changed::default();
        if !self.hides_expired_keys() {
            self.delete_expired(at, &mut changed)?;
        }
        let before_bytes = self.state.size_bytes();
        let deleted = self.change(&mut changed, |overlay| overlay.end_session(session))?;
        if self.component.functions.has_events() {
            let freed_bytes = before_bytes.saturating_sub(self.state.size_bytes() + layout::SESSION_BYTES);
            let end = Invocation::SessionEnded { session, deleted: &deleted };
            if let (_, Some(reason)) = self.notify(at, end, None, freed_bytes, &mut changed)? {
                warn_of_failed_end(at, session, &reason);
            }
        }
        Ok(changed.into_keys())
    }

    /// Deletes the keys of a session, after a verdict has skipped the call of the component.
    pub(crate) fn skip_end(&mut self, at: Moment, session: u64, fault: &BackendFault) -> Result<Vec<Key>, Fault> {
        let mut changed = Changed::default();
        self.change(&mut changed, |overlay| overlay.end_session(session))?;
        self.record_skipped(Invocation::SessionEnded { session, deleted: &[] }, at, fault);
        warn_of_failed_end(at, session, &fault.to_refusal());
        Ok(changed.into_keys())
    }

    fn retries_timers(&self) -> bool {
        self.component.level >= FeatureLevel::TIMER_RETRIES
    }

    /// Whether a leader's verdict decides on everything that depends on the engine.
    pub(crate) fn has_verdicts(&self) -> bool {
        self.component.level >= FeatureLevel::ANY_ENGINE
    }

    fn max_timers(&self, count: Option<u32>) -> u32 {
        let most = if self.retries_timers() { MAX_TIMERS_PER_ENTRY } else { EARLY_TIMERS_PER_ENTRY };
        count.map_or(most, |count| count.min(most))
    }

    fn timer_failed(&mut self, at: Moment, timer: Timer, reason: &str, changed: &mut Changed) -> Result<(), Fault> {
        let index = at.index;
        let name = timer.name.clone();
        if !self.retries_timers() {
            tracing::warn!(index, name, reason, "a timer has failed, and is dropped at this feature level");
            return Ok(());
        }
        let attempts = self.change(changed, |overlay| overlay.retry_timer(timer, at.time_ms, reason))?;
        // A faulty version can fail a million timers over and over.
        if attempts == 1 && self.state.summary().failing_timers.is_power_of_two() {
            let failing = self.state.summary().failing_timers;
            tracing::warn!(index, name, reason, failing, "a timer has failed, and will be retried");
        }
        Ok(())
    }

    /// Calls an event handler of the component. Returns the fuel used and, if the call failed and was rolled back, the
    /// reason. Even in a full state, the handler can write as much as the event has freed.
    fn notify(
        &mut self,
        at: Moment,
        event: Invocation<'_>,
        unknown_reason: Option<&UnknownReason>,
        freed_bytes: u64,
        changed: &mut Changed,
    ) -> Result<(u64, Option<String>), Fault> {
        let component = &self.component;
        if !component.functions.has_events() {
            return Ok((0, Some("the component does not export zraft:service/events".to_owned())));
        }
        let mut transaction = component.command(&self.state, at, Caller::host(), None);
        transaction.unknown_reason = unknown_reason.cloned().map(Box::new);
        transaction.allow_size(self.state.size_bytes() + freed_bytes);
        let completed = component.functions.run(event, transaction, component.budget)?;
        self.count_fuel(completed.fuel);
        let failure = match (written(completed.transaction)?, completed.result) {
            (Ok(writes), Ok(_)) => self.commit(writes, changed).map(|()| None)?,
            (_, Err(reason)) | (Err(reason), Ok(_)) => Some(reason),
        };
        Ok((completed.fuel, failure))
    }
}

fn warn_of_failed_end(at: Moment, session: u64, reason: &str) {
    let index = at.index;
    tracing::warn!(
        index,
        session,
        reason,
        "the service has failed at the end of a session, and is not called for it again"
    );
}
