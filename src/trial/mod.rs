//! Tries a hand-over on a copy of a backend, and finds what it would lose. An upgrade is a hand-over to another build.
//!
//! The old instance writes the state, and a new one restores it and writes it again. Two comparisons follow:
//!
//! - [`values`] follows what both have written. That finds what the new instance does not keep.
//! - [`answers`] puts sampled queries to both. That finds what the old instance does not write.
//!
//! The build of an upgrade then hands over to itself in the same way, and gets the sampled calls of [`clients`].
//!
//! A trial has one instance at a time, and keeps the states in between in a [`Spool`].
//!
//! To see whether a build skips a field, a trial restores the state with a value there that no type accepts. That needs
//! nothing from the SDK, so it protects deployed builds too. No trial reaches the log.

mod answers;
mod build;
mod calls;
mod clients;
mod findings;
mod reply;
mod spool;
mod values;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::backend_state::{StateError, check_described};
use crate::machine::{Backend, BackendFactory, Budget, Machine, Sample};
use crate::protocol::UpgradeRefusal;
use answers::{Answers, Difference, Question};
use build::{Build, State, of_writing};
use calls::Subject;
use clients::ReadCalls;
use findings::{Loss, list};
use values::Changes;

pub(crate) use findings::{LossKind, Trial, TrialError};
pub(crate) use reply::{ReplySummary, unordered_sum};
pub(crate) use spool::{Scratch, Spool};

/// What a trial needs besides the machine, which it consumes.
pub(crate) struct Setup<'a> {
    /// The machine's own build.
    pub(crate) factory: Arc<dyn BackendFactory>,
    /// The budget within which the machine writes its state.
    pub(crate) budget: Budget,
    pub(crate) samples: &'a [Sample],
    pub(crate) scratch: &'a Scratch,
    /// Ends the trial early.
    pub(crate) is_abandoned: &'a dyn Fn() -> bool,
}

impl<'a> Setup<'a> {
    /// Tries a hand-over to a fresh instance of the machine's own build.
    pub(crate) fn try_hand_over(&self, machine: Machine) -> Result<Trial, TrialError> {
        let (build, mut old, mut subject) = self.begin(machine, None)?;
        let mut answers = Answers::of(&mut subject, self.samples)?;
        drop(subject);

        let (mut new, mut subject, memory_bytes) = take_over(&build, &mut old)?;
        let unsaved = answers.compare(&mut subject)?;
        drop(subject);

        let mut trial = Trial { memory_bytes, ..Trial::default() };
        if trial.can_compare(&mut old, &mut new)? {
            trial.add(values::of_hand_over(&build, &mut old, &mut new)?);
        }
        trial.losses.extend(Loss::of_unsaved_state(LossKind::Unsaved, &names(&unsaved)));
        trial.witness = unsaved.iter().filter_map(|it| it.question.sample()).min_by_key(|it| it.data.len()).cloned();
        trial.note_unasked(&answers);
        Ok(trial)
    }

    /// Tries an upgrade. `migration` is its argument, without the operator's consent.
    pub(crate) fn try_upgrade(
        &self,
        machine: Machine,
        factory: Arc<dyn BackendFactory>,
        migration: Bytes,
    ) -> Result<Trial, TrialError> {
        let (running, mut old, mut subject) = self.begin(machine, Some(migration))?;
        let mut old_answers = Answers::of(&mut subject, self.samples)?;
        let calls = ReadCalls::of(&mut subject, self.samples)?;
        drop(subject);

        let next = Build { factory, ..running.clone() };
        let backend = next.restore(&mut old)?;
        let (mut new, mut subject, memory_bytes) = write_again(&next, backend, &old).map_err(spoils_hand_overs)?;
        let mut differences = old_answers.compare(&mut subject)?;
        let mut new_answers = Answers::of(&mut subject, self.samples)?;
        let mut breaking = BTreeSet::new();
        let untried = calls.check(&mut subject, &mut breaking)?;
        drop(subject);

        let (mut again, mut subject, _) = take_over(&next, &mut new).map_err(spoils_hand_overs)?;
        let newly_unsaved = names(&new_answers.compare(&mut subject)?);
        drop(subject);

        let mut trial = Trial { memory_bytes, ..Trial::default() };
        trial.compare_values([&running, &next], [&mut old, &mut new, &mut again], &newly_unsaved)?;
        drop(again);

        trial.find_unsaved(&running, &mut old, &mut old_answers, &mut differences)?;
        // `calls` has reported the others.
        differences.retain(|difference| difference.new.malformation().or(difference.new.crash()).is_none());
        trial.explain(differences, &mut breaking);
        let tried = calls.names();
        trial.breaking = (!breaking.is_empty() || !tried.is_empty() && untried.is_empty()).then_some(breaking);
        trial.note("the only calls that were sampled and tried are", &tried);
        trial.note_unasked(&old_answers);
        trial.note("could not check whether the new build reads", &untried);
        Ok(trial)
    }

    /// Has the machine write its state.
    fn begin(&self, mut machine: Machine, migration: Option<Bytes>) -> Result<(Build<'a>, State, Subject), TrialError> {
        let build = Build {
            factory: Arc::clone(&self.factory),
            at: machine.moment(),
            level: machine.level(),
            scratch: self.scratch,
            is_abandoned: self.is_abandoned,
        };

        machine.mute();
        let mut state = State { spool: Spool::new(self.scratch), origin: machine.origin(migration) };
        machine.write_for_upgrade(self.budget, &mut |chunk| state.spool.push(&chunk)).map_err(of_writing)?;

        let backend = machine.into_backend().ok_or_else(|| TrialError::NotRun("it runs a service".to_owned()))?;
        let subject = Subject::new(backend, build.at);
        Ok((build, state, subject))
    }
}

