//! Checks the events that clients with sessions receive against the history.

use zraft::machine::Key;
use zraft::protocol::{
    ANY_CHANGE, CommandError, CommandReply, RequestError, SessionEnd, SessionEvent, SessionRefusal, TriggerId,
    TriggerReason,
};
use zraft::replica::SessionStreamId;
use zraft::types::Index;

use super::Sim;
use super::backend::{KeyState, is_keyless, words};
use super::clients::incarnation;
use super::sessions::{SessionClient, Trigger};
use crate::machine::dropped_reply;

/// Maximum number of unanswered pings that a replica accepts on a stream.
const MAX_PINGS: usize = 64;

impl Sim {
    pub(super) fn on_stream_lost(&mut self, number: usize, stream_id: SessionStreamId) {
        self.streams.remove(&stream_id);
        self.leave_stream(number);
    }

    pub(super) fn on_event(&mut self, number: usize, stream_id: SessionStreamId, event: SessionEvent) {
        let now = self.now;
        let stream = self.stream(number);
        stream.heard_at = now;
        let is_about_streams =
            matches!(event, SessionEvent::Attached { .. } | SessionEvent::Ended(_) | SessionEvent::Detached(_));
        assert!(stream.is_attached || is_about_streams, "{event:?} on a stream that is not attached");
        match event {
            SessionEvent::Attached { session } => {
                assert!(!stream.is_attached, "attached twice");
                stream.is_attached = true;
                let is_new = self.sessions[number].session.replace(session).is_none();
                self.count(if is_new { "session: opened" } else { "session: resumed" });
                self.resume_session(number, stream_id);
            }
            SessionEvent::Written { seq, result } => self.on_written(number, seq, result),
            SessionEvent::Answered { id, result: Err(RequestError::NoLeader | RequestError::Overloaded), .. } => {
                assert!(self.sessions[number].has_deadlines(), "a query without a timeout is refused");
                let query = self.sessions[number].queries.remove(&id).expect("a query is answered once");
                query.operations.into_iter().flatten().for_each(|operation| self.history.nothing(operation));
                self.count("deadline: query refused");
            }
            SessionEvent::Answered { id, index, result, watched } => {
                let reply = result.expect("no query fails here").expect("the backend refuses no query");
                self.on_answered(number, id, index, &reply, watched);
            }
            SessionEvent::Fired { id, reason } => self.on_fired(number, id, reason),
            SessionEvent::Pong { number: ping } => {
                let (_, floor) = stream.pings.remove(&ping).expect("a ping is answered once");
                let sends_early = stream.sends_early;
                self.count("ping: answered");
                if !sends_early {
                    self.confirm_triggers(number);
                }
                self.check_fired(number, floor);
            }
            SessionEvent::Ended(end) => self.on_ended(number, stream_id, end),
            SessionEvent::Detached(RequestError::Invalid { reason }) if reason.contains("data remains") => {
                self.count("session: told that its data remains");
                self.on_ended(number, stream_id, SessionEnd::Closed);
            }
            SessionEvent::Detached(error) => {
                self.streams.remove(&stream_id);
                self.on_detached(number, error);
            }
        }
    }

    pub(super) fn on_dropped(&mut self, number: usize, seq: u64) {
        assert!(self.stream(number).in_flight.contains(&seq), "the notice for {seq} follows its answer");
        let is_first_sent_here = seq >= self.stream(number).first_own_seq;
        let Some(pending) = self.sessions[number].pending.get_mut(&seq) else { return };
        pending.is_dropped = true;
        if is_first_sent_here {
            self.oracle.never(pending.number);
            self.count("deadline: the only attempt is dropped");
        }
    }

    /// Marks the client's triggers as rearmed, which the answer to a later request proves.
    fn confirm_triggers(&mut self, number: usize) {
        for trigger in self.sessions[number].triggers.values_mut() {
            if !trigger.is_first && !std::mem::replace(&mut trigger.is_known, true) {
                *self.counts.entry("trigger: rearmed and not fired").or_default() += 1;
            }
        }
    }

    /// Asserts that all triggers for changes up to `index` have fired before the client observes that index.
    fn check_fired(&self, number: usize, index: Index) {
        let armed = self.sessions[number].triggers.iter().filter(|(_, trigger)| trigger.is_first || trigger.is_known);
        for (id, trigger) in armed {
            let change = self.promises.first_change(&trigger.keys, trigger.since);
            let change = change.into_iter().chain(self.promises.first_upgrade(trigger.since)).min();
            assert!(
                change.is_none_or(|change| change > index),
                "{id:?} on {:?} since {} has not fired for {change:?}, and its client already sees {index}",
                trigger.keys,
                trigger.since,
            );
        }
    }

