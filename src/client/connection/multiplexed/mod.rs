//! The multiplexed stream: one stream of a connection that carries many numbered requests and sessions at the same
//! time.
//!
//! One task serves the stream: it writes queued frames, reads the answers, and has a single timer for all deadlines.
//!
//! The stream's timer also detects silent nodes. A running node promptly acknowledges every QUIC packet. So a node
//! counts as *silent* if the client sends something and then receives no datagram for the [silence
//! timeout](silence_timeout). New requests then go to other nodes, long before a request would time out. Pending
//! requests keep waiting, since the node might only have paused, unless they were sent with `OnSilence::Fail`. If the
//! node's process [has ended](node_exit), all pending requests fail immediately.
//!
//! On a slow link, a request or its answer can wait behind much data. So whatever arrives on the stream counts as
//! *progress* for all pending requests, and extends their [timeouts](Timeout).
//!
//! But progress does not prove that an answer will come, so it extends a wait only up to `Timeout::total`. A node whose
//! event loop hangs answers no request, yet it still sends *receipts*: empty frames that confirm that data has arrived.
//! Without the limit, these could keep a request waiting forever.

mod congestion;
mod node_exit;
mod state;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::client::connection::drain::{BUSY_SILENCE_TIMEOUT, DrainState, silence_timeout};
use crate::client::connection::multiplexed::state::{PendingRequest, SendStamp, StreamState};
use crate::client::connection::path::Path;
use crate::client::connection::principal::Principal;
use crate::client::connection::timeout::{Timeout, node_timeout_ms};
use crate::codec::{self, DecodeError};
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{
    MAX_FRAME_BYTES, MAX_MULTIPLEXED_REQUESTS, MultiplexedRequest, Reply, Request, RequestError, SessionEvent,
};
use crate::transport::{
    Connection, ConnectionLost, FrameError, FrameReader, FrameWriter, MultiplexedReader, MultiplexedWriter,
};

/// Sessions stop sending while this many bytes wait to be written.
const MAX_QUEUED_BYTES: usize = 256 << 10;

/// Why a request was not answered.
#[derive(Debug)]
pub(in crate::client) enum ReplyError {
    /// No answer came in time.
    Timeout,
    /// Nothing has arrived from the node for this long.
    Silent(Duration),
    /// The stream has ended.
    Lost(FrameError),
    /// The answer cannot be decoded.
    Malformed(DecodeError),
    /// The node has refused to serve the stream.
    Refused(RequestError),
}

/// What happens to an unanswered request when the node is *silent*: it has stopped acknowledging packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum OnSilence {
    /// The request waits until its deadline. For requests that must not be retried.
    Wait,
    /// The request fails, so that its caller can ask another node.
    Fail,
}

/// How a request waits for its answer.
pub(in crate::client) struct Asking {
    /// When the request's timeout began. This is earlier than `sent_at` if the request had to wait because the stream
    /// had too many unanswered requests (see `StreamInner::request_permits`).
    pub(in crate::client) asked_at: Instant,
    pub(in crate::client) sent_at: Instant,
    pub(in crate::client) timeout: Timeout,
    pub(in crate::client) on_silence: OnSilence,
}

/// Why a stream has ended.
#[derive(Clone, Debug)]
enum StreamEnd {
    Lost(FrameError),
    /// The remote node has refused to serve the client. This happens only on a *forwarding stream*, which a node opens
    /// to pass one client's requests on to another node.
    Refused(RequestError),
}

impl From<FrameError> for StreamEnd {
    fn from(error: FrameError) -> Self {
        Self::Lost(error)
    }
}

impl From<StreamEnd> for ReplyError {
    fn from(end: StreamEnd) -> Self {
        match end {
            StreamEnd::Lost(error) => Self::Lost(error),
            StreamEnd::Refused(error) => Self::Refused(error),
        }
    }
}

impl From<FrameError> for ReplyError {
    fn from(error: FrameError) -> Self {
        Self::Lost(error)
    }
}

