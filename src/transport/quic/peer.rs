//! Links between two nodes. Each node dials the other and sends only on the connection that it dialed. A [`PeerLink`]
//! is the sending end and a [`PeerReceiver`] the receiving one.
//!
//! There are two streams: one for urgent frames (heartbeats, votes) and one for ordered frames (appends), so that a
//! heartbeat never waits behind a megabyte of entries. Frames of one stream arrive in order. A link drops frames that
//! it cannot send: Raft tolerates loss, and a new message soon is worth more than an old one late.
//!
//! The first frame of a stream names the stream. In the second version of the protocol, the urgent stream continues
//! with a greeting, so the receiver knows the sender's state before it handles any other frame.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::endpoint::Endpoint;
use super::process_watch::ProcessWatch;
use crate::transport::error::{ConnectError, ConnectionLost};
use crate::transport::pki::identity::Role;
use crate::transport::streams::frame::{FrameError, FrameReader, FrameWriter};
use crate::transport::{Backoff, CloseCode, Protocol};
use crate::types::NodeAddr;

/// Maximum size of a frame between nodes, in bytes.
pub const MAX_PEER_FRAME_BYTES: usize = 16 << 20;

/// Maximum size of the frames queued for one stream of a link, in bytes. The same amount again can be in the middle of
/// being written.
const MAX_QUEUED_BYTES: usize = 2 * MAX_PEER_FRAME_BYTES;

/// The overhead of a queued frame, beyond its bytes.
const FRAME_OVERHEAD_BYTES: usize = 64;

/// Maximum size of a greeting, in bytes.
const MAX_GREETING_BYTES: usize = 4 << 10;

/// How long a connection attempt waits for the first response. This is shorter than the dial timeout, so that a link's
/// state is known quickly. On a high-latency link, the handshake itself can take longer.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The bounds of the backoff between attempts.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// When a connected node dials this one, it must acknowledge a probe within this time plus two round trips.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a sender may take to open its streams.
const OPENING_TIMEOUT: Duration = Duration::from_secs(5);

/// The first frame of each stream.
const URGENT: &[u8] = b"urgent";
const ORDERED: &[u8] = b"ordered";

/// Streams of higher priority are sent first. The default is 0.
const URGENT_PRIORITY: i32 = 1;

/// The link from this node to another. It keeps a connection, redials when it is lost, and never blocks the caller.
/// Dropping it closes the connection.
#[derive(Debug)]
pub struct PeerLink {
    shared: Arc<PeerLinkShared>,
    task: AbortHandle,
}

/// The state of a link, and a count of its losses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    /// Whether it is connected.
    pub state: LinkState,
    /// Frames dropped since the link was created, because the queue was full, the node was down, or the frame was too
    /// large.
    pub dropped: u64,
}

/// Whether a link is connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// The first attempt to connect is in progress. Frames are queued.
    Connecting,
    /// Connected.
    Connected {
        /// When the link connected.
        since: Instant,
    },
    /// Not connected, and retrying. Frames are dropped.
    Down {
        /// When the link first failed with this error.
        since: Instant,
        /// The last error.
        error: String,
    },
}

#[derive(Debug)]
struct PeerLinkShared {
    node: NodeAddr,
    urgent: FrameQueue,
    ordered: FrameQueue,
    state: Mutex<LinkState>,
    /// The connection, while the link is up.
    connection: Mutex<Option<Connection>>,
    dropped: AtomicU64,
    /// Signals that the other node has dialed this one, so it is running.
    dialed_by_node: Notify,
}

impl PeerLink {
    /// Creates a link to `node` and begins to dial. Must be called within a tokio runtime.
    #[must_use]
    pub fn spawn(endpoint: Endpoint, node: NodeAddr) -> Self {
        Self::with_greeting(endpoint, node, Bytes::new(), Box::new(|| {}))
    }

    /// Like [`spawn`](Self::spawn), with a greeting of at most 4 KiB that is sent before any other frame. Nodes that
    /// speak the first protocol version do not receive it. `on_process_end` is called if the remote host reports that
    /// the node's process has exited while the link was connected.
    #[must_use]
    pub fn with_greeting(
        endpoint: Endpoint,
        node: NodeAddr,
        greeting: Bytes,
        on_process_end: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let shared = Arc::new(PeerLinkShared {
            node,
            urgent: FrameQueue::default(),
            ordered: FrameQueue::default(),
            state: Mutex::new(LinkState::Connecting),
            connection: Mutex::default(),
            dropped: AtomicU64::new(0),
            dialed_by_node: Notify::new(),
        });
        let task = tokio::spawn(run(endpoint, Arc::clone(&shared), greeting, on_process_end)).abort_handle();
        Self { shared, task }
    }

