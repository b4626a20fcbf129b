//! The client's state of a session: unanswered calls, armed triggers, and when the session was last known to be alive.
//!
//! This module does no I/O and reads no clock. Calls, events and the time are arguments; frames to send and answers to
//! deliver are results. So a session's guarantees are tested without a network, in `tests/model.rs`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::client::session::keepalive::{Keepalive, LivenessChange};
use crate::client::session::watches::{POLL_INTERVAL_MS, Watches};
use crate::client::session::writes::{Writes, with_time_left};
use crate::client::session::{Ending, Notice, SessionFailure};
use crate::client::{Watched, Written};
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{
    ANY_CHANGE, CommandError, CommandReply, MAX_TRIGGERS, RequestError, SessionEvent, SessionRefusal, SessionRequest,
    TriggerId, TriggerReason,
};
use crate::types::{Index, SessionId};

/// The client's state of a session.
///
/// - Every accepted call completes once, by its answer or by the end of the session, unless it is
///   [forgotten](Self::forget_query) or [withdrawn](Self::withdraw_write).
/// - At most [`MAX_TRIGGERS`] triggers are requested, armed, or fired with an unread notice. That bounds the notices.
/// - Nothing is sent after the end; no write while the session may have expired.
#[derive(Debug)]
pub(super) struct SessionState {
    session: Option<SessionId>,
    is_attached: bool,
    writes: Writes,
    keepalive: Keepalive,
    close: Option<Close>,
    /// `None` until the first query or notice. Many sessions only write, and with a thousand sessions the size of each
    /// decides whether they fit in the CPU caches.
    reads: Option<Box<Reads>>,
    ending: Option<Box<Ending>>,
}

/// Queries, triggers and notices.
#[derive(Debug, Default)]
struct Reads {
    /// The number of the last query.
    last_id: u64,
    queries: BTreeMap<TriggerId, Query>,
    unsent: BTreeSet<TriggerId>,
    watches: Watches,
    notices: VecDeque<Notice>,
}

#[derive(Debug)]
struct Query {
    request: Bytes,
    watch: bool,
    /// Whether its trigger stays armed after a refusal.
    is_followed: bool,
    deadline_ms: Option<u64>,
}

/// A pending request to close the session.
#[derive(Debug)]
struct Close {
    is_sent: bool,
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Completion {
    Write { seq: u64, result: Result<Written, SessionFailure> },
    Query { id: TriggerId, result: Result<Watched, SessionFailure> },
}

/// The kind of the next frame to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextFrame {
    Trigger,
    Ping,
    Write(u64),
    Query(TriggerId),
    Close,
}

impl SessionState {
    pub(super) fn new(timeout_ms: u64) -> Self {
        Self {
            session: None,
            is_attached: false,
            writes: Writes::default(),
            keepalive: Keepalive::new(timeout_ms),
            close: None,
            reads: None,
            ending: None,
        }
    }

    /// Continues after the writes up to this number, which another program has sent.
    pub(super) fn resume_after(&mut self, number: u64) {
        self.writes = Writes::after(number);
    }

    /// Keeps the replies after this number for another program.
    pub(super) fn keep_replies_after(&mut self, number: u64) {
        self.writes.keep_replies_after(number);
    }

    /// Whether writes are blocked until fewer replies must be kept.
    #[cfg(feature = "server")]
    pub(super) fn is_held_back(&self) -> bool {
        self.writes.is_held_back()
    }

    /// The session's ID. `None` before it is open.
    pub(super) fn session(&self) -> Option<SessionId> {
        self.session
    }

    /// Why the session has ended, if it has.
    pub(super) fn ending(&self) -> Option<&Ending> {
        self.ending.as_deref()
    }

    pub(super) fn is_attached(&self) -> bool {
        self.is_attached
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.keepalive.is_suspended()
    }

    /// Until when the session is certainly alive, unless it is being closed.
    pub(super) fn alive_until_ms(&self) -> Option<u64> {
        self.keepalive.alive_until_ms().filter(|_| self.close.is_none())
    }

