//! What happens under the session's lock: frames are handled and sent, calls end, and the status is published.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::{PendingCall, Published, SessionInner};
use crate::client::session::attachment::{AttachError, Attachment, DetachReason, DetachedStream, OutOfBandPing};
use crate::client::session::outstanding::Outstanding;
use crate::client::session::state::Completion;
use crate::client::session::{Ending, SessionFailure};
use crate::client::{CallError, Watched};
use crate::codec;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::{DeadlineEvent, RefusedWrites, WireSessionEvent};
use crate::protocol::{HostRefusal, Reply, SessionEvent, TriggerId, TriggerReason};
use crate::transport::FrameError;
use crate::types::{NodeAddr, SessionId};

impl SessionInner {
    pub(super) fn ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.started).as_millis().try_into().unwrap_or(u64::MAX)
    }

    /// Advances the session's clock by the time that the computer has slept since the last call of this method.
    /// `time_asleep` is the computer's total sleep time.
    ///
    /// A delay between waking up and this call is harmless. Messages in that gap get a send time that is too early, so
    /// the client can only underestimate how long the session has left.
    pub(super) fn note_sleep(&mut self, time_asleep: Duration) {
        if let Some(slept) = time_asleep.checked_sub(self.time_asleep) {
            self.started -= slept;
            self.time_asleep = time_asleep;
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.is_closed || self.state.ending().is_some()
    }

    /// Prepares to resume another program's session. That program has sent the writes up to `number`, so the next write
    /// gets `number + 1`.
    pub(crate) fn resume_after(&mut self, number: u64) {
        self.state.resume_after(number);
        self.pending_writes = Outstanding::after(number);
        self.may_move = true;
    }

    pub(super) fn query(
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

    /// Handles a frame from a node, or the end of a stream (`Err`). `number` identifies the stream. Anything from a
    /// stream other than the current one is ignored.
    pub(super) fn handle_frame(&mut self, number: u64, frame: Result<Bytes, FrameError>, now: Instant) {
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
            // Sending fails if the session's task has stopped waiting for the node's answer. That task then ends the
            // stream itself, in `abandon_attachment`.
            let _ = attaching.send(attached.map(drop));
            return;
        }

        match frame.map(|frame| WireSessionEvent::decode(&frame)) {
            Ok(Ok(Wire::Public(SessionEvent::Detached(error)))) => self.detach(DetachReason::Refused(error), now),
            Ok(Ok(Wire::Extension(DeadlineEvent::WriteDropped { seq }))) => self.write_dropped(seq),
            Ok(Ok(Wire::Public(event))) if let Some(refused) = RefusedWrites::of_event(&event) => {
                self.writes_refused(refused, self.ms(now));
            }
            Ok(Ok(Wire::Public(event))) => {
                attachment.fired += u64::from(matches!(event, SessionEvent::Fired { .. }));
                attachment.has_served = true;

                // `SessionStatus::trouble` says why the last attempt to reach the cluster failed. Clear it if this
                // event shows that the cluster works again. While writes are pending, only the reply to a write is
                // proof enough, because a node with a full disk refuses writes but still answers pings and queries.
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

    pub(super) fn received(&mut self, event: SessionEvent, now_ms: u64) {
        let fired = if let SessionEvent::Fired { id, reason } = event { Some((id, reason)) } else { None };
        if let Some(completion) = self.state.received(event, now_ms) {
            self.complete(completion);
        }
        if let Some((trigger, reason)) = fired {
            self.wake(trigger, reason);
        }
    }

    /// Completes the future that waits for `trigger`, if there is one. Called when the trigger has fired.
    fn wake(&mut self, trigger: TriggerId, reason: TriggerReason) {
        if let Some(waker) = self.followed.remove(&trigger) {
            // Sending fails if the waiting future was just dropped. That is harmless: the future's owner is about to
            // disarm the trigger anyway.
            let _ = waker.send(reason);
            // Disarm the trigger to remove the `Notice::Fired` that `state` has queued for it. The user needs no
            // notice, because the future already reports that the trigger has fired.
            self.state.disarm(trigger);
        }
    }

    /// Handles the leader's report that it has dropped a write, because the write would miss its deadline.
    ///
    /// Normally the write's call fails now, as not applied. But if the write was also sent on an earlier stream, it may
    /// already have run. Then the caller keeps waiting for the write's reply, which reports the outcome.
    fn write_dropped(&mut self, seq: u64) {
        if self.state.write_dropped(seq)
            && let Some(caller) = self.pending_writes.get_mut(seq)
        {
            caller.fail(|| SessionFailure::Refused(HostRefusal::WriteDropped.encode()));
        }
    }

    /// Handles the leader's refusal of the writes numbered `from_seq` and higher. They are normally sent again after a
    /// pause. But if the session drops late writes (`drops_late_writes`), a write fails now if it has certainly not run
    /// and its deadline leaves no time for another attempt.
    fn writes_refused(&mut self, RefusedWrites { from_seq, cause }: RefusedWrites, now_ms: u64) {
        let by_ms = self.state.writes_refused(from_seq, now_ms);
        for seq in self.pending_writes.first()..self.pending_writes.next() {
            if self.state.give_up_write(seq, by_ms)
                && let Some(caller) = self.pending_writes.get_mut(seq)
            {
                caller.fail(|| SessionFailure::Failed(cause.clone()));
            }
        }
        self.write_refusal = Some(Box::new(cause));
    }

    /// Builds a ping to send out of band (not on the session's stream). Returns `None` if the session is not open yet.
    pub(super) fn out_of_band_ping(&self, sent_at_ms: u64) -> Option<OutOfBandPing> {
        let attachment = self.attachment.as_ref();
        let stream = attachment.filter(|it| it.attaching.is_none()).map(|it| it.number);
        let peer = attachment.map(|it| it.target.peer.clone());
        Some(OutOfBandPing { stream, sent_at_ms, session: self.state.session()?, peer })
    }

    /// Ends all followed queries. Drops the senders in `followed`, which completes the futures that wait for the
    /// queries' triggers. If a query is still unanswered, its call fails with `ending`.
    pub(super) fn end_followed(&mut self, ending: &Ending) {
        for trigger in std::mem::take(&mut self.followed).into_keys() {
            self.state.disarm(trigger);
            if let Some(caller) = self.pending_queries.get_mut(&trigger) {
                caller.fail(|| SessionFailure::Ended(ending.clone()));
            }
        }
    }

    pub(super) fn release_early_pong(&mut self) {
        let Some(Attachment { fired, early_pong, .. }) = &mut self.attachment else { return };
        if let Some(pong) = early_pong.take_if(|pong| pong.fired <= *fired) {
            self.state.pong_out_of_band(pong.sent_at_ms);
        }
    }

    /// Handles a report that the node of stream `number` has stopped acknowledging packets. Ends that stream if the
    /// session waits for the answer to a call or a ping. An idle session keeps its stream.
    pub(super) fn handle_silence(&mut self, number: u64, now: Instant) {
        let is_attached = self
            .attachment
            .as_ref()
            .is_some_and(|attachment| attachment.number == number && attachment.attaching.is_none());
        if is_attached && self.state.is_waiting() {
            self.detach(DetachReason::Lost("the node is silent".to_owned()), now);
        }
    }

    pub(super) fn progress_at(&self) -> Option<Instant> {
        self.attachment.as_ref()?.stream.progress_at()
    }

    /// Ends the stream if it has stalled: pings stay unanswered, and nothing else arrives either.
    pub(super) fn check_stall(&mut self, now: Instant) {
        if let Some(Attachment { stream, .. }) = &self.attachment
            && let Some(at) = stream.progress_at()
        {
            self.state.progressed(self.ms(at), stream.repair_time().as_millis().try_into().unwrap_or(u64::MAX));
        }
        if self.state.is_stalled(self.ms(now)) {
            self.detach(DetachReason::Stalled, now);
        }
    }

    /// Ends the stream. The session's task then finds another node.
    pub(super) fn detach(&mut self, cause: DetachReason, now: Instant) {
        let Some(Attachment { target, has_served, .. }) = self.attachment.take() else { return };
        let error = match &cause {
            DetachReason::Refused(error) => Some(error),
            DetachReason::Stalled | DetachReason::Lost(_) => None,
        };
        self.state.detached(error, self.ms(now));
        self.detached_stream = Some(Box::new(DetachedStream { peer: target.peer, has_served, cause }));
    }

    /// Drops the session's stream, if it has one. Unlike `detach`, this does not tell the session's task to find
    /// another node. Called after an attempt to attach has failed or timed out, and when the client gives up on the
    /// session.
    pub(crate) fn abandon_attachment(&mut self) {
        // Even if the attempt to attach has timed out, the node may have accepted the session just afterwards. `state`
        // has then recorded the session as attached, and must be told that the stream is gone.
        if self.attachment.take().is_some() {
            let now_ms = self.ms(Instant::now());
            self.state.detached(None, now_ms);
        }
        self.detached_stream = None;
    }

    /// Does the follow-up work after any change. Returns whether the session's task must be woken.
    ///
    /// 1. Fires the triggers whose time has come. The client times some triggers itself, for example to poll a query.
    /// 2. Fails the pending calls if the session has ended.
    /// 3. Publishes the status, and sends the frames that are due.
    pub(super) fn settle(&mut self, now: Instant) -> bool {
        let now_ms = self.ms(now);
        self.state.tick(now_ms);
        while let Some((trigger, reason)) = self.state.fire_due(now_ms) {
            self.wake(trigger, reason);
        }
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

    /// Sends the frames that are due. Returns true if some must wait because the write queue is full.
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

    /// When the session's task next has work: a call times out, or `SessionState` has something due, such as a ping.
    pub(super) fn due(&self, now_ms: u64) -> Option<Instant> {
        let of_state = self.state.deadline_ms(now_ms).map(|at| self.started + Duration::from_millis(at));
        of_state.into_iter().chain(self.next_call_deadline).min()
    }

    pub(super) fn note_call_deadline(&mut self, deadline: Option<Instant>) {
        self.next_call_deadline = self.next_call_deadline.into_iter().chain(deadline).min();
    }

    /// Fails the calls whose deadline has passed.
    ///
    /// A write that has timed out normally stays queued, and may still run. A session with `drops_late_writes` cancels
    /// the write instead, in two cases:
    ///
    /// - The write was never sent. It is *withdrawn*, and the next write takes its number.
    /// - The leader has refused the write, and no attempt can have run. The write is *given up*: the session sends only
    ///   its number, without the data, because the cluster allows no gap in a session's numbers.
    pub(super) fn time_out_calls(&mut self, now: Instant) {
        if self.next_call_deadline.is_none_or(|at| at > now) {
            return;
        }
        let after = self.request_timeout;
        let now_ms = self.ms(now);
        let status = self.status.borrow();
        let unanswered = || SessionFailure::Unanswered { after, trouble: status.trouble.clone() };
        let timeout = || SessionFailure::Timeout { after, trouble: status.trouble.clone() };

        // Iterate backwards, because withdrawing a write renumbers the later writes.
        for seq in (self.pending_writes.first()..self.pending_writes.next()).rev() {
            let is_late = self.pending_writes.get(seq).and_then(|caller| caller.deadline).is_some_and(|at| at <= now);
            if is_late && self.state.withdraw_write(seq) {
                self.pending_writes.withdraw(seq).expect("each write has a caller").fail(timeout);
            } else if is_late && self.state.give_up_write(seq, now_ms) {
                self.pending_writes.get_mut(seq).expect("each write has a caller").fail(timeout);
            }
        }

        let of_writes = self.pending_writes.iter_mut().filter_map(|caller| caller.time_out(now, unanswered)).min();
        let of_queries = self.pending_queries.values_mut().filter_map(|caller| caller.time_out(now, timeout)).min();
        self.next_call_deadline = of_writes.into_iter().chain(of_queries).min();
    }

    fn complete(&mut self, completion: Completion) {
        match completion {
            Completion::Write { seq, result } => {
                // If the caller has stopped waiting, the result is discarded. The write itself is not cancelled or
                // undone.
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
    pub(crate) fn fail(&mut self, failure: SessionFailure) {
        self.attachment = None;
        self.status.send_modify(|status| status.failure = Some(failure));
    }

    /// Publishes why the cluster cannot be reached. `None` means that the cluster is reachable again.
    pub(crate) fn set_trouble(&mut self, trouble: Option<String>) {
        self.has_trouble = trouble.is_some();
        self.status.send_if_modified(|status| {
            let has_changed = status.trouble != trouble;
            status.trouble = trouble;
            has_changed
        });
    }

    /// Drops each unsent query whose caller has given up.
    pub(crate) fn drop_cancelled_queries(&mut self) {
        let state = &mut self.state;
        self.pending_queries.retain(|id, caller| !(caller.is_cancelled() && state.forget_query(*id)));
    }

    /// Rejects further calls and fails the pending ones, because the session's task has ended.
    pub(crate) fn shut_down(&mut self) {
        if let Some(ending) = self.abandoned.take() {
            // Drop the stream before ending the session. Dropping the stream marks the writes in flight as possibly
            // run, so that they fail with an unknown outcome. Otherwise their errors would wrongly say that they have
            // not run.
            self.abandon_attachment();
            self.state.end(*ending);
            self.settle(Instant::now());
        }

        self.is_closed = true;
        self.attachment = None;
        self.pending_writes.take().for_each(drop);
        self.pending_queries.clear();
        self.followed.clear();
        // Without its task, the session sends no more pings, so it will expire and lose its leases. Publish a failure,
        // so that code that holds one of the leases stops relying on it.
        self.status.send_modify(|status| status.failure = Some(status.final_failure()));
    }
}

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
        // A node that cannot decode the request answers with a `Reply` instead of a `SessionEvent`.
        Err(_) if let Ok(Reply::Failed(error)) = codec::decode(&frame) => Err(AttachError::Refused(error)),
        Err(source) => Err(AttachError::Call(CallError::Malformed { node, source })),
    }
}
