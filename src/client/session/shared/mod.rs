//! The session's state behind a lock, shared by callers, the connection's stream and the session's task.
//!
//! Callers and the stream do all follow-up work themselves, under the lock: a caller sends its write immediately, and
//! the stream's task delivers the answer to it. So a write passes through no other task, which would cost a lot of CPU
//! time with a thousand sessions. The session's [task](super::task) is woken only for deadlines, notices and failover.

mod pending_call;
mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

pub(super) use pending_call::PendingCall;
pub(in crate::client) use status::SessionStatus;

use crate::client::connection::multiplexed::{HandlerRef, StreamHandler};
use crate::client::session::attachment::{
    AttachError, AttachTarget, Attachment, DetachReason, DetachedStream, OutOfBandPing, OutOfBandPong,
};
use crate::client::session::keepalive::Keepalive;
use crate::client::session::link::{Connected, Link};
use crate::client::session::outstanding::Outstanding;
use crate::client::session::state::{Completion, SessionState};
use crate::client::session::{Ending, SessionFailure};
use crate::client::{CallError, Watched, Written};
use crate::codec;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::{DeadlineEvent, WireSessionEvent};
use crate::protocol::{HostRefusal, Reply, SessionEvent, SessionStart, TriggerId, TriggerReason};
use crate::sys::suspend::time_asleep;
use crate::transport::FrameError;
use crate::types::{NodeAddr, PeerId, SessionId};

/// Decodes a node's answer to the request for a session.
fn decode_attached(node: NodeAddr, frame: Result<Bytes, FrameError>) -> Result<SessionId, AttachError> {
    let frame = match frame {
        Ok(frame) => frame,
        Err(source) => return Err(AttachError::Call(CallError::Lost { node, source })),
    };

    match codec::decode(&frame) {
        Ok(SessionEvent::Attached { session }) => Ok(session),
        Ok(SessionEvent::Ended(end)) => Err(AttachError::Ended(end)),
        Ok(SessionEvent::Detached(error)) => Err(AttachError::Refused(error)),
        Ok(_) => Err(AttachError::Call(CallError::Mismatched { node })),
        // A node that cannot decode the request sends a plain reply.
        Err(_) if let Ok(Reply::Failed(error)) = codec::decode(&frame) => Err(AttachError::Refused(error)),
        Err(source) => Err(AttachError::Call(CallError::Malformed { node, source })),
    }
}

/// A session's shared state. The lock is never held across an await.
pub(super) struct SharedSession {
    inner: Mutex<SessionInner>,
    /// Wakes the session's task.
    woken: Notify,
}

/// The state under the lock.
pub(super) struct SessionInner {
    pub(super) state: SessionState,
    /// The stream on which a node serves the session, or has been asked to.
    attachment: Option<Attachment>,
    /// The number of streams so far.
    streams: u64,
    /// An ended stream that the task has not handled yet.
    detached_stream: Option<Box<DetachedStream>>,
    /// The origin of the state's clock. It moves back when the machine sleeps, since the session's timeout runs
    /// meanwhile.
    started: Instant,
    /// How long the machine had slept when that was last checked.
    time_asleep: Duration,
    /// The callers of unanswered writes, under the same numbers as the writes.
    pending_writes: Outstanding<PendingCall<Written>>,
    pending_queries: BTreeMap<TriggerId, PendingCall<Watched>>,
    /// The triggers that complete a future instead of becoming notices. The end of the session drops their senders.
    followed: BTreeMap<TriggerId, oneshot::Sender<TriggerReason>>,
    /// The timeout of a call, for error messages.
    request_timeout: Duration,
    /// The earliest deadline of a pending call, or an earlier time.
    next_call_deadline: Option<Instant>,
    status: watch::Sender<SessionStatus>,
    /// Comparing with this is cheaper than reading `status`.
    published: Published,
    /// Whether `status` names a trouble. This spares each event the lock of `status`.
    has_trouble: bool,
    /// When the task wakes up by itself, if ever.
    next_wakeup_at: Option<Instant>,
    /// Whether the owner has dropped the session.
    is_dropped: bool,
    /// Why the client has given the session up, if it has.
    abandoned: Option<Box<Ending>>,
    /// Whether another program may resume the session, in which case this one gives it up.
    pub(super) may_move: bool,
    /// Whether writes that would miss their callers' deadlines are left out.
    pub(super) drops_late_writes: bool,
    /// Whether the session's task has ended.
    is_closed: bool,
}