    /// Accepts a write. Returns its number. One with a deadline is left out if it would be late.
    pub(super) fn write(
        &mut self,
        data: Bytes,
        is_ephemeral: bool,
        deadline_ms: Option<u64>,
    ) -> Result<u64, SessionFailure> {
        self.check_open()?;
        Ok(self.writes.add(data, is_ephemeral, deadline_ms))
    }

    /// See [`Writes::withdraw`].
    pub(super) fn withdraw_write(&mut self, seq: u64) -> bool {
        self.writes.withdraw(seq)
    }

    /// See [`Writes::dropped`].
    pub(super) fn write_dropped(&mut self, seq: u64) -> bool {
        self.writes.dropped(seq)
    }

    /// See [`Writes::refused_from`].
    pub(super) fn writes_refused(&mut self, from_seq: u64, now_ms: u64) -> u64 {
        self.writes.refused_from(from_seq, now_ms)
    }

    /// See [`Writes::give_up`].
    pub(super) fn give_up_write(&mut self, seq: u64, by_ms: u64) -> bool {
        self.writes.give_up(seq, by_ms)
    }

    /// Accepts a query. Returns its number, which is also the ID of its trigger if `watch` is set.
    pub(super) fn query(
        &mut self,
        request: Bytes,
        watch: bool,
        deadline_ms: Option<u64>,
    ) -> Result<TriggerId, SessionFailure> {
        self.check_open()?;
        let reads = self.reads.get_or_insert_default();
        if watch && reads.triggers() >= MAX_TRIGGERS {
            return Err(SessionFailure::TooManyTriggers);
        }
        reads.last_id += 1;
        let id = TriggerId(reads.last_id);
        reads.queries.insert(id, Query { request, watch, is_followed: false, deadline_ms });
        reads.unsent.insert(id);
        Ok(id)
    }

    /// Keeps the trigger of an accepted query armed even if the backend refuses it.
    pub(super) fn follow(&mut self, id: TriggerId) {
        if let Some(query) = self.reads.as_mut().and_then(|reads| reads.queries.get_mut(&id)) {
            query.is_followed = true;
        }
    }

    fn check_open(&self) -> Result<(), SessionFailure> {
        match &self.ending {
            Some(ending) => Err(SessionFailure::Ended(Ending::clone(ending))),
            None if self.close.is_some() => Err(SessionFailure::Ended(Ending::Closed)),
            None => Ok(()),
        }
    }

    /// Drops a query whose caller has given up, if it has not been sent on this stream. Returns whether it was dropped.
    pub(super) fn forget_query(&mut self, id: TriggerId) -> bool {
        let Some(reads) = &mut self.reads else { return false };
        let is_unsent = reads.unsent.remove(&id);
        if is_unsent {
            reads.queries.remove(&id);
        }
        is_unsent
    }

    /// Disarms a trigger and removes its unread notice.
    pub(super) fn disarm(&mut self, id: TriggerId) {
        let Some(reads) = &mut self.reads else { return };
        reads.watches.disarm(id);
        reads.notices.retain(|notice| !matches!(notice, Notice::Fired { trigger, .. } if *trigger == id));
    }

    /// Closes the session once all writes are answered.
    pub(super) fn close(&mut self) {
        self.close.get_or_insert(Close { is_sent: false });
    }

    /// A node serves the session on a new stream, which was requested at `requested_at_ms`.
    pub(super) fn attached(&mut self, session: SessionId, requested_at_ms: u64, now_ms: u64) {
        self.session = Some(session);
        self.is_attached = true;
        let has_triggers = self.reads.as_ref().is_some_and(|reads| reads.watches.has_to_send());
        self.keepalive.attached(requested_at_ms, has_triggers);
        self.tick(now_ms);
    }

