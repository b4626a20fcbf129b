//! The connection over which a relay passes on the streams of its clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::client::Client;
use crate::client::connection::exchange::Exchange;
use crate::client::connection::node_connection::NodeConnection;
use crate::client::connection::path::{begin_stream, encode};
use crate::protocol::extension::{ExtensionRequest, SessionPing, WireRequest};
use crate::protocol::fleet::FleetRequest;
use crate::protocol::{Reply, RequestError, SessionSecret};
use crate::transport::{CloseCode, FrameError, RecvStream, Role, SendStream};
use crate::types::{NodeAddr, SessionId};

/// A relay's connection to a node, which all its clients share.
pub(crate) struct Upstream {
    client: Client,
    node: Arc<NodeConnection>,
}

impl Client {
    pub(crate) async fn upstream(&self, to: &NodeAddr) -> Option<Upstream> {
        let node = self.node_connection(to, Self::SILENCE_TIMEOUT).await.ok()?;
        node.connection.lift_receive_window();
        Some(Upstream { client: self.clone(), node })
    }
}

impl Upstream {
    /// The node is probed if nothing has arrived from it for this long.
    const PROBE_INTERVAL: Duration = Duration::from_millis(500);

    /// A node that stays silent for this long loses its streams, so that their clients try elsewhere.
    const MAX_SILENCE: Duration = Duration::from_secs(2);

    /// Opens a stream that the node serves as if that client had opened it.
    pub(crate) async fn open_stream(&self, client: &Role) -> Result<(SendStream, RecvStream), FrameError> {
        begin_stream(&self.node.connection, &relayed_for(client)).await
    }

    /// Whether the node answers now. An idle connection does not show that it has stopped.
    pub(crate) async fn answers(&self) -> bool {
        let request = ExtensionRequest::Locate { peer: String::new(), known: None, wait_ms: 0 };
        self.client.call_extension(&self.node.node, request, Client::SILENCE_TIMEOUT).await.is_ok()
    }

    /// Whether the node answers a relayed request now. Before version 0.6.0, only those of a fleet do.
    pub(crate) async fn serves(&self, client: &Role) -> bool {
        let ping = SessionPing { peer: String::new(), session: SessionId::default(), secret: SessionSecret(0) };
        let request = WireRequest::from(ExtensionRequest::Ping { ping, on_behalf_of: None }).encode();
        let asking = async {
            let mut exchange = Exchange::on(Arc::clone(&self.node), &relayed_for(client)).await.ok()?;
            exchange.writer.write(&request).await.ok()?;
            exchange.writer.finish();
            exchange.reply().await.ok()
        };
        let reply = tokio::time::timeout(Client::SILENCE_TIMEOUT, asking).await;
        matches!(reply, Ok(Some(Reply::Failed(RequestError::NotYourSession))))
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
            self.node.connection.close(CloseCode::DONE, "the node is silent");
        }
    }
}

/// The first frame of a stream that belongs to a client.
fn relayed_for(client: &Role) -> Bytes {
    encode(FleetRequest::Relayed { identity: client.to_string() })
}
