//! The model of a register, for the linearizability search.

use crate::linearizable::{self, Model, Operation, Verdict};

/// Maximum number of steps in one search. A valid history takes a few steps per operation.
pub const MAX_STEPS: u64 = 50_000_000;

/// An operation on a register, with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterOp {
    /// A read that returned this value.
    Read(Option<u64>),
    Write(u64),
    /// A compare-and-set that replaced the first value with the second.
    Exchange(u64, u64),
}

/// An operation with its call and return times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval {
    pub op: RegisterOp,
    pub called: u64,
    pub returned: u64,
}

/// Searches for a linearization, taking at most `max_steps` steps.
#[must_use]
pub fn check(history: &[Interval], max_steps: u64) -> Verdict {
    let operation = |interval: &Interval| Operation {
        call: interval.op,
        called: interval.called,
        returned: Some((interval.returned, true)),
    };
    let operations: Vec<_> = history.iter().map(operation).collect();
    linearizable::check::<Register>(&operations, max_steps)
}

struct Register;

impl Model for Register {
    type State = Option<u64>;
    type Call = RegisterOp;
    /// Whether the register gives the answer that the operation contains.
    type Return = bool;

    fn apply(state: &Option<u64>, op: &RegisterOp) -> (Option<u64>, bool) {
        match *op {
            RegisterOp::Read(found) => (*state, found == *state),
            RegisterOp::Write(value) => (Some(value), true),
            RegisterOp::Exchange(expected, value) if *state == Some(expected) => (Some(value), true),
            RegisterOp::Exchange(..) => (*state, false),
        }
    }
}
