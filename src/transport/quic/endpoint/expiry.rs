//! Ends the connections of a node's endpoint when the other side's certificate ends.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;

use super::Endpoint;
use crate::transport::{CloseCode, Protocol};
use crate::types::NodeAddr;

/// A node that is silent for this long is dialed again at the next check.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

impl Endpoint {
    /// Closes the connections whose certificates have ended. A node is first dialed, and keeps its connections if it
    /// presents a new certificate. Call this about once a second.
    pub(crate) async fn close_expired(&self, now: SystemTime) {
        let overdue = self.inner.keyring.close_expired(now);
        join_all(overdue.iter().map(|node| self.ask_for_certificate(node))).await;
    }

    /// The keyring learns the certificate from the handshake.
    async fn ask_for_certificate(&self, node: &NodeAddr) {
        match self.connect_unless_silent(node, Protocol::Client, SILENCE_TIMEOUT).await {
            Ok(connection) => connection.close(CloseCode::DONE, "done"),
            Err(error) => tracing::debug!(%node, %error, "a node has not presented a new certificate"),
        }
    }

    /// The nodes to which this endpoint has a connection, in either direction.
    pub(crate) fn connected_nodes(&self) -> BTreeSet<NodeAddr> {
        self.inner.keyring.nodes()
    }
}
