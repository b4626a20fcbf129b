//! Runs the entries of a replay against another build too.
//!
//! The *candidate* is a fork of the replay's machine that was upgraded to the new build. Both apply each entry. While
//! they agree, their states correspond. After a difference the candidate is forked again, so the next call runs on the
//! old build's state, and one difference does not cause thousands.
//!
//! A service reports all its writes, so a difference is found at its own entry. The host cannot see into a backend, so
//! there it is found at the first entry whose reply or changed keys show it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;

use super::engine::Components;
use super::writes::{Writes, compare_writes};
use super::{Effect, Engine, HistoryError, Invocation, Replay};
use crate::comparison::{Comparison, JsonAnswer, reply_of};
use crate::machine::{Applied, Budget, Fault, Machine, Outcome, Ruling, Rulings};
use crate::protocol::{BackendFault, CommandError};
use crate::raft::{Entry, Payload};
use crate::types::Digest;

/// Maximum number of functions in the summary. Clients can name functions that do not exist.
const MAX_SUMMARIZED_FUNCTIONS: usize = 1_000;

/// A new build that follows a replay.
pub(crate) struct Candidate {
    component: Digest,
    migration: Option<Bytes>,
    components: Components,
    fork: Option<Fork>,
    /// The calls so far, by function.
    pub(crate) summary: BTreeMap<String, FunctionSummary>,
}

struct Fork {
    machine: Machine,
    /// Set if both builds are services, and their functions differ.
    comparison: Option<Comparison>,
    /// The replay's number of commits at the fork. The candidate never commits, so it is forked again after the next.
    commits: u64,
}

/// The calls of one function in both builds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FunctionSummary {
    pub(crate) calls: u64,
    pub(crate) differences: u64,
    /// The calls without a difference that wrote a field or a table which only one build has.
    pub(crate) partly_compared: u64,
    pub(crate) old_fuel: u64,
    pub(crate) new_fuel: u64,
}

/// An entry that the two builds treat differently.
pub(crate) struct Difference {
    pub(crate) invocation: Invocation,
    pub(crate) old: Effect,
    pub(crate) new: Effect,
}

impl Candidate {
    /// Forks a replay. `migration` is the argument of the upgrade.
    pub(crate) fn new(
        engine: &Rc<Engine>,
        replay: &mut Replay,
        component: Bytes,
        migration: Option<Bytes>,
    ) -> Result<Self, HistoryError> {
        let mut components = Components::new(engine, replay.machine().cluster());
        let component = components.add(component);
        let mut candidate = Self { component, migration, components, fork: None, summary: BTreeMap::new() };
        candidate.fork = Some(candidate.fork(replay)?);
        Ok(candidate)
    }

    fn fork(&mut self, replay: &mut Replay) -> Result<Fork, HistoryError> {
        let at = replay.index();
        let forked = replay.machine_mut().fork(self.component, self.migration.clone(), &mut self.components);
        let machine = forked.unwrap_or_else(|fault| Err(fault.to_string()));
        let machine = machine.map_err(|reason| HistoryError::Refused { at, reason })?;
        let interface = |machine: &Machine| machine.service().map(|service| Arc::clone(service.interface()));
        let interfaces = interface(replay.machine()).zip(interface(&machine));
        let comparison = interfaces.filter(|(old, new)| old != new).map(|(old, new)| Comparison { old, new });
        Ok(Fork { machine, comparison, commits: replay.commits })
    }

    /// Applies entries to both builds until they differ. Returns `None` at the end of the span, if the new build can
    /// take over the state there. Calls `progress` after each entry.
    pub(crate) fn next_difference(
        &mut self,
        replay: &mut Replay,
        progress: &mut dyn FnMut(&Replay),
    ) -> Result<Option<Difference>, HistoryError> {
        while let Some(entry) = replay.peek()?.cloned() {
            let difference = self.apply(replay, &entry)?;
            progress(replay);
            if difference.is_some() {
                return Ok(difference);
            }
        }
        // A real upgrade would meet this state, which can have rows that the first one did not.
        self.fork = None;
        self.fork(replay).map(|_| None)
    }

