//! Sends and receives snapshots on a dedicated QUIC endpoint and thread, so that encrypting and writing gigabytes
//! cannot delay a heartbeat.
//!
//! Before each attempt, the sender asks the other node for its snapshot address, since the port can change with a
//! restart. That endpoint only admits nodes, and the other node must present its certificate again. The sender offers
//! one file, identified by its position, size and checksum, and the receiver replies with the first byte that it needs.
//! An interrupted transfer can therefore resume, even after either node restarts, or from another peer that has the
//! same snapshot.
//!
//! The sender uses read-ahead ([`sending`]), and the receiver verifies and writes the file in the background
//! ([`receiving`]), so disk and network work in parallel.

pub(super) mod blocked_ports;
pub(super) mod context;
pub(super) mod exclusive;
pub(super) mod progress;
pub(super) mod receiving;
pub(super) mod sending;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::protocol::SnapshotProgress;
use crate::server::config::Listen;
use crate::server::node::error::NodeError;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::wire::PeerFrame;
use crate::server::node::snapshot_transfer::blocked_ports::BlockedPorts;
use crate::server::node::snapshot_transfer::context::{Context, OutgoingSnapshot};
use crate::server::node::snapshot_transfer::exclusive::ReceiveLocks;
use crate::server::node::snapshot_transfer::progress::{Direction, ProgressTable};
use crate::server::telemetry::refusals::RefusalLog;
use crate::store::Snapshots;
use crate::transport::{Credentials, Endpoint, Incoming, Limits, Role, SlowLink, bind};
use crate::types::{Incarnation, NodeAddr};
use crate::util::rate_limit::RateLimiter;
use crate::util::task;

/// Maximum number of concurrent outgoing snapshots, across all peers. Further ones wait.
const MAX_SENDING: usize = 4;

/// Maximum number of concurrent incoming snapshots. Further ones wait briefly, and are then refused and offered again.
const MAX_RECEIVING: usize = 16;

/// Capacity of the queue of outgoing snapshots.
const MAX_QUEUED: usize = 1024;

/// What the thread needs.
pub(super) struct SnapshotTransferParts {
    pub(super) node: NodeAddr,
    pub(super) listen: Listen,
    /// The address at which other nodes reach the endpoint. Defaults to this node's host and the listening port.
    pub(super) advertised: Option<NodeAddr>,
    pub(super) credentials: Credentials,
    pub(super) snapshots: Snapshots,
    pub(super) refusal_log: RefusalLog,
    pub(super) events: LoopHandle,
    /// Disk space that received snapshots must leave free, in bytes. Other nodes must not be able to fill the disk.
    pub(super) min_free_bytes: u64,
    /// The rate limit for all snapshots that this node sends together. 0 means no limit.
    pub(super) bytes_per_second: u64,
}

/// A handle to the thread. Cheap to clone.
#[derive(Clone)]
pub(super) struct SnapshotTransfers {
    queue: mpsc::Sender<OutgoingSnapshot>,
    events: LoopHandle,
    progress: ProgressTable,
    blocked_ports: BlockedPorts,
}

/// The running thread.
pub(super) struct SnapshotTransferThread {
    pub(super) endpoint: Endpoint,
    /// Where other nodes reach the endpoint.
    pub(super) address: NodeAddr,
    stop: oneshot::Sender<()>,
    /// Resolves with an error once the thread has ended.
    ended: oneshot::Receiver<()>,
}