    /// The stream has ended, with an error if the node gave one. Unanswered requests are sent again on the next stream.
    pub(super) fn detached(&mut self, error: Option<&RequestError>, now_ms: u64) {
        match error {
            // A node also says this about unread answers to queries.
            Some(RequestError::TooMuch) if !self.writes.is_empty() => self.writes.shrink_window(now_ms),
            Some(RequestError::DiskFull { .. }) => self.writes.back_off(now_ms),
            _ => {}
        }
        self.is_attached = false;
        self.writes.detached();
        if let Some(reads) = &mut self.reads {
            reads.unsent = reads.queries.keys().copied().collect();
            reads.watches.detached();
        }
        self.keepalive.detached();
        if let Some(close) = &mut self.close {
            close.is_sent = false;
        }
    }

    /// Handles an event from the node that serves the session. Returns the call that it completes, if any.
    #[must_use]
    pub(super) fn received(&mut self, event: SessionEvent, now_ms: u64) -> Option<Completion> {
        let mut completion = None;
        match event {
            SessionEvent::Written { seq, result } => completion = self.written(seq, result, now_ms),
            SessionEvent::Answered { id, index, result, watched } => {
                completion = self.reads.as_mut().and_then(|reads| reads.answered(id, index, result, watched, now_ms));
            }
            SessionEvent::Fired { id, reason } => {
                if let Some(reads) = &mut self.reads
                    && reads.watches.fired(id)
                {
                    reads.notices.push_back(Notice::Fired { trigger: id, reason });
                }
            }
            SessionEvent::Pong { number } => self.keepalive.pong(number),
            SessionEvent::Ended(end) => self.end(end.into()),
            SessionEvent::Detached(error) => self.detached(Some(&error), now_ms),
            // The first event of a stream, which `SharedSession` handles.
            SessionEvent::Attached { .. } => {}
        }
        self.tick(now_ms);
        completion
    }

    fn written(
        &mut self,
        seq: u64,
        result: Result<(Index, CommandReply), SessionRefusal>,
        now_ms: u64,
    ) -> Option<Completion> {
        let result = match result {
            Ok((index, Ok(reply))) => Ok(Written { index, reply }),
            Ok((_, Err(CommandError::Refused(reason)))) => Err(SessionFailure::Refused(reason)),
            Ok((index, Err(CommandError::Fault(fault)))) => Err(SessionFailure::Skipped { index, fault }),
            Ok((_, Err(CommandError::Denied(denied)))) => Err(SessionFailure::Denied(denied)),
            // Otherwise the session was resumed with a wrong number, and resending would never help.
            Err(SessionRefusal::OutOfOrder { expected }) if self.writes.can_continue_with(expected) => {
                self.writes.send_again(seq);
                return None;
            }
            Err(SessionRefusal::TooManyUnacknowledged) => {
                self.writes.shrink_window(now_ms);
                self.writes.send_again(seq);
                return None;
            }
            Err(SessionRefusal::Expired) => {
                self.end(Ending::Expired);
                return None;
            }
            Err(SessionRefusal::AlreadyAcknowledged) => Err(SessionFailure::ReplyLost),
            Err(refusal) => Err(SessionFailure::NotRun(refusal)),
        };
        let has_run = matches!(
            result,
            Ok(_) | Err(SessionFailure::Refused(_) | SessionFailure::Skipped { .. } | SessionFailure::Denied(_))
        );
        // A write that was sent on two streams may be answered twice.
        let sent_at_ms = self.writes.answered(seq)?;
        if has_run {
            self.keepalive.confirmed(sent_at_ms);
            self.writes.grow_window(now_ms);
        }
        Some(Completion::Write { seq, result })
    }

    /// Ends the session: every trigger fires. [`take_unanswered`](Self::take_unanswered) returns the calls that fail.
    pub(super) fn end(&mut self, ending: Ending) {
        if self.ending.is_some() {
            return;
        }
        let reads = self.reads.get_or_insert_default();
        let triggers = reads.watches.end().into_iter();
        let reason = TriggerReason::SessionExpired;
        reads.notices.extend(triggers.map(|trigger| Notice::Fired { trigger, reason }));
        reads.notices.push_back(Notice::Ended(ending.clone()));
        self.is_attached = false;
        self.ending = Some(Box::new(ending));
    }