    fn apply(&mut self, replay: &mut Replay, entry: &Entry) -> Result<Option<Difference>, HistoryError> {
        let fork = self.fork.take().filter(|fork| fork.commits == replay.commits);
        if matches!(entry.payload, Payload::Upgrade(_)) {
            return replay.apply_next().map(|_| None);
        }
        let mut fork = fork.map_or_else(|| self.fork(replay), Ok)?;
        let invocation = Invocation::of(entry, replay.machine());
        let (old_before, new_before) = (Effect::begin(replay.machine_mut()), Effect::begin(&mut fork.machine));
        let meters = [&replay.components.meter, &self.components.meter].map(Arc::clone);
        let fuel_before = meters.each_ref().map(|meter| meter.total_fuel());
        // The new build gets the configured fuel, and its own chance at an entry that crashed the old one.
        let kept = replay.rulings.on(entry.index).filter(|ruling| **ruling == Ruling::Keep);
        let rulings = Rulings {
            budget: Budget::Configured,
            rulings: kept.map(|it| (entry.index, it.clone())).into_iter().collect(),
        };
        let old = replay.apply_next()?;
        let translated = fork.comparison.as_ref().and_then(|comparison| comparison.translate_entry(entry));
        let entries = slice::from_ref(translated.as_ref().map_or(entry, |(entry, _)| entry));
        let (new, is_alive) = match fork.machine.apply(entries, &rulings, &mut self.components) {
            Ok(mut applied) => (applied.pop().expect("an entry has an outcome"), true),
            Err(Fault::Guest { kind, message }) => {
                let outcome = Outcome::Written(Err(CommandError::Fault(BackendFault { kind, message })));
                (Applied { outcome, changed: Vec::new(), ..old }, false)
            }
            Err(fault) => return Err(HistoryError::Apply { from: entry.index, to: entry.index, fault }),
        };
        let old = Effect::of(old, old_before, replay.machine_mut());
        let new = Effect::of(new, new_before, &mut fork.machine);
        // Only the component's own work is compared. The rest can differ as the descriptions do.
        let invocation = invocation.filter(|it| (it.data.is_some() || it.caller.is_host) && !old.is_retry());
        let writes = compare_writes(&old, &new)?;
        let is_same =
            writes != Writes::Different && invocation.as_ref().is_none_or(|it| has_same_reply(it, &old, &new));
        self.fork = (is_same && is_alive).then_some(fork);
        let Some(invocation) = invocation else { return Ok(None) };
        let [old_fuel, new_fuel] = [0, 1].map(|build| meters[build].total_fuel() - fuel_before[build]);
        if invocation.data.is_some() || old_fuel + new_fuel > 0 || !is_same {
            let summary = self.summary_of(&invocation.function);
            summary.calls += 1;
            summary.differences += u64::from(!is_same);
            summary.partly_compared += u64::from(is_same && writes == Writes::PartlyCompared);
            summary.old_fuel += old_fuel;
            summary.new_fuel += new_fuel;
        }
        Ok((!is_same).then_some(Difference { invocation, old, new }))
    }

    fn summary_of(&mut self, function: &str) -> &mut FunctionSummary {
        let has_room = self.summary.len() < MAX_SUMMARIZED_FUNCTIONS || self.summary.contains_key(function);
        self.summary.entry(if has_room { function } else { "(other)" }.to_owned()).or_default()
    }
}

/// Two crashes of the same kind count as equal, since their messages have the lines of the source.
fn has_same_reply(invocation: &Invocation, old: &Effect, new: &Effect) -> bool {
    let (Some(old_reply), Some(new_reply)) = (reply_of(&old.applied.outcome), reply_of(&new.applied.outcome)) else {
        return old.applied.outcome == new.applied.outcome;
    };
    let function =
        |effect: &'_ Effect| effect.interface.as_ref()?.find(&invocation.function).map(|it| it.result.clone());
    if old_reply == new_reply && (old_reply.is_err() || function(old) == function(new)) {
        return true;
    }
    match (old.answer(invocation), new.answer(invocation), old_reply, new_reply) {
        (Some(JsonAnswer::Failed(old)), Some(JsonAnswer::Failed(new)), ..) => old.kind == new.kind,
        (Some(old), Some(new), ..) => old == new,
        (.., Err(CommandError::Fault(old)), Err(CommandError::Fault(new))) => old.kind == new.kind,
        _ => false,
    }
}