    /// Records that an event has exposed `index` to a client.
    fn see_index(&mut self, number: usize, index: Index) {
        // Triggers that fire at the same index can arrive in any order.
        self.check_fired(number, index.prev());
        let seen = &mut self.stream(number).seen_index;
        assert!(index >= *seen, "a client sees {index} after {seen}");
        *seen = index;
        self.oracle.know(index);
    }

    /// Like `see_index`, for the answer to a query or its trigger. With a service, these can arrive after events about
    /// later entries.
    fn see_read_index(&mut self, number: usize, index: Index) {
        if !self.plan.runs_service || index >= self.stream(number).seen_index {
            self.see_index(number, index);
        }
    }

    fn on_written(&mut self, number: usize, seq: u64, result: Result<(Index, CommandReply), SessionRefusal>) {
        let client = &mut self.sessions[number];
        let stream = client.stream.as_mut().expect("a stream");
        assert_eq!(stream.in_flight.pop_front(), Some(seq), "commands are answered in the order they were sent");
        let session = client.session.expect("attached");
        match result {
            Ok((index, reply)) => {
                self.confirm_triggers(number);
                self.promises.answered(session, seq, index, &reply);
                self.on_reply(number, seq, index, reply);
            }
            Err(SessionRefusal::AlreadyAcknowledged) => {
                assert!(seq <= client.sent_acked && !client.pending.contains_key(&seq), "not acknowledged");
                self.count("session: already acknowledged");
            }
            Err(SessionRefusal::OutOfOrder { expected }) => {
                assert!(client.pending.contains_key(&seq) && expected < seq, "{seq} is in order: {expected} is next");
                stream.must_resend = true;
                self.count("session: out of order");
            }
            Err(SessionRefusal::TooManyUnacknowledged) => {
                assert!(client.pending.contains_key(&seq), "a reply is not remembered before it is acknowledged");
                stream.must_resend = true;
                self.count("session: too many unacknowledged");
            }
            Err(SessionRefusal::Expired | SessionRefusal::TooManySessions | SessionRefusal::TooManyOfIdentity) => {
                panic!("not on an attached stream")
            }
        }
    }

    fn on_reply(&mut self, number: usize, seq: u64, index: Index, reply: CommandReply) {
        self.check_fired(number, index);
        let client = &mut self.sessions[number];
        let stream = client.stream.as_mut().expect("a stream");
        let Some(pending) = client.pending.remove(&seq) else {
            assert_eq!(client.answered[&seq], (index, reply), "the reply to {seq} has changed");
            return self.count("session: the same reply again");
        };
        assert!(stream.written < index, "{seq} has run at {index}, and one before it at {}", stream.written);
        stream.written = index;
        let is_first_sent_here = seq >= stream.first_own_seq;
        if reply == dropped_reply() {
            assert!(client.has_deadlines(), "a write without a timeout is dropped");
            self.oracle.never(pending.number);
            *self.counts.entry("deadline: number used up").or_default() += 1;
        } else {
            self.oracle.session_acknowledged(pending.number, index);
            if pending.is_dropped {
                *self.counts.entry("deadline: an earlier attempt has run").or_default() += 1;
            }
        }
        match (pending.operation, &reply) {
            (Some(operation), Ok(reply)) => self.history.returned(operation, KeyState::of(&words(reply))),
            (Some(operation), Err(_)) => self.history.nothing(operation),
            (None, _) => {}
        }
        if matches!(&reply, Err(CommandError::Fault(_))) {
            *self.counts.entry("session: skipped by a verdict").or_default() += 1;
        }
        client.answered.insert(seq, (index, reply));
        self.count("session: answered");
        if is_first_sent_here {
            self.see_index(number, index);
        }
        self.oracle.know(index);
    }

    fn on_answered(&mut self, number: usize, id: TriggerId, index: Index, reply: &Key, watched: Vec<Key>) {
        let query = self.sessions[number].queries.remove(&id).expect("a query is answered once");
        self.count("session: query answered");
        self.confirm_triggers(number);
        self.oracle.read(query.floor, index, &query.keys, &self.plan.answer(reply.clone()));
        for (place, operation) in query.operations.into_iter().enumerate() {
            if let Some(operation) = operation {
                self.history.returned(operation, KeyState::of(&words(reply)[2 + KeyState::WORDS * place..]));
            }
        }
        self.check_fired(number, index);
        self.see_read_index(number, index);
        let keys: Vec<_> = match self.plan.runs_service {
            // The model checks the read set that a service reports.
            true => watched.clone(),
            false if is_keyless(&query.keys) => vec![Key::from_static(ANY_CHANGE)],
            false => query.keys.iter().map(|key| Key::copy_from_slice(&[*key])).collect(),
        };
        if query.watch {
            assert_eq!(watched, keys);
            let trigger = Trigger { keys, since: index, is_first: true, is_known: true };
            self.sessions[number].triggers.insert(id, trigger);
        } else {
            assert!(watched.is_empty());
        }
    }

