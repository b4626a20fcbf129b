//! Lists that clients append to over HTTP. They are checked like other lists, and each has the values of one client in the order
//! of its calls.

use super::{Outcome, describe, list};
use crate::history::{Answer, Operation, Outcome as Ended};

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
