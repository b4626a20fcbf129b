//! Checks registers one key at a time. A history is linearizable if the history of each key is.

use std::collections::{BTreeMap, HashMap};

use super::linearizable::{self, Interval, MAX_STEPS, RegisterOp};
use super::{Outcome, describe};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended};
use crate::linearizable::Verdict;

pub fn check(operations: &[&Operation]) -> Outcome {
    let mut by_key = BTreeMap::<u32, Vec<&Operation>>::new();
    for operation in operations {
        if let Call::Get { key } | Call::Put { key, .. } | Call::CompareAndSet { key, .. } = operation.call {
            by_key.entry(key).or_default().push(operation);
        }
    }
    let mut unknown = None;
    for (key, operations) in by_key {
        let intervals = match intervals(&operations) {
            Ok(intervals) => intervals,
            Err(why) => return Outcome::Violation(format!("key {key}: {why}")),
        };
        let history: Vec<_> = intervals.iter().map(|(interval, _)| *interval).collect();
        match linearizable::check(&history, MAX_STEPS) {
            Verdict::Linearizable => {}
            Verdict::NotLinearizable { stuck_at } => {
                let stuck = describe(intervals[stuck_at].1);
                return Outcome::Violation(format!(
                    "key {key}: no order of its {} operations explains {stuck}",
                    history.len()
                ));
            }
            Verdict::Exhausted => {
                unknown = Some(format!("key {key}: the search over {} operations reached its limit", history.len()))
            }
        }
    }
    match unknown {
        Some(why) => Outcome::Unknown(why),
        None => Outcome::Valid { operations: operations.len() },
    }
}

/// Returns the operations that took effect, each with its time interval.
///
/// No value is written twice, so a write with an unknown outcome took effect before the first operation that saw its
/// value returned. If no operation saw the value, the write can be omitted without affecting the others. Every interval
/// is therefore finite.
fn intervals<'a>(operations: &[&'a Operation]) -> Result<Vec<(Interval, &'a Operation)>, String> {
    let mut seen = Sightings::default();
    let mut intervals = Vec::new();
    let mut open = HashMap::new();
    for operation in operations {
        match (&operation.call, &operation.outcome) {
            (_, Ended::Failed(_)) | (Call::Get { .. }, Ended::Unknown(_)) => {}
            (Call::Put { value, .. } | Call::CompareAndSet { value, .. }, Ended::Unknown(_)) => {
                open.insert(*value, *operation);
            }
            (call, Ended::Ok(answer)) => {
                let op = register_op(call, answer)
                    .ok_or_else(|| format!("the answer does not fit the call: {}", describe(operation)))?;
                seen.note(op, operation.ended_ns);
                intervals
                    .push((Interval { op, called: operation.called_ns, returned: operation.ended_ns }, *operation));
            }
            (call, Ended::Unknown(_)) => return Err(format!("{call:?} is no operation on a register")),
        }
    }
    // A successful compare-and-set proves that its expected value was present, which can prove another write in turn.
    while let Some((value, returned)) = seen.pending.pop() {
        let Some(operation) = open.get(&value) else { continue };
        let op = match operation.call {
            Call::CompareAndSet { expected, value, .. } => RegisterOp::Exchange(expected, value),
            _ => RegisterOp::Write(value),
        };
        seen.note(op, returned);
    }
    for (value, operation) in open {
        let Some(returned) = seen.first.get(&value) else { continue };
        let op = match operation.call {
            Call::CompareAndSet { expected, value, .. } => RegisterOp::Exchange(expected, value),
            _ => RegisterOp::Write(value),
        };
        if *returned < operation.called_ns {
            return Err(format!("the value of {} was seen before the call", describe(operation)));
        }
        intervals.push((Interval { op, called: operation.called_ns, returned: *returned }, operation));
    }
    Ok(intervals)
}

fn register_op(call: &Call, answer: &Answer) -> Option<RegisterOp> {
    match (call, answer) {
        (Call::Get { .. }, Answer::Value(found)) => Some(RegisterOp::Read(*found)),
        (Call::CompareAndSet { expected, .. }, Answer::Value(found)) if *found != Some(*expected) => {
            Some(RegisterOp::Read(*found))
        }
        (Call::Put { value, .. }, Answer::Done) => Some(RegisterOp::Write(*value)),
        (Call::CompareAndSet { expected, value, .. }, Answer::Done) => Some(RegisterOp::Exchange(*expected, *value)),
        _ => None,
    }
}

/// The earliest time by which each value had been observed.
#[derive(Default)]
struct Sightings {
    first: HashMap<u64, u64>,
    /// Values whose earliest observation has changed and still has to be propagated.
    pending: Vec<(u64, u64)>,
}

impl Sightings {
    /// Records the value observed by an operation that returned at `by`.
    fn note(&mut self, op: RegisterOp, by: u64) {
        if let RegisterOp::Read(Some(value)) | RegisterOp::Exchange(value, _) = op {
            let first = self.first.entry(value).or_insert(u64::MAX);
            if by < *first {
                *first = by;
                self.pending.push((value, by));
            }
        }
    }
}