    fn on_fired(&mut self, number: usize, id: TriggerId, reason: TriggerReason) {
        let Some(trigger) = self.sessions[number].triggers.remove(&id) else {
            assert!(self.stream(number).disarmed.remove(&id), "{id:?} fires twice, or was never armed");
            return self.count("trigger: fired while being disarmed");
        };
        match reason {
            // An entry can run the backend, and change nothing.
            TriggerReason::DataChanged if trigger.keys == [ANY_CHANGE] => {
                assert!(self.oracle.last() > trigger.since, "{id:?} fires, and no entry follows {}", trigger.since);
                self.count("trigger: keyless");
            }
            TriggerReason::DataChanged => {
                let change = self.promises.first_change(&trigger.keys, trigger.since);
                let change =
                    change.unwrap_or_else(|| panic!("{id:?} fires, and nothing changed since {}", trigger.since));
                if trigger.is_first || trigger.is_known {
                    self.count("trigger: data-changed");
                    self.see_read_index(number, change);
                } else {
                    self.count("trigger: data-changed after it was rearmed");
                    self.oracle.know(change);
                }
            }
            TriggerReason::LeaderChanged if let Some(upgrade) = self.promises.first_upgrade(trigger.since) => {
                self.count("trigger: leader-changed by an upgrade");
                // If the answer predates the upgrade, the trigger fires immediately, because the changes in between are
                // forgotten.
                let follows_answer = self.stream(number).seen_index == trigger.since;
                if (trigger.is_first || trigger.is_known) && !follows_answer {
                    self.see_read_index(number, upgrade);
                }
            }
            TriggerReason::LeaderChanged => {
                let may_be_late = trigger.is_first && self.has_mass_change;
                assert!(may_be_late || !trigger.is_first && !trigger.is_known, "{id:?} is known to be armed");
                self.count("trigger: leader-changed");
            }
            TriggerReason::SessionExpired => panic!("the end of a session is an event of its own"),
        }
    }

    fn on_ended(&mut self, number: usize, stream_id: SessionStreamId, end: SessionEnd) {
        self.streams.remove(&stream_id);
        let is_attached = self.stream(number).is_attached;
        let session = self.sessions[number].session.expect("only an open session ends");
        let (index, true_end) = self.promises.end_of(session);
        if is_attached {
            assert_eq!(end, true_end);
            self.check_fired(number, index);
            self.see_index(number, index);
        }
        self.count(match true_end {
            SessionEnd::Closed => "session: ended as closed",
            SessionEnd::Expired => "session: ended as expired",
        });
        assert!(self.sessions[number].is_closing || true_end == SessionEnd::Expired, "it was not closed");
        self.forget_session(number);
    }

    /// Replaces the client of an ended session. Its commands that have not run by now never will.
    fn forget_session(&mut self, number: usize) {
        let new = self.new_session_client(number);
        let SessionClient { pending, queries, triggers, .. } = std::mem::replace(&mut self.sessions[number], new);
        for pending in pending.into_values() {
            if self.oracle.never_if_not_placed(pending.number) {
                self.count("session: command never run");
                pending.operation.into_iter().for_each(|operation| self.history.nothing(operation));
            } else {
                self.count("session: command run, never answered");
            }
        }
        for operation in queries.into_values().flat_map(|query| query.operations).flatten() {
            self.history.nothing(operation);
        }
        for _ in triggers {
            self.count("trigger: session-expired");
        }
    }

    fn on_detached(&mut self, number: usize, error: RequestError) {
        let stream = self.sessions[number].stream.take().expect("a stream");
        match error {
            RequestError::NotLeader { leader } => {
                let target = leader.map_or_else(|| self.any_node(), |leader| incarnation(&leader));
                self.sessions[number].target = target;
            }
            RequestError::Invalid { .. } => assert!(stream.sends_early),
            RequestError::NotYourSession => panic!("a client is refused its session"),
            RequestError::TooMuch => assert!(stream.pings.len() >= MAX_PINGS, "the client kept the limit"),
            RequestError::NotOpened(_) | RequestError::NotApplied | RequestError::Unknown => {}
            RequestError::Overloaded | RequestError::Superseded => {}
            error => panic!("a stream is ended with '{error}'"),
        }
    }

    /// Asserts that no client is still waiting at the end of a run, and that every trigger that should have fired did.
    pub(super) fn check_sessions(&self) {
        for (number, client) in self.sessions.iter().enumerate() {
            assert!(client.is_settled(), "{} still waits for its session {:?}", client.identity, client.session);
            self.check_fired(number, self.oracle.last());
        }
    }
}
