//! Checks time in a service: a row is visible exactly until it expires, and a timer succeeds exactly once, no matter
//! how often it fails first.

use std::collections::{BTreeMap, BTreeSet};

use super::{Outcome, describe};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended};

/// Once all faults are over, every timer must run within this time after the last call other than `CountRuns`.
pub const RUN_WITHIN_NS: u64 = 60_000_000_000;

pub fn check(operations: &[&Operation]) -> Outcome {
    match check_rows(operations).and_then(|()| check_timers(operations)) {
        Ok(None) => Outcome::Valid { operations: operations.len() },
        Ok(Some(unknown)) => Outcome::Unknown(unknown),
        Err(why) => Outcome::Violation(why),
    }
}

/// Checks row visibility. Faults also write rows, so a call can see an expiry time that is not in the history.
fn check_rows(operations: &[&Operation]) -> Result<(), String> {
    // Maps each expiry time to the time at which the write was acknowledged.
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

/// Returns `Ok(Some(reason))` if the check is inconclusive.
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
