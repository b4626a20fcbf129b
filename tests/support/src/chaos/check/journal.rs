//! Checks the lists that clients append to over HTTP. In addition to the usual list checks, each list must hold the
//! values of its single client in call order.

use super::{Outcome, describe, list};
use crate::chaos::history::{Answer, Operation, Outcome as Ended};

pub fn check(operations: &[&Operation]) -> Outcome {
    for operation in operations {
        match &operation.outcome {
            Ended::Ok(Answer::Broken(why)) => return Outcome::Violation(format!("{why}: {}", describe(operation))),
            Ended::Ok(Answer::List(values)) if !values.is_sorted() => {
                return Outcome::Violation(format!("calls ran out of order: {}", describe(operation)));
            }
            _ => {}
        }
    }
    list::check(operations)
}