    /// Removes and fails all unanswered calls once the session has ended.
    pub(super) fn take_unanswered(&mut self) -> Vec<Completion> {
        let Some(ending) = self.ending.as_deref() else { return Vec::new() };
        let writes = self.writes.end(ending).map(|(seq, failure)| Completion::Write { seq, result: Err(failure) });
        let queries = self.reads.iter_mut().flat_map(|reads| {
            reads.unsent.clear();
            std::mem::take(&mut reads.queries).into_keys()
        });
        let failure = || Err(SessionFailure::Ended(ending.clone()));
        writes.chain(queries.map(|id| Completion::Query { id, result: failure() })).collect()
    }

    /// Fires the next trigger that is due although no node has said so, and returns it. That waits for a stream, on which
    /// its query can be asked again.
    pub(super) fn fire_due(&mut self, now_ms: u64) -> Option<(TriggerId, TriggerReason)> {
        let reads = self.reads.as_mut().filter(|_| self.is_attached)?;
        let (_, trigger) = reads.watches.next_to_fire().filter(|(at_ms, _)| *at_ms <= now_ms)?;
        let reason = TriggerReason::LeaderChanged;
        reads.watches.disarm(trigger);
        reads.notices.push_back(Notice::Fired { trigger, reason });
        Some((trigger, reason))
    }

    /// Adds a notice if the session has become suspended or has resumed.
    pub(super) fn tick(&mut self, now_ms: u64) {
        if self.ending.is_some() {
            return;
        }
        let (notice, opposite) = match self.keepalive.liveness_change(now_ms) {
            Some(LivenessChange::Suspended) => (Notice::Suspended, Notice::Resumed),
            Some(LivenessChange::Resumed) => (Notice::Resumed, Notice::Suspended),
            None => return,
        };
        // An unread notice of the opposite change cancels out with this one.
        let notices = &mut self.reads.get_or_insert_default().notices;
        match notices.iter().position(|unread| *unread == opposite) {
            Some(at) => drop(notices.remove(at)),
            None => notices.push_back(notice),
        }
    }

    /// Whether a call waits for an answer.
    pub(super) fn is_busy(&self) -> bool {
        let has_queries = || self.reads.as_ref().is_some_and(|reads| !reads.queries.is_empty());
        !self.writes.is_empty() || self.close.is_some() || has_queries()
    }

