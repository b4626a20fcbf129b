//! `zraft replay`: lists calls.

use std::io::{IsTerminal as _, stdout};

use super::moment::{progress, verify};
use super::records;
use crate::cli::common::output::{Failure, complain, print_next};
use crate::tools::history::{Filter, Keys, Replay, Span, Step};
use crate::types::Index;

/// Prints a line of JSON for each selected call. They are too many to withhold, so a contradiction fails it only later.
pub(super) fn list(mut replay: Replay, span: &Span, filter: &Filter) -> Result<(), Failure> {
    let (first, mut keys, mut count) = (replay.index().next(), filter.keys(replay.machine()), 0);
    let mut progress = Some(progress(span));
    while let Some(invocation) = replay.upcoming()? {
        let step = replay.step(invocation.filter(|invocation| filter.selects(invocation)))?;
        filter.refresh(&mut keys, replay.machine());
        progress.iter_mut().for_each(|progress| progress(replay.index()));
        let is_selected = |step: &Step| !filter.is_by_key() || step.effect.written().any(|id| keys.contains(&id));
        let Some(step) = step.filter(is_selected) else { continue };
        progress.take_if(|_| stdout().is_terminal());
        let json = records::step(&step, &|id| keys.contains(id))?;
        count += 1;
        if !print_next(records::line(&json)) {
            return Ok(());
        }
    }
    drop(progress);
    if count == 0 {
        complain(explain_absence(&replay, first, filter, keys)?);
    }
    verify(replay, span)
}

/// Says that nothing is selected. A name that the service never had is more likely a typo than a question, so it fails.
pub(super) fn explain_absence(replay: &Replay, first: Index, filter: &Filter, keys: Keys) -> Result<String, Failure> {
    if let Some(objection) = keys.objection {
        return Err(objection.into());
    }
    if let Some(name) = filter.unknown_functions(replay.machine()).first() {
        let known = replay.machine().service().into_iter().flat_map(|it| it.interface().functions.keys().cloned());
        let known = known.collect::<Vec<_>>().join(", ");
        return Err(Failure::absent(format!(
            "there are no calls of '{name}', and the component's functions are: {known}"
        )));
    }
    Ok(match first <= replay.index() {
        true => format!("nothing is selected among entries {first} to {}{}", replay.index(), hint(filter)),
        false => format!("the range has no entries: it would begin with entry {first}"),
    })
}

/// Advice for a filter that has selected nothing.
fn hint(filter: &Filter) -> &'static str {
    if filter.key.as_ref().is_some_and(|key| key.contains([',', '['])) {
        r#": a key of several parts is written as '["ann",7]'"#
    } else if !filter.callers.is_empty() {
        ": without --caller, each call shows its caller's name"
    } else {
        ""
    }
}
