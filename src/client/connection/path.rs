//! Reaches a node through another one of its cluster or fleet, if the client cannot reach it directly.
//!
//! Each stream then runs over the connection to the relay, and begins with a frame that names its target. All requests
//! work that way, with the client's own rights.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;

use crate::protocol::MAX_FRAME_BYTES;
use crate::protocol::extension::{ExtensionRequest, WireRequest};
use crate::protocol::fleet::FleetRequest;
use crate::transport::{Connection, FrameError, FrameReader, FrameWriter, RecvStream, SendStream};
use crate::types::NodeAddr;

/// How long a relay may take to reach the node.
const OFFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The connection that carries the streams for a node: its own, or that of a relay.
#[derive(Clone)]
pub(in crate::client) struct Path {
    connection: Connection,
    /// The first frame of each stream, if the connection is that of a relay.
    prefix: Option<Bytes>,
}

impl Path {
    pub(in crate::client) fn direct(connection: Connection) -> Self {
        Self { connection, prefix: None }
    }

    /// Asks the node at the end of this path to relay to another. The returned stream ends when it no longer can.
    pub(in crate::client) async fn onward(&self, to: &NodeAddr) -> Option<(Self, FrameReader)> {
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

    pub(in crate::client) fn is_relayed(&self) -> bool {
        self.prefix.is_some()
    }

    /// Opens a stream to the node.
    pub(in crate::client) async fn open_stream(&self) -> Result<(SendStream, RecvStream), FrameError> {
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

pub(in crate::client) fn encode(request: FleetRequest) -> Bytes {
    WireRequest::Extension(ExtensionRequest::Fleet(request)).encode().into()
}

pub(in crate::client) async fn begin_stream(
    connection: &Connection,
    frame: &[u8],
) -> Result<(SendStream, RecvStream), FrameError> {
    let (send, recv) = connection.open_bi().await?;
    let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
    writer.write(frame).await?;
    Ok((writer.into_inner(), recv))
}