    /// Whether an answer or a pong is due from the node.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_busy() || self.keepalive.is_waiting()
    }

    /// Whether pings on the stream stay unanswered, so that another stream should be tried.
    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        self.is_attached && self.keepalive.is_stalled(now_ms)
    }

    /// See [`Keepalive::progressed`].
    pub(super) fn progressed(&mut self, at_ms: u64, repair_ms: u64) {
        self.keepalive.progressed(at_ms, repair_ms);
    }

    /// If a ping is due out of band, records it as sent, and returns how long to wait for its answer.
    pub(super) fn ping_out_of_band(&mut self, now_ms: u64) -> Option<Duration> {
        let is_due = self.ending.is_none() && self.keepalive.ping_out_of_band(now_ms);
        is_due.then(|| self.keepalive.out_of_band_timeout())
    }

    /// Records the leader's answer to the ping that was sent out of band at this time.
    pub(super) fn pong_out_of_band(&mut self, sent_at_ms: u64) {
        self.keepalive.confirmed_out_of_band(sent_at_ms);
    }

    /// Whether nothing has been confirmed since a ping was sent out of band at this time.
    pub(super) fn is_unconfirmed_since(&self, sent_at_ms: u64) -> bool {
        self.keepalive.is_unconfirmed_since(sent_at_ms)
    }

    /// When [`tick`](Self::tick), [`fire_due`](Self::fire_due), [`send`](Self::send), [`is_stalled`](Self::is_stalled) or
    /// [`ping_out_of_band`](Self::ping_out_of_band) will next have something to do.
    pub(super) fn deadline_ms(&self, now_ms: u64) -> Option<u64> {
        if self.ending.is_some() {
            return None;
        }
        let of_triggers = self.reads.as_ref().and_then(|reads| reads.watches.next_to_fire()).map(|(at_ms, _)| at_ms);
        let of_stream = self.writes.deadline_ms(now_ms).into_iter().chain(of_triggers).filter(|_| self.is_attached);
        self.keepalive.deadline_ms(self.is_attached, self.is_busy()).into_iter().chain(of_stream).min()
    }

    fn next_to_send(&self, now_ms: u64) -> Option<NextFrame> {
        if !self.is_attached {
            None
        } else if self.reads.as_ref().is_some_and(|reads| reads.watches.has_to_send()) {
            Some(NextFrame::Trigger)
        } else if self.keepalive.is_ping_due(self.is_busy(), now_ms) {
            Some(NextFrame::Ping)
        } else if let Some(seq) = self.writes.next_to_send(now_ms).filter(|_| !self.keepalive.holds_writes(now_ms)) {
            Some(NextFrame::Write(seq))
        } else if let Some(id) = self.reads.as_ref().and_then(|reads| reads.unsent.first()) {
            Some(NextFrame::Query(*id))
        } else {
            let may_close = self.writes.is_empty() && self.close.as_ref().is_some_and(|close| !close.is_sent);
            may_close.then_some(NextFrame::Close)
        }
    }

    /// Whether there is a frame to send.
    pub(super) fn has_to_send(&self, now_ms: u64) -> bool {
        self.next_to_send(now_ms).is_some()
    }

    /// Returns the next frame to send.
    pub(super) fn send(&mut self, now_ms: u64) -> Option<WireSessionRequest> {
        match self.next_to_send(now_ms)? {
            NextFrame::Trigger => self.reads.as_mut()?.watches.send().map(Wire::Public),
            NextFrame::Ping => Some(Wire::Public(SessionRequest::Ping { number: self.keepalive.ping(now_ms) })),
            NextFrame::Write(seq) => self.writes.send(seq, now_ms),
            NextFrame::Query(id) => {
                let reads = self.reads.as_mut()?;
                reads.unsent.remove(&id);
                let Query { request, watch, deadline_ms, .. } = reads.queries.get(&id)?;
                let query = SessionRequest::Query { id, request: request.clone(), watch: *watch };
                Some(with_time_left(query, *deadline_ms, now_ms))
            }
            NextFrame::Close => {
                self.close = Some(Close { is_sent: true });
                Some(Wire::Public(SessionRequest::Close))
            }
        }
    }

    pub(super) fn has_notice(&self) -> bool {
        self.reads.as_ref().is_some_and(|reads| !reads.notices.is_empty())
    }

    pub(super) fn next_notice(&mut self) -> Option<Notice> {
        self.reads.as_mut()?.notices.pop_front()
    }
}

impl Reads {
    /// The number of triggers that are requested, armed, or fired with an unread notice.
    fn triggers(&self) -> usize {
        let requested = self.queries.values().filter(|query| query.watch).count();
        let fired = self.notices.iter().filter(|notice| matches!(notice, Notice::Fired { .. })).count();
        requested + self.watches.len() + fired
    }

    fn answered(
        &mut self,
        id: TriggerId,
        index: Index,
        result: Result<Result<Bytes, String>, RequestError>,
        watched: Vec<Bytes>,
        now_ms: u64,
    ) -> Option<Completion> {
        self.unsent.remove(&id);
        let query = self.queries.remove(&id)?;
        let is_armed = query.watch && result.is_ok();
        let mut result = match result {
            Ok(Ok(reply)) => Ok(Watched { index, reply, trigger: id }),
            Ok(Err(refusal)) => Err(SessionFailure::Refused(refusal)),
            Err(error) => Err(SessionFailure::Failed(error)),
        };

        // A newer leader would have named the key of any change.
        let needs_polling = watched.is_empty() || result.is_err() && watched != [ANY_CHANGE];
        if is_armed && result.is_err() && !query.is_followed {
            self.watches.disarm_on_node(id);
        } else if is_armed && !self.watches.arm(id, watched, index) {
            result = Err(SessionFailure::TooManyTriggers);
        } else if is_armed && needs_polling {
            self.watches.fire_at(id, now_ms + POLL_INTERVAL_MS);
        }
        Some(Completion::Query { id, result })
    }
}