/// The facts of the state from which the status is derived.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Published {
    session: Option<SessionId>,
    is_suspended: bool,
    is_attached: bool,
    has_ended: bool,
}

/// The events that a session's task waits for, besides being woken.
pub(super) struct Waits<Room> {
    /// The next deadline.
    pub(super) until: Option<Instant>,
    /// Whether there is an unread notice.
    pub(super) has_notice: bool,
    /// Completes when the write queue of the stream has room again. `None` if it has room.
    pub(super) room: Option<Room>,
}

impl SharedSession {
    /// How soon the task retries while the write queue is full.
    const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(10);

    pub(super) fn new(timeout_ms: u64, request_timeout: Duration, status: watch::Sender<SessionStatus>) -> Self {
        let inner = SessionInner {
            state: SessionState::new(timeout_ms),
            attachment: None,
            streams: 0,
            detached_stream: None,
            started: Keepalive::clock_origin(),
            time_asleep: time_asleep(),
            pending_writes: Outstanding::default(),
            pending_queries: BTreeMap::new(),
            followed: BTreeMap::new(),
            request_timeout,
            next_call_deadline: None,
            status,
            published: Published::default(),
            has_trouble: false,
            next_wakeup_at: None,
            is_dropped: false,
            abandoned: None,
            may_move: false,
            drops_late_writes: false,
            is_closed: false,
        };
        Self { inner: Mutex::new(inner), woken: Notify::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SessionInner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the task is woken. Cancel safe.
    pub(super) async fn woken(&self) {
        self.woken.notified().await;
    }

    /// Makes a change under the lock, does the follow-up work, and wakes the task if necessary.
    fn update<T>(&self, change: impl FnOnce(&mut SessionInner, Instant) -> T) -> T {
        let mut inner = self.lock();
        let now = Instant::now();
        let result = change(&mut inner, now);
        if inner.settle(now) {
            self.woken.notify_one();
        }
        result
    }

    /// Like [`update`](Self::update), for a call of the session's user. Fails once the session's task has ended.
    fn call<T>(&self, call: impl FnOnce(&mut SessionInner) -> Result<T, SessionFailure>) -> Result<T, SessionFailure> {
        self.update(|inner, _| if inner.is_closed { Err(inner.status.borrow().final_failure()) } else { call(inner) })
    }

    pub(super) fn write(
        &self,
        data: Bytes,
        is_ephemeral: bool,
        caller: PendingCall<Written>,
    ) -> Result<(), SessionFailure> {
        self.call(|inner| {
            let deadline = if inner.drops_late_writes { caller.deadline } else { None };
            let seq = inner.state.write(data, is_ephemeral, deadline.map(|at| inner.ms(at)))?;
            inner.note_call_deadline(caller.deadline);
            assert_eq!(inner.pending_writes.push(caller), seq, "each write has a caller");
            Ok(())
        })
    }

    pub(super) fn query(
        &self,
        request: Bytes,
        watch: bool,
        caller: PendingCall<Watched>,
    ) -> Result<(), SessionFailure> {
        self.call(|inner| inner.query(request, watch, caller).map(drop))
    }

    /// Sends a query whose trigger fires through `waker`. The caller must [disarm](Self::disarm) it in the end.
    pub(super) fn follow(
        &self,
        request: Bytes,
        caller: PendingCall<Watched>,
        waker: oneshot::Sender<TriggerReason>,
    ) -> Result<TriggerId, SessionFailure> {
        self.call(|inner| {
            let id = inner.query(request, true, caller)?;
            inner.followed.insert(id, waker);
            Ok(id)
        })
    }

    /// Brings the status up to date with the clock. After a pause of the process, or a sleep of the machine, the task
    /// may not have run yet.
    pub(super) fn refresh_status(&self) {
        self.update(|inner, _| inner.note_sleep(time_asleep()));
    }

    pub(super) fn disarm(&self, trigger: TriggerId) -> Result<(), SessionFailure> {
        self.call(|inner| {
            inner.state.disarm(trigger);
            inner.followed.remove(&trigger);
            Ok(())
        })
    }

    pub(super) fn close(&self) -> Result<(), SessionFailure> {
        self.call(|inner| {
            inner.state.close();
            Ok(())
        })
    }

    /// Keeps the replies after this number for another program.
    pub(super) fn keep_replies_after(&self, number: u64) {
        self.lock().state.keep_replies_after(number);
    }

    /// Ends the task because the owner has dropped the session.
    pub(super) fn mark_dropped(&self) {
        self.lock().is_dropped = true;
        self.woken.notify_one();
    }

    /// Ends the task, which then fails all calls with this ending. Only the task may end an attempt to attach.
    pub(super) fn abandon(&self, ending: Ending) {
        self.lock().abandoned = Some(Box::new(ending));
        self.mark_dropped();
    }

    /// Asks a node to serve the session, and waits until it does.
    pub(super) async fn attach(
        self: &Arc<Self>,
        node: Connected,
        peer: PeerId,
        start: SessionStart,
    ) -> Result<(), AttachError> {
        let (attaching, attached) = oneshot::channel();
        {
            // The node's answer needs this lock, so it cannot arrive before the attachment is stored.
            let mut inner = self.lock();
            inner.streams += 1;
            let number = inner.streams;
            let handler: Weak<Self> = Arc::downgrade(self);
            let handler = HandlerRef { handler, stream: number };
            let stream = node.attach(&peer, start, handler).map_err(AttachError::Call)?;
            let target = Box::new(AttachTarget { peer, requested_at_ms: inner.ms(Instant::now()) });
            inner.attachment = Some(Attachment {
                number,
                stream,
                attaching: Some(attaching),
                has_served: false,
                fired: 0,
                early_pong: None,
                target,
            });
        }
        attached.await.expect("only the task that runs this future drops an unanswered attachment")
    }

    /// Returns what the task must wait for, or `None` if it can end. `has_no_reader`: the user has dropped
    /// [`Notices`](super::Notices), so unread notices are discarded.
    pub(super) fn next_wakeup(&self, has_no_reader: bool) -> Option<Waits<impl Future<Output = ()> + Send + use<>>> {
        let mut inner = self.lock();
        let now = Instant::now();
        if has_no_reader {
            while inner.state.next_notice().is_some() {}
        }
        inner.note_sleep(time_asleep());
        inner.time_out_calls(now);
        inner.settle(now);
        let has_notice = inner.state.has_notice();
        let is_over = inner.status.borrow().failure.is_some() && !has_notice;
        if inner.is_dropped || is_over {
            return None;
        }
        let full = inner.attachment.as_ref().map(|attachment| &attachment.stream).filter(|stream| !stream.has_room());
        let room = full.map(Link::room);
        // While the write queue is full, frames that are due stay due: do not spin.
        let earliest = if room.is_some() { now + Self::FULL_QUEUE_PAUSE } else { now };
        let due = inner.due(inner.ms(now)).map(|due| due.max(earliest));
        // Keep an earlier wake-up: waking up too early is cheaper than being woken by every write that brings the time
        // forward.
        let earlier = inner.next_wakeup_at.filter(|at| *at > now);
        inner.next_wakeup_at = due.into_iter().chain(earlier).min();
        Some(Waits { until: inner.next_wakeup_at, has_notice, room })
    }

    /// When anything last arrived on the stream that carries the session.
    pub(super) fn progress_at(&self) -> Option<Instant> {
        self.lock().progress_at()
    }

    /// Returns the ping to send out of band, if one is due.
    pub(super) fn ping_out_of_band(&self) -> Option<OutOfBandPing> {
        let mut inner = self.lock();
        let sent_at_ms = inner.ms(Instant::now());
        let timeout = inner.state.ping_out_of_band(sent_at_ms)?;
        let attachment = inner.attachment.as_ref();
        let stream = attachment.filter(|it| it.attaching.is_none()).map(|it| it.number);
        let peer = attachment.map(|it| it.target.peer.clone());
        Some(OutOfBandPing { stream, sent_at_ms, timeout, session: inner.state.session()?, peer })
    }

    /// Handles the answer to such a ping. It waits for the triggers that have `fired` before it, since one of them
    /// might revoke a lease.
    pub(super) fn pong_out_of_band(&self, ping: &OutOfBandPing, fired: u64) {
        self.update(|inner, _| {
            if let Some(attachment) = inner.attachment.as_mut().filter(|it| Some(it.number) == ping.stream) {
                attachment.early_pong = Some(Box::new(OutOfBandPong { sent_at_ms: ping.sent_at_ms, fired }));
                inner.release_early_pong();
            }
        });
    }

    /// Ends the stream after such a ping has got no answer at all. Progress on the stream does not excuse that: a node
    /// whose event loop hangs still sends receipts.
    pub(super) fn time_out_ping(&self, ping: &OutOfBandPing) {
        self.update(|inner, now| {
            let is_current = inner.attachment.as_ref().is_some_and(|it| Some(it.number) == ping.stream);
            if is_current && inner.state.is_unconfirmed_since(ping.sent_at_ms) {
                inner.detach(DetachReason::Stalled, now);
            }
        });
    }

    /// Returns a stream that has ended since the last call.
    pub(super) fn detached_stream(&self) -> Option<Box<DetachedStream>> {
        let mut inner = self.lock();
        inner.check_stall(Instant::now());
        inner.detached_stream.take()
    }
}

impl StreamHandler for SharedSession {
    fn on_frame(&self, stream: u64, frame: Result<Bytes, FrameError>) {
        self.update(|inner, now| inner.handle_frame(stream, frame, now));
    }

    fn on_silence(&self, stream: u64) {
        self.update(|inner, now| inner.handle_silence(stream, now));
    }
}

impl SessionInner {
    fn ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.started).as_millis().try_into().unwrap_or(u64::MAX)
    }