impl SnapshotTransfers {
    /// Starts the thread, and returns once its endpoint accepts connections.
    ///
    /// # Errors
    /// [`NodeError`] if the address cannot be used, or the thread cannot be spawned.
    pub(super) fn start(parts: SnapshotTransferParts) -> Result<(Self, SnapshotTransferThread), NodeError> {
        let (queue, outgoing) = mpsc::channel(MAX_QUEUED);
        let (progress, blocked_ports) = (ProgressTable::default(), BlockedPorts::default());
        let transfers = Self {
            queue,
            events: parts.events.clone(),
            progress: progress.clone(),
            blocked_ports: blocked_ports.clone(),
        };
        let (node, advertised) = (parts.node.clone(), parts.advertised.clone());
        let (stop, stopped) = oneshot::channel();
        let (has_ended, ended) = oneshot::channel::<()>();
        let (ready, is_ready) = std::sync::mpsc::sync_channel(1);
        let socket = match parts.listen {
            Listen::Address(address) => bind(address)?,
            Listen::Socket(socket) => socket,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("zraft-transfer".to_owned()).spawn(move || {
            runtime.block_on(async move {
                let opened = Endpoint::for_snapshots(socket, parts.credentials, Limits::default());
                let endpoint = opened.as_ref().ok().cloned();
                // The caller of `start` waits for the endpoint, or the error.
                let _ = ready.send(opened);
                let Some(endpoint) = endpoint else { return };
                let context = Context {
                    endpoint,
                    snapshots: parts.snapshots,
                    min_free_bytes: parts.min_free_bytes,
                    refusal_log: parts.refusal_log,
                    events: parts.events,
                    progress,
                    blocked_ports,
                    rate_limiter: RateLimiter::new(parts.bytes_per_second),
                    send_slots: Semaphore::new(MAX_SENDING),
                    receive_slots: Semaphore::new(MAX_RECEIVING),
                    receive_locks: ReceiveLocks::default(),
                };
                run(Arc::new(context), outgoing, stopped).await;
            });
            // Hung file I/O must not prevent the node from stopping.
            runtime.shutdown_background();
            drop(has_ended);
        })?;
        let endpoint = is_ready.recv().map_err(|_| NodeError::Panicked)??;
        let address = match advertised {
            Some(address) => address,
            None => at_port(&node, endpoint.local_addr()?),
        };
        Ok((transfers, SnapshotTransferThread { endpoint, address, stop, ended }))
    }

    /// Sends a snapshot together with its Raft message. `LocalEvent::SnapshotSent` reports the result.
    pub(super) fn send(&self, to: NodeAddr, frame: PeerFrame) {
        let Err(error) = self.queue.try_send(OutgoingSnapshot { to, frame }) else { return };
        let (mpsc::error::TrySendError::Full(snapshot) | mpsc::error::TrySendError::Closed(snapshot)) = error;
        tracing::warn!(node = %snapshot.to, "did not send a snapshot: the send queue is full");
        let events = self.events.clone();
        // An error means that the event loop has ended.
        task::spawn(async move { drop(events.send(snapshot.outcome(false)).await) });
    }

    /// Returns the progress of the snapshot that a peer of this node receives.
    pub(super) fn received_by(&self, peer: Incarnation) -> Option<SnapshotProgress> {
        self.progress.of(Direction::Incoming, peer).pop().map(|(_, progress)| progress)
    }

    /// The warnings for `zraft status`.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.blocked_ports.warnings(Instant::now())
    }

    /// Returns the links that hold outgoing snapshots back.
    pub(super) fn slow_links(&self) -> Vec<(NodeAddr, SlowLink)> {
        self.progress.slow_links()
    }

    /// Returns the progress of the snapshots that a peer of this node sends, with their receivers.
    pub(super) fn sent_by(&self, peer: Incarnation) -> Vec<(Incarnation, SnapshotProgress)> {
        self.progress.of(Direction::Outgoing, peer)
    }
}

impl SnapshotTransferThread {
    /// Closes the endpoint and waits for the thread to end.
    pub(super) async fn stop(self) {
        drop(self.endpoint);
        // An error means that the thread has already ended.
        let _ = self.stop.send(());
        let _ = self.ended.await;
    }
}

/// Sends and receives snapshots until the node stops.
async fn run(
    context: Arc<Context>,
    mut outgoing: mpsc::Receiver<OutgoingSnapshot>,
    mut stopped: oneshot::Receiver<()>,
) {
    loop {
        tokio::select! {
            snapshot = outgoing.recv() => {
                let Some(snapshot) = snapshot else { break };
                task::spawn(sending::send(Arc::clone(&context), snapshot));
            }
            incoming = context.endpoint.accept() => {
                let Some(Incoming { identity: Role::Node(from), connection, .. }) = incoming else { break };
                task::spawn(receiving::serve(Arc::clone(&context), from, connection));
            }
            _ = &mut stopped => break,
        }
    }
    context.endpoint.close("the node is stopping").await;
}

/// Returns the node's host with the port of a socket.
fn at_port(node: &NodeAddr, socket: SocketAddr) -> NodeAddr {
    let host = node.as_str().rsplit_once(':').map_or("", |(host, _)| host);
    format!("{host}:{}", socket.port()).parse().expect("a bound socket has a port")
}
