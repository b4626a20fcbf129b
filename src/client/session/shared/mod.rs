//! A session's state behind a lock. Three kinds of task share it: the callers, the task that reads the connection's
//! stream, and the session's own [task](super::task).
//!
//! A write involves only the first two. The caller sends the write itself, and the stream's task delivers the answer
//! straight to the caller. With a thousand sessions, a detour through each session's own task would cost a lot of CPU
//! time.
//!
//! The session's own task handles only deadlines, a full write queue, failover, and *notices*. A notice tells the user
//! about an event, such as a fired trigger or the end of the session.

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
    /// How many streams the session has opened so far. Each new stream takes its number from this count.
    streams: u64,
    /// Which peer's stream has just ended, and why. Kept until the session's task takes it, to decide which peer to ask
    /// next.
    detached_stream: Option<Box<DetachedStream>>,
    /// Time zero of the session's clock: `state` counts milliseconds from here.
    ///
    /// `Instant` stands still while the computer sleeps, but the cluster keeps counting down the session's timeout. So
    /// `note_sleep` moves `started` back by the time slept, which advances the session's clock.
    started: Instant,
    /// The computer's total sleep time at the last call of `note_sleep`.
    time_asleep: Duration,
    /// The callers that wait for unanswered writes, by the sequence number of each write.
    pending_writes: Outstanding<PendingCall<Written>>,
    pending_queries: BTreeMap<TriggerId, PendingCall<Watched>>,
    /// The triggers that `follow` has armed. When one fires, its sender wakes the waiting future, instead of the user
    /// getting a `Notice::Fired`. When the session ends, the senders are dropped, which also wakes the futures.
    followed: BTreeMap<TriggerId, oneshot::Sender<TriggerReason>>,
    /// The timeout of a call, for error messages.
    request_timeout: Duration,
    /// The earliest deadline of the pending calls, or an earlier time: the field is not updated when a call is
    /// answered.
    next_call_deadline: Option<Instant>,
    status: watch::Sender<SessionStatus>,
    /// The values that were last published to `status`. Comparing with this copy detects a change without locking
    /// `status`.
    published: Published,
    /// Whether `SessionStatus::trouble` (why the cluster cannot be reached) is set. This copy avoids locking `status`
    /// for each event from the node.
    has_trouble: bool,
    /// The reason for the leader's latest refusal of writes. The leader ends the stream after such a refusal. The
    /// session's task then takes this error, to report why the stream has ended.
    pub(super) write_refusal: Option<Box<RequestError>>,
    /// When the timer of the session's task fires next, if ever.
    next_wakeup_at: Option<Instant>,
    /// Whether the owner has dropped the session, or `abandon` was called.
    is_dropped: bool,
    /// The reason that was passed to `abandon`, if this client has given up on the session.
    abandoned: Option<Box<Ending>>,
    /// Whether another program may take over the session by resuming it. This decides what to do when a node reports
    /// that the session was resumed on another stream (`Superseded`). If the flag is set, this program stops using the
    /// session. Otherwise that other stream must have been its own, so it attaches again.
    pub(super) may_move: bool,
    /// Whether the session holds something that other clients can revoke, such as an election's leadership. A blocked
    /// tokio runtime would not notice a revocation, so `pong_of_standby` does not confirm such a session.
    pub(super) is_revocable: bool,
    /// Whether a write that would miss its caller's deadline may be dropped, by the leader or by this client. Otherwise
    /// the write stays queued, and may run after its call has timed out.
    pub(super) drops_late_writes: bool,
    /// Whether the session's task has ended.
    is_closed: bool,
}

/// The parts of `SessionState` from which `SessionStatus` is derived.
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
    /// Whether a `Notice` waits to be passed to the user.
    pub(super) has_notice: bool,
    /// Completes when the write queue of the stream has room again. `None` if it has room.
    pub(super) room: Option<Room>,
}

