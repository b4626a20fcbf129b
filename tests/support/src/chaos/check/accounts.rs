//! Compares what clients were told of their writes with the final state. An acknowledged write is there exactly once,
//! one that was "not applied" never, and one with an unknown outcome at most once. A command that panics is never there.

use std::collections::BTreeMap;
use std::fmt;

use super::{Outcome, violation};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended};

/// The failure of a call whose panic was reported to its client.
pub const CRASHED: &str = "the backend crashed";

/// The number of writes with each outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub acknowledged: usize,
    pub not_applied: usize,
    pub unknown: usize,
    /// Those of the unknown ones that are in the state.
    pub unknown_applied: usize,
    /// The commands and queries whose panic was reported.
    pub panics: usize,
}

/// Checks the writes, and counts them.
///
/// # Errors
/// Returns the verdict unless it is valid.
pub fn check(operations: &[&Operation]) -> Result<Counts, Outcome> {
    let mut counts = Counts::default();
    if operations.is_empty() {
        return Ok(counts);
    }

    let mut applied = final_state(operations)?;
    counts.panics = check_panics(operations, &applied)?;
    for operation in operations {
        let Call::Transfer { id, .. } = operation.call else { continue };
        match (&operation.outcome, applied.remove(&id).unwrap_or(0)) {
            (_, times @ 2..) => return violation(&format!("a write was applied {times} times"), operation),
            (Ended::Ok(_), 0) => return violation("an acknowledged write is lost", operation),
            (Ended::Ok(_), 1) => counts.acknowledged += 1,
            (Ended::Failed(_), 0) => counts.not_applied += 1,
            (Ended::Failed(_), 1) => {
                return violation("a write that was called not applied is in the state", operation);
            }
            (Ended::Unknown(_), times) => {
                counts.unknown += 1;
                counts.unknown_applied += times;
            }
        }
    }
    if let Some(id) = applied.keys().next() {
        return Err(Outcome::Violation(format!("the state has the write {id}, which nobody has sent")));
    }

    match operations.iter().rfind(|operation| operation.call == Call::WriteAfterBursts) {
        Some(last) if !matches!(last.outcome, Ended::Ok(_)) => violation("the handle has not recovered", last),
        _ => Ok(counts),
    }
}

/// Checks that panics leave no trace and fail no other write. Returns how many were reported.
fn check_panics(operations: &[&Operation], applied: &BTreeMap<u64, usize>) -> Result<usize, Outcome> {
    let mut reported = 0;
    for operation in operations {
        let panics = matches!(operation.call, Call::PanicInCommand { .. } | Call::PanicInQuery);
        if matches!(operation.call, Call::PanicInCommand { id } if applied.contains_key(&id)) {
            return violation("a command that panicked has changed the state", operation);
        }
        match &operation.outcome {
            Ended::Ok(_) if panics => return violation("a call that panics has succeeded", operation),
            Ended::Failed(why) if why == CRASHED && panics => reported += 1,
            Ended::Failed(why) if why == CRASHED => {
                return violation("a sound write was blamed for a crash", operation);
            }
            _ => {}
        }
    }
    Ok(reported)
}

/// Returns how often each ID was applied.
fn final_state(operations: &[&Operation]) -> Result<BTreeMap<u64, usize>, Outcome> {
    let last_read = operations.iter().rfind(|operation| operation.call == Call::ReadLedger);
    let Some(Ended::Ok(Answer::List(ids))) = last_read.map(|read| &read.outcome) else {
        return Err(Outcome::Unknown("the state could not be read at the end".to_owned()));
    };

    let mut applied = BTreeMap::new();
    for id in ids {
        *applied.entry(*id).or_default() += 1;
    }
    Ok(applied)
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, not_applied, unknown, unknown_applied, panics } = self;
        write!(f, "{acknowledged} writes acknowledged, {not_applied} not applied, ")?;
        write!(f, "{unknown} unknown, of which {unknown_applied} are in the state; {panics} panics")
    }
}
