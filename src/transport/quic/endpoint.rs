//! One UDP socket that accepts connections and dials others.

#[cfg(feature = "load")]
mod closing;
#[cfg(feature = "server")]
mod expiry;
mod read_ahead;
#[cfg(all(test, feature = "server"))]
pub(super) mod simulated;
mod tunnels;

use std::fmt;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use quinn::Runtime as _;
use tokio::sync::{Mutex, mpsc};

use self::read_ahead::{Backlog, ReadAhead};
use super::connection::{Connection, Incoming, canonical};
use super::handshake::{Acceptor, Serving};
use super::keyring::Keyring;
use super::limits::Limits;
use super::resolve::Resolver;
use super::runtimes::{QuicRuntime, Runtimes};
use super::task_group::Spawner;
use super::tunnel::client::Tunnel;
use super::{dial, tuning};
use crate::sys::udp::Sending;
use crate::transport::error::{ConnectError, TransportError};
use crate::transport::pki::identity::Role;
use crate::transport::pki::tls::Credentials;
use crate::transport::{CloseCode, Protocol};
use crate::types::{Digest, NodeAddr};

/// How long closing waits for the other sides to acknowledge it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the main port of a node speaks.
const PROTOCOLS: &[Protocol] = &[Protocol::Peer, Protocol::PeerV1, Protocol::Client, Protocol::Bulk];

/// Options of a node's endpoint.
#[derive(Clone, Debug)]
pub struct EndpointOptions {
    /// The address to listen on. It may differ from the advertised address.
    pub listen: SocketAddr,
    /// The node's own certificate.
    pub credentials: Credentials,
    /// Bounds on accepted connections.
    pub limits: Limits,
}

/// One UDP socket and its connections. Cheap to clone; dropping the last clone closes all connections.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<Inner>,
}

struct Inner {
    quic: quinn::Endpoint,
    spawner: Spawner,
    backlog: Arc<Backlog>,
    keyring: Arc<Keyring>,
    resolver: Resolver,
    /// Takes the place of the socket and the resolver.
    tunnel: Option<Arc<Tunnel>>,
    acceptor: Option<Arc<Acceptor>>,
    accepted: Mutex<mpsc::Receiver<Incoming>>,
}

impl Endpoint {
    /// Opens a node's endpoint. Must be called within a tokio runtime, which then drives it.
    ///
    /// # Errors
    /// [`TransportError`] when the address cannot be bound or the credentials do not belong to a node.
    pub fn server(options: EndpointOptions) -> Result<Self, TransportError> {
        Self::server_on(tuning::bind(options.listen)?, options.credentials, options.limits)
    }

    /// Like [`Endpoint::server`], on a socket from [`bind`](crate::transport::bind). Use it if the port must be known
    /// before the certificate can be issued.
    ///
    /// # Errors
    /// [`TransportError`].
    pub fn server_on(socket: UdpSocket, credentials: Credentials, limits: Limits) -> Result<Self, TransportError> {
        Self::open(socket, credentials, limits, Serving::here(PROTOCOLS))
    }

    /// Like [`Endpoint::server_on`], on these runtimes. A client starts with few streams, and the caller must
    /// [allow more](Connection::limit_bi_streams) as it uses them.
    #[cfg(feature = "server")]
    pub(crate) fn for_node(
        socket: UdpSocket,
        credentials: Credentials,
        limits: Limits,
        runtimes: Runtimes,
    ) -> Result<Self, TransportError> {
        let serving = Serving { protocols: PROTOCOLS, runtimes, client_streams: tuning::FEW_BIDI_STREAMS };
        Self::open(socket, credentials, limits, serving)
    }

    /// Like [`Endpoint::server_on`], for snapshots only; connections for other protocols are refused. Snapshots have a
    /// separate endpoint so that encrypting and writing gigabytes never delays heartbeats.
    ///
    /// # Errors
    /// [`TransportError`].
    pub fn for_snapshots(socket: UdpSocket, credentials: Credentials, limits: Limits) -> Result<Self, TransportError> {
        Self::open(socket, credentials, limits, Serving::here(&[Protocol::Snapshot]))
    }