    /// Advances the state's clock by the time that the machine has slept since the last call. Until then it is behind,
    /// which only makes confirmations look older. So calls and answers need not read the system's clocks for this.
    fn note_sleep(&mut self, time_asleep: Duration) {
        if let Some(slept) = time_asleep.checked_sub(self.time_asleep) {
            self.started -= slept;
            self.time_asleep = time_asleep;
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.is_closed || self.state.ending().is_some()
    }

    /// Continues after the writes up to this number, which another program has sent.
    pub(super) fn resume_after(&mut self, number: u64) {
        self.state.resume_after(number);
        self.pending_writes = Outstanding::after(number);
        self.may_move = true;
    }

    fn query(
        &mut self,
        request: Bytes,
        watch: bool,
        caller: PendingCall<Watched>,
    ) -> Result<TriggerId, SessionFailure> {
        let id = self.state.query(request, watch, caller.deadline.map(|at| self.ms(at)))?;
        self.note_call_deadline(caller.deadline);
        self.pending_queries.insert(id, caller);
        Ok(id)
    }

    /// Handles a frame from a node, or the end of a stream.
    fn handle_frame(&mut self, number: u64, frame: Result<Bytes, FrameError>, now: Instant) {
        let Some(attachment) = self.attachment.as_mut().filter(|attachment| attachment.number == number) else {
            return;
        };
        if let Some(attaching) = attachment.attaching.take() {
            let requested_at_ms = attachment.target.requested_at_ms;
            let attached = decode_attached(attachment.target.peer.node().clone(), frame);
            match &attached {
                Ok(session) => self.state.attached(*session, requested_at_ms, self.ms(now)),
                Err(_) => self.attachment = None,
            }
            // If the task has given up waiting, it ends the stream.
            let _ = attaching.send(attached.map(drop));
            return;
        }

        match frame.map(|frame| WireSessionEvent::decode(&frame)) {
            Ok(Ok(Wire::Public(SessionEvent::Detached(error)))) => self.detach(DetachReason::Refused(error), now),
            Ok(Ok(Wire::Extension(DeadlineEvent::WriteDropped { seq }))) => self.write_dropped(seq),
            Ok(Ok(Wire::Public(event))) => {
                attachment.fired += u64::from(matches!(event, SessionEvent::Fired { .. }));
                attachment.has_served = true;

                // A node with a full disk still answers pings and queries.
                let has_recovered = matches!(event, SessionEvent::Written { .. }) || self.pending_writes.is_empty();
                if self.has_trouble && has_recovered {
                    self.set_trouble(None);
                }
                self.received(event, self.ms(now));
                self.release_early_pong();
            }
            Ok(Err(error)) => {
                self.detach(DetachReason::Lost(format!("a message of the node cannot be decoded ({error})")), now);
            }
            Err(error) => self.detach(DetachReason::Lost(error.to_string()), now),
        }
    }

    fn received(&mut self, event: SessionEvent, now_ms: u64) {
        if let SessionEvent::Answered { id, result: Ok(Ok(_)), watched, .. } = &event
            && watched.is_empty()
            && self.followed.contains_key(id)
        {
            tracing::warn!("the backend watches no key for a query, so changes of its answer will not be reported");
        }

        let fired = if let SessionEvent::Fired { id, reason } = event { Some((id, reason)) } else { None };
        if let Some(completion) = self.state.received(event, now_ms) {
            self.complete(completion);
        }
        if let Some((trigger, reason)) = fired
            && let Some(waker) = self.followed.remove(&trigger)
        {
            // The receiver may be about to disarm it.
            let _ = waker.send(reason);
            // That removes its notice.
            self.state.disarm(trigger);
        }
    }

    /// Fails a dropped write at once if it had no other attempt. Otherwise only the log can tell.
    fn write_dropped(&mut self, seq: u64) {
        if self.state.write_dropped(seq)
            && let Some(caller) = self.pending_writes.get_mut(seq)
        {
            caller.fail(|| SessionFailure::Refused(HostRefusal::WriteDropped.encode()));
        }
    }

    fn release_early_pong(&mut self) {
        let Some(Attachment { fired, early_pong, .. }) = &mut self.attachment else { return };
        if let Some(pong) = early_pong.take_if(|pong| pong.fired <= *fired) {
            self.state.pong_out_of_band(pong.sent_at_ms);
        }
    }

    /// Leaves a silent node if an answer is due from it. An idle session stays.
    fn handle_silence(&mut self, number: u64, now: Instant) {
        let is_attached = self
            .attachment
            .as_ref()
            .is_some_and(|attachment| attachment.number == number && attachment.attaching.is_none());
        if is_attached && self.state.is_waiting() {
            self.detach(DetachReason::Lost("the node is silent".to_owned()), now);
        }
    }

    fn progress_at(&self) -> Option<Instant> {
        self.attachment.as_ref()?.stream.progress_at()
    }

    /// Ends the stream if its pings stay unanswered, and nothing else arrives either.
    fn check_stall(&mut self, now: Instant) {
        if let Some(Attachment { stream, .. }) = &self.attachment
            && let Some(at) = stream.progress_at()
        {
            self.state.progressed(self.ms(at), stream.repair_time().as_millis().try_into().unwrap_or(u64::MAX));
        }
        if self.state.is_stalled(self.ms(now)) {
            self.detach(DetachReason::Stalled, now);
        }
    }

    /// Ends the stream and leaves it to the task to find another node.
    fn detach(&mut self, cause: DetachReason, now: Instant) {
        let Some(Attachment { target, has_served, .. }) = self.attachment.take() else { return };
        let error = match &cause {
            DetachReason::Refused(error) => Some(error),
            DetachReason::Stalled | DetachReason::Lost(_) => None,
        };
        self.state.detached(error, self.ms(now));
        self.detached_stream = Some(Box::new(DetachedStream { peer: target.peer, has_served, cause }));
    }

    /// Ends a stream after the attempt to attach has failed or timed out.
    pub(super) fn abandon_attachment(&mut self) {
        // The node may have accepted just after the timeout.
        if self.attachment.take().is_some() {
            let now_ms = self.ms(Instant::now());
            self.state.detached(None, now_ms);
        }
        self.detached_stream = None;
    }

    /// Does the follow-up work after any change: completes calls, publishes the status and sends frames. Returns
    /// whether to wake the task.
    fn settle(&mut self, now: Instant) -> bool {
        let now_ms = self.ms(now);
        self.state.tick(now_ms);
        if self.state.ending().is_some() {
            self.attachment = None;
            std::mem::take(&mut self.followed).into_keys().for_each(|trigger| self.state.disarm(trigger));
            self.state.take_unanswered().into_iter().for_each(|completion| self.complete(completion));
        }
        self.publish();
        let is_full = self.send(now);
        let is_early = self.due(now_ms).is_some_and(|due| self.next_wakeup_at.is_none_or(|at| due < at));
        is_full
            || is_early
            || self.detached_stream.is_some()
            || self.state.has_notice()
            || self.state.ending().is_some()
    }

    /// Sends the frames that are due. Returns whether the write queue is full.
    fn send(&mut self, now: Instant) -> bool {
        let now_ms = self.ms(now);
        let Some(attachment) = &mut self.attachment else { return false };
        while self.state.has_to_send(now_ms) {
            if !attachment.stream.has_room() {
                return true;
            }
            let Some(request) = self.state.send(now_ms) else { return false };
            attachment.stream.send(request, now);
        }
        false
    }

    /// When the next deadline of the state or of a call is due.
    fn due(&self, now_ms: u64) -> Option<Instant> {
        let of_state = self.state.deadline_ms(now_ms).map(|at| self.started + Duration::from_millis(at));
        of_state.into_iter().chain(self.next_call_deadline).min()
    }

    fn note_call_deadline(&mut self, deadline: Option<Instant>) {
        self.next_call_deadline = self.next_call_deadline.into_iter().chain(deadline).min();
    }

    /// Fails the calls whose deadline has passed. The writes stay queued, unless they can be withdrawn.
    fn time_out_calls(&mut self, now: Instant) {
        if self.next_call_deadline.is_none_or(|at| at > now) {
            return;
        }
        let after = self.request_timeout;
        let status = self.status.borrow();
        let unanswered = || SessionFailure::Unanswered { after, trouble: status.trouble.clone() };
        let timeout = || SessionFailure::Timeout { after, trouble: status.trouble.clone() };

        // Backwards, because a withdrawal changes the later numbers.
        for seq in (self.pending_writes.first()..self.pending_writes.next()).rev() {
            let is_late = self.pending_writes.get(seq).and_then(|caller| caller.deadline).is_some_and(|at| at <= now);
            if is_late && self.state.withdraw_write(seq) {
                self.pending_writes.withdraw(seq).expect("each write has a caller").fail(timeout);
            }
        }

        let of_writes = self.pending_writes.iter_mut().filter_map(|caller| caller.time_out(now, unanswered)).min();
        let of_queries = self.pending_queries.values_mut().filter_map(|caller| caller.time_out(now, timeout)).min();
        self.next_call_deadline = of_writes.into_iter().chain(of_queries).min();
    }

    fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Write { seq, result } => {
                // If the caller has given up, the reply is discarded. The write has run regardless.
                if let Some(caller) = self.pending_writes.remove(seq) {
                    caller.answer(result);
                }
            }
            Completion::Query { id, result } => {
                if let Some(caller) = self.pending_queries.remove(&id)
                    && !caller.answer(result)
                {
                    self.state.disarm(id);
                }
            }
        }
    }

    fn publish(&mut self) {
        let ending = self.state.ending();
        let current = Published {
            session: self.state.session(),
            is_suspended: self.state.is_suspended(),
            is_attached: self.state.is_attached(),
            has_ended: ending.is_some(),
        };
        if current == self.published {
            return;
        }

        self.published = current;
        self.status.send_modify(|status| {
            status.session = current.session;
            status.is_suspended = current.is_suspended;
            status.is_attached = current.is_attached;
            status.failure = status.failure.take().or_else(|| ending.cloned().map(SessionFailure::Ended));
        });
    }

    /// Records that no session could be opened.
    pub(super) fn fail(&mut self, failure: SessionFailure) {
        self.attachment = None;
        self.status.send_modify(|status| status.failure = Some(failure));
    }

    /// Publishes why the cluster cannot be reached, or with `None` that it can.
    pub(super) fn set_trouble(&mut self, trouble: Option<String>) {
        self.has_trouble = trouble.is_some();
        self.status.send_if_modified(|status| {
            let has_changed = status.trouble != trouble;
            status.trouble = trouble;
            has_changed
        });
    }

    /// Drops the unsent queries of callers that have given up.
    pub(super) fn drop_cancelled_queries(&mut self) {
        let state = &mut self.state;
        self.pending_queries.retain(|id, caller| !(caller.is_cancelled() && state.forget_query(*id)));
    }

    /// Rejects further calls and fails the pending ones, because the session's task has ended.
    pub(super) fn shut_down(&mut self) {
        if let Some(ending) = self.abandoned.take() {
            // Without its stream, a write that was sent counts as one that may have run.
            self.abandon_attachment();
            self.state.end(*ending);
            self.settle(Instant::now());
        }

        self.is_closed = true;
        self.attachment = None;
        self.pending_writes.take().for_each(drop);
        self.pending_queries.clear();
        self.followed.clear();
        // Nothing keeps the session alive any more, and a holder of a lease must learn that.
        self.status.send_modify(|status| status.failure = Some(status.final_failure()));
    }
}
