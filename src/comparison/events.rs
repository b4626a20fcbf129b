//! Compares what two builds have emitted for the same entry.

use std::sync::Arc;

use bytes::Bytes;

use super::Effect;
use crate::description::{Agreement, DataType};

/// An event of an entry, which one of the builds can lack.
pub(super) struct EventId {
    pub(super) stream: Arc<str>,
    /// Among the entry's events in that stream.
    pub(super) position: usize,
}

/// Whether the events are identical. No digest of writes covers them.
pub(super) fn has_same_events(old: &Effect, new: &Effect) -> bool {
    old.streams.iter().chain(&new.streams).all(|stream| old.events(&stream.name).eq(new.events(&stream.name)))
}

/// Compares the events of each stream, and also returns the first that differs. Services need their views.
pub(super) fn compare_events(old: &Effect, new: &Effect) -> (Agreement, Option<EventId>) {
    let declares = |effect: &Effect, name: &str| effect.streams.iter().any(|stream| &*stream.name == name);
    let has_own_events = |effect: &Effect, other: &Effect| {
        effect.streams.iter().any(|it| !declares(other, &it.name) && effect.events(&it.name).next().is_some())
    };
    let is_partial = has_own_events(old, new) || has_own_events(new, old);
    let mut worst = if is_partial { Agreement::Partial } else { Agreement::Same };

    for stream in old.streams.iter().map(|stream| &stream.name).filter(|name| declares(new, name)) {
        let types = type_of(old, stream).zip(type_of(new, stream));
        let [expected, actual] = [old, new].map(|effect| effect.events(stream).collect::<Vec<_>>());
        for position in 0..expected.len().max(actual.len()) {
            let events = expected.get(position).zip(actual.get(position));
            worst = worst.max(events.map_or(Agreement::DIFFERENT, |(old, new)| compare_event(old, new, types)));
            if worst.is_different() {
                return (worst, Some(EventId { stream: Arc::clone(stream), position }));
            }
        }
    }
    (worst, None)
}

fn compare_event(expected: &Bytes, actual: &Bytes, types: Option<(&DataType, &DataType)>) -> Agreement {
    match types {
        Some((former, ty)) if expected != actual => Agreement::of_values(expected, actual, former, ty).within("event"),
        _ => Agreement::same_if(expected == actual),
    }
}

/// `None` for a backend.
fn type_of<'a>(effect: &'a Effect, stream: &str) -> Option<&'a DataType> {
    let (_, state) = effect.views.as_ref()?;
    state.description()?.streams.iter().find(|it| it.name == stream).map(|it| &it.data)
}
