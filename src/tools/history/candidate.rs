//! [Compares](crate::comparison) the entries of a replay with another build, and sums them up by function.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::engine::Components;
use super::lookahead::{MAX_AHEAD_ENTRIES, Trial, run_ahead};
use super::{HistoryError, Replay};
use crate::comparison::{Compared, Comparison, ComparisonError, Fork, Invocation, NewBuild};
use crate::description::Agreement;
use crate::protocol::UpgradeRefusal;
use crate::raft::{Entry, Payload};

/// Maximum number of functions in the summary. Clients can name functions that do not exist.
const MAX_SUMMARIZED_FUNCTIONS: usize = 1_000;

/// A new build that follows a replay.
pub(crate) struct Candidate {
    build: NewBuild,
    components: Components,
    /// Each fork has its own meter.
    fork: Option<(Fork, Components)>,
    /// The calls so far, by function.
    pub(crate) summary: BTreeMap<String, FunctionSummary>,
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

impl Candidate {
    /// `migration` is the argument of the upgrade.
    pub(crate) fn new(replay: &Replay, component: Bytes, migration: Option<Bytes>) -> Self {
        let mut components = replay.components.with_own_meter();
        let component = components.add(component);
        components.keep_only(component);
        Self { build: NewBuild { component, migration }, components, fork: None, summary: BTreeMap::new() }
    }

    fn fork(&self, replay: &mut Replay) -> Result<(Fork, Components), HistoryError> {
        let mut components = self.components.with_own_meter();
        let reason = match self.build.fork(replay.machine_mut(), &mut components) {
            Ok(fork) => return Ok((fork, components)),
            Err(ComparisonError::NotUpgraded(UpgradeRefusal::Refused(reason))) => reason,
            Err(ComparisonError::NotUpgraded(refusal)) => refusal.to_string(),
            Err(error) => return Err(HistoryError::Engine(error.to_string())),
        };
        Err(HistoryError::Refused { at: replay.index(), reason })
    }

    /// Applies entries to both builds until they differ. Returns `None` at the end of the span, if the new build can
    /// take over the state there. Calls `progress` now and then.
    pub(crate) fn next_difference(
        &mut self,
        replay: &mut Replay,
        progress: &mut dyn FnMut(&Replay),
    ) -> Result<Option<Compared>, HistoryError> {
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
            let difference = self.compare_batch(replay, &entries)?;
            progress(replay);
            if difference.is_some() {
                return Ok(difference);
            }
        }
        // A real upgrade would meet this state, which can have rows that the first one did not.
        self.fork = None;
        self.fork(replay).map(|_| None)
    }

    /// Applies some of `entries` to both builds, and stops where the fork must be replaced.
    fn compare_batch(&mut self, replay: &mut Replay, entries: &[Entry]) -> Result<Option<Compared>, HistoryError> {
        let (mut fork, mut components) = self.fork.take().map_or_else(|| self.fork(replay), Ok)?;
        let mut comparison = Comparison::begin(replay.machine(), &fork)?;
        let commits = replay.commits;
        let rulings = replay.piece.rulings(entries[0].index..=entries[entries.len() - 1].index);

        let mut is_stale = false;
        let difference = run_ahead(&mut fork, &mut components, entries, &rulings, |trials| {
            for (entry, trial) in entries.iter().zip(trials) {
                if !comparison.has_same_ids(entry) {
                    is_stale = true;
                    break;
                }
                let compared = self.compare(replay, &mut comparison, entry, trial?)?;
                // A fork never commits, so it would keep all changes in memory.
                is_stale = comparison.is_stale() || replay.commits != commits;
                if is_stale {
                    return Ok(compared.filter(Compared::differs));
                }
            }
            Ok(None)
        })?;
        self.fork = (!is_stale).then_some((fork, components));
        Ok(difference)
    }

    /// Applies an entry to the old build, and compares that with the new build's trial.
    fn compare(
        &mut self,
        replay: &mut Replay,
        comparison: &mut Comparison,
        entry: &Entry,
        trial: Trial,
    ) -> Result<Option<Compared>, HistoryError> {
        let invocation = Invocation::of(entry, replay.machine());
        let fuel_before = replay.components.meter.apply_fuel();
        let old = replay.apply_traced()?;
        let old_fuel = replay.components.meter.apply_fuel() - fuel_before;
        let Some(compared) = comparison.compare(invocation, old, trial.effect)? else { return Ok(None) };

        if compared.invocation.data.is_some() || old_fuel + trial.fuel > 0 || compared.differs() {
            let summary = self.summary_of(&compared.invocation.function);
            summary.calls += 1;
            summary.differences += u64::from(compared.differs());
            summary.partly_compared += u64::from(compared.has_same_answer && compared.writes == Agreement::Partial);
            summary.old_fuel += old_fuel;
            summary.new_fuel += trial.fuel;
        }
        Ok(Some(compared))
    }

    fn summary_of(&mut self, function: &str) -> &mut FunctionSummary {
        let has_room = self.summary.len() < MAX_SUMMARIZED_FUNCTIONS || self.summary.contains_key(function);
        self.summary.entry(if has_room { function } else { "(other)" }.to_owned()).or_default()
    }
}
