//! A client's connection to a node, and when to stop using it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::client_streams::{ClientStreams, Opening};
use crate::client::multiplexed::{MultiplexedStream, ReplyError};
use crate::transport::{Connection, FrameError};
use crate::types::NodeAddr;

/// A connection to a node, with its multiplexed stream.
pub(super) struct NodeConnection {
    pub(super) node: NodeAddr,
    pub(super) connection: Connection,
    pub(super) multiplexed: MultiplexedStream,
    pub(super) drain: DrainState,
    client_streams: ClientStreams,
    /// Waits for the node's notice that it shuts down.
    _shutdown_listener: JoinSet<()>,
}

/// A multiplexed stream to a node: that of the connection, or that of a client for whom this node asks.
pub(super) struct StreamHandle {
    pub(super) connection: Arc<NodeConnection>,
    of_client: Option<Opening>,
}

/// Whether a connection is being drained: new requests go elsewhere, and pending requests go on. Draining starts when
/// the connection is lost, or when the node is silent or announces its shutdown.
#[derive(Clone)]
pub(super) struct DrainState {
    is_draining: Arc<AtomicBool>,
    started: Arc<Notify>,
    /// The number of the client's connections that have ended so far.
    losses: Arc<AtomicU64>,
}

impl DrainState {
    pub(super) fn new(losses: Arc<AtomicU64>) -> Self {
        Self { is_draining: Arc::default(), started: Arc::default(), losses }
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    pub(super) fn start(&self) {
        if !self.is_draining.swap(true, Ordering::AcqRel) {
            self.losses.fetch_add(1, Ordering::Release);
            self.started.notify_waiters();
        }
    }

    /// Waits until draining starts. Cancel safe.
    pub(super) async fn started(&self) {
        let mut started = pin!(self.started.notified());
        // From here on it hears of a start, so none is missed between the check and the wait.
        started.as_mut().enable();
        if !self.is_draining() {
            started.await;
        }
    }
}

impl NodeConnection {
    pub(super) async fn open(node: NodeAddr, connection: Connection, drain: DrainState) -> Result<Self, FrameError> {
        let multiplexed = MultiplexedStream::open(&connection, drain.clone(), None).await?;
        let mut shutdown_listener = JoinSet::new();
        let (shutting_down, draining) = (connection.clone(), drain.clone());
        shutdown_listener.spawn(async move {
            // An error means that the connection is lost, which ends it too.
            let _ = shutting_down.told_to_go_away().await;
            draining.start();
        });
        let client_streams = ClientStreams::default();
        Ok(Self { node, connection, multiplexed, drain, client_streams, _shutdown_listener: shutdown_listener })
    }

    /// Returns the multiplexed stream for the requests of a client, or for one's own.
    pub(super) async fn stream(
        self: Arc<Self>,
        client: Option<&Arc<str>>,
        deadline: Instant,
    ) -> Result<StreamHandle, ReplyError> {
        let of_client = match client {
            None => None,
            // Boxed because only nodes have clients, and the futures of others stay small.
            Some(client) => {
                Some(Box::pin(self.client_streams.of(client, (&self.connection, &self.drain), deadline)).await?)
            }
        };
        Ok(StreamHandle { connection: self, of_client })
    }
}

impl StreamHandle {
    /// The stream of the connection itself.
    pub(super) fn of(connection: Arc<NodeConnection>) -> Self {
        Self { connection, of_client: None }
    }

    pub(super) fn multiplexed(&self) -> &MultiplexedStream {
        let of_client = self.of_client.as_ref().and_then(|stream| stream.get());
        of_client.unwrap_or(&self.connection.multiplexed)
    }
}

/// A node is silent if something was sent to it and then nothing arrived for this long, or for three round trips if
/// they take longer. This is half an election timeout, so no request waits for a dead leader once there is a new one.
pub(super) const MIN_SILENCE_TIMEOUT: Duration = Duration::from_millis(250);
const SILENCE_TIMEOUT_RTTS: u32 = 3;

/// How long a connection may take to deliver anything after something was sent.
pub(super) fn silence_timeout(connection: &Connection) -> Duration {
    MIN_SILENCE_TIMEOUT.max(connection.rtt() * SILENCE_TIMEOUT_RTTS)
}
