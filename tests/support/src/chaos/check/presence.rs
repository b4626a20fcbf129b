//! Checks presence in a service: a session is present at an event from its call until it ends. Each session uses its
//! own event, so the checker for ephemeral entries applies.

use std::collections::{BTreeMap, HashMap};

use super::{Outcome, describe, ephemeral};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended, SessionNotice};

pub fn check(operations: &[&Operation], notices: &[&SessionNotice]) -> Outcome {
    let here = |operation: &&Operation| match operation.call {
        Call::Here { session, event } => Some((event, session)),
        _ => None,
    };
    let sessions: HashMap<u32, u64> = operations.iter().filter_map(here).collect();
    let mut by_session = BTreeMap::<u64, Vec<Operation>>::new();
    for operation in operations {
        match as_entry(operation, &sessions) {
            Ok((session, operation)) => by_session.entry(session).or_default().push(operation),
            Err(why) => return Outcome::Violation(format!("{why}: {}", describe(operation))),
        }
    }
    let mut by_notice = HashMap::<u64, Vec<&SessionNotice>>::new();
    notices.iter().for_each(|notice| by_notice.entry(notice.session).or_default().push(notice));
    let mut unknown = None;
    for (session, operations) in by_session {
        let notices = by_notice.remove(&session).unwrap_or_default();
        match ephemeral::check(&operations.iter().collect::<Vec<_>>(), &notices) {
            Outcome::Valid { .. } => {}
            Outcome::Unknown(why) => unknown = Some(why),
            Outcome::Violation(why) => return Outcome::Violation(why),
        }
    }
    unknown.map_or(Outcome::Valid { operations: operations.len() }, Outcome::Unknown)
}

/// Translates an operation into the equivalent one on an ephemeral entry, and returns it with its session.
fn as_entry(operation: &Operation, sessions: &HashMap<u32, u64>) -> Result<(u64, Operation), &'static str> {
    let with = |call, outcome| Operation { call, outcome, ..operation.clone() };
    match (operation.call, &operation.outcome) {
        (_, Ended::Ok(Answer::Broken(_))) => Err("the service has failed"),
        (Call::Here { session, event }, outcome) => {
            Ok((session, with(Call::PutEphemeral { session, key: event }, outcome.clone())))
        }
        (Call::CountPresent { event }, outcome) => {
            let session = *sessions.get(&event).ok_or("nobody was ever there")?;
            let outcome = match outcome {
                Ended::Ok(Answer::Count(0)) => Ended::Ok(Answer::Owners(Vec::new())),
                Ended::Ok(Answer::Count(1)) => Ended::Ok(Answer::Owners(vec![(event, session)])),
                Ended::Ok(_) => return Err("only one session was ever there"),
                outcome => outcome.clone(),
            };
            Ok((session, with(Call::Look, outcome)))
        }
        (Call::Live { session } | Call::Close { session }, _) => Ok((session, operation.clone())),
        _ => Err("this is no call of a session"),
    }
}
