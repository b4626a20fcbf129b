//! Runs the entries of a replay against another build too.
//!
//! The *candidate* is a fork of the replay's machine that was upgraded to the new build. Both apply each entry. While
//! they agree, their states correspond. After a difference the candidate is forked again, so the next call runs on the
//! old build's state, and one difference does not cause thousands.
//!
//! A service reports all its writes, so a difference is found at its own entry. The host cannot see into a backend, so
//! there it is found at the first entry whose reply or changed keys show it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::engine::Components;
use super::fork::{Fork, MAX_AHEAD_ENTRIES, Trial};
use super::lagging_view::LaggingView;
use super::writes::{Writes, compare_items, has_same_bytes};
use super::{Effect, HistoryError, Invocation, Replay};
use crate::comparison::{JsonAnswer, reply_of};
use crate::protocol::CommandError;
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

/// What follows from comparing an entry.
enum Agreement {
    /// The states still correspond.
    Same,
    /// The candidate must be forked again.
    Stale,
    Different(Box<Difference>),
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
    /// `migration` is the argument of the upgrade.
    pub(crate) fn new(replay: &Replay, component: Bytes, migration: Option<Bytes>) -> Self {
        let mut components = replay.components.with_own_meter();
        let component = components.add(component);
        components.keep_only(component);
        Self { component, migration, components, fork: None, summary: BTreeMap::new() }
    }

    fn fork(&self, replay: &mut Replay) -> Result<Fork, HistoryError> {
        Fork::of(replay, self.components.with_own_meter(), self.component, self.migration.clone())
    }

    /// Applies entries to both builds until they differ. Returns `None` at the end of the span, if the new build can
    /// take over the state there. Calls `progress` now and then.
    pub(crate) fn next_difference(
        &mut self,
        replay: &mut Replay,
        progress: &mut dyn FnMut(&Replay),
    ) -> Result<Option<Difference>, HistoryError> {
        while let Some(next) = replay.upcoming()? {
            // The first entries of a cluster raise its feature level, which the new build might need.
            if self.fork.is_none() && !next.is_some_and(|it| it.runs_component()) {
                replay.apply_next()?;
                continue;
            }
            let is_for_both = |entry: &&Entry| !matches!(entry.payload, Payload::Upgrade(_));
            let entries: Vec<_> = replay.ahead().take(MAX_AHEAD_ENTRIES).take_while(is_for_both).cloned().collect();
            if entries.is_empty() {
                self.fork = None;
                replay.apply_next()?;
                continue;
            }
            let mut fork = self.fork.take().map_or_else(|| self.fork(replay), Ok)?;
            let mut views = [replay.machine(), &fork.machine].map(LaggingView::of);
            let agreement = fork.run_ahead(&entries, replay.rulings.clone(), |trials| {
                for (entry, trial) in entries.iter().zip(trials) {
                    match self.compare(replay, &mut views, entry, trial?)? {
                        Agreement::Same => {}
                        agreement => return Ok(agreement),
                    }
                }
                Ok(Agreement::Same)
            })?;
            progress(replay);
            match agreement {
                Agreement::Same => self.fork = Some(fork),
                Agreement::Stale => {}
                Agreement::Different(difference) => return Ok(Some(*difference)),
            }
        }
        // A real upgrade would meet this state, which can have rows that the first one did not.
        self.fork = None;
        self.fork(replay).map(|_| None)
    }

    /// Applies an entry to the old build, and compares that with the new build's trial.
    fn compare(
        &mut self,
        replay: &mut Replay,
        [old_view, new_view]: &mut [LaggingView; 2],
        entry: &Entry,
        Trial { effect: mut new, trace: new_trace, fuel: new_fuel, is_alive }: Trial,
    ) -> Result<Agreement, HistoryError> {
        let invocation = Invocation::of(entry, replay.machine());
        let (fuel_before, commits) = (replay.components.meter.apply_fuel(), replay.commits);
        let (mut old, old_trace) = replay.apply_traced()?;
        let old_fuel = replay.components.meter.apply_fuel() - fuel_before;
        old_view.push(old_trace);
        new_view.push(new_trace);
        // Only the component's own work is compared. The rest can differ as the descriptions do.
        let invocation = invocation.filter(|it| it.runs_component() && !old.is_retry());
        let is_same_reply = invocation.as_ref().is_none_or(|it| has_same_reply(it, &old, &new));
        let writes = if is_same_reply && has_same_bytes(&old, &new) {
            Writes::Same
        } else {
            (old.views, new.views) = (old_view.around_last()?, new_view.around_last()?);
            compare_items(&old, &new)?
        };
        let is_same = is_same_reply && writes != Writes::Different;
        // A fork never commits, so it would keep all changes in memory.
        let agreement =
            if is_same && is_alive && replay.commits == commits { Agreement::Same } else { Agreement::Stale };
        let Some(invocation) = invocation else { return Ok(agreement) };
        if invocation.data.is_some() || old_fuel + new_fuel > 0 || !is_same {
            let summary = self.summary_of(&invocation.function);
            summary.calls += 1;
            summary.differences += u64::from(!is_same);
            summary.partly_compared += u64::from(is_same && writes == Writes::PartlyCompared);
            summary.old_fuel += old_fuel;
            summary.new_fuel += new_fuel;
        }
        Ok(if is_same { agreement } else { Agreement::Different(Difference { invocation, old, new }.into()) })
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