    /// The node at the other end.
    #[must_use]
    pub fn node(&self) -> &NodeAddr {
        &self.shared.node
    }

    /// Queues an urgent or an ordered frame without blocking. If the queue is full, the node is down, or the frame is
    /// larger than [`MAX_PEER_FRAME_BYTES`], counts the frame as dropped and returns false. A queued frame can still be
    /// lost.
    pub fn send(&self, urgent: bool, frame: Bytes) -> bool {
        self.send_since(Protocol::PeerV1, urgent, frame)
    }

    /// Like [`send`](Self::send), for a frame that was introduced in the protocol version `since`. It is not sent to
    /// nodes that speak an older version.
    pub fn send_since(&self, since: Protocol, urgent: bool, frame: Bytes) -> bool {
        let queue = if urgent { &self.shared.urgent } else { &self.shared.ordered };
        let queued = frame.len() <= MAX_PEER_FRAME_BYTES && queue.push(since, frame);
        if !queued {
            self.shared.dropped.fetch_add(1, Ordering::Relaxed);
        }
        queued
    }

    /// Reports that the other node has dialed this one and is therefore running. A disconnected link redials
    /// immediately. A connected link checks that its connection does not lead to an earlier process of that node.
    pub fn came(&self) {
        self.shared.dialed_by_node.notify_one();
    }

    /// The state of the link.
    #[must_use]
    pub fn status(&self) -> LinkStatus {
        let state = self.shared.state.lock().unwrap_or_else(PoisonError::into_inner).clone();
        LinkStatus { state, dropped: self.shared.dropped.load(Ordering::Relaxed) }
    }

    /// The link's connection, while it is up.
    #[cfg(feature = "server")]
    pub(crate) fn connection(&self) -> Option<Connection> {
        self.shared.connection.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What the link carried, if it has lately held frames back.
    #[cfg(feature = "server")]
    pub(crate) fn slow_link(&self) -> Option<super::saturation::SlowLink> {
        self.connection()?.slow_link()
    }
}

impl Drop for PeerLink {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl PeerLinkShared {
    fn up(&self, connection: Connection) {
        *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = Some(connection);
        // After a loss the queues are closed and empty, so no old frames are sent on a new connection.
        self.urgent.open();
        self.ordered.open();
        self.set(LinkState::Connected { since: Instant::now() });
        tracing::info!(node = %self.node, "connected");
    }

    /// Records that the link is not connected. Returns whether the error differs from that of the last attempt.
    fn down(&self, error: &str) -> bool {
        *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = None;
        let dropped = self.urgent.close() + self.ordered.close();
        self.dropped.fetch_add(dropped, Ordering::Relaxed);
        let before = self.set(LinkState::Down { since: Instant::now(), error: error.to_owned() });
        match before {
            LinkState::Down { error: known, since } if known == error => {
                self.set(LinkState::Down { since, error: known });
                false
            }
            _ => true,
        }
    }