/// The callbacks through which the multiplexed stream notifies a session. The stream's task calls these methods, so
/// they must not block.
pub(in crate::client) trait StreamHandler: Send + Sync {
    /// Called with each frame that the node sends to the session, and with an error when the multiplexed stream ends.
    /// `stream` says which of the session's attachments the call is about: see [`HandlerRef::stream`].
    fn on_frame(&self, stream: u64, frame: Result<Bytes, FrameError>);

    /// Called when the node is silent: it has not even acknowledged what was sent.
    fn on_silence(&self, stream: u64);
}

/// Refers to the handler that receives a session's frames.
pub(in crate::client) struct HandlerRef {
    pub(in crate::client) handler: Weak<dyn StreamHandler>,
    /// The number of the session's *attachment*. A session attaches each time it asks a node to serve it, for example
    /// after a failover. Each call to the handler includes this number, so that the handler can ignore late calls about
    /// an earlier attachment.
    pub(in crate::client) stream: u64,
}

/// The multiplexed stream of a connection. Dropping it ends the stream.
pub(in crate::client) struct MultiplexedStream {
    shared: Arc<StreamInner>,
}

struct StreamInner {
    connection: Connection,
    drain: DrainState,
    /// Limits the number of unanswered requests. Each of them holds one permit.
    request_permits: Arc<Semaphore>,
    /// Notified when everything queued has been written.
    flushed: Notify,
    /// Notified when a request, a session's frame or a probe is queued. This wakes `node_exit::watch`, which looks out
    /// for the end of the node's process, and sleeps while the stream is idle.
    asked: Notify,
    state: Mutex<StreamState>,
}

/// Runs the stream's task.
///
/// The `Driver` can be dropped before the stream has ended, for example when the tokio runtime shuts down. The drop
/// then fails the stream and all pending requests, because no task is left to time the requests out.
struct Driver {
    inner: Arc<StreamInner>,
    is_of_client: bool,
}

/// Waits for the answer to a request. Dropping it discards the answer.
pub(in crate::client) struct ReplyFuture {
    shared: Arc<StreamInner>,
    number: u64,
    answer: oneshot::Receiver<Result<Reply, ReplyError>>,
    _permit: OwnedSemaphorePermit,
}

/// A session's share of the multiplexed stream. Dropping it tells the node to stop serving the session on this stream.
pub(in crate::client) struct SessionStream {
    shared: Arc<StreamInner>,
    number: u64,
}

/// Caps the timeout inside a request at `left_ms`, the time that remains after the request has waited to be sent. With
/// the original timeout, the node could run the request after the caller has given up.
fn with_time_left(mut request: Request, left_ms: u64) -> Request {
    if let Request::Write { timeout_ms, .. }
    | Request::WriteOnce { timeout_ms, .. }
    | Request::Query { timeout_ms, .. } = &mut request
    {
        *timeout_ms = left_ms.min(*timeout_ms);
    }
    request
}

/// The handlers of all sessions, each with the number of its session's attachment (`HandlerRef::stream`).
fn handlers_of(state: &StreamState) -> Vec<(Arc<dyn StreamHandler>, u64)> {
    state.sessions.values().filter_map(|it| Some((it.handler.upgrade()?, it.stream))).collect()
}

