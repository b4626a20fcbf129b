//! Sends snapshots to other nodes and receives theirs, with a QUIC endpoint and a thread of its own: encrypting and
//! writing gigabytes must not delay a heartbeat.
//!
//! For each attempt, the sender asks the other node where it receives snapshots, since that port may change with a
//! restart. Only nodes are admitted there, and the other node must show its certificate again. The sender offers one
//! file, by its position, size and checksum, and the receiver answers with the first byte that it needs. So an
//! interrupted transfer resumes, even after a restart of either node, or from another peer that has the same snapshot.
//!
//! The sender reads the file ahead of the network ([`sending`]), and the receiver checks and writes it behind the
//! network ([`receiving`]).

pub(super) mod blocked_ports;
pub(super) mod context;
pub(super) mod exclusive;
pub(super) mod progress;
pub(super) mod rate_limit;
pub(super) mod receiving;
pub(super) mod sending;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::node::config::Listen;
use crate::node::error::NodeError;
use crate::node::messages::event::Event;
use crate::node::messages::wire::PeerFrame;
use crate::node::snapshot_transfer::blocked_ports::BlockedPorts;
use crate::node::snapshot_transfer::context::{Context, OutgoingSnapshot};
use crate::node::snapshot_transfer::exclusive::ReceiveLocks;
use crate::node::snapshot_transfer::progress::{Direction, ProgressTable};
use crate::node::snapshot_transfer::rate_limit::RateLimiter;
use crate::node::telemetry::refusals::RefusalLog;
use crate::protocol::SnapshotProgress;
use crate::store::Snapshots;
use crate::transport::{Credentials, Endpoint, Incoming, Limits, Role, bind};
use crate::types::{Incarnation, NodeAddr};

/// Snapshots that a node sends at a time, for all its peers. Others wait.
const MAX_SENDING: usize = 4;

/// Snapshots that a node receives at a time. Others wait a little, and then are refused and offered again.
const MAX_RECEIVING: usize = 16;

/// Snapshots that wait to be sent.
const MAX_QUEUED: usize = 1024;

/// What the thread needs.
pub(super) struct SnapshotTransferParts {
    pub(super) node: NodeAddr,
    pub(super) listen: Listen,
    /// Where other nodes reach the endpoint, if not on this node's host at the port on which it listens.
    pub(super) advertised: Option<NodeAddr>,
    pub(super) credentials: Credentials,
    pub(super) snapshots: Snapshots,
    pub(super) refusal_log: RefusalLog,
    pub(super) events: mpsc::Sender<Event>,
    /// The space in bytes that received snapshots must leave free: other nodes must not be able to fill the disk.
    pub(super) min_free_bytes: u64,
    /// The rate limit for all snapshots that this node sends together. 0 means no limit.
    pub(super) bytes_per_second: u64,
}

/// A handle to the thread. Cheap to clone.
#[derive(Clone)]
pub(super) struct SnapshotTransfers {
    queue: mpsc::Sender<OutgoingSnapshot>,
    events: mpsc::Sender<Event>,
    progress: ProgressTable,
    blocked_ports: BlockedPorts,
}

/// The running thread.
pub(super) struct SnapshotTransferThread {
    pub(super) endpoint: Endpoint,
    /// Where other nodes reach the endpoint.
    pub(super) address: NodeAddr,
    stop: oneshot::Sender<()>,
    /// Returns an error once the thread has ended.
    ended: oneshot::Receiver<()>,
}

impl SnapshotTransfers {
    /// Starts the thread, and returns once its endpoint accepts connections.
    ///
    /// # Errors
    /// [`NodeError`] when the address cannot be used, or the system refuses a thread.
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
            // File work that hangs must not keep the node from stopping.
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

    /// Sends a snapshot together with its Raft message. [`Event::SnapshotSent`] reports the end.
    pub(super) fn send(&self, to: NodeAddr, frame: PeerFrame) {
        let Err(error) = self.queue.try_send(OutgoingSnapshot { to, frame }) else { return };
        let (mpsc::error::TrySendError::Full(snapshot) | mpsc::error::TrySendError::Closed(snapshot)) = error;
        tracing::warn!(node = %snapshot.to, "did not send a snapshot: too many wait to be sent");
        let events = self.events.clone();
        // An error means that the event loop has ended.
        tokio::spawn(async move { drop(events.send(snapshot.failed()).await) });
    }

    /// Returns the progress of the snapshot that a peer of this node receives.
    pub(super) fn received_by(&self, peer: Incarnation) -> Option<SnapshotProgress> {
        self.progress.of(Direction::Incoming, peer).pop().map(|(_, progress)| progress)
    }

    /// The warnings for `zraft status`.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.blocked_ports.warnings(Instant::now())
    }

    /// Returns the progress of the snapshots that a peer of this node sends, with their receivers.
    pub(super) fn sent_by(&self, peer: Incarnation) -> Vec<(Incarnation, SnapshotProgress)> {
        self.progress.of(Direction::Outgoing, peer)
    }
}

impl SnapshotTransferThread {
    /// Closes the endpoint and waits for the end of the thread.
    pub(super) async fn stop(self) {
        drop(self.endpoint);
        // An error means that the thread has ended already.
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
                tokio::spawn(sending::send(Arc::clone(&context), snapshot));
            }
            incoming = context.endpoint.accept() => {
                let Some(Incoming { identity: Role::Node(from), connection, .. }) = incoming else { break };
                tokio::spawn(receiving::serve(Arc::clone(&context), from, connection));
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
