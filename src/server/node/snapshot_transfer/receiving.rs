//! Receives snapshots from other nodes.
//!
//! A snapshot's Raft message arrives with the offer. It is delivered to the peer once the file is durable and the
//! snapshot's component is loaded. Before any of the file is received, the event loop checks that the peer exists and
//! accepts messages from the sender.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{SemaphorePermit, mpsc, oneshot};
use tokio::time::timeout;

use crate::codec;
use crate::protocol::SnapshotProgress;
use crate::raft::Message;
use crate::server::node::messages::event::NodeEvent;
use crate::server::node::messages::wire::{BulkReply, PeerFrame, SnapshotOffer};
use crate::server::node::snapshot_transfer::context::Context;
use crate::server::node::snapshot_transfer::exclusive::ReceiveLock;
use crate::server::node::snapshot_transfer::progress::{Direction, ProgressEntry};
use crate::server::telemetry::refusals::{Refusal, Refused};
use crate::store::{SnapshotReceiver, StoreError};
use crate::transport::{BulkError, Connection, Download, IncomingUpload, accept_upload};
use crate::types::NodeAddr;
use crate::util::task::{self, BlockingTask};

/// Maximum number of received batches queued for the disk. Each holds 256 KiB or slightly more.
const MAX_WAITING_BATCHES: usize = 4;

/// How long an offer may wait for a free receive slot. The sender waits slightly longer for the reply.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a snapshot was not received.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error(transparent)]
    Bulk(#[from] BulkError),
    #[error(transparent)]
    Header(#[from] codec::DecodeError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    NotForUs(#[from] Refusal),
    #[error("{0}")]
    Refused(&'static str),
}

const STOPPING: ReceiveError = ReceiveError::Refused("the node is stopping");

/// Receives the snapshots that a node offers on a connection.
pub(super) async fn serve(context: Arc<Context>, from: NodeAddr, connection: Connection) {
    while let Ok(streams) = connection.accept_bi().await {
        let (context, from) = (Arc::clone(&context), from.clone());
        task::spawn(async move {
            let received = match accept_upload(streams).await {
                Ok(upload) => receive(&context, &from, upload).await,
                Err(error) => Err(error.into()),
            };
            if let Err(error) = received
                && let Some(unlogged) = context.refusal_log.admit(&from, Refused::Snapshot)
            {
                tracing::warn!(node = %from, %error, unlogged, "a snapshot from another node was not received");
            }
        });
    }
}

/// Receives an offered snapshot, or declines the offer.
async fn receive(context: &Context, from: &NodeAddr, mut upload: IncomingUpload) -> Result<(), ReceiveError> {
    let header = std::mem::take(&mut upload.header);
    let prepared = match codec::decode::<SnapshotOffer>(&header) {
        Ok(offer) => prepare(context, from, offer).await,
        Err(error) => Err(error.into()),
    };
    let snapshot = match prepared {
        Ok(snapshot) => snapshot,
        Err(error) => {
            upload.decline(&codec::encode(&BulkReply::Refused(error.to_string()))).await?;
            return Err(error);
        }
    };
    let (began_at_bytes, size_bytes) = (snapshot.began_at_bytes, snapshot.offer.identity.size_bytes);
    let (mut download, reply) = upload.want(began_at_bytes, size_bytes - began_at_bytes).await?;
    let received = match snapshot.receive(context, from, &mut download).await {
        Ok(frame) => deliver(context, from, frame).await,
        Err(error) => Err(error),
    };
    let answer = match &received {
        Ok(()) => BulkReply::Done,
        Err(error) => BulkReply::Refused(error.to_string()),
    };
    // An interrupted transfer has no connection left to reply on.
    if !matches!(received, Err(ReceiveError::Bulk(_))) {
        reply.send(&codec::encode(&answer)).await?;
    }
    received
}

/// Hands a stored snapshot's message to the peer. This takes long if the node must first fetch or compile the component.
/// The sender gets no reply meanwhile. Its leader would otherwise find the peer still behind, and send the snapshot again.
///
/// Succeeds even if the peer cannot use the snapshot, because a refusal would make the sender suspect its own file.
async fn deliver(context: &Context, from: &NodeAddr, frame: PeerFrame) -> Result<(), ReceiveError> {
    let (handled, until_handled) = oneshot::channel();
    let event = NodeEvent::SnapshotReceived { from: from.clone(), frame: Box::new(frame), handled };
    context.events.send(event).await.map_err(|_| STOPPING)?;

    // The event loop sends nothing: it drops the sender.
    let _ = until_handled.await;
    Ok(())
}

/// A snapshot that is being received.
struct IncomingSnapshot<'a> {
    offer: SnapshotOffer,
    /// The number of bytes that earlier attempts have already delivered.
    began_at_bytes: u64,
    receiver: SnapshotReceiver,
    lock: ReceiveLock<'a>,
    _slot: SemaphorePermit<'a>,
}

/// Checks an offer, waits for a slot and for the peer's lock, and opens the file.
async fn prepare<'a>(
    context: &'a Context,
    from: &NodeAddr,
    offer: SnapshotOffer,
) -> Result<IncomingSnapshot<'a>, ReceiveError> {
    let (envelope, cluster, identity) = (&offer.frame.message.envelope, offer.frame.cluster, offer.identity);
    let is_named = matches!(&envelope.message, Message::Snapshot { meta } if meta.position == identity.position);
    if !is_named {
        return Err(ReceiveError::Refused("the message does not name the offered snapshot"));
    }
    let (peer, term) = (envelope.to, envelope.term);
    let request =
        |reply| NodeEvent::AuthorizeSnapshot { from: from.clone(), cluster, envelope: envelope.clone().into(), reply };
    context.events.ask(request).await.map_err(|_| STOPPING)??;
    let slot = timeout(SLOT_TIMEOUT, context.receive_slots.acquire()).await;
    let too_many = || ReceiveError::Refused("too many snapshots are being received here: offer it again later");
    let slot = slot.map_err(|_| too_many())?.expect("the semaphore is never closed");
    let lock = context.receive_locks.take(peer, term).await.map_err(ReceiveError::Refused)?;
    let snapshots = context.snapshots.clone();
    let (receiver, free_bytes) = blocking(move || {
        let receiver = snapshots.receive(peer, identity)?;
        Ok((receiver, snapshots.free_bytes()?))
    })
    .await?;
    let began_at_bytes = receiver.received_bytes();
    if !has_room(identity.size_bytes - began_at_bytes, free_bytes, context.min_free_bytes) {
        return Err(ReceiveError::Refused("the disk of snapshot_dir has no room for the snapshot and min_free_bytes"));
    }
    Ok(IncomingSnapshot { offer, began_at_bytes, receiver, lock, _slot: slot })
}