impl MultiplexedStream {
    /// Opens the stream. Must be called within a tokio runtime. An ordinary client passes `None` as `client`. A node
    /// passes a client's identity to open a *forwarding stream*, which carries that client's requests to another node.
    ///
    /// `drain` says whether the connection takes new requests. The stream updates `drain` in two cases:
    ///
    /// - The remote node is silent. The connection is *suspended*: it takes no new requests for now.
    /// - The stream ends. The connection is *drained*: it never takes new requests again. Forwarding streams are an
    ///   exception, since many share one connection. They drain the connection only if the connection itself is lost.
    ///
    /// The stream updates `drain` before it fails pending requests, so that a retry avoids this connection.
    pub(in crate::client) async fn open(
        path: &Path,
        drain: DrainState,
        client: Option<&Principal>,
    ) -> Result<Self, FrameError> {
        let (send, recv) = path.open_stream().await?;
        let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
        let request = match client {
            None => Request::Numbered,
            Some(client) => client.wrap(Request::Numbered),
        };
        writer.write(&codec::encode(&request)).await?;
        let state = StreamState::new(MultiplexedWriter::over(writer, MAX_FRAME_BYTES).with_receipts());
        let reader = FrameReader::new(recv, MAX_FRAME_BYTES);

        let shared = Arc::new(StreamInner {
            connection: Connection::clone(path),
            drain,
            request_permits: Arc::new(Semaphore::new(MAX_MULTIPLEXED_REQUESTS)),
            flushed: Notify::new(),
            asked: Notify::new(),
            state: Mutex::new(state),
        });
        let driver = Driver { inner: Arc::clone(&shared), is_of_client: client.is_some() };
        if driver.is_of_client {
            // With this stream, a node forwards one client's requests, and it can have thousands of such streams. Give
            // each its own task. `path.spawn` might run them all in the task of the QUIC connections, and slow it down.
            tokio::spawn(driver.run(reader));
        } else {
            path.spawn(driver.run(reader));
        }
        Ok(Self { shared })
    }

    /// Waits until fewer than [`MAX_MULTIPLEXED_REQUESTS`] requests are unanswered, and then sends the request. The
    /// returned future waits for the answer. `timeout` covers both waits.
    pub(in crate::client) async fn ask(
        &self,
        request: &Request,
        timeout: Timeout,
        on_silence: OnSilence,
    ) -> Result<ReplyFuture, ReplyError> {
        let asked_at = Instant::now();
        if let Some(permit) = self.try_permit() {
            return self.ask_with(permit, request, Asking { asked_at, sent_at: asked_at, timeout, on_silence });
        }

        // Box the future that waits for a permit. Few requests need it, and unboxed it would enlarge the future of
        // every request.
        let permit = Box::pin(self.shared.permit_within(timeout)).await.ok_or(ReplyError::Timeout)?;
        let sent_at = Instant::now();
        let waited_ms = u64::try_from((sent_at - asked_at).as_millis()).unwrap_or(u64::MAX);
        let request = with_time_left(request.clone(), node_timeout_ms(timeout.total).saturating_sub(waited_ms));
        self.ask_with(permit, &request, Asking { asked_at, sent_at, timeout, on_silence })
    }

