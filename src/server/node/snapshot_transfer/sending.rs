//! Sends snapshots to other nodes.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{SemaphorePermit, mpsc};
use tokio::time::sleep;

use crate::codec;
use crate::protocol::SnapshotProgress;
use crate::raft::Message;
use crate::server::node::messages::wire::{BulkReply, BulkRequest, SnapshotOffer};
use crate::server::node::network::{NodeCallError, ask};
use crate::server::node::snapshot_transfer::blocked_ports;
use crate::server::node::snapshot_transfer::context::{Context, OutgoingSnapshot};
use crate::server::node::snapshot_transfer::progress::{Direction, ProgressEntry};
use crate::server::node::snapshot_transfer::receiving::has_room;
use crate::store::SnapshotIdentity;
use crate::sys::files::read_exact_at;
use crate::transport::{
    BulkError, CloseCode, ConnectError, Connection, Protocol, Upload, UploadResponse, start_upload,
};
use crate::types::NodeAddr;
use crate::util::task;

/// How long after its last sent byte an interrupted transfer may still resume. After that, the failure is reported to
/// Raft, which starts over with its latest snapshot once the receiver responds again.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Size of each read from the file, in bytes.
const CHUNK_BYTES: usize = 512 << 10;

/// Number of chunks that are read ahead of the network.
const CHUNKS_AHEAD: usize = 4;

/// Size of each send when the rate is limited, in bytes. A heartbeat on the same link might have to wait behind one.
const RATE_LIMITED_BYTES: usize = 64 << 10;

/// Sends a snapshot, and reports the result to the event loop.
pub(super) async fn send(context: Arc<Context>, snapshot: OutgoingSnapshot) {
    let result = transfer(&context, &snapshot).await;
    remove_export(&context, &snapshot);
    if let Err(error) = &result {
        tracing::warn!(node = %snapshot.to, %error, "could not send a snapshot");
    }
    // An error means that the event loop has ended.
    let _ = context.events.send(snapshot.outcome(result.is_ok())).await;
}

/// Opens the snapshot's file and sends it, retrying if the transfer is interrupted.
async fn transfer(context: &Context, snapshot: &OutgoingSnapshot) -> Result<(), NodeCallError> {
    let Message::Snapshot { meta } = &snapshot.frame.message.envelope.message else {
        return Err(NodeCallError::Refused("the message to send names no snapshot".to_owned()));
    };
    let slot = Some(take_slot(context).await);
    let (snapshots, peer, position) = (context.snapshots.clone(), snapshot.frame.message.envelope.from, meta.position);
    let min_free_bytes = context.min_free_bytes;
    // An open file can be read to its end even if it is deleted in the meantime.
    let opened = task::spawn_blocking(move || {
        let export_bytes = snapshots.export_bytes(peer, position)?;
        if export_bytes > 0 && !has_room(export_bytes, snapshots.free_bytes()?, min_free_bytes) {
            let reason = "there is no room on this node's disk for the file to send".to_owned();
            return Err(NodeCallError::Refused(reason));
        }
        Ok(snapshots.open_raw(peer, position)?)
    });
    let opened = opened.await.map_err(|_| NodeCallError::Refused("the node is stopping".to_owned()))?;
    let (file, identity) = opened.inspect_err(|_| context.snapshots.suspect(peer))?;
    let mut transfer = Transfer { context, snapshot, file: Arc::new(file), identity, slot, last_sent: None };
    loop {
        let error = match transfer.attempt().await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        let is_interrupted =
            matches!(error, NodeCallError::Connect(_) | NodeCallError::Bulk(_) | NodeCallError::BlockedPort(_));
        let may_resume = transfer.last_sent.is_some_and(|last_sent| last_sent.elapsed() < RESUME_TIMEOUT);
        if transfer.last_sent.is_some() && is_about_content(&error) {
            context.snapshots.suspect(peer);
            return Err(error);
        }
        if !is_interrupted || !may_resume {
            return Err(error);
        }
        tracing::info!(node = %snapshot.to, %error, "a snapshot transfer was interrupted; trying to resume it");
        sleep(RETRY_INTERVAL).await;
    }
}

async fn take_slot(context: &Context) -> SemaphorePermit<'_> {
    context.send_slots.acquire().await.expect("the semaphore is never closed")
}

/// Whether the file might be the cause: it could not be read, or the receiver, which verifies it, has refused it.
fn is_about_content(error: &NodeCallError) -> bool {
    matches!(error, NodeCallError::Refused(_) | NodeCallError::Bulk(BulkError::Source(_)))
}

/// Deletes the file if it was exported for this transfer. Any other transfer that uses it already has it open.
fn remove_export(context: &Context, snapshot: &OutgoingSnapshot) {
    let Message::Snapshot { meta } = &snapshot.frame.message.envelope.message else { return };
    let (snapshots, peer, position) = (context.snapshots.clone(), snapshot.frame.message.envelope.from, meta.position);
    task::spawn_blocking(move || {
        if let Err(error) = snapshots.remove_export(peer, position) {
            tracing::warn!(%peer, %error, "cannot remove the file of a snapshot that was sent");
        }
    });
}

/// A snapshot transfer to one peer.
struct Transfer<'a> {
    context: &'a Context,
    snapshot: &'a OutgoingSnapshot,
    file: Arc<File>,
    identity: SnapshotIdentity,
    /// Released after the last byte. The reply can take minutes if the receiver must compile the component, and other
    /// snapshots must not wait for that.
    slot: Option<SemaphorePermit<'a>>,
    /// When bytes were last sent.
    last_sent: Option<Instant>,
}

