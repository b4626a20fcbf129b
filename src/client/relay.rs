//! Reaches a node through another one of its fleet, if the client cannot reach it directly.
//!
//! Each stream then runs over the connection to the relay, and begins with a frame that names its target. All requests
//! work that way, with the client's own rights.

use std::ops::Deref;
#[cfg(feature = "server")]
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

#[cfg(feature = "server")]
use crate::client::Client;
#[cfg(feature = "server")]
use crate::client::node_connection::NodeConnection;
use crate::protocol::MAX_FRAME_BYTES;
use crate::protocol::extension::{ExtensionRequest, WireRequest};
use crate::protocol::fleet::FleetRequest;
#[cfg(feature = "server")]
use crate::transport::Role;
use crate::transport::{Connection, FrameError, FrameReader, FrameWriter, RecvStream, SendStream};
use crate::types::NodeAddr;

/// How long a relay may take to reach the node.
const OFFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The connection that carries the streams for a node: its own, or that of a relay.
#[derive(Clone)]
pub(super) struct Path {
    connection: Connection,
    /// The first frame of each stream, if the connection is that of a relay.
    prefix: Option<Bytes>,
}

impl Path {
    pub(super) fn direct(connection: Connection) -> Self {
        Self { connection, prefix: None }
    }

    /// Asks the node at the end of this path to relay to another. The returned stream ends when it no longer can.
    pub(super) async fn onward(&self, to: &NodeAddr) -> Option<(Self, FrameReader)> {
        let asking = async {
            let (send, recv) =
                begin_stream(&self.connection, &encode(FleetRequest::OfferRelay { to: to.clone() })).await.ok()?;
            drop(send);
            let mut offer = FrameReader::new(recv, MAX_FRAME_BYTES);
            // Any refusal, also that of an earlier version, has some text.
            offer.next().await.ok()??.is_empty().then_some(offer)
        };
        let offer = tokio::time::timeout(OFFER_TIMEOUT, asking).await.ok()??;
        let prefix = Some(encode(FleetRequest::Relay { to: to.clone() }));
        Some((Self { connection: self.connection.clone(), prefix }, offer))
    }

    pub(super) fn is_relayed(&self) -> bool {
        self.prefix.is_some()
    }

    /// Opens a stream to the node.
    pub(super) async fn open_stream(&self) -> Result<(SendStream, RecvStream), FrameError> {
        match &self.prefix {
            None => Ok(self.connection.open_bi().await?),
            Some(prefix) => begin_stream(&self.connection, prefix).await,
        }
    }
}

impl Deref for Path {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

fn encode(request: FleetRequest) -> Bytes {
    WireRequest::Extension(ExtensionRequest::Fleet(request)).encode().into()
}

async fn begin_stream(connection: &Connection, frame: &[u8]) -> Result<(SendStream, RecvStream), FrameError> {
    let (send, recv) = connection.open_bi().await?;
    let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
    writer.write(frame).await?;
    Ok((writer.into_inner(), recv))
}

/// A relay's connection to a node, which all its clients share.
#[cfg(feature = "server")]
pub(crate) struct Upstream {
    client: Client,
    node: Arc<NodeConnection>,
}

#[cfg(feature = "server")]
impl Client {
    pub(crate) async fn upstream(&self, to: &NodeAddr) -> Option<Upstream> {
        let node = self.node_connection(to, Self::SILENCE_TIMEOUT).await.ok()?;
        node.connection.lift_receive_window();
        Some(Upstream { client: self.clone(), node })
    }
}

#[cfg(feature = "server")]
impl Upstream {
    /// The node is probed if nothing has arrived from it for this long.
    const PROBE_INTERVAL: Duration = Duration::from_millis(500);

    /// A node that stays silent for this long loses its streams, so that their clients try elsewhere.
    const MAX_SILENCE: Duration = Duration::from_secs(2);

    /// Opens a stream that the node serves as if that client had opened it.
    pub(crate) async fn open_stream(&self, client: &Role) -> Result<(SendStream, RecvStream), FrameError> {
        begin_stream(&self.node.connection, &encode(FleetRequest::Relayed { identity: client.to_string() })).await
    }

    /// Whether the node answers now. An idle connection does not show that it has stopped.
    pub(crate) async fn answers(&self) -> bool {
        let request = ExtensionRequest::Locate { peer: String::new(), known: None, wait_ms: 0 };
        self.client.call_extension(&self.node.node, request, Client::SILENCE_TIMEOUT).await.is_ok()
    }

    /// Waits until the node stops or falls silent.
    pub(crate) async fn unavailable(&self) {
        self.node.unavailable(Self::PROBE_INTERVAL).await;
    }

    /// Breaks all streams to an [unavailable](Self::unavailable) node, unless it is heard again. The clients cannot notice
    /// its silence themselves.
    pub(crate) async fn close_if_lost(&self) {
        let received = self.node.connection.received_datagrams();
        if !self.node.multiplexed.has_ended() {
            tokio::time::sleep(Self::MAX_SILENCE).await;
        }
        if self.node.connection.received_datagrams() == received {
            self.node.connection.close(crate::transport::CloseCode::DONE, "the node is silent");
        }
    }
}