    /// Acquires a permit for a request. Returns `None` if [`MAX_MULTIPLEXED_REQUESTS`] requests are unanswered.
    pub(in crate::client) fn try_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.shared.request_permits).try_acquire_owned().ok()
    }

    /// Like [`ask`](Self::ask), but sends the request at once. The caller already holds a `permit`: one of the stream's
    /// limited slots for unanswered requests.
    pub(in crate::client) fn ask_with(
        &self,
        permit: OwnedSemaphorePermit,
        request: &Request,
        Asking { asked_at, sent_at, timeout, on_silence }: Asking,
    ) -> Result<ReplyFuture, ReplyError> {
        let (reply_sender, answer) = oneshot::channel();
        let received = self.shared.connection.received_datagrams();
        let pending = PendingRequest { reply_sender, sent_at, received, asked_at, timeout, on_silence };
        let number = self.shared.state().ask(request, pending)?;
        self.shared.asked.notify_one();
        Ok(ReplyFuture { shared: Arc::clone(&self.shared), number, answer, _permit: permit })
    }

    /// Asks the node to serve a session, with [`Request::Session`]. `handler` receives the session's frames.
    pub(in crate::client) fn attach(
        &self,
        request: &Request,
        handler: HandlerRef,
    ) -> Result<SessionStream, ReplyError> {
        let mut state = self.shared.state();
        let number = state.begin_session(request)?;
        state.sessions.insert(number, handler);
        drop(state);
        Ok(SessionStream { shared: Arc::clone(&self.shared), number })
    }

    /// Makes each session leave this stream and ask a node to serve it again, as if the node had told the session to
    /// retry. A session may choose the same node again.
    pub(in crate::client) fn detach_sessions(&self) {
        let handlers = handlers_of(&self.shared.state());
        let frame = Bytes::from(codec::encode(&SessionEvent::Detached(RequestError::NotApplied)));
        for (handler, stream) in handlers {
            handler.on_frame(stream, Ok(frame.clone()));
        }
    }

    /// Starts a check for a silent node, even when no request is pending. Sends a *probe*: a frame that the node
    /// ignores, but that QUIC must acknowledge. If no datagram arrives in time, the stream's timer reports the node as
    /// silent.
    pub(in crate::client) fn probe(&self) {
        self.send_probe(StreamState::queue_probe);
    }

    /// Asks the node for a *receipt*: an empty frame in return. Its arrival updates [`progress_at`](Self::progress_at),
    /// so the caller can see that the node answers.
    pub(in crate::client) fn ask_for_receipt(&self) {
        self.send_probe(StreamState::queue_receipt_request);
    }

    fn send_probe(&self, queue: fn(&mut StreamState) -> Result<(), FrameError>) {
        let mut state = self.shared.state();
        if state.failure.is_none() {
            state.note_send(SendStamp { at: Instant::now(), received: self.shared.connection.received_datagrams() });
            // Queueing only fails for a frame that is too large, and a probe is tiny.
            let _ = queue(&mut state);
            self.shared.asked.notify_one();
        }
    }

    /// When anything last arrived on the stream.
    pub(in crate::client) fn progress_at(&self) -> Option<Instant> {
        self.shared.state().progress_at
    }

    /// Whether a new request, or its answer, would wait behind much data.
    pub(in crate::client) fn is_congested(&self) -> bool {
        let limit = silence_timeout(&self.shared.connection);
        self.shared.state().congestion.exceeds(limit, Instant::now())
    }

    pub(in crate::client) fn has_ended(&self) -> bool {
        self.shared.state().failure.is_some()
    }
}

impl Drop for MultiplexedStream {
    fn drop(&mut self) {
        self.shared.state().abort(FrameError::Ended);
    }
}

impl Driver {
    async fn run(self, reader: FrameReader) {
        // The watch for the node's exit runs in its own task, so that the watch is not polled for every frame.
        let mut exit_watch = JoinSet::new();
        exit_watch.spawn(node_exit::watch(Arc::clone(&self.inner)));

        let end = self.inner.serve(reader, self.is_of_client).await;
        if !self.is_of_client || matches!(end, StreamEnd::Lost(FrameError::Lost(_))) {
            self.inner.drain.start();
        }
        self.inner.fail(&end);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if !self.is_of_client {
            self.inner.drain.start();
        }
        if self.inner.state().failure.is_none() {
            self.inner.fail(&StreamEnd::Lost(ConnectionLost::runtime_ended().into()));
        }
    }
}

impl Future for ReplyFuture {
    type Output = Result<Reply, ReplyError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        Poll::Ready(answer.unwrap_or(Err(ReplyError::Timeout)))
    }
}

impl Drop for ReplyFuture {
    fn drop(&mut self) {
        if !self.answer.is_terminated() {
            drop(self.shared.state().pending_requests.remove(&self.number));
        }
    }
}

impl SessionStream {
    /// Whether the write queue has room for a request.
    pub(in crate::client) fn has_room(&self) -> bool {
        self.shared.has_room()
    }

    /// Waits until the write queue has room for a request. Cancel safe.
    pub(in crate::client) fn room(&self) -> impl Future<Output = ()> + Send + use<> {
        let shared = Arc::clone(&self.shared);
        async move { shared.room().await }
    }

    /// When anything last arrived on the multiplexed stream, for any request or session.
    pub(in crate::client) fn progress_at(&self) -> Option<Instant> {
        self.shared.state().progress_at
    }