impl SharedSession {
    /// How soon the session's task tries again to send while the stream's write queue is full.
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
            is_revocable: false,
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

    /// Runs `change` under the lock. Then calls `SessionInner::settle`, which sends the frames that are due and
    /// publishes the status. Wakes the session's task if the change has given it work.
    fn update<T>(&self, change: impl FnOnce(&mut SessionInner, Instant) -> T) -> T {
        let mut inner = self.lock();
        let now = Instant::now();
        let result = change(&mut inner, now);
        if inner.settle(now) {
            self.woken.notify_one();
        }
        result
    }

    /// Like [`update`](Self::update), for an operation that the session's user has called. Fails if the session's task
    /// has ended.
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
            // The session may have expired unnoticed while the computer slept, since timers stand still then. So first
            // add the sleep time to the session's clock. If the session may have expired, `state` then holds the write
            // back until the cluster confirms that the session is alive.
            inner.note_sleep(time_asleep());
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

    /// Sends a query, and arms a trigger for it. When the trigger fires, the reason is sent through `waker`. The caller
    /// must [disarm](Self::disarm) the trigger once the trigger is no longer needed.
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

    /// Brings the status up to date with the clock. Right after the process was paused or the computer has slept, the
    /// status can be stale, because the session's task may not have run yet.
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
            inner.end_followed(&Ending::Closed);
            Ok(())
        })
    }

    /// Tells the session's handles that the session is closed. The session's task still tries to notify the cluster.
    pub(super) fn mark_closed(&self) {
        self.lock().status.send_modify(|status| status.is_closed = true);
    }

    /// Makes the cluster keep the replies to the writes after `number`, for another program that resumes the session.
    /// The cluster discards a reply once the client acknowledges it, so this client stops acknowledging those replies.
    pub(super) fn keep_replies_after(&self, number: u64) {
        self.lock().state.keep_replies_after(number);
    }

    /// Tells the session's task to end, because the owner has dropped the session.
    pub(super) fn mark_dropped(&self) {
        self.lock().is_dropped = true;
        self.woken.notify_one();
    }

    /// Tells the session's task to end the session, and to fail all calls with `ending`.
    ///
    /// This method does not end the session itself, because the task may be waiting in `attach` for a node's answer.
    /// Ending the session would drop `attachment`, which holds the sender for that answer, and `attach` would panic.
    pub(super) fn abandon(&self, ending: Ending) {
        self.lock().abandoned = Some(Box::new(ending));
        self.mark_dropped();
    }

    /// Asks a node to serve the session, and waits for the node's answer.
    pub(super) async fn attach(
        self: &Arc<Self>,
        node: Connected,
        peer: PeerId,
        start: SessionStart,
    ) -> Result<(), AttachError> {
        let (attaching, attached) = oneshot::channel();
        {
            // Hold the lock from sending the request until `attachment` is stored. Handling the node's answer needs the
            // same lock, so even a quick answer finds the attachment.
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

    /// Returns what the session's task must wait for, or `None` if the task can end. `has_no_reader` means that the
    /// user has dropped [`Notices`](super::Notices), so unread notices are discarded.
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
        // While the write queue is full, frames that are due cannot be sent, and so stay due. Delay the next wake-up,
        // or the session's task would spin.
        let earliest = if room.is_some() { now + Self::FULL_QUEUE_PAUSE } else { now };
        let due = inner.due(inner.ms(now)).map(|due| due.max(earliest));
        // Never postpone a timer that is already set. A new write has to wake the session's task if it needs an earlier
        // timer, and keeping the timer early makes that rare. The timer sometimes fires for nothing, but that costs
        // less than those wake-ups.
        let earlier = inner.next_wakeup_at.filter(|at| *at > now);
        inner.next_wakeup_at = due.into_iter().chain(earlier).min();
        Some(Waits { until: inner.next_wakeup_at, has_notice, room })
    }

    /// When anything last arrived on the stream that carries the session.
    pub(super) fn progress_at(&self) -> Option<Instant> {
        self.lock().progress_at()
    }

    /// Until when the session is certainly alive. `None` if the cluster has never confirmed that the session is alive,
    /// or if the session is being closed or was dropped.
    pub(super) fn alive_until(&self) -> Option<Instant> {
        let mut inner = self.lock();
        inner.note_sleep(time_asleep());
        let until_ms = inner.state.alive_until_ms().filter(|_| !inner.is_dropped)?;
        Some(inner.started + Duration::from_millis(until_ms))
    }

    /// How late the session's task is in handling its timer, for example because its tokio runtime is blocked.
    pub(super) fn task_delay(&self) -> Duration {
        self.lock().next_wakeup_at.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Returns a ping to send out of band (not on the session's stream), even if no ping is due.
    pub(super) fn extra_ping(&self) -> Option<OutOfBandPing> {
        let inner = self.lock();
        inner.out_of_band_ping(inner.ms(Instant::now()))
    }

    /// Handles the answer to a ping from the *standby*, the thread that pings while the session's runtime is blocked.
    ///
    /// The answer normally confirms that the session is alive. But it does not say whether another program has taken
    /// over the session (`may_move`), or revoked what the session holds (`is_revocable`). The blocked runtime cannot
    /// notice that either. So if either flag is set, the answer is ignored. Once the runtime has been blocked for the
    /// session's timeout, such a session becomes *suspended*: the user must not rely on it.
    pub(super) fn pong_of_standby(&self, ping: &OutOfBandPing, fired: u64) {
        let inner = self.lock();
        let could_miss_loss = inner.may_move || inner.is_revocable;
        drop(inner);

        if !could_miss_loss {
            self.pong_out_of_band(ping, fired);
        }
    }

    /// If a ping is due out of band (not on the session's stream), returns that ping and how long to wait for its
    /// answer.
    pub(super) fn ping_out_of_band(&self) -> Option<(OutOfBandPing, Duration)> {
        let mut inner = self.lock();
        let sent_at_ms = inner.ms(Instant::now());
        let timeout = inner.state.ping_out_of_band(sent_at_ms)?;
        Some((inner.out_of_band_ping(sent_at_ms)?, timeout))
    }

    /// Handles the answer to a ping that was sent out of band (not on the session's stream). `fired` is how many
    /// `Fired` events the node had sent on the session's stream before it answered.
    ///
    /// The answer confirms that the session is alive, but it can overtake those events. One of them might report that a
    /// lease was revoked, and the user would then trust the lease for too long. So the answer waits in `early_pong`
    /// until all those events have arrived.
    pub(super) fn pong_out_of_band(&self, ping: &OutOfBandPing, fired: u64) {
        self.update(|inner, _| {
            if let Some(attachment) = inner.attachment.as_mut().filter(|it| Some(it.number) == ping.stream) {
                attachment.early_pong = Some(Box::new(OutOfBandPong { sent_at_ms: ping.sent_at_ms, fired }));
                inner.release_early_pong();
            }
        });
    }

    /// Ends the session's stream because a ping that was sent outside that stream got no answer. Keeps the stream if
    /// the cluster has meanwhile confirmed that the session is alive.
    ///
    /// Other data from the node is no reason to keep the stream, because a node whose event loop hangs still sends
    /// receipts for the data that it gets.
    pub(super) fn time_out_ping(&self, ping: &OutOfBandPing) {
        self.update(|inner, now| {
            let is_current = inner.attachment.as_ref().is_some_and(|it| Some(it.number) == ping.stream);
            if is_current && inner.state.is_unconfirmed_since(ping.sent_at_ms) {
                inner.detach(DetachReason::Stalled, now);
            }
        });
    }

    /// Ends the session's stream if it has *stalled*: pings stay unanswered, and nothing else arrives either. Then, if
    /// the stream has ended for any reason since the last call, returns its peer and the cause.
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
