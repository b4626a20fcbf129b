//! Checks a push: each event arrives under one ID of its own, and only after the endpoint has accepted all earlier
//! ones. A new leader may deliver events again.

use std::collections::BTreeMap;

use super::streams::Stream;
use super::{Outcome, violation};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended};

pub fn check(operations: &[&Operation], stream: &Stream<'_>) -> Result<(), Outcome> {
    let events = stream.entries.iter().flat_map(|entry| entry.ids.iter().map(|id| (entry.index, *id)));
    let mut unaccepted = events.peekable();
    let (mut keys, mut owners) = (BTreeMap::new(), BTreeMap::new());
    for operation in operations {
        let (Call::ReceivePush { id }, Ended::Ok(Answer::Received { key, status })) =
            (operation.call, &operation.outcome)
        else {
            continue;
        };
        let next = unaccepted.peek().map(|(_, id)| *id);
        match keys.insert(id, key) {
            Some(earlier) if earlier != key => {
                return violation(&format!("a pushed event has changed its ID from {earlier}"), operation);
            }
            None if next != Some(id) => {
                return violation(&format!("the next event to push was {next:?}"), operation);
            }
            _ => {}
        }
        if owners.insert(key, id).is_some_and(|owner| owner != id) {
            return violation("two pushed events have the same ID", operation);
        }
        if next == Some(id) && *status == Some(200) {
            unaccepted.next();
        }
    }

    match unaccepted.next().filter(|(index, _)| *index <= stream.acknowledged) {
        Some((index, id)) => Err(Outcome::Unknown(format!("event {id} of entry {index} was not pushed in time"))),
        None => Ok(()),
    }
}
