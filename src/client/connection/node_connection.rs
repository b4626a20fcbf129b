//! A client's connection to a node.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::client::connection::client_streams::{ClientStreams, Opening};
use crate::client::connection::drain::{DrainState, Silence};
use crate::client::connection::multiplexed::{MultiplexedStream, ReplyError};
use crate::client::connection::path::Path;
use crate::client::connection::principal::Principal;
use crate::client::routing::polled_status::PolledStatus;
use crate::transport::{Credentials, FrameError, FrameReader};
use crate::types::{Digest, NodeAddr};

/// How often a suspended connection is checked for a sign of life at first. Later, the interval is a share of the time
/// for which it has been suspended.
const RESUME_INTERVAL: Duration = Duration::from_millis(10);
const SHARE_OF_SUSPENSION: u32 = 4;

/// How often a suspended connection is probed. QUIC's own retransmissions back off exponentially.
const SUSPENDED_PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum interval between two checks whether anything has arrived for a client that only listens.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A connection to a node, with its multiplexed stream.
pub(in crate::client) struct NodeConnection {
    pub(in crate::client) node: NodeAddr,
    pub(in crate::client) connection: Path,
    pub(in crate::client) handshake: Handshake,
    pub(in crate::client) multiplexed: MultiplexedStream,
    pub(in crate::client) drain: DrainState,
    pub(in crate::client) polled_status: PolledStatus,
    client_streams: ClientStreams,
    /// For sessions that attach while `multiplexed` is congested. Each is opened when it is first needed. A panic
    /// leaves it unopened, and released types that hold a connection are unwind safe.
    spare_streams: AssertUnwindSafe<[Opening; 2]>,
    /// Waits for the node to announce its shutdown.
    _shutdown_listener: JoinSet<()>,
}

/// With which certificate and CAs of the client a connection was opened, and when. A relayed one has those of its relay.
#[derive(Clone, Copy)]
pub(in crate::client) struct Handshake {
    pub(in crate::client) certificate: Option<Digest>,
    pub(in crate::client) cas: Digest,
    pub(in crate::client) at: Instant,
}

impl Handshake {
    pub(in crate::client) fn now(credentials: &Credentials) -> Self {
        Self { certificate: credentials.certificate_digest(), cas: credentials.ca_digest(), at: Instant::now() }
    }
}

/// A multiplexed stream to a node: the connection's own, a spare one, or that of a client whose requests this node
/// forwards.
pub(in crate::client) struct StreamHandle {
    pub(in crate::client) connection: Arc<NodeConnection>,
    /// `None` for the connection's own.
    other: Option<Opening>,
}

impl NodeConnection {
    /// `is_node` is whether this side is a node too. A relayed path lasts until its `offer` ends.
    pub(in crate::client) async fn open(
        node: NodeAddr,
        (connection, offer): (Path, Option<FrameReader>),
        handshake: Handshake,
        drain: DrainState,
        is_node: bool,
    ) -> Result<Self, FrameError> {
        let multiplexed = MultiplexedStream::open(&connection, drain.clone(), None).await?;
        let mut shutdown_listener = JoinSet::new();
        let (shutting_down, draining) = (connection.clone(), drain.clone());
        shutdown_listener.spawn(async move {
            // An error means that the connection is lost, which starts draining too.
            match offer {
                Some(mut offer) => drop(offer.next().await),
                None => drop(shutting_down.told_to_go_away().await),
            }
            draining.start();
        });
        Ok(Self {
            node,
            connection,
            handshake,
            multiplexed,
            drain,
            polled_status: PolledStatus::default(),
            client_streams: ClientStreams::new(is_node),
            spare_streams: Default::default(),
            _shutdown_listener: shutdown_listener,
        })
    }

