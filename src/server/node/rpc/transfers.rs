//! Serves the bulk requests of other nodes: a coordinator's commands, uploads and downloads of components, and lookups
//! of this node's address for snapshots.

use bytes::{Bytes, BytesMut};

use crate::codec;
use crate::protocol::MAX_COMPONENT_BYTES;
use crate::server::node::messages::wire::{BulkReply, BulkRequest};
use crate::server::node::network::NodeCallError;
use crate::server::node::rpc::Listener;
use crate::server::telemetry::refusals::Refused;
use crate::transport::{BulkBody, Connection, RecvStream, SendStream, accept_bulk};
use crate::types::NodeAddr;
use crate::util::task;

/// Why a transfer from another node failed.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error(transparent)]
    Bulk(#[from] crate::transport::BulkError),
    #[error(transparent)]
    Header(#[from] codec::DecodeError),
    #[error(transparent)]
    Call(#[from] NodeCallError),
    #[error("{0}")]
    Refused(&'static str),
}

impl Listener {
    pub(super) async fn serve_bulk(self, from: &NodeAddr, connection: &Connection) {
        while let Ok(streams) = connection.accept_bi().await {
            let (listener, from) = (self.clone(), from.clone());
            task::spawn(async move {
                if let Err(error) = listener.serve_transfer(&from, streams).await
                    && let Some(unlogged) = listener.refusal_log.admit(&from, Refused::Transfer)
                {
                    tracing::warn!(node = %from, %error, unlogged, "a transfer from another node failed");
                }
            });
        }
    }

    async fn serve_transfer(&self, from: &NodeAddr, streams: (SendStream, RecvStream)) -> Result<(), TransferError> {
        let transfer = accept_bulk(streams).await?;
        let request = codec::decode::<BulkRequest>(&transfer.header)?;
        let mut body = transfer.body;
        let result = match request {
            BulkRequest::WhereSnapshots => {
                let reply = BulkReply::SnapshotsAt(self.snapshot_address.clone());
                return Ok(transfer.reply.send(&codec::encode(&reply)).await?);
            }
            BulkRequest::WantComponent(genesis) => {
                let _slot = self.node_download_slots.acquire().await.expect("the semaphore is never closed");
                self.coordinator.provide_component(genesis, from).await.map_err(TransferError::Call)
            }
            request => {
                let _slot = self.node_upload_slots.acquire().await.expect("the semaphore is never closed");
                match read_component(&mut body).await {
                    Ok(component) => self.coordinator.execute(request, component).await.map_err(TransferError::Call),
                    Err(error) => Err(error),
                }
            }
        };
        let reply = match &result {
            Ok(()) => BulkReply::Done,
            Err(TransferError::Call(NodeCallError::Peers(failures))) => BulkReply::Failed(failures.clone()),
            Err(error) => BulkReply::Refused(error.to_string()),
        };
        transfer.reply.send(&codec::encode(&reply)).await?;
        Ok(())
    }
}

async fn read_component(body: &mut BulkBody) -> Result<Bytes, TransferError> {
    if body.size() > MAX_COMPONENT_BYTES {
        return Err(TransferError::Refused("the component is too large"));
    }
    let mut component = BytesMut::new();
    while let Some(chunk) = body.next_chunk().await? {
        component.extend_from_slice(&chunk);
    }
    Ok(component.freeze())
}
