//! Sends backups to clients, and receives backups to restore.
//!
//! A blocking thread reads a backup ahead of the network.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::timeout;

use crate::codec;
use crate::protocol::hand_over::RestoreReport;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::backup::PeerBackup;
use crate::server::node::coordinator::{Coordinator, RestoreOrder};
use crate::server::node::messages::event::{CoordinatorEvent, HostRead};
use crate::server::node::messages::plan::BackupPlan;
use crate::server::node::rpc::limits::invalid;
use crate::server::node::rpc::{Listener, MAX_BACKUPS};
use crate::server::workers::backup::BackupState;
use crate::settings::Setting;
use crate::transport::{FrameError, FrameReader, FrameWriter, Role};
use crate::types::PeerId;
use crate::util::task;

/// How many chunks of half a megabyte are buffered, for the network or for the machine that is being restored.
const CHUNKS_AHEAD: usize = 4;

/// How long a client may pause while it uploads a backup. It might be streaming the backup from elsewhere.
const UPLOAD_PAUSE: Duration = Duration::from_secs(60);

impl Listener {
    /// Sends a backup of a peer's cluster on a stream.
    pub(super) async fn send_backup(
        &self,
        identity: &Role,
        (peer, timeout_ms): (String, u64),
        writer: &mut FrameWriter,
    ) -> Result<(), FrameError> {
        let (slot, plan, state) = match self.begin_backup(identity, peer, timeout_ms).await {
            Ok(begun) => begun,
            Err(error) => return finish(writer, Reply::Failed(error)).await,
        };
        writer.write(&codec::encode(&Reply::BackupFollows)).await?;
        let backup = PeerBackup::new(plan, state);
        let mut watching = Some(Box::pin(backup.watch_space(self.coordinator.min_free_bytes)));
        let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
        let reading = task::spawn_blocking(move || {
            let _slot = slot;
            backup.write(&mut |chunk| sender.blocking_send(chunk).map_err(|_| "the client stopped reading".to_owned()))
        });
        let mut lack_of_space = None;
        while let Some(chunk) = chunks.recv().await {
            let mut sending = pin!(writer.write_parts([Bytes::new(), chunk]));
            if let Some(watch) = &mut watching {
                tokio::select! {
                    biased;
                    reason = watch => lack_of_space = Some(reason),
                    sent = &mut sending => {
                        sent?;
                        continue;
                    }
                }
            }
            // The reader stops immediately and frees what it has pinned, even if the client is no longer reading.
            watching = None;
            chunks.close();
            sending.await?;
        }
        drop(watching);
        let error = match reading.await {
            Ok(Ok(())) => {
                writer.finish();
                return Ok(());
            }
            Ok(Err(error)) => {
                let reason = lack_of_space.unwrap_or_else(|| error.to_string());
                invalid(format!("the backup could not be completed, try again: {reason}"))
            }
            Err(_) => RequestError::Stopping,
        };
        writer.write(&[]).await?;
        finish(writer, Reply::Failed(error)).await
    }

    /// Waits until the peer's machine has applied all acknowledged writes, and captures its state.
    async fn begin_backup(
        &self,
        identity: &Role,
        peer: String,
        timeout_ms: u64,
    ) -> Result<(OwnedSemaphorePermit, BackupPlan, BackupState), RequestError> {
        let (client, timeout_ms) = (identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        let name = peer.clone();
        let authorized = self.events.read(name, client, HostRead::Barrier, timeout_ms);
        if let Reply::Failed(error) = authorized.await? {
            return Err(error);
        }
        let slot = Arc::clone(&self.backup_slots).try_acquire_owned().map_err(|_| {
            invalid(format!("this node sends {MAX_BACKUPS} backups already: ask another one, or try again later"))
        })?;
        let mut plan = self.events.ask(|reply| CoordinatorEvent::BeginBackup { peer, reply }).await??;
        // The machine has stopped since, or was replaced.
        let state = (&mut plan.state).await.map_err(|_| RequestError::Overloaded)?;
        let state = state.map_err(|error| invalid(error.to_string()))?;
        Ok((slot, plan, state))
    }

    /// Creates a cluster from the backup that follows a client's request.
    pub(super) async fn restore(
        &self,
        peers: Vec<PeerId>,
        changes: Vec<Setting>,
        reader: &mut FrameReader,
    ) -> Result<Result<Reply, RequestError>, FrameError> {
        let order = RestoreOrder { peers, changes, keeps_instance: false };
        let restored = restore_with(self.coordinator.clone(), order, reader).await?;
        Ok(restored.map(|report| Reply::Created { cluster: report.cluster }))
    }
}

/// Passes the backup on a stream to the coordinator of a restore.
pub(super) async fn restore_with(
    coordinator: Coordinator,
    order: RestoreOrder,
    reader: &mut FrameReader,
) -> Result<Result<RestoreReport, RequestError>, FrameError> {
    let (sender, upload) = mpsc::channel(CHUNKS_AHEAD);
    // A completely restored cluster is kept even if the client disconnects.
    let restoring = task::spawn(async move { coordinator.restore(order, upload).await });
    loop {
        let Ok(next) = timeout(UPLOAD_PAUSE, reader.next()).await else {
            return Ok(Err(invalid(format!("no more of the backup came for {} s", UPLOAD_PAUSE.as_secs()))));
        };
        let Some(chunk) = next? else { break };
        // An error means that the coordinator has stopped reading. It reports the reason.
        if sender.send(chunk).await.is_err() {
            break;
        }
        // Uploads are limited by the channel, not by the quota.
        reader.dealt_with();
    }
    drop(sender);
    Ok(restoring.await.unwrap_or(Err(RequestError::Stopping)))
}

async fn finish(writer: &mut FrameWriter, reply: Reply) -> Result<(), FrameError> {
    writer.write(&codec::encode(&reply)).await?;
    writer.finish();
    Ok(())
}
