//! Sends the writes that an administrator forces on a leader whose memory is full.

use bytes::Bytes;
use tokio::time::Instant;

use super::LightSession;
use super::attempts::Attempts;
use super::error::SessionError;
use crate::client::boxed::SyncFuture;
use crate::client::connection::calls::explained;
use crate::client::connection::timeout::{Timeout, node_timeout_ms};
use crate::client::routing::retry::CallKind;
use crate::protocol::Reply;
use crate::protocol::extension::ExtensionRequest;
use crate::types::PeerId;

impl LightSession {
    #[inline(never)]
    pub(super) fn force_write<'a>(
        &'a self,
        id: Option<&'a str>,
        data: &'a Bytes,
    ) -> SyncFuture<'a, Result<Reply, SessionError>> {
        Box::pin(async move {
            let kind = if id.is_some() { CallKind::WriteOnce } else { CallKind::Write };
            let send = |peer: PeerId, timeout: Timeout| async move {
                // A write without an ID cannot be retried, so giving up early would gain nothing.
                let timeout = if kind.is_idempotent() { timeout.idle } else { timeout.total };
                let request = ExtensionRequest::ForcedWrite {
                    peer: self.client.name_of(&peer),
                    id: id.map(str::to_owned),
                    data: data.clone(),
                    timeout_ms: node_timeout_ms(timeout),
                };
                self.client.call_wire(peer.node(), &request.into(), &Bytes::new(), timeout).await
            };
            match Attempts::new(self, kind, Instant::now()).run(self.choose_first(kind)?, None, send).await {
                Err(SessionError::Failed(error)) => {
                    Err(SessionError::Failed(explained(error, "a node of the cluster", "has no forced writes")))
                }
                result => result,
            }
        })
    }
}
