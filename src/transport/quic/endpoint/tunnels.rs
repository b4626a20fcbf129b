//! Endpoints at either end of a [tunnel](crate::transport::quic::tunnel).

use std::sync::Arc;
use std::time::Duration;

use super::Endpoint;
use crate::transport::error::{ConnectError, TransportError};
use crate::transport::pki::tls::Credentials;
use crate::transport::quic::keyring::Keyring;
use crate::transport::quic::tunnel::client::Tunnel;
#[cfg(feature = "server")]
use crate::transport::quic::tunnel::{listener, relay};
use crate::types::NodeAddr;

impl Endpoint {
    /// Like [`Endpoint::client`], but all datagrams go through the tunnel at this TCP address.
    pub(crate) fn tunneled(credentials: Credentials, address: NodeAddr) -> Result<Self, TransportError> {
        let keyring = Arc::new(Keyring::new(credentials));
        let tunnel = Tunnel::start(address, Arc::clone(&keyring));
        Self::for_dialing(keyring, Some(Arc::new(tunnel)))
    }

    /// The address of the endpoint's tunnel, if it has one.
    pub(crate) fn tunnel(&self) -> Option<NodeAddr> {
        self.inner.tunnel.as_ref().map(|tunnel| tunnel.address().clone())
    }

    /// The error for a node that has not answered. It does not blame the node or UDP for a tunnel that is down.
    pub(crate) fn silence_error(&self, node: &NodeAddr, after: Duration) -> ConnectError {
        match &self.inner.tunnel {
            Some(tunnel) if !tunnel.is_open() => tunnel.outage(node),
            _ => ConnectError::Timeout { node: node.clone(), after },
        }
    }

    /// Returns the task that accepts tunnels, and relays them to this endpoint's `node` and to the `others`.
    #[cfg(feature = "server")]
    pub(crate) fn serve_tunnels(
        &self,
        socket: tokio::net::TcpListener,
        node: NodeAddr,
        others: Box<dyn relay::KnownNodes>,
    ) -> Result<impl Future<Output = ()> + use<>, TransportError> {
        let destinations = relay::Destinations::new(node, self.local_addr()?, others);
        Ok(listener::serve(socket, Arc::clone(&self.inner.keyring), destinations))
    }
}
