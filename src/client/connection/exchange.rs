//! Requests on streams of their own, in which more than one frame is sent or received.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use crate::client::connection::node_connection::NodeConnection;
use crate::client::connection::timeout::Timeout;
use crate::client::{CallError, Client};
use crate::codec;
use crate::protocol::{MAX_FRAME_BYTES, Reply, Request};
use crate::transport::{FrameError, FrameReader, FrameWriter};
use crate::types::NodeAddr;

/// A request on a stream of its own.
pub(in crate::client) struct Exchange {
    pub(in crate::client) node: NodeAddr,
    pub(in crate::client) writer: FrameWriter,
    pub(in crate::client) reader: FrameReader,
    /// Keeps the connection open.
    pub(in crate::client) connection: Arc<NodeConnection>,
}

impl Exchange {
    /// Sends a request, and waits for the first frame of the answer.
    pub(in crate::client) async fn ask(
        client: &Client,
        node: &NodeAddr,
        request: &Request,
        timeout: Timeout,
    ) -> Result<(Self, Reply), CallError> {
        Self::first_reply(Self::begin(client, node, request, timeout.idle), node, timeout).await
    }

    /// Waits until the request is sent, and for the first frame of the answer. Each byte of that counts as progress.
    pub(in crate::client) async fn first_reply(
        sending: impl Future<Output = Result<Self, CallError>>,
        node: &NodeAddr,
        timeout: Timeout,
    ) -> Result<(Self, Reply), CallError> {
        let began = Instant::now();
        let late = || CallError::Timeout { node: node.clone(), after: timeout.idle };
        let mut expiry = timeout.expiry(began, None);
        let mut exchange = timeout_at(expiry, sending).await.map_err(|_| late())??;
        exchange.writer.finish();

        loop {
            if let Ok(reply) = timeout_at(expiry, exchange.reply()).await {
                return Ok((exchange, reply?));
            }
            expiry = timeout.expiry(began, exchange.reader.progress_at());
            if expiry <= Instant::now() {
                return Err(late());
            }
        }
    }

    pub(in crate::client) async fn begin(
        client: &Client,
        node: &NodeAddr,
        request: &Request,
        timeout: Duration,
    ) -> Result<Self, CallError> {
        Self::on(client.node_connection(node, timeout).await?, &client.encode(request)).await
    }

    /// Opens a stream, and sends an encoded request.
    pub(in crate::client) async fn on(connection: Arc<NodeConnection>, request: &[u8]) -> Result<Self, CallError> {
        let node = &connection.node;
        let lost = |source| CallError::Lost { node: node.clone(), source };
        let (send, recv) = connection.connection.open_stream().await.map_err(lost)?;
        let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
        let reader = FrameReader::new(recv, MAX_FRAME_BYTES);
        writer.write(request).await.map_err(lost)?;
        Ok(Self { node: node.clone(), writer, reader, connection })
    }

    pub(in crate::client) async fn frame(&mut self) -> Result<Option<Bytes>, CallError> {
        self.reader.next().await.map_err(|source| self.lost(source))
    }

    /// Reads the next frame as a reply. Cancel safe.
    pub(in crate::client) async fn reply(&mut self) -> Result<Reply, CallError> {
        let frame = self.frame().await?.ok_or_else(|| self.lost(FrameError::Finished))?;
        codec::decode_shared(&frame).map_err(|source| CallError::Malformed { node: self.node.clone(), source })
    }

    pub(in crate::client) fn lost(&self, source: FrameError) -> CallError {
        CallError::Lost { node: self.node.clone(), source }
    }
}
