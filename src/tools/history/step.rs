//! Applies the entries of a replay one by one, to see what each does.

use super::{HistoryError, Replay};
use crate::comparison::{Effect, Invocation};
use crate::service::Service;

/// An entry that does something which people might look for.
pub(crate) struct Step {
    pub(crate) invocation: Invocation,
    pub(crate) effect: Effect,
}

impl Replay {
    /// Describes the next entry. The outer `None` means that the span has ended.
    pub(crate) fn upcoming(&mut self) -> Result<Option<Option<Invocation>>, HistoryError> {
        let Some(entry) = self.peek()?.cloned() else { return Ok(None) };
        Ok(Some(Invocation::of(&entry, self.machine())))
    }

    /// Applies the [upcoming](Self::upcoming) entry, and returns what it did if `invocation` is given. Retries, and
    /// timers and ends of sessions that change nothing in a service, are left out.
    pub(crate) fn step(&mut self, invocation: Option<Invocation>) -> Result<Option<Step>, HistoryError> {
        let Some(invocation) = invocation else { return self.apply_next().map(|_| None) };
        let before = self.machine().service().map(Service::view);
        let mut effect = self.apply_traced()?;
        effect.views = before.zip(self.machine().service().map(Service::view));
        // A backend need not report what it changes.
        let is_known_to_be_idle = effect.views.is_some() && effect.applied.changed.is_empty();
        let is_idle = invocation.caller.is_host
            && invocation.runs_component()
            && is_known_to_be_idle
            && effect.crashes.is_empty();
        Ok((!is_idle && !effect.is_retry()).then_some(Step { invocation, effect }))
    }

    pub(super) fn apply_traced(&mut self) -> Result<Effect, HistoryError> {
        Effect::begin(self.machine_mut());
        let effect = Effect::of(self.apply_next()?, self.machine_mut());
        Ok(self.components.with_crashes(effect))
    }
}
