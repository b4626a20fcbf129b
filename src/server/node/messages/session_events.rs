//! Carries session events from the event loop to a client.
//!
//! A session stream is identified by a number on a client's multiplexed stream. The event loop adds events to that
//! stream's queue without ever blocking. The queued events are therefore bounded per session stream, and charged to the
//! memory budget of the client's identity. A client that does not read its events loses its session stream, but not its
//! session.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::codec;
use crate::protocol::session_deadlines::{DeadlineEvent, WireSessionEvent};
use crate::protocol::{CommandError, MAX_FRAME_BYTES, MAX_TRIGGERS, NodeRefusal, RequestError, SessionEvent};
use crate::server::node::messages::replies::Outgoing;
use crate::transport::MemoryBudget;

/// Maximum number of queued frames per session stream: enough for the replies to all its open requests, and all its
/// triggers.
const MAX_WAITING_FRAMES: usize = 4 * MAX_TRIGGERS;

/// Maximum total size of the queued frames, in bytes. The last frame may exceed it.
const MAX_WAITING_BYTES: usize = 16 << 20;

/// The event loop's end of a session stream. Dropping it tells the client that the node is stopping.
pub(in crate::server::node) struct SessionSender {
    /// The session stream's number on the multiplexed stream.
    number: u64,
    queue: mpsc::UnboundedSender<Outgoing>,
    usage: Arc<QueueUsage>,
    has_ended: bool,
}

impl SessionSender {
    pub(in crate::server::node) fn new(
        number: u64,
        queue: mpsc::UnboundedSender<Outgoing>,
        budget: &MemoryBudget,
    ) -> Self {
        let (frames, bytes) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let usage = Arc::new(QueueUsage { frames, bytes, budget: budget.clone() });
        Self { number, queue, usage, has_ended: false }
    }

    /// Sends an event. Returns false, and ends the session stream, if the client has disconnected or its queue is full.
    pub(in crate::server::node) fn send(&mut self, event: SessionEvent) -> bool {
        let is_last = matches!(event, SessionEvent::Ended(_) | SessionEvent::Detached(_));
        self.send_frame(encode(event), is_last)
    }

    /// Like [`send`](Self::send), for the notice of a dropped write.
    pub(in crate::server::node) fn send_dropped(&mut self, seq: u64) -> bool {
        self.send_frame(WireSessionEvent::Extension(DeadlineEvent::WriteDropped { seq }).encode().into(), false)
    }

    fn send_frame(&mut self, bytes: Bytes, is_last: bool) -> bool {
        let Some(queued) = QueuedBytes::take(&self.usage, bytes.len()) else {
            self.send_last(RequestError::TooMuch);
            return false;
        };
        self.has_ended = is_last;
        self.queue.send(Outgoing::Event(SessionFrame { number: self.number, is_last, bytes, _queued: queued })).is_ok()
    }

    /// Ends the session stream with an error.
    pub(in crate::server::node) fn end(mut self, error: RequestError) {
        self.send(SessionEvent::Detached(error));
    }

    /// Sends the final error even if the queue is full, since it is short and only sent once.
    fn send_last(&mut self, error: RequestError) {
        self.has_ended = true;
        let queued = QueuedBytes::count(&self.usage, 0);
        let bytes = encode(SessionEvent::Detached(error));
        // Sending only fails if the client has disconnected.
        let _ = self.queue.send(Outgoing::Event(SessionFrame {
            number: self.number,
            is_last: true,
            bytes,
            _queued: queued,
        }));
    }
}

impl Drop for SessionSender {
    fn drop(&mut self) {
        if !self.has_ended {
            self.send_last(RequestError::Stopping);
        }
    }
}

/// An encoded event that is queued for the multiplexed stream.
pub(in crate::server::node) struct SessionFrame {
    pub(in crate::server::node) number: u64,
    /// Whether this is the last frame of the session stream.
    pub(in crate::server::node) is_last: bool,
    bytes: Bytes,
    _queued: QueuedBytes,
}

impl SessionFrame {
    /// Returns the bytes to write, which then no longer count as queued.
    pub(in crate::server::node) fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

/// The amount of data that is queued for one session stream.
struct QueueUsage {
    frames: AtomicUsize,
    bytes: AtomicUsize,
    /// The budget of the client's identity, to which the queued bytes are charged.
    budget: MemoryBudget,
}

/// One frame's share of a [`QueueUsage`], released on drop.
struct QueuedBytes {
    usage: Arc<QueueUsage>,
    bytes: usize,
}

impl QueuedBytes {
    /// Returns `None` if the queue is full or the budget is exhausted.
    fn take(usage: &Arc<QueueUsage>, bytes: usize) -> Option<Self> {
        let is_full = usage.frames.load(Ordering::Relaxed) >= MAX_WAITING_FRAMES
            || usage.bytes.load(Ordering::Relaxed) > MAX_WAITING_BYTES;
        (!is_full && usage.budget.take(bytes)).then(|| Self::count(usage, bytes))
    }