    fn open(
        socket: UdpSocket,
        credentials: Credentials,
        limits: Limits,
        serving: Serving,
    ) -> Result<Self, TransportError> {
        let config = tuning::endpoint(credentials.reset_key().map(|key| reset_key_for(key, serving.protocols)));
        let Runtimes { network, handshakes, clients } = serving.runtimes.clone();
        let keyring = Arc::new(Keyring::new(credentials));
        let acceptor = Arc::new(Acceptor::new(Arc::clone(&keyring), limits, serving)?);

        let _on_network = network.enter();
        let sending = if clients.id() == network.id() { Sending::InBatches } else { Sending::Immediately };
        let runtime = Arc::new(QuicRuntime { sending, spawner: Spawner::default() });
        let backlog = Arc::default();
        let socket = Arc::new(ReadAhead::new(runtime.wrap_udp_socket(socket)?, Arc::clone(&backlog)));
        let quic =
            quinn::Endpoint::new_with_abstract_socket(config, Some(acceptor.default_config()?), socket, runtime)?;

        let (sender, accepted) = mpsc::channel(tuning::ACCEPT_BACKLOG);
        handshakes.spawn(Arc::clone(&acceptor).serve(quic.clone(), sender));
        Ok(Self::assemble(quic, Spawner::default(), backlog, keyring, Some(acceptor), accepted, None))
    }

    /// Opens an endpoint that only dials. Must be called within a tokio runtime, which then drives it.
    ///
    /// # Errors
    /// [`TransportError`] when no socket can be opened.
    pub fn client(credentials: Credentials) -> Result<Self, TransportError> {
        Self::for_dialing(Arc::new(Keyring::new(credentials)), None)
    }

    fn for_dialing(keyring: Arc<Keyring>, tunnel: Option<Arc<Tunnel>>) -> Result<Self, TransportError> {
        let spawner = Spawner::grouping();
        let runtime = Arc::new(QuicRuntime { sending: Sending::Immediately, spawner: spawner.clone() });
        let quic = match tunnel.clone() {
            None => quinn::Endpoint::new(tuning::endpoint(None), None, tuning::bind_any()?, runtime)?,
            Some(tunnel) => {
                quinn::Endpoint::new_with_abstract_socket(Tunnel::endpoint_config(), None, tunnel, runtime)?
            }
        };

        let (_, accepted) = mpsc::channel(1);
        let endpoint = Self::assemble(quic, spawner, Arc::default(), keyring, None, accepted, tunnel);
        #[cfg(feature = "load")]
        closing::register(&endpoint);
        Ok(endpoint)
    }

    fn assemble(
        quic: quinn::Endpoint,
        spawner: Spawner,
        backlog: Arc<Backlog>,
        keyring: Arc<Keyring>,
        acceptor: Option<Arc<Acceptor>>,
        accepted: mpsc::Receiver<Incoming>,
        tunnel: Option<Arc<Tunnel>>,
    ) -> Self {
        Self {
            inner: Arc::new(Inner {
                quic,
                spawner,
                backlog,
                keyring,
                resolver: Resolver::default(),
                tunnel,
                acceptor,
                accepted: Mutex::new(accepted),
            }),
        }
    }

    /// The next accepted connection; `None` once the endpoint is closed, or if it only dials. Refused connections are
    /// logged as warnings and counted by [`Endpoint::refused`].
    pub async fn accept(&self) -> Option<Incoming> {
        let incoming = self.inner.accepted.lock().await.recv().await?;
        self.prefer_if_peer_link(&incoming.connection);
        Some(incoming)
    }

    fn prefer_if_peer_link(&self, connection: &Connection) {
        if matches!(connection.protocol(), Protocol::Peer | Protocol::PeerV1) {
            self.inner.backlog.add_node(connection.quic());
        }
    }

    /// Connects to a node and returns once it has accepted this side. Tries all addresses of its host, within five
    /// seconds after they are known.
    ///
    /// # Errors
    /// [`ConnectError`] says which side refused the connection, and why.
    pub async fn connect(&self, node: &NodeAddr, protocol: Protocol) -> Result<Connection, ConnectError> {
        self.connect_at(node, node, protocol).await
    }