    /// Makes sessions and live queries move to the connection that has replaced this one. Other requests continue.
    pub(in crate::client) fn retire(&self) {
        self.drain.start();
        self.multiplexed.detach_sessions();
        let others = self.spare_streams.0.iter().cloned().chain(self.client_streams.all());
        for other in others {
            if let Some(stream) = other.get() {
                stream.detach_sessions();
            }
        }
    }

    /// Waits until a silent node answers again, and resumes the connection. Waits forever if the connection has ended.
    ///
    /// A datagram is no answer: a node that cannot hear this client still repeats what it has sent before.
    pub(in crate::client) async fn resumed(&self, silence: Silence) {
        let has_answered = || self.multiplexed.progress_at().is_some_and(|at| at > silence.since);
        let answered = || async {
            while !has_answered() || self.connection.is_closed() {
                sleep(RESUME_INTERVAL.max(silence.since.elapsed() / SHARE_OF_SUSPENSION)).await;
            }
        };
        loop {
            self.multiplexed.ask_for_receipt();
            if timeout(SUSPENDED_PROBE_INTERVAL, answered()).await.is_ok() {
                break;
            }
        }
        self.drain.resume();
    }

    /// Waits until the connection is drained or suspended. Probes the node whenever nothing has arrived for `interval`,
    /// because a client that only listens would not notice its silence.
    pub(in crate::client) async fn unavailable(&self, interval: Duration) {
        let pause = interval.min(MAX_CHECK_INTERVAL);
        let mut silence = Duration::ZERO;
        loop {
            let received = self.connection.received_datagrams();
            if timeout(pause, self.drain.unavailable()).await.is_ok() {
                return;
            }
            silence = if self.connection.received_datagrams() == received { silence + pause } else { Duration::ZERO };
            if silence >= interval {
                self.multiplexed.probe();
            }
        }
    }

    /// Returns the multiplexed stream for a forwarded client, or the connection's own.
    pub(in crate::client) async fn stream(
        self: Arc<Self>,
        client: Option<&Arc<Principal>>,
        deadline: Instant,
    ) -> Result<StreamHandle, ReplyError> {
        let of_client = match client {
            None => None,
            // Boxed because only nodes forward requests, so that other callers' futures stay small.
            Some(client) => {
                Some(Box::pin(self.client_streams.of(client, (&self.connection, &self.drain), deadline)).await?)
            }
        };
        Ok(StreamHandle { connection: self, other: of_client })
    }
}

impl StreamHandle {
    /// The stream of the connection itself.
    pub(in crate::client) fn of(connection: Arc<NodeConnection>) -> Self {
        Self { connection, other: None }
    }

    pub(in crate::client) fn multiplexed(&self) -> &MultiplexedStream {
        let other = self.other.as_ref().and_then(|stream| stream.get());
        other.unwrap_or(&self.connection.multiplexed)
    }

    /// Replaces the connection's own stream with a spare one if it is congested: a session that attaches behind a long
    /// transfer can expire meanwhile. Sessions that will resend calls prefer another stream than idle ones, such as
    /// those of leases.
    pub(in crate::client) async fn avoid_congestion(
        self,
        is_busy: bool,
        deadline: Instant,
    ) -> Result<Self, ReplyError> {
        if self.other.is_some() || !self.multiplexed().is_congested() {
            return Ok(self);
        }

        let NodeConnection { connection: path, drain, spare_streams, .. } = &*self.connection;
        let [for_idle, for_busy] = &spare_streams.0;
        let preferred = if is_busy { [for_busy, for_idle] } else { [for_idle, for_busy] };
        let is_free = |spare: &&Opening| !spare.get().is_some_and(MultiplexedStream::is_congested);
        let Some(spare) = preferred.into_iter().find(is_free).cloned() else { return Ok(self) };

        let opening = spare.get_or_try_init(|| MultiplexedStream::open(path, drain.clone(), None));
        timeout_at(deadline, opening).await.map_err(|_| ReplyError::Timeout)??;
        Ok(Self { other: Some(spare), ..self })
    }
}