    pub(in crate::client) fn round_trip(&self) -> Duration {
        self.shared.connection.rtt()
    }

    /// Queues a request. Call it only if the queue [has room](Self::has_room).
    pub(in crate::client) fn send(&self, request: WireSessionRequest, now: Instant) {
        let mut state = self.shared.state();
        if state.failure.is_none() {
            state.note_send(SendStamp { at: now, received: self.shared.connection.received_datagrams() });
            // Queueing only fails for a frame that is too large, and the session has already checked the size of the
            // data.
            let _ = state.queue_in_session(self.number, request);
            self.shared.asked.notify_one();
        }
    }
}

impl Drop for SessionStream {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        if state.sessions.remove(&self.number).is_some() && state.failure.is_none() {
            let _ = state.queue(self.number, Wire::Public(MultiplexedRequest::Detach));
        }
    }
}

impl StreamInner {
    fn state(&self) -> MutexGuard<'_, StreamState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn permit_within(&self, timeout: Timeout) -> Option<OwnedSemaphorePermit> {
        let acquiring = Arc::clone(&self.request_permits).acquire_owned();
        let permit = timeout.run(|| self.state().progress_at, acquiring).await?;
        Some(permit.expect("the semaphore is never closed"))
    }

    fn has_room(&self) -> bool {
        self.state().writer.queued_bytes() < MAX_QUEUED_BYTES
    }

    /// Waits until the write queue has room for a session's request.
    async fn room(&self) {
        loop {
            let flushed = self.flushed.notified();
            if self.has_room() {
                return;
            }
            flushed.await;
        }
    }

    /// Writes requests and reads answers until the stream fails.
    async fn serve(&self, mut reader: FrameReader, is_of_client: bool) -> StreamEnd {
        let mut timer = pin!(sleep_until(Instant::now()));
        if is_of_client && let Err(end) = self.wait_for_acceptance(&mut reader, timer.as_mut()).await {
            return end;
        }
        let mut reader = MultiplexedReader::over(reader, MAX_FRAME_BYTES);
        loop {
            let read = tokio::select! {
                read = reader.next_fragment() => read,
                error = poll_fn(|context| self.poll_work(context, timer.as_mut())) => Err(error),
            };
            if let Err(error) = read.and_then(|first| self.handle_frames(first, &mut reader)) {
                return error.into();
            }
        }
    }

    /// Records that data has arrived, and delivers all complete frames.
    ///
    /// Called after each read, which may return only a piece of a long frame. `first` is the frame that the read has
    /// completed, if any, with the number of its request or session. Further complete frames are taken from `reader`.
    fn handle_frames(&self, first: Option<(u64, Bytes)>, reader: &mut MultiplexedReader) -> Result<(), FrameError> {
        let now = Instant::now();
        self.drain.node().note_answer(now);
        self.state().note_progress(now, || self.connection.carried_bytes())?;

        if let Some((number, frame)) = first {
            self.handle_frame(number, frame);
        }
        while let Some((number, frame)) = reader.arrived()? {
            self.handle_frame(number, frame);
        }
        Ok(())
    }

    /// Waits for the first frame on a stream that forwards a client's requests. An empty frame means that the remote
    /// node accepts the stream. Any other frame must be a refusal.
    async fn wait_for_acceptance(&self, reader: &mut FrameReader, mut timer: Pin<&mut Sleep>) -> Result<(), StreamEnd> {
        let first = tokio::select! {
            frame = reader.next() => frame?.ok_or(FrameError::Finished)?,
            error = poll_fn(|context| self.poll_work(context, timer.as_mut())) => return Err(error.into()),
        };
        if first.is_empty() {
            return Ok(());
        }
        Err(match codec::decode(&first) {
            Ok(Reply::Failed(error)) => StreamEnd::Refused(error),
            _ => FrameError::Violation { reason: "the stream began with another answer".to_owned() }.into(),
        })
    }

    /// Passes a frame to the request or the session that it is for.
    fn handle_frame(&self, number: u64, frame: Bytes) {
        let for_session = self.state().received(number, frame);
        if let Some((handler, stream, frame)) = for_session {
            handler.on_frame(stream, Ok(frame));
        }
    }

    /// Fails all pending requests, and notifies all sessions that the stream has ended.
    fn fail(&self, end: &StreamEnd) {
        let (pending_requests, sessions) = {
            let mut state = self.state();
            state.failure = Some(end.clone());
            (std::mem::take(&mut state.pending_requests), std::mem::take(&mut state.sessions))
        };
        for pending in pending_requests.into_values() {
            // Sending fails if the request's caller has given up, which is harmless.
            let _ = pending.reply_sender.send(Err(end.clone().into()));
        }
        for HandlerRef { handler, stream } in sessions.into_values() {
            let frame = match end {
                StreamEnd::Lost(error) => Err(error.clone()),
                // Report the refusal of the stream as if the node had refused each session.
                StreamEnd::Refused(error) => Ok(codec::encode(&SessionEvent::Detached(error.clone())).into()),
            };
            if let Some(handler) = handler.upgrade() {
                handler.on_frame(stream, frame);
            }
        }
    }

    /// Runs when the stream's timer fires. Fails the requests whose time is up, and decides when the timer fires next.
    ///
    /// If the node is silent, returns the time limit that it has exceeded. That limit is normally `silence_timeout`.
    /// But a node that has just answered on any connection of this process is more likely busy than down, so it gets at
    /// least `BUSY_SILENCE_TIMEOUT`.
    fn handle_timeout(&self, state: &mut StreamState) -> Option<Duration> {
        let now = Instant::now();
        let usual = silence_timeout(&self.connection);
        let active_until = self.drain.node().heard_at().map(|at| at + usual).filter(|until| *until > now);
        let timeout = if active_until.is_some() { usual.max(BUSY_SILENCE_TIMEOUT) } else { usual };
        let is_silent = state.handle_timeout(now, self.connection.received_datagrams(), timeout);
        if let Some(until) = active_until.filter(|_| state.is_waiting()) {
            state.schedule_timeout(until);
        }
        is_silent.then_some(timeout)
    }

    /// Writes what is queued and handles timeouts. Returns `Ready` only if writing fails or the stream is aborted.
    fn poll_work(&self, context: &mut Context<'_>, mut timer: Pin<&mut Sleep>) -> Poll<FrameError> {
        let mut state = self.state();
        if let Some(reason) = state.abort_reason.take() {
            return Poll::Ready(reason);
        }

        let mut silent_for = None;
        while let Some(next_timeout) = state.next_timeout {
            if timer.deadline() != next_timeout {
                timer.as_mut().reset(next_timeout);
            }
            if timer.as_mut().poll(context).is_pending() {
                break;
            }
            silent_for = self.handle_timeout(&mut state).or(silent_for);
        }
        // Write after handling the timeouts, since `handle_timeout` may have queued a probe.
        if !state.writer.is_flushed() {
            if let Poll::Ready(Err(error)) = pin!(state.writer.flush()).poll(context) {
                return Poll::Ready(error);
            }
            if state.writer.is_flushed() {
                self.flushed.notify_waiters();
            }
        }
        state.driver = Some(context.waker().clone());
        if let Some(silent_for) = silent_for {
            self.drain.suspend(self.connection.received_datagrams());
            let handlers = handlers_of(&state);
            for pending in state.take_failed_by_silence() {
                // Sending fails if the request's caller has given up, which is harmless.
                let _ = pending.reply_sender.send(Err(ReplyError::Silent(silent_for)));
            }
            // Unlock first: a handler may drop its `SessionStream`, and that drop takes this lock.
            drop(state);
            handlers.into_iter().for_each(|(handler, stream)| handler.on_silence(stream));
        }
        Poll::Pending
    }
}
