//! The session's state behind a lock, shared by callers, the connection's stream and the session's task.
//!
//! Callers and the stream do all follow-up work themselves, under the lock: a caller sends its write immediately, and
//! the stream's task delivers the answer to it. So a write passes through no other task, which would cost a lot of CPU
//! time with a thousand sessions. The session's [task](super::task) is woken only for deadlines, notices and failover.

mod inner;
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
use crate::client::session::state::SessionState;
use crate::client::session::{Ending, SessionFailure};
use crate::client::{Watched, Written};
use crate::protocol::{RequestError, SessionStart, TriggerId, TriggerReason};
use crate::sys::suspend::time_asleep;
use crate::transport::FrameError;
use crate::types::{PeerId, SessionId};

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
    /// Why the leader has refused writes, until the task has handled the end of that stream.
    pub(super) write_refusal: Option<Box<RequestError>>,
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
            write_refusal: None,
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
            inner.state.follow(id);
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