    /// Like [`Endpoint::connect`], but dials `at` instead of the node's advertised address.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect_at(
        &self,
        node: &NodeAddr,
        at: &NodeAddr,
        protocol: Protocol,
    ) -> Result<Connection, ConnectError> {
        self.dial(node, at, protocol, tuning::CONNECT_TIMEOUT).await
    }

    /// Like [`Endpoint::connect`], but gives up if the node has not responded at all within `silence_timeout`. Once it
    /// has responded, the handshake gets the usual timeout, which high-latency links need.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect_unless_silent(
        &self,
        node: &NodeAddr,
        protocol: Protocol,
        silence_timeout: Duration,
    ) -> Result<Connection, ConnectError> {
        self.dial(node, node, protocol, silence_timeout).await
    }

    async fn dial(
        &self,
        node: &NodeAddr,
        at: &NodeAddr,
        protocol: Protocol,
        silence_timeout: Duration,
    ) -> Result<Connection, ConnectError> {
        let Inner { quic, spawner, keyring, resolver, tunnel, .. } = &*self.inner;
        let (node, addresses) = match tunnel {
            None => (node.clone(), dial::resolve(resolver, at).await?),
            Some(tunnel) => tunnel.resolve(node).await.map(|route| (route.node, route.addresses))?,
        };

        let mut connection = match dial::connect(quic, keyring, &addresses, &node, at, protocol, silence_timeout).await
        {
            Err(ConnectError::Timeout { node, after }) => return Err(self.silence_error(&node, after)),
            connected => connected?,
        };
        connection.is_tunneled = tunnel.is_some();
        self.prefer_if_peer_link(&connection);
        Ok(connection.with_spawner(spawner.clone()))
    }

    /// The local address of the socket.
    ///
    /// # Errors
    /// [`TransportError::Socket`].
    pub fn local_addr(&self) -> Result<SocketAddr, TransportError> {
        Ok(canonical(self.inner.quic.local_addr()?))
    }

    /// The credentials that new connections use.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.inner.keyring.keys().credentials.clone()
    }

    /// The identity of this endpoint.
    #[must_use]
    pub fn identity(&self) -> Option<Role> {
        self.inner.keyring.keys().credentials.identity().cloned()
    }

    /// Replaces the credentials for all future connections. The identity must stay the same. Existing connections stay
    /// open unless the new credentials do not trust the other side. Returns the number of connections that were closed.
    ///
    /// # Errors
    /// [`TransportError::OtherIdentity`], [`TransportError::Tls`]. On error, the previous credentials stay in use.
    pub fn renew(&self, credentials: Credentials) -> Result<usize, TransportError> {
        self.replace_credentials(credentials)?;
        Ok(self.close_untrusted())
    }

    /// The first half of [`renew`](Self::renew), which leaves all connections open.
    pub(crate) fn replace_credentials(&self, credentials: Credentials) -> Result<(), TransportError> {
        self.inner.keyring.replace(credentials)?;
        if let Some(acceptor) = &self.inner.acceptor {
            self.inner.quic.set_server_config(Some(acceptor.default_config()?));
        }
        Ok(())
    }

    /// The second half of [`renew`](Self::renew).
    pub(crate) fn close_untrusted(&self) -> usize {
        self.inner.keyring.close_untrusted()
    }

    /// The number of connections refused since the endpoint was opened.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.inner.acceptor.as_ref().map_or(0, |acceptor| acceptor.refused())
    }

    /// Closes all connections and stops accepting. Waits up to a second until the other sides have acknowledged it. The
    /// port is free once the last clone is also dropped and the runtime has ended the tasks that used it.
    pub async fn close(&self, reason: &str) {
        self.inner.quic.close(CloseCode::SHUTDOWN.var_int(), reason.as_bytes());
        let acknowledged = tokio::time::timeout(CLOSE_TIMEOUT, self.inner.quic.wait_idle()).await;
        acknowledged.unwrap_or_else(|_| tracing::debug!("some connections did not acknowledge the close"));
        if let Some(tunnel) = &self.inner.tunnel {
            tunnel.close().await;
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.quic.close(CloseCode::SHUTDOWN.var_int(), b"the endpoint was dropped");
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("identity", &self.identity()).finish_non_exhaustive()
    }
}

/// Derives an endpoint's secret for stateless resets. The endpoints of a node must not share one: a connection to the
/// first could be reset through the second (RFC 9000, section 21.11).
fn reset_key_for(key: &[u8; 32], protocols: &[Protocol]) -> [u8; 32] {
    match protocols {
        [Protocol::Snapshot] => Digest::of(&[key.as_slice(), b"zraft snapshots"].concat()).0,
        _ => *key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_endpoints_of_a_node_have_different_reset_keys() {
        let key = [7; 32];
        assert_ne!(
            reset_key_for(&key, &[Protocol::Snapshot]),
            reset_key_for(&key, &[Protocol::Peer, Protocol::Client])
        );
    }
}