impl Transfer<'_> {
    /// Offers the snapshot, and sends the part that the receiver does not have.
    async fn attempt(&mut self) -> Result<(), NodeCallError> {
        if self.slot.is_none() {
            self.slot = Some(take_slot(self.context).await);
        }

        let (endpoint, to) = (&self.context.endpoint, &self.snapshot.to);
        let address = snapshot_address(self.context, to).await?;
        let connected = endpoint.connect_at(to, &address, Protocol::Snapshot).await;
        // The node has just responded on its main port, so a timeout means that this port is blocked.
        let is_blocked = matches!(connected, Err(ConnectError::Timeout { .. }));
        self.context.blocked_ports.record(to, &address, is_blocked, Instant::now());
        if is_blocked {
            return Err(NodeCallError::BlockedPort(blocked_ports::warning(to, &address)));
        }
        let connection = connected?;
        let offer = SnapshotOffer { frame: self.snapshot.frame.clone(), identity: self.identity };
        let reply = match start_upload(&connection, &codec::encode(&offer)).await? {
            UploadResponse::Replied(reply) => reply,
            UploadResponse::Wanted(upload) => self.send(&connection, upload).await?,
        };
        connection.close(CloseCode::DONE, "done");
        match codec::decode(&reply)? {
            BulkReply::Done => Ok(()),
            BulkReply::Refused(reason) => Err(NodeCallError::Refused(reason)),
            BulkReply::Failed(_) | BulkReply::SnapshotsAt(_) => Err(unexpected_reply()),
        }
    }

    async fn send(&mut self, connection: &Connection, mut upload: Upload) -> Result<Bytes, NodeCallError> {
        let (from, size_bytes) = (upload.from(), self.identity.size_bytes);
        if from > size_bytes {
            return Err(NodeCallError::Refused("the receiver wants bytes beyond the end of the snapshot".to_owned()));
        }
        let (node, snapshot, start) = (&self.snapshot.to, self.identity.position, Instant::now());
        match from {
            0 => tracing::info!(%node, %snapshot, size_bytes, "sending a snapshot"),
            _ => tracing::info!(%node, %snapshot, size_bytes, from, "resuming a snapshot that was sent in part"),
        }
        let envelope = &self.snapshot.frame.message.envelope;
        let progress =
            SnapshotProgress { index: snapshot.index, began_at_bytes: from, done_bytes: from, total_bytes: size_bytes };
        let progress = self.context.progress.begin(Direction::Outgoing, envelope.from, envelope.to, progress);
        progress.watch_link(node.clone(), connection.clone());
        let was_wanted = match self.send_from(from, &mut upload, &progress).await {
            Ok(was_wanted) => was_wanted,
            Err(error) => {
                upload.give_up();
                return Err(error);
            }
        };
        self.slot = None;
        let reply = upload.finish().await?;
        if was_wanted {
            let seconds = start.elapsed().as_secs_f64();
            let (sent_bytes, mb_per_second) = (size_bytes - from, (size_bytes - from) as f64 / 1e6 / seconds);
            tracing::info!(%node, %snapshot, sent_bytes, seconds, mb_per_second, "a snapshot was sent");
        }
        Ok(reply)
    }

    /// Sends the file starting at offset `from`. Returns false if the receiver has stopped the transfer.
    async fn send_from(
        &mut self,
        from: u64,
        upload: &mut Upload,
        progress: &ProgressEntry,
    ) -> Result<bool, NodeCallError> {
        let mut chunks = read_ahead(Arc::clone(&self.file), from, self.identity.size_bytes);
        let mut left_bytes = self.identity.size_bytes - from;
        while let Some(chunk) = chunks.recv().await {
            let mut chunk = chunk.map_err(BulkError::Source)?;
            left_bytes -= chunk.len() as u64;
            while !chunk.is_empty() {
                let max_bytes = if self.context.rate_limiter.is_limited() { RATE_LIMITED_BYTES } else { CHUNK_BYTES };
                let piece = chunk.split_to(max_bytes.min(chunk.len()));
                self.context.rate_limiter.take(piece.len()).await;
                let delivered_before = upload.delivered_bytes();
                if !upload.send(piece).await? {
                    return Ok(false);
                }
                progress.add(upload.delivered_bytes() - delivered_before);
                self.last_sent = Some(Instant::now());
            }
        }
        if left_bytes > 0 {
            let expected = self.identity.size_bytes;
            return Err(BulkError::SourceTooShort { expected, found: expected - left_bytes }.into());
        }
        Ok(true)
    }
}

/// Asks a node where it receives snapshots.
async fn snapshot_address(context: &Context, node: &NodeAddr) -> Result<NodeAddr, NodeCallError> {
    match ask(&context.endpoint, node, &BulkRequest::WhereSnapshots, Bytes::new()).await? {
        BulkReply::SnapshotsAt(address) => Ok(address),
        BulkReply::Refused(reason) => Err(NodeCallError::Refused(reason)),
        BulkReply::Done | BulkReply::Failed(_) => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> NodeCallError {
    NodeCallError::Refused("it sent the reply of another request".to_owned())
}

/// Reads a file from offset `from` to its end on a blocking thread, staying a few chunks ahead of the consumer.
fn read_ahead(file: Arc<File>, from: u64, size_bytes: u64) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    task::spawn_blocking(move || {
        let mut offset = from;
        while offset < size_bytes {
            let mut chunk = vec![0; usize::try_from(size_bytes - offset).unwrap_or(usize::MAX).min(CHUNK_BYTES)];
            let read = read_exact_at(&file, offset, &mut chunk).map(|()| Bytes::from(chunk));
            let has_failed = read.is_err();
            offset += CHUNK_BYTES as u64;
            // Sending fails once the transfer was interrupted.
            if sender.blocking_send(read).is_err() || has_failed {
                return;
            }
        }
    });
    chunks
}
