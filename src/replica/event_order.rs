//! Keeps the events of each session stream in the order of the log.
//!
//! A backend answers queries concurrently with its commands, so an answer can reflect an earlier state than entries
//! that were reported in the meantime. A stream's other events are therefore held back while it has queries running. A
//! backend's answers arrive in the order of their states, so each one releases the events up to its index. Other
//! streams are not delayed.

use std::collections::{BTreeMap, VecDeque};

use crate::protocol::{CommandError, SessionEvent};
use crate::replica::SessionStreamId;
use crate::types::Index;

/// The events for all streams of a replica.
#[derive(Default)]
pub(super) struct EventOrder {
    /// The events to send.
    released: Vec<(SessionStreamId, SessionEvent)>,
    /// The streams that have queries running.
    waiting: BTreeMap<SessionStreamId, Held>,
    /// The entry that new events belong to.
    at: Index,
    /// The size of all held events.
    held_bytes: usize,
    /// Set for services, whose sessions are not promised this order.
    allows_late_answers: bool,
}

#[derive(Default)]
struct Held {
    queries: usize,
    /// The held events with the index of their entry, in log order.
    events: VecDeque<(Index, SessionEvent)>,
    size_bytes: usize,
}

impl EventOrder {
    /// Maximum size of all held events, in bytes. Beyond it, the stream that holds the most is closed, and its client
    /// resumes the session.
    pub(super) const MAX_HELD_BYTES: usize = 64 << 20;

    /// Takes the events to send, in order.
    pub(super) fn take(&mut self) -> Vec<(SessionStreamId, SessionEvent)> {
        std::mem::take(&mut self.released)
    }

    pub(super) fn has_events(&self) -> bool {
        !self.released.is_empty()
    }

    /// Attributes subsequent events to the entry at `index`.
    pub(super) fn advance_to(&mut self, index: Index) {
        self.at = index;
    }

    /// Adds an event that is not the answer to a query.
    pub(super) fn push(&mut self, stream: SessionStreamId, event: SessionEvent) {
        let Some(held) = self.waiting.get_mut(&stream) else { return self.released.push((stream, event)) };
        let is_fired = |(_, event): &(Index, SessionEvent)| matches!(event, SessionEvent::Fired { .. });
        match event {
            // A pong keeps the session alive, and only needs to be ordered after fired triggers.
            SessionEvent::Pong { .. } if !held.events.iter().any(is_fired) => self.released.push((stream, event)),
            SessionEvent::Ended(_) | SessionEvent::Detached(_) => {
                self.stop_holding(stream);
                self.released.push((stream, event));
            }
            event => {
                self.held_bytes += size_bytes(&event);
                held.insert(held.events.len(), self.at, event);
            }
        }
    }

    /// Adds an event that says nothing about the state, and so need not wait.
    pub(super) fn push_unordered(&mut self, stream: SessionStreamId, event: SessionEvent) {
        self.released.push((stream, event));
    }

    /// Records that one of the stream's queries was handed to the machine.
    pub(super) fn query_given(&mut self, stream: SessionStreamId) {
        if !self.allows_late_answers {
            self.waiting.entry(stream).or_default().queries += 1;
        }
    }

    /// Stops holding back events for subsequent queries.
    pub(super) fn allow_late_answers(&mut self) {
        self.allows_late_answers = true;
    }

    /// Adds the answer to a query, which reflects the state after `index`. If the query's trigger fires immediately,
    /// `fired` holds the first entry that might have changed its keys, and the event.
    pub(super) fn answer(
        &mut self,
        stream: SessionStreamId,
        index: Index,
        answer: SessionEvent,
        fired: Option<(Index, SessionEvent)>,
    ) {
        self.release(stream, index);
        self.released.push((stream, answer));

        match (fired, self.waiting.get_mut(&stream)) {
            (Some((changed_at, event)), Some(held)) => {
                self.held_bytes += size_bytes(&event);
                // Triggers fire before the reply of their entry.
                held.insert(held.events.partition_point(|(at, _)| *at < changed_at), changed_at, event);
            }
            (fired, _) => self.released.extend(fired.map(|(_, event)| (stream, event))),
        }

        self.query_returned(stream);
    }

    /// Records that one of the stream's queries is no longer running.
    pub(super) fn query_returned(&mut self, stream: SessionStreamId) {
        let Some(held) = self.waiting.get_mut(&stream) else { return };
        debug_assert!(held.queries > 0, "events are held only while a query runs");
        held.queries -= 1;
        if held.queries == 0 {
            self.stop_holding(stream);
        }
    }

    /// Drops the held events of a stream that has ended.
    pub(super) fn forget(&mut self, stream: SessionStreamId) {
        self.held_bytes -= self.waiting.remove(&stream).map_or(0, |held| held.size_bytes);
        debug_assert!(!self.waiting.is_empty() || self.held_bytes == 0, "the bytes of held events add up");
    }

    /// Returns the stream to close if the held events exceed their limit.
    pub(super) fn overflowing(&self) -> Option<SessionStreamId> {
        let largest = || self.waiting.iter().max_by_key(|(_, held)| held.size_bytes).map(|(stream, _)| *stream);
        (self.held_bytes > Self::MAX_HELD_BYTES).then(largest)?
    }

    fn stop_holding(&mut self, stream: SessionStreamId) {
        self.release(stream, Index(u64::MAX));
        self.forget(stream);
    }

    fn release(&mut self, stream: SessionStreamId, up_to: Index) {
        let Some(held) = self.waiting.get_mut(&stream) else { return };
        while let Some((_, event)) = held.events.pop_front_if(|(at, _)| *at <= up_to) {
            held.size_bytes -= size_bytes(&event);
            self.held_bytes -= size_bytes(&event);
            self.released.push((stream, event));
        }
    }
}

impl Held {
    fn insert(&mut self, place: usize, at: Index, event: SessionEvent) {
        self.size_bytes += size_bytes(&event);
        self.events.insert(place, (at, event));
    }
}

fn size_bytes(event: &SessionEvent) -> usize {
    let reply_bytes = match event {
        SessionEvent::Written { result: Ok((_, Ok(reply))), .. } => reply.len(),
        SessionEvent::Written { result: Ok((_, Err(CommandError::Refused(reason)))), .. } => reason.len(),
        _ => 0,
    };
    size_of::<(Index, SessionEvent)>() + reply_bytes
}