    fn set(&self, state: LinkState) -> LinkState {
        std::mem::replace(&mut *self.state.lock().unwrap_or_else(PoisonError::into_inner), state)
    }
}

/// Dials, sends until the connection is lost, and repeats, until the endpoint is closed.
async fn run(
    endpoint: Endpoint,
    shared: Arc<PeerLinkShared>,
    greeting: Bytes,
    on_process_end: Box<dyn Fn() + Send + Sync>,
) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    loop {
        let outcome = tokio::select! {
            biased;
            outcome = Streams::open(&endpoint, &shared.node, &greeting) => outcome,
            // An attempt that began while the node was down would continue only when its next packet is resent.
            () = shared.dialed_by_node.notified() => continue,
        };
        let closed = matches!(outcome, Err(OpenError::Connect(ConnectError::EndpointClosed { .. })));
        let error = match outcome {
            Ok(streams) => {
                backoff.reset();
                shared.up(streams.connection.clone());
                let error = streams.send_until_lost(&shared, &on_process_end).await;
                if matches!(error, FrameError::Lost(ConnectionLost::ClosedByPeer { code: CloseCode::OUTDATED, .. })) {
                    // The node will refuse this one for some time.
                    backoff.saturate();
                }
                error.to_string()
            }
            Err(error) => {
                if matches!(error, OpenError::Connect(ConnectError::Timeout { .. })) {
                    // The attempt already took longer than any backoff, and the node could be back at any moment.
                    backoff.reset();
                }
                error.to_string()
            }
        };
        let is_new_error = shared.down(&error);
        if closed {
            return;
        }
        if is_new_error {
            tracing::warn!(node = %shared.node, %error, "not connected; retrying");
        }
        tokio::select! {
            () = sleep(backoff.next_pause()) => {}
            () = shared.dialed_by_node.notified() => backoff.reset(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// The sending end of a connection.
struct Streams {
    connection: Connection,
    urgent: FrameWriter,
    ordered: FrameWriter,
}

impl Streams {
    async fn open(endpoint: &Endpoint, node: &NodeAddr, greeting: &Bytes) -> Result<Self, OpenError> {
        let connection = endpoint.connect_unless_silent(node, Protocol::Peer, SILENCE_TIMEOUT).await?;
        let stream = connection.open_uni().await.map_err(FrameError::from)?;
        // An error means that the stream is already closed. The first write reports that better.
        drop(stream.set_priority(URGENT_PRIORITY));
        let mut urgent = FrameWriter::new(stream, MAX_PEER_FRAME_BYTES);
        urgent.write(URGENT).await?;
        if connection.protocol() == Protocol::Peer {
            urgent.write(greeting).await?;
        }
        let mut ordered =
            FrameWriter::new(connection.open_uni().await.map_err(FrameError::from)?, MAX_PEER_FRAME_BYTES);
        ordered.write(ORDERED).await?;
        Ok(Self { connection, urgent, ordered })
    }

    /// Sends queued frames until the connection is lost, and returns the reason.
    async fn send_until_lost(
        mut self,
        shared: &PeerLinkShared,
        on_process_end: &(dyn Fn() + Send + Sync),
    ) -> FrameError {
        let version = self.connection.protocol();
        // The set gives the watch a waker of its own, so that its socket and timer are not polled for each frame.
        let mut watching = FuturesUnordered::from_iter([watch_for_loss(&self.connection, shared, on_process_end)]);
        tokio::select! {
            error = pump(&shared.urgent, &mut self.urgent, version) => error,
            error = pump(&shared.ordered, &mut self.ordered, version) => error,
            Some(lost) = watching.next() => lost.into(),
        }
    }
}

/// Waits until the connection is closed, or the process at its other end has exited or restarted.
async fn watch_for_loss(
    connection: &Connection,
    shared: &PeerLinkShared,
    on_process_end: &(dyn Fn() + Send + Sync),
) -> ConnectionLost {
    let mut process = ProcessWatch::new(connection);
    tokio::select! {
        lost = connection.closed() => lost,
        _ = process.has_ended(|| true) => {
            on_process_end();
            ConnectionLost::process_ended()
        }
        lost = lost_by_restart(connection, shared) => lost,
    }
}

/// Waits until the other node dials this one but does not respond on the current connection, which means that it has
/// restarted. QUIC would notice on its next packet, but with much data in flight, that is a retransmission seconds
/// later.
async fn lost_by_restart(connection: &Connection, shared: &PeerLinkShared) -> ConnectionLost {
    loop {
        shared.dialed_by_node.notified().await;
        if !connection.answers(PROBE_TIMEOUT + 2 * connection.rtt()).await {
            return ConnectionLost::Restarted;
        }
    }
}

async fn pump(queue: &FrameQueue, writer: &mut FrameWriter, version: Protocol) -> FrameError {
    loop {
        let frames = queue.take().await.into_iter();
        // The version of the other side was not known when the frames were queued.
        let frames: Vec<_> = frames.filter(|(since, _)| version.carries(*since)).map(|(_, frame)| frame).collect();
        if let Err(error) = writer.write_all(&frames).await {
            return error;
        }
    }
}

/// Frames that wait to be sent on a stream.
#[derive(Debug, Default)]
struct FrameQueue {
    waiting: Mutex<QueuedFrames>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct QueuedFrames {
    /// Each with the version that introduced it.
    frames: Vec<(Protocol, Bytes)>,
    bytes: usize,
    is_closed: bool,
}

impl FrameQueue {
    fn push(&self, since: Protocol, frame: Bytes) -> bool {
        let mut waiting = self.lock();
        let cost = frame.len() + FRAME_OVERHEAD_BYTES;
        if waiting.is_closed || waiting.bytes + cost > MAX_QUEUED_BYTES {
            return false;
        }
        waiting.bytes += cost;
        waiting.frames.push((since, frame));
        drop(waiting);
        self.filled.notify_one();
        true
    }

    /// Waits for frames and takes all of them.
    async fn take(&self) -> Vec<(Protocol, Bytes)> {
        loop {
            let frames = self.empty();
            if !frames.is_empty() {
                return frames;
            }
            self.filled.notified().await;
        }
    }

    fn empty(&self) -> Vec<(Protocol, Bytes)> {
        let mut waiting = self.lock();
        waiting.bytes = 0;
        std::mem::take(&mut waiting.frames)
    }

    fn open(&self) {
        self.lock().is_closed = false;
    }

    /// Refuses further frames and drops the waiting ones. Returns their number.
    fn close(&self) -> u64 {
        self.lock().is_closed = true;
        self.empty().len() as u64
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, QueuedFrames> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The receiving end of a connection that another node dialed. It has no queue: if it is slow, the sender's queue
/// grows, which is bounded.
#[derive(Debug)]
pub struct PeerReceiver {
    connection: Connection,
    sender: NodeAddr,
    greeting: Option<Bytes>,
    urgent: FrameReader,
    ordered: FrameReader,
}

impl PeerReceiver {
    /// Accepts the two streams of a connection for [`Protocol::Peer`] or [`Protocol::PeerV1`].
    ///
    /// # Errors
    /// [`FrameError`] when the other side does not open them in time, or not as a [`PeerLink`] does.
    pub async fn accept(connection: Connection) -> Result<Self, FrameError> {
        let Role::Node(sender) = connection.identity().clone() else {
            return Err(violation(&connection, "only nodes send to nodes"));
        };
        let opening = async {
            let mut urgent = expect(&connection, URGENT).await?;
            let greeting = match connection.protocol() {
                Protocol::Peer => Some(expect_greeting(&connection, &mut urgent).await?),
                _ => None,
            };
            let ordered = expect(&connection, ORDERED).await?;
            Ok((greeting, urgent, ordered))
        };
        match timeout(OPENING_TIMEOUT, opening).await {
            Ok(Ok((greeting, urgent, ordered))) => Ok(Self { connection, sender, greeting, urgent, ordered }),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(violation(&connection, "it did not open its streams in time")),
        }
    }

    /// The sending node, as its certificate proves.
    #[must_use]
    pub fn sender(&self) -> &NodeAddr {
        &self.sender
    }

    /// The sender's greeting; `None` if the sender uses the first version.
    #[must_use]
    pub fn greeting(&self) -> Option<&Bytes> {
        self.greeting.as_ref()
    }

    /// The connection.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Receives the next frame, urgent ones first. Cancel safe.
    ///
    /// # Errors
    /// [`FrameError`] when the connection is lost or a frame is too large. Drop the receiver then: a running sender
    /// dials again.
    pub async fn recv(&mut self) -> Result<Bytes, FrameError> {
        let frame = tokio::select! {
            biased;
            frame = self.urgent.next() => frame,
            frame = self.ordered.next() => frame,
        };
        match frame {
            Ok(Some(frame)) => Ok(frame),
            Ok(None) => Err(FrameError::Finished),
            Err(error @ FrameError::TooLarge { .. }) => {
                self.connection.close(CloseCode::VIOLATION, &error.to_string());
                Err(error)
            }
            Err(error) => Err(error),
        }
    }
}

/// Accepts the next stream, which must begin with `kind`.
async fn expect(connection: &Connection, kind: &[u8]) -> Result<FrameReader, FrameError> {
    let mut reader = FrameReader::new(connection.accept_uni().await?, MAX_PEER_FRAME_BYTES);
    match reader.next().await? {
        Some(frame) if frame == kind => Ok(reader),
        _ => Err(violation(connection, "its streams do not begin with the expected frame")),
    }
}

async fn expect_greeting(connection: &Connection, urgent: &mut FrameReader) -> Result<Bytes, FrameError> {
    match urgent.next().await? {
        Some(greeting) if greeting.len() <= MAX_GREETING_BYTES => Ok(greeting),
        _ => Err(violation(connection, "it did not send a valid greeting")),
    }
}

fn violation(connection: &Connection, reason: &str) -> FrameError {
    connection.close(CloseCode::VIOLATION, reason);
    FrameError::Violation { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_bounded_in_bytes_and_closed_while_down() {
        let queue = FrameQueue::default();
        let push = |frame| queue.push(Protocol::PeerV1, frame);
        let frame = Bytes::from(vec![0; MAX_PEER_FRAME_BYTES]);
        assert!(push(frame.clone()));
        assert!(!push(frame.clone()), "two frames and their overhead are more than the bound");
        let small = std::iter::repeat_with(|| push(Bytes::new())).take_while(|pushed| *pushed).count();
        assert_eq!(small, (MAX_PEER_FRAME_BYTES - FRAME_OVERHEAD_BYTES) / FRAME_OVERHEAD_BYTES);
        assert_eq!(queue.close(), small as u64 + 1);
        assert!(!push(Bytes::new()));
        queue.open();
        assert!(push(frame));
    }
}
