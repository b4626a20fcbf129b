//! The state of a multiplexed stream: its pending requests, its sessions and its unwritten bytes. Also detects a
//! *silent* node: one that sends no datagram at all for too long after the client has sent something.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::client::connection::drain::MIN_SILENCE_TIMEOUT;
use crate::client::connection::multiplexed::congestion::Congestion;
use crate::client::connection::multiplexed::{HandlerRef, OnSilence, ReplyError, StreamEnd, StreamHandler};
use crate::client::connection::timeout::Timeout;
use crate::codec;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::{
    DeadlineRequest, MultiplexedExtension, WireMultiplexedRequest, WireSessionRequest,
};
use crate::protocol::{MultiplexedRequest, Reply, Request};
use crate::transport::{FrameError, MultiplexedWriter};

pub(super) struct StreamState {
    pub(super) writer: MultiplexedWriter,
    /// The waker of the task that serves the stream. Used when a frame is queued or the stream is aborted.
    pub(super) driver: Option<Waker>,
    /// The unanswered requests, by number.
    pub(super) pending_requests: BTreeMap<u64, PendingRequest>,
    /// The sessions, by number. Sessions are long-lived, and have their own map so that `pending_requests` stays small
    /// and fast.
    pub(super) sessions: BTreeMap<u64, HandlerRef>,
    /// The session frames and probes (see `queue_probe`) that the node may not have acknowledged yet. Any datagram that
    /// arrives later counts as an acknowledgement. If none arrives in time, the node is silent.
    ///
    /// `handle_timeout` clears this field once it finds everything acknowledged, or the node silent.
    pub(super) unacked: Option<UnackedSends>,
    /// When the stream's timer must fire next. All requests share this one timer, because a timer for each request
    /// would make requests much more expensive.
    pub(super) next_timeout: Option<Instant>,
    /// When the last frame, or piece of a long frame, arrived. Each arrival extends the timeouts of pending requests.
    pub(super) progress_at: Option<Instant>,
    pub(super) congestion: Congestion,
    deadline_support: DeadlineSupport,
    /// The number for the next request, session or probe.
    pub(super) next: u64,
    /// When this is set, the stream's task ends the stream with this error.
    pub(super) abort_reason: Option<FrameError>,
    /// Why the stream has ended, if it has.
    pub(super) failure: Option<StreamEnd>,
}

/// Whether the node supports deadlines on the requests of sessions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DeadlineSupport {
    Unasked,
    /// The client has asked the node, by sending a `Hello` frame with this number. A node that supports deadlines
    /// answers with an empty frame. An older node answers with an error, and the state then stays `Asked` forever.
    Asked(u64),
    Confirmed,
}

/// An unanswered request.
pub(super) struct PendingRequest {
    /// Sends the answer to the waiting future. Dropping this sender makes the future fail with a timeout.
    pub(super) reply_sender: oneshot::Sender<Result<Reply, ReplyError>>,
    /// When the request was sent, or when `handle_timeout` last sent a probe on its behalf. The node is silent if no
    /// datagram arrives within the silence timeout after this time.
    pub(super) sent_at: Instant,
    /// How many datagrams the connection had received at `sent_at`. Any later datagram counts as the request's
    /// acknowledgement.
    pub(super) received: u64,
    /// When the request's `timeout` began.
    pub(super) asked_at: Instant,
    pub(super) timeout: Timeout,
    pub(super) on_silence: OnSilence,
}

/// The oldest and the newest of the session frames and probes that the node may not have acknowledged.
pub(super) struct UnackedSends {
    pub(super) first: SendStamp,
    pub(super) last: SendStamp,
}

/// When something was sent, and how many datagrams had arrived from the node by then.
#[derive(Clone, Copy)]
pub(super) struct SendStamp {
    pub(super) at: Instant,
    pub(super) received: u64,
}

impl StreamState {
    pub(super) fn new(writer: MultiplexedWriter) -> Self {
        Self {
            writer,
            driver: None,
            pending_requests: BTreeMap::new(),
            sessions: BTreeMap::new(),
            unacked: None,
            next_timeout: None,
            progress_at: None,
            congestion: Congestion::default(),
            deadline_support: DeadlineSupport::Unasked,
            next: 0,
            abort_reason: None,
            failure: None,
        }
    }

