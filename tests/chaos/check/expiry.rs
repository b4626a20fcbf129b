//! Time in a service: a row is visible until its end and no longer, and a timer succeeds once, however often it fails.

use std::collections::{BTreeMap, BTreeSet};

use super::{Outcome, describe};
use crate::history::{Answer, Call, Operation, Outcome as Ended};

/// After all faults, every timer must have run this long after the last call that did not count runs.
pub const RUN_WITHIN_NS: u64 = 60_000_000_000;

pub fn check(operations: &[&Operation]) -> Outcome {
    match check_rows(operations).and_then(|()| check_timers(operations)) {
        Ok(None) => Outcome::Valid { operations: operations.len() },
        Ok(Some(unknown)) => Outcome::Unknown(unknown),
        Err(why) => Outcome::Violation(why),
    }
}

/// Faults write rows too, so a call may see an end that the history lacks.
fn check_rows(operations: &[&Operation]) -> Result<(), String> {
    // The ends of rows, each with the time at which its call was answered.
    let mut written = BTreeMap::new();
    for operation in operations {
        match operation.outcome {
            Ended::Ok(Answer::Broken(_)) => return Err(format!("the service has failed: {}", describe(operation))),
            Ended::Ok(Answer::End { end_ms }) => drop(written.entry(end_ms).or_insert(operation.ended_ns)),
            Ended::Ok(Answer::FirstEnd { now_ms, end_ms }) => {
                if end_ms.is_some_and(|end_ms| end_ms <= now_ms) {
                    return Err(format!("a row was seen after its end: {}", describe(operation)));
                }
                let mut unseen = written.range(now_ms + 1..end_ms.unwrap_or(u64::MAX));
                if let Some((missing, _)) = unseen.find(|(_, written_ns)| **written_ns < operation.called_ns) {
                    return Err(format!("the rows that end at {missing} were gone early: {}", describe(operation)));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns why the outcome is unknown, if it is.
fn check_timers(operations: &[&Operation]) -> Result<Option<String>, String> {
    let (mut waiting, mut last_call_ns, mut last_miss) = (BTreeSet::new(), 0, None);
    for operation in operations {
        match (operation.call, &operation.outcome) {
            (Call::SetTimer { timer }, Ended::Ok(_)) => drop(waiting.insert(timer)),
            (Call::CountRuns { timer }, Ended::Ok(Answer::Count(0))) => last_miss = Some((timer, *operation)),
            (Call::CountRuns { timer }, Ended::Ok(Answer::Count(1))) => drop(waiting.remove(&timer)),
            (Call::CountRuns { .. }, Ended::Ok(_)) => {
                return Err(format!("a timer took effect more than once: {}", describe(operation)));
            }
            _ => {}
        }
        if !matches!(operation.call, Call::CountRuns { .. }) {
            last_call_ns = operation.ended_ns;
        }
    }
    match last_miss {
        Some((timer, miss)) if waiting.contains(&timer) && miss.called_ns >= last_call_ns + RUN_WITHIN_NS => {
            Err(format!("a timer was lost: {}", describe(miss)))
        }
        _ => Ok(waiting.first().map(|timer| format!("timer {timer} could not be read at the end"))),
    }
}
