//! Checks the history that clients recorded against the guarantees of the clusters.
//!
//! | module | checks |
//! |---|---|
//! | `register`, `linearizable` | put, get and compare-and-set, by searching for a linearization |
//! | `list`, `counter`, `bank`, `order` | operations whose answers reveal their order, so no search is needed |
//! | `accounts` | that the outcomes of writes under overload agree with the final state |
//! | `ephemeral` | entries that live as long as their session |
//! | `trigger` | change notifications |
//! | `seats`, `live` | that a service sells each seat once, and that live queries report seats correctly |
//! | `presence` | data that a service keeps for the lifetime of a session |
//! | `expiry` | rows that are visible until they expire, and timers that succeed once |
//! | `journal` | HTTP calls, which run at most once and in order |
//! | `streams` | events, which each consumer sees once and in order |
//! | `requests`, `pushes` | what arrives at an endpoint, and the outcomes that handlers record |
//! | `unsent` | requests that were cancelled, or are said to be never sent |
//!
//! A checker reports a violation only if no correct cluster could have given the same answers.

pub mod accounts;
pub mod bank;
pub mod counter;
pub mod ephemeral;
pub mod expiry;
pub mod journal;
pub mod linearizable;
pub mod list;
pub mod live;
pub mod order;
pub mod presence;
mod pushes;
pub mod register;
pub mod requests;
pub mod seats;
mod streams;
pub mod trigger;
mod unsent;

use crate::chaos::history::{History, Operation, SessionNotice, Workload};

/// The result for one workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub workload: String,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No operation violates a guarantee.
    Valid { operations: usize },
    /// A guarantee was violated. The string describes how.
    Violation(String),
    /// The history is inconclusive. The string gives the reason.
    Unknown(String),
}

/// Checks every workload.
#[must_use]
pub fn check(history: &History) -> Vec<Verdict> {
    let verdict =
        |workload: Workload| Verdict { workload: workload.name().to_owned(), outcome: outcome(history, workload) };
    Workload::ALL.map(verdict).into()
}

fn outcome(history: &History, workload: Workload) -> Outcome {
    let operations: Vec<&Operation> = history.of(workload).collect();
    let notices: Vec<&SessionNotice> = history.notices.iter().filter(|notice| notice.workload == workload).collect();
    let valid = Outcome::Valid { operations: operations.len() };
    let found = match workload {
        Workload::Register => register::check(&operations),
        Workload::List => list::check(&operations),
        Workload::Counter | Workload::Hidden => counter::check(&operations),
        Workload::Bank => bank::check(&operations),
        Workload::Ephemeral => ephemeral::check(&operations, &notices),
        Workload::Trigger => trigger::check(&operations, &notices),
        Workload::Seats => seats::check(&operations),
        Workload::Presence => presence::check(&operations, &notices),
        Workload::Expiry => expiry::check(&operations),
        Workload::Journal => journal::check(&operations),
        Workload::Courier => check_courier(&operations).err().unwrap_or(valid),
        Workload::Ticker => streams::check(&operations).err().unwrap_or(valid),
        Workload::Accounts => accounts::check(&operations).err().unwrap_or(valid),
    };
    match found {
        Outcome::Valid { .. } if history.is_cut => Outcome::Unknown("the history is incomplete".to_owned()),
        // The history was truncated, so a missing operation proves nothing.
        Outcome::Violation(why) if history.is_cut => Outcome::Unknown(format!("the history is incomplete ({why})")),
        found => found,
    }
}

fn check_courier(operations: &[&Operation]) -> Result<(), Outcome> {
    let stream = streams::check(operations)?;
    requests::check(operations, &stream)?;
    unsent::check(operations)?;
    pushes::check(operations, &stream)
}

/// Reports a violation, with the operation that shows it.
fn violation<T>(what: &str, operation: &Operation) -> Result<T, Outcome> {
    Err(Outcome::Violation(format!("{what}: {}", describe(operation))))
}

/// Describes an operation so that it can be found in the history.
fn describe(operation: &Operation) -> String {
    const MAX_CHARS: usize = 200;
    let outcome = format!("{:?}", operation.outcome);
    let shown: String = outcome.chars().take(MAX_CHARS).collect();
    let rest = if shown.len() < outcome.len() { "…" } else { "" };
    format!(
        "{:?} of process {}, {} to {}: {shown}{rest}",
        operation.call,
        operation.process,
        seconds(operation.called_ns),
        seconds(operation.ended_ns)
    )
}

fn seconds(at_ns: u64) -> String {
    format!("{:.6} s", at_ns as f64 / 1e9)
}