    /// Queues a request under a new number.
    pub(super) fn begin(&mut self, request: &Request) -> Result<u64, StreamEnd> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        let number = self.next;
        self.next += 1;
        self.queue(number, Wire::Public(MultiplexedRequest::Request(request)))?;
        Ok(number)
    }

    /// Queues the request that asks the node to serve a session, and returns its number. Before the stream's first
    /// session, also asks whether the node supports deadlines on the requests of sessions.
    pub(super) fn begin_session(&mut self, request: &Request) -> Result<u64, StreamEnd> {
        if self.deadline_support == DeadlineSupport::Unasked {
            self.deadline_support = DeadlineSupport::Asked(self.next);
            self.queue(self.next, Wire::Extension(MultiplexedExtension::Hello))?;
            self.next += 1;
        }
        self.begin(request)
    }

    /// Queues a session's request. Includes the request's timeout only if the node has confirmed that it supports
    /// deadlines.
    pub(super) fn queue_in_session(&mut self, number: u64, request: WireSessionRequest) -> Result<(), FrameError> {
        let is_old = self.deadline_support != DeadlineSupport::Confirmed;
        let frame = match request {
            Wire::Public(request) => Wire::Public(MultiplexedRequest::Session(request)),
            Wire::Extension(DeadlineRequest::Timed { request, .. }) if is_old => {
                Wire::Public(MultiplexedRequest::Session(request))
            }
            Wire::Extension(request) => Wire::Extension(MultiplexedExtension::Session(request)),
        };
        self.queue(number, frame)
    }

    /// Queues a request that expects an answer.
    pub(super) fn ask(&mut self, request: &Request, pending: PendingRequest) -> Result<u64, StreamEnd> {
        let number = self.begin(request)?;
        // If the stream was idle, `next_timeout` may be left over from an answered request. Clearing it makes
        // `schedule_timeout` reset the timer. That is cheaper than letting the old timer fire for nothing.
        if !self.is_waiting() {
            self.next_timeout = None;
        }
        self.schedule_timeout(pending.asked_at + pending.timeout.idle.min(MIN_SILENCE_TIMEOUT));
        self.pending_requests.insert(number, pending);
        Ok(number)
    }

    /// Queues a *probe*, which tests whether the node is silent. The probe is a `Detach` frame with an unused number,
    /// so the node ignores it, but the node's QUIC layer must still acknowledge the packet.
    pub(super) fn queue_probe(&mut self) -> Result<(), FrameError> {
        let number = self.next;
        self.next += 1;
        self.queue(number, Wire::Public(MultiplexedRequest::Detach))
    }

    /// Queues an empty frame under a new number. The node sends the frame back as a receipt.
    pub(super) fn queue_receipt_request(&mut self) -> Result<(), FrameError> {
        self.writer.queue_copy(self.next, &[])?;
        self.next += 1;
        self.wake_driver();
        Ok(())
    }

    /// Records that a frame, or a piece of one, has arrived. If it is time to measure the stream's congestion, also
    /// queues an empty frame that the node sends back, so that `congestion` can time the round trip.
    pub(super) fn note_progress(
        &mut self,
        now: Instant,
        carried_bytes: impl FnOnce() -> u64,
    ) -> Result<(), FrameError> {
        self.progress_at = Some(now);
        if self.congestion.begin_probe(self.next, now, carried_bytes) {
            self.queue_receipt_request()?;
        }
        Ok(())
    }

    /// Whether a request is unanswered, or a session frame or probe may be unacknowledged.
    pub(super) fn is_waiting(&self) -> bool {
        !self.pending_requests.is_empty() || self.unacked.is_some()
    }

    /// Records that a session frame or a probe was sent, so that the timer checks whether the node acknowledges it.
    pub(super) fn note_send(&mut self, stamp: SendStamp) {
        match &mut self.unacked {
            Some(unacked) => unacked.last = stamp,
            None => {
                self.unacked = Some(UnackedSends { first: stamp, last: stamp });
                self.schedule_timeout(stamp.at + MIN_SILENCE_TIMEOUT);
            }
        }
    }

    pub(super) fn schedule_timeout(&mut self, at: Instant) {
        self.next_timeout = Some(self.next_timeout.map_or(at, |earlier| earlier.min(at)));
    }

    /// Fails the requests whose time is up. Returns whether the node is silent: something was sent at least
    /// `silence_timeout` ago, and no datagram has arrived after that. `received` is the number of datagrams that have
    /// arrived so far.
    ///
    /// A node can acknowledge a request and then fall silent, which goes unnoticed unless the client sends more. So if
    /// an acknowledged request is still unanswered after `silence_timeout`, this method queues a *probe*: a frame that
    /// only gives the node something new to acknowledge. One probe serves all pending requests.
    pub(super) fn handle_timeout(&mut self, now: Instant, received: u64, silence_timeout: Duration) -> bool {
        let mut is_silent = false;
        let mut is_probe_due = false;
        let mut next_timeout = None;
        self.pending_requests.retain(|_, pending| {
            let expiry = pending.timeout.expiry(pending.asked_at, self.progress_at);
            let silent_at = pending.sent_at + silence_timeout;
            is_silent |= silent_at <= now && pending.received == received;
            is_probe_due |= silent_at <= now && pending.received != received && expiry > now;
            let next = [silent_at, expiry].into_iter().filter(|at| *at > now).min();
            next_timeout = next_timeout.into_iter().chain(next).min();
            expiry > now
        });
        if is_probe_due {
            for pending in self.pending_requests.values_mut().filter(|pending| pending.received != received) {
                pending.sent_at = now;
                pending.received = received;
            }
            next_timeout = next_timeout.into_iter().chain([now + silence_timeout]).min();
            // Queueing only fails for a frame that is too large, and a probe is tiny.
            let _ = self.queue_probe();
        }
        if let Some(UnackedSends { first, last }) = self.unacked.take()
            && let Some(first) = [first, last].into_iter().find(|stamp| stamp.received == received)
        {
            let silent_at = first.at + silence_timeout;
            if silent_at <= now {
                is_silent = true;
            } else {
                self.unacked = Some(UnackedSends { first, last });
                next_timeout = next_timeout.into_iter().chain([silent_at]).min();
            }
        }
        self.next_timeout = next_timeout;
        is_silent
    }

    /// Removes and returns the pending requests that must fail when the node is silent (`OnSilence::Fail`).
    pub(super) fn take_failed_by_silence(&mut self) -> Vec<PendingRequest> {
        let all = std::mem::take(&mut self.pending_requests).into_iter();
        let (failed, waiting): (BTreeMap<_, _>, _) =
            all.partition(|(_, pending)| pending.on_silence == OnSilence::Fail);
        self.pending_requests = waiting;
        failed.into_values().collect()
    }

    pub(super) fn queue(&mut self, number: u64, request: WireMultiplexedRequest<&Request>) -> Result<(), FrameError> {
        codec::with_encoded(&request, |frame| self.writer.queue_copy(number, frame))?;
        self.wake_driver();
        Ok(())
    }

    /// Makes the stream's task end the stream.
    pub(super) fn abort(&mut self, reason: FrameError) {
        self.abort_reason = Some(reason);
        self.wake_driver();
    }

    fn wake_driver(&mut self) {
        if let Some(driver) = self.driver.take() {
            driver.wake();
        }
    }

    /// Handles a frame from the node. The answer to a pending request goes straight to the request's caller.
    ///
    /// A session's frame is not delivered here. It is returned, with the session's handler and its
    /// `HandlerRef::stream`. Unlock this state before calling the handler, because the handler may send a request,
    /// which takes the same lock.
    pub(super) fn received(&mut self, number: u64, frame: Bytes) -> Option<(Arc<dyn StreamHandler>, u64, Bytes)> {
        if let Some(pending) = self.pending_requests.remove(&number) {
            let _ = pending.reply_sender.send(codec::decode(&frame).map_err(ReplyError::Malformed));
            return None;
        }
        let Some(HandlerRef { handler, stream }) = self.sessions.get(&number) else {
            if self.deadline_support == DeadlineSupport::Asked(number) && frame.is_empty() {
                self.deadline_support = DeadlineSupport::Confirmed;
            }
            self.congestion.received(number, Instant::now());
            return None;
        };
        Some((handler.upgrade()?, *stream, frame))
    }
}
