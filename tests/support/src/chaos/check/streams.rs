//! Checks a stream: all consumers see the same entries, which have the events of each committed call once, and
//! no others.

use std::collections::BTreeMap;

use super::{Outcome, violation};
use crate::chaos::history::{Answer, Call, Operation, Outcome as Ended, StreamEntry};

/// A stream on which all consumers agree.
pub struct Stream<'a> {
    pub entries: Vec<&'a StreamEntry>,
    /// The log index of each call that has events, by the ID of its first event.
    pub indexes: BTreeMap<u64, u64>,
    /// The index of the last acknowledged call that has events.
    pub acknowledged: u64,
}

/// What one consumer has seen.
#[derive(Default)]
struct Consumer<'a> {
    entries: Vec<&'a StreamEntry>,
    through: u64,
}

pub fn check<'a>(operations: &[&'a Operation]) -> Result<Stream<'a>, Outcome> {
    let consumers = consumers(operations)?;
    let furthest = consumers.iter().max_by_key(|(_, consumer)| consumer.through);
    let (entries, through) = furthest.map(|(_, it)| (it.entries.clone(), it.through)).unwrap_or_default();
    for (client, consumer) in &consumers {
        let expected = &entries[..entries.partition_point(|entry| entry.index <= consumer.through)];
        let mut pairs = (0..=expected.len()).map(|place| (consumer.entries.get(place), expected.get(place)));
        if let Some((seen, other)) = pairs.find(|(seen, other)| seen != other) {
            let what = format!("consumers disagree: client {client} saw {seen:?} where another saw {other:?}");
            return Err(Outcome::Violation(what));
        }
    }

    let indexes = check_causes(operations, &entries)?;
    let mut acknowledged = 0;
    for operation in operations {
        let (Some((first, _)), Ended::Ok(Answer::Index(index))) = (events(operation.call), &operation.outcome) else {
            continue;
        };
        if *index <= through && indexes.get(&first) != Some(index) {
            return violation("the stream lacks the events of an acknowledged call", operation);
        }
        acknowledged = acknowledged.max(*index);
    }

    check_kept(operations, &indexes)?;

    let slowest = consumers.values().map(|consumer| consumer.through).min().unwrap_or(0);
    if slowest < acknowledged {
        return Err(Outcome::Unknown(format!("a consumer has reached only entry {slowest} of {acknowledged} in time")));
    }
    Ok(Stream { entries, indexes, acknowledged })
}

/// Returns the first ID and the number of the events that a call emits.
pub fn events(call: Call) -> Option<(u64, u64)> {
    match call {
        Call::Emit { first, count } => Some((first, count)),
        Call::Ship { id, .. } | Call::Fail { id } => Some((id, 1)),
        _ => None,
    }
}

/// Returns whether a call is known to have had no effect.
pub fn has_failed(operation: &Operation) -> bool {
    matches!(operation.call, Call::Fail { .. }) || matches!(operation.outcome, Ended::Failed(_))
}

/// Collects the entries of each consumer, and checks that its cursor only moves forward.
fn consumers<'a>(operations: &[&'a Operation]) -> Result<BTreeMap<u32, Consumer<'a>>, Outcome> {
    let mut consumers = BTreeMap::<_, Consumer<'a>>::new();
    for operation in operations {
        if let Ended::Ok(Answer::Broken(why)) = &operation.outcome {
            return violation(why, operation);
        }
        if operation.call != Call::Consume {
            continue;
        }

        let consumer = consumers.entry(operation.client).or_default();
        let Ended::Ok(Answer::Entries { entries, through }) = &operation.outcome else { continue };
        for entry in entries {
            if entry.index <= consumer.through {
                let what = format!("entry {} arrived after the cursor {}", entry.index, consumer.through);
                return violation(&what, operation);
            }
            consumer.entries.push(entry);
            consumer.through = entry.index;
        }
        if *through < consumer.through {
            return violation(&format!("the cursor went back from {}", consumer.through), operation);
        }
        consumer.through = *through;
    }
    Ok(consumers)
}

/// Checks that each entry has all events of a call of its own. Returns the indexes by the first IDs.
fn check_causes(operations: &[&Operation], entries: &[&StreamEntry]) -> Result<BTreeMap<u64, u64>, Outcome> {
    let calls: BTreeMap<_, _> =
        operations.iter().filter_map(|it| events(it.call).map(|(first, count)| (first, (count, *it)))).collect();
    let mut indexes = BTreeMap::new();
    for entry in entries {
        let Some((&first, &(count, call))) = entry.ids.first().and_then(|first| calls.get_key_value(first)) else {
            return Err(Outcome::Violation(format!("no call has emitted {entry:?}")));
        };
        if has_failed(call) {
            return violation(&format!("entry {} has an event of a failed call", entry.index), call);
        }
        if !entry.ids.iter().copied().eq(first..first + count) {
            return violation(&format!("{entry:?} has other events than its call"), call);
        }
        if let Some(earlier) = indexes.insert(first, entry.index) {
            return violation(&format!("entries {earlier} and {} have the same events", entry.index), call);
        }
    }
    Ok(indexes)
}

/// Checks the events that refused commands have kept. A refusal has no index, so its events are due once the stream has
/// those of a later call.
fn check_kept(operations: &[&Operation], indexes: &BTreeMap<u64, u64>) -> Result<(), Outcome> {
    let has_arrived =
        |operation: &Operation| events(operation.call).is_some_and(|(first, _)| indexes.contains_key(&first));
    let last_called_ns = operations.iter().filter(|it| has_arrived(it)).map(|it| it.called_ns).max().unwrap_or(0);
    for operation in operations {
        let is_kept = matches!((operation.call, &operation.outcome), (Call::Emit { .. }, Ended::Ok(Answer::Done)));
        if is_kept && operation.ended_ns < last_called_ns && !has_arrived(operation) {
            return violation("the stream lacks the events that a refused command has kept", operation);
        }
    }
    Ok(())
}