    fn count(usage: &Arc<QueueUsage>, bytes: usize) -> Self {
        usage.frames.fetch_add(1, Ordering::Relaxed);
        usage.bytes.fetch_add(bytes, Ordering::Relaxed);
        Self { usage: Arc::clone(usage), bytes }
    }
}

impl Drop for QueuedBytes {
    fn drop(&mut self) {
        self.usage.frames.fetch_sub(1, Ordering::Relaxed);
        self.usage.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.usage.budget.put_back(self.bytes);
    }
}

/// Encodes an event. A reply that is too large for a frame is replaced by a refusal that says so, although its command
/// has run.
fn encode(event: SessionEvent) -> Bytes {
    let bytes = codec::encode(&event);
    if bytes.len() <= MAX_FRAME_BYTES {
        return bytes.into();
    }
    let reason = NodeRefusal::ReplyTooLarge { size_bytes: bytes.len() }.encode();
    codec::encode(&match event {
        SessionEvent::Written { seq, result } => {
            SessionEvent::Written { seq, result: result.map(|(index, _)| (index, Err(CommandError::Refused(reason)))) }
        }
        SessionEvent::Answered { id, index, watched, .. } => {
            SessionEvent::Answered { id, index, watched, result: Ok(Err(reason)) }
        }
        event => event,
    })
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Index;

    fn reply(seq: u64, size: usize) -> SessionEvent {
        SessionEvent::Written { seq, result: Ok((Index(seq), Ok(Bytes::from(vec![0; size])))) }
    }

    /// A session stream, and the queue of its multiplexed stream.
    fn session_stream(budget: &MemoryBudget) -> (SessionSender, mpsc::UnboundedReceiver<Outgoing>) {
        let (queue, outgoing) = mpsc::unbounded_channel();
        (SessionSender::new(5, queue, budget), outgoing)
    }

    /// Returns the error in the newest event, if that event ends the session stream.
    fn end_reason(outgoing: &mut mpsc::UnboundedReceiver<Outgoing>) -> Option<RequestError> {
        let frame = std::iter::from_fn(|| outgoing.try_recv().ok()).last()?;
        let Outgoing::Event(frame) = frame else { panic!("no event") };
        assert_eq!(frame.number, 5);
        let is_last = frame.is_last;
        match codec::decode(&frame.into_bytes()).unwrap() {
            SessionEvent::Detached(error) if is_last => Some(error),
            _ => None,
        }
    }

    #[test]
    fn a_session_stream_ends_when_too_many_frames_or_bytes_wait() {
        let budget = MemoryBudget::new(1 << 30);
        let (mut sender, mut outgoing) = session_stream(&budget);
        assert_eq!((0..).take_while(|number| sender.send(SessionEvent::Pong { number: *number })).count(), 4096);
        assert_eq!(end_reason(&mut outgoing), Some(RequestError::TooMuch));
        let (mut sender, mut outgoing) = session_stream(&budget);
        let sent = (1..).take_while(|seq| sender.send(reply(*seq, MAX_WAITING_BYTES / 4))).count();
        assert_eq!(sent, 4);
        assert_eq!(end_reason(&mut outgoing), Some(RequestError::TooMuch));
        let (mut sender, outgoing) = session_stream(&budget);
        drop(outgoing);
        assert!(!sender.send(SessionEvent::Pong { number: 1 }));
    }

    #[test]
    fn a_session_stream_ends_once() {
        let budget = MemoryBudget::new(1 << 30);
        let (mut sender, mut outgoing) = session_stream(&budget);
        assert!(sender.send(SessionEvent::Pong { number: 1 }));
        drop(sender);
        assert_eq!(end_reason(&mut outgoing), Some(RequestError::Stopping));
        let (sender, mut outgoing) = session_stream(&budget);
        sender.end(RequestError::NotYourSession);
        assert_eq!(end_reason(&mut outgoing), Some(RequestError::NotYourSession));
    }

    #[test]
    fn session_streams_of_one_client_share_a_budget_and_give_it_back() {
        let budget = MemoryBudget::new(MAX_WAITING_BYTES);
        let (mut first, mut second) = (session_stream(&budget), session_stream(&budget));
        assert!(first.0.send(reply(1, MAX_WAITING_BYTES / 2)));
        assert!(!second.0.send(reply(1, MAX_WAITING_BYTES / 2)));
        drop(first);
        let mut third = session_stream(&budget);
        assert!(third.0.send(reply(1, MAX_WAITING_BYTES / 2)));
        drop((third, second));
        assert!(budget.take(MAX_WAITING_BYTES) && !budget.take(1));
    }

    #[test]
    fn a_reply_too_large_for_a_frame_still_says_that_its_command_has_run() {
        let frame = encode(reply(7, MAX_FRAME_BYTES));
        let event = codec::decode(&frame).unwrap();
        let SessionEvent::Written { seq: 7, result: Ok((Index(7), Err(CommandError::Refused(reason)))) } = event else {
            panic!("{event:?}")
        };
        assert!(reason.contains("more than a reply may have"), "{reason}");
    }
}