/// Whether `wanted_bytes` fit on the disk while leaving `min_free_bytes` for the log.
pub(super) fn has_room(wanted_bytes: u64, free_bytes: u64, min_free_bytes: u64) -> bool {
    wanted_bytes <= free_bytes.saturating_sub(min_free_bytes)
}

impl IncomingSnapshot<'_> {
    /// Stores the snapshot's file, and returns its message. The slot and the lock are then free for other transfers.
    async fn receive(
        mut self,
        context: &Context,
        from: &NodeAddr,
        download: &mut Download,
    ) -> Result<PeerFrame, ReceiveError> {
        let (snapshot, size_bytes) = (self.offer.identity.position, self.offer.identity.size_bytes);
        let (began_at_bytes, start) = (self.began_at_bytes, Instant::now());
        match began_at_bytes {
            0 => tracing::info!(node = %from, %snapshot, size_bytes, "receiving a snapshot"),
            _ => tracing::info!(node = %from, %snapshot, size_bytes, from = began_at_bytes,
                "resuming a snapshot that was received in part"),
        }
        let (index, total_bytes) = (snapshot.index, size_bytes);
        let progress = SnapshotProgress { index, began_at_bytes, done_bytes: began_at_bytes, total_bytes };
        let envelope = &self.offer.frame.message.envelope;
        let progress = context.progress.begin(Direction::Incoming, envelope.to, envelope.from, progress);
        let (batches, writing) = write_behind(self.receiver);
        let read = tokio::select! {
            read = read_batches(download, batches, &progress) => read,
            () = self.lock.cancelled() => Err(ReceiveError::Refused("a later transfer has taken its place")),
        };
        // Even after an interruption, all received bytes must be in the file before another transfer resumes it.
        let receiver = writing.await.map_err(|_| STOPPING)??;
        read?;
        blocking(move || receiver.finish()).await?;
        let seconds = start.elapsed().as_secs_f64();
        let mb_per_second = (size_bytes - began_at_bytes) as f64 / 1e6 / seconds;
        tracing::info!(node = %from, %snapshot, size_bytes, from = began_at_bytes, seconds, mb_per_second,
            "a snapshot was received");
        Ok(self.offer.frame)
    }
}

/// Reads a snapshot from the network, and hands it to the thread that writes it.
async fn read_batches(
    download: &mut Download,
    batches: mpsc::Sender<Vec<Bytes>>,
    progress: &ProgressEntry,
) -> Result<(), ReceiveError> {
    while let Some(batch) = download.next().await? {
        progress.add(batch.iter().map(|piece| piece.len() as u64).sum());
        // If the writing thread has failed, it returns the error itself.
        if batches.send(batch).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

/// Starts a thread that verifies and writes the batches sent to it.
fn write_behind(
    mut receiver: SnapshotReceiver,
) -> (mpsc::Sender<Vec<Bytes>>, BlockingTask<Result<SnapshotReceiver, StoreError>>) {
    let (sender, mut batches) = mpsc::channel::<Vec<Bytes>>(MAX_WAITING_BATCHES);
    let writing = task::spawn_blocking(move || {
        while let Some(batch) = batches.blocking_recv() {
            batch.iter().try_for_each(|piece| receiver.write(piece))?;
        }
        Ok(receiver)
    });
    (sender, writing)
}

/// Runs file I/O off the network thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, ReceiveError> {
    match task::spawn_blocking(work).await {
        Ok(result) => Ok(result?),
        Err(_) => Err(ReceiveError::Refused("writing the snapshot's file was aborted")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_leaves_the_space_that_must_stay_free() {
        assert!(has_room(60, 100, 40) && has_room(0, 10, 40), "a snapshot that is here already needs no space");
        assert!(!has_room(61, 100, 40) && !has_room(1, 10, 40) && !has_room(u64::MAX, u64::MAX, 1));
    }
}
