//! Checks that ephemeral entries exist while their session is alive and are removed when it ends.
//!
//! An acknowledged write proves that its session was alive when the write was called. A notice from the cluster proves
//! that the session has ended. A session whose client has disappeared expires some time later. Keys are never reused.

use std::collections::HashMap;

use super::{Outcome, describe, seconds};
use crate::chaos::history::{Answer, Call, Notice, Operation, Outcome as Ended, SessionNotice};

/// Once all faults are over, an entry must disappear within this time after its session was closed or abandoned. This
/// is several session timeouts, because each new leader restarts the timeout.
pub const GONE_WITHIN_NS: u64 = 30_000_000_000;

pub fn check(operations: &[&Operation], notices: &[&SessionNotice]) -> Outcome {
    match check_all(operations, notices) {
        Ok(None) => Outcome::Valid { operations: operations.len() },
        Ok(Some(unknown)) => Outcome::Unknown(unknown),
        Err(why) => Outcome::Violation(why),
    }
}

/// The bounds on a session's lifetime that the history proves.
#[derive(Default)]
struct SessionLifetime {
    /// The latest time at which the session is known to have been alive.
    alive_ns: u64,
    /// The earliest time at which it is known to have ended.
    over_ns: Option<u64>,
    /// When its client closed or dropped it.
    left_ns: Option<u64>,
}

/// A read of all ephemeral entries.
struct Listing<'a> {
    operation: &'a Operation,
    owners: HashMap<u32, u64>,
}

/// Returns `Ok(Some(reason))` if the check is inconclusive.
fn check_all(operations: &[&Operation], notices: &[&SessionNotice]) -> Result<Option<String>, String> {
    let lifetimes = lifetimes(operations, notices);
    let mut listings: Vec<_> = operations
        .iter()
        .filter_map(|operation| match &operation.outcome {
            Ended::Ok(Answer::Owners(owners)) => Some(Listing { operation, owners: owners.iter().copied().collect() }),
            _ => None,
        })
        .collect();
    listings.sort_by_key(|listing| listing.operation.called_ns);
    let puts = operations.iter().filter_map(|operation| match operation.call {
        Call::PutEphemeral { session, key } => Some((key, (session, *operation))),
        _ => None,
    });
    let puts: HashMap<_, _> = puts.collect();
    for listing in &listings {
        for (key, owner) in &listing.owners {
            let is_owner = |(session, put): &(u64, &Operation)| {
                session == owner
                    && !matches!(put.outcome, Ended::Failed(_))
                    && put.called_ns <= listing.operation.ended_ns
            };
            if !puts.get(key).is_some_and(is_owner) {
                return Err(format!(
                    "entry {key} of session {owner} was never put, in {}",
                    describe(listing.operation)
                ));
            }
        }
    }
    let mut unknown = None;
    for (key, (session, put)) in &puts {
        let Some(lifetime) = lifetimes.get(session) else { continue };
        check_entry(*key, put, lifetime, &listings)?;
        unknown = unknown.or(check_end(*key, put, lifetime, &listings)?);
    }
    Ok(unknown)
}

fn lifetimes(operations: &[&Operation], notices: &[&SessionNotice]) -> HashMap<u64, SessionLifetime> {
    let mut lifetimes = HashMap::<u64, SessionLifetime>::new();
    for operation in operations {
        let is_ok = matches!(operation.outcome, Ended::Ok(_));
        match operation.call {
            Call::PutEphemeral { session, .. } | Call::Live { session } => {
                let lifetime = lifetimes.entry(session).or_default();
                if is_ok {
                    lifetime.alive_ns = lifetime.alive_ns.max(operation.called_ns);
                }
            }
            Call::Close { session } => {
                let lifetime = lifetimes.entry(session).or_default();
                lifetime.left_ns = Some(operation.called_ns);
            }
            _ => {}
        }
    }
    for notice in notices {
        let lifetime = lifetimes.entry(notice.session).or_default();
        match &notice.notice {
            Notice::Ended { .. } => lifetime.over_by(notice.at_ns),
            Notice::Abandoned => lifetime.left_ns = Some(notice.at_ns),
            Notice::Fired { .. } | Notice::Suspended | Notice::Resumed => {}
        }
    }
    lifetimes
}

impl SessionLifetime {
    fn over_by(&mut self, at_ns: u64) {
        self.over_ns = Some(self.over_ns.map_or(at_ns, |over_ns| over_ns.min(at_ns)));
    }
}

/// Checks one entry against all listings, which must be sorted by call time.
fn check_entry(key: u32, put: &Operation, lifetime: &SessionLifetime, listings: &[Listing<'_>]) -> Result<(), String> {
    let is_put = matches!(put.outcome, Ended::Ok(_));
    let from = listings.partition_point(|listing| listing.operation.called_ns <= put.ended_ns);
    // The earliest-ending listing that lacks the entry.
    let mut gone: Option<&Operation> = None;
    for Listing { operation, owners } in &listings[from..] {
        if !owners.contains_key(&key) {
            if is_put && operation.ended_ns < lifetime.alive_ns {
                return Err(format!(
                    "entry {key} is not there, and its session was alive at {}: {}",
                    seconds(lifetime.alive_ns),
                    describe(operation)
                ));
            }
            if is_put && gone.is_none_or(|gone| operation.ended_ns < gone.ended_ns) {
                gone = Some(operation);
            }
            continue;
        }
        if let Some(over_ns) = lifetime.over_ns.filter(|over_ns| *over_ns < operation.called_ns) {
            return Err(format!(
                "entry {key} is there, and its session was over at {}: {}",
                seconds(over_ns),
                describe(operation)
            ));
        }
        if let Some(gone) = gone.filter(|gone| gone.ended_ns < operation.called_ns) {
            return Err(format!("entry {key} came back: gone in {}, there in {}", describe(gone), describe(operation)));
        }
    }
    Ok(())
}

/// Checks that the entry is gone by the end of the run. Returns `Ok(Some(reason))` if the check is inconclusive.
fn check_end(
    key: u32,
    put: &Operation,
    lifetime: &SessionLifetime,
    listings: &[Listing<'_>],
) -> Result<Option<String>, String> {
    if !matches!(put.outcome, Ended::Ok(_)) {
        return Ok(None);
    }
    let left_ns = lifetime.over_ns.or(lifetime.left_ns);
    match (listings.last(), left_ns) {
        (None, _) => Ok(Some("the ephemeral entries were never listed".to_owned())),
        (_, None) => Ok(Some(format!("the session of entry {key} was never ended"))),
        (Some(last), Some(left_ns)) if last.owners.contains_key(&key) => {
            if last.operation.called_ns > left_ns + GONE_WITHIN_NS {
                return Err(format!("entry {key} stays, though its session was left at {}", seconds(left_ns)));
            }
            Ok(Some(format!("entry {key} is there at the end, but the run was too short to show whether it stays")))
        }
        (Some(_), Some(_)) => Ok(None),
    }
}