impl Trial {
    /// Whether both states have names of fields. Notes if not.
    fn can_compare(&mut self, old: &mut State, new: &mut State) -> Result<bool, TrialError> {
        let are_described = is_described(old)? && is_described(new)?;
        if !are_described {
            let reason = StateError::NotDescribed;
            self.notes.push(format!("could not check whether the new build keeps all of the state: {reason}"));
        }
        Ok(are_described)
    }

    /// Follows the values through an upgrade, and through the hand-over after it, which has changed these answers.
    fn compare_values(
        &mut self,
        builds @ [_, next]: [&Build<'_>; 2],
        [old, new, again]: [&mut State; 3],
        changed_answers: &BTreeSet<String>,
    ) -> Result<(), TrialError> {
        let mut changes = Changes::default();
        if self.can_compare(old, new)? {
            changes = values::of_upgrade(builds, old, new)?;
        }
        if is_described(new)? {
            let later = values::of_hand_over(next, new, again)?;
            later.losses.into_iter().for_each(|loss| changes.add(Loss { kind: LossKind::NotReadBack, ..loss }));
            changes.opaque.extend(later.opaque);
        }

        // A field that the new build does not keep explains those answers.
        if !changes.losses.iter().any(|loss| matches!(loss.kind, LossKind::NotWritten | LossKind::NotReadBack)) {
            changes.losses.extend(Loss::of_unsaved_state(LossKind::NewlyUnsaved, changed_answers));
        }
        self.add(changes);
        Ok(())
    }

    fn add(&mut self, changes: Changes) {
        self.losses.extend(changes.losses);
        self.note("could not check these fields, which are empty now:", &changes.empty);
        self.note("could not check these bytes, which differ after any hand-over:", &changes.opaque);
    }

    /// Moves those differences to the losses that a hand-over to the running build itself would also cause.
    fn find_unsaved(
        &mut self,
        running: &Build<'_>,
        old: &mut State,
        answers: &mut Answers<'_>,
        differences: &mut Vec<Difference<'_>>,
    ) -> Result<(), TrialError> {
        if differences.is_empty() {
            return Ok(());
        }
        let Some(backend) = running.take_back(old)? else {
            let text = "could not check for state that snapshots omit, since the running build cannot restore its own";
            self.notes.push(text.to_owned());
            return Ok(());
        };

        let own = answers.compare(&mut Subject::new(backend, running.at))?;
        let is_unsaved = |difference: &mut Difference<'_>| own.iter().any(|own| own.question == difference.question);
        let unsaved: Vec<_> = differences.extract_if(.., is_unsaved).collect();
        self.losses.extend(Loss::of_unsaved_state(LossKind::Unsaved, &names(&unsaved)));
        Ok(())
    }

    /// Sorts the answers that the new build changes into those that break clients, and those that might be meant.
    fn explain(&mut self, differences: Vec<Difference<'_>>, breaking: &mut BTreeSet<String>) {
        let mut changed = BTreeSet::new();
        for Difference { question, old, new } in differences {
            match old.change_of_shape(&new).filter(|_| question != Question::Deadline) {
                Some(change) => breaking.insert(format!("{}: {change}", question.name())),
                None => changed.insert(question.name()),
            };
        }
        self.note("the new build gives another result for", &changed);
    }

    fn note_unasked(&mut self, answers: &Answers<'_>) {
        if !answers.has_queries() {
            let text = "could not check for state that snapshots omit, since the peers have sampled no query yet";
            self.notes.push(text.to_owned());
        }
        let unstable = answers.unstable.iter().map(|question| question.name()).collect();
        self.note("could not compare these answers, which vary, fail or take too long:", &unstable);
    }

    /// Records that these peers have not sent their samples, any of which might have shown a break.
    pub(crate) fn note_missing_samples(&mut self, peers: &BTreeSet<String>) {
        self.note("could not get the sampled queries of", peers);
        self.breaking.take_if(|breaking| breaking.is_empty() && !peers.is_empty());
    }

    fn note(&mut self, text: &str, names: &BTreeSet<String>) {
        if !names.is_empty() {
            self.notes.push(format!("{text} {}", list(names)));
        }
    }
}

/// Has a build restore a state. Returns what it then writes, its instance, and the memory of that after the restore.
fn take_over(build: &Build<'_>, state: &mut State) -> Result<(State, Subject, u64), TrialError> {
    write_again(build, build.restore(state)?, state)
}

fn write_again(
    build: &Build<'_>,
    mut backend: Box<dyn Backend>,
    from: &State,
) -> Result<(State, Subject, u64), TrialError> {
    let memory_bytes = backend.memory().map_or(0, |memory| memory.used_bytes);
    let state = build.write(&mut *backend, &from.origin)?;
    Ok((state, Subject::new(backend, build.at), memory_bytes))
}

fn is_described(state: &mut State) -> Result<bool, TrialError> {
    match check_described(state.spool.reader()?) {
        Ok(()) => Ok(true),
        Err(StateError::NotDescribed) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn names(differences: &[Difference<'_>]) -> BTreeSet<String> {
    differences.iter().map(|difference| difference.question.name()).collect()
}

fn spoils_hand_overs(error: TrialError) -> TrialError {
    let reason = match error {
        TrialError::Refused(UpgradeRefusal::Refused(reason)) => reason,
        TrialError::Refused(UpgradeRefusal::Fault(fault)) => fault.to_string(),
        other => return other,
    };
    TrialError::Refused(UpgradeRefusal::Refused(format!(
        "after taking it over, the new build cannot write and restore a snapshot of its own, so later upgrades \
         would fail: {reason}"
    )))
}
