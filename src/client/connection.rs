//! Connections to nodes. A [`Client`] has one per node. If a connection is lost, drained or silent, the next request
//! opens a new one, while pending requests keep waiting on the old one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::access::Claims;
use crate::client::CallError;
use crate::client::drain::DrainState;
use crate::client::local::LocalNode;
use crate::client::node_connection::{NodeConnection, StreamHandle};
use crate::client::principal::Principal;
use crate::codec;
use crate::protocol::Request;
use crate::transport::{ConnectError, Credentials, Endpoint, FrameError, Protocol, Role, TransportError};
use crate::types::NodeAddr;

/// Connections to any number of nodes. They are opened when first needed and shared by all clones, which are cheap.
#[derive(Clone)]
pub struct Client {
    inner: Arc<ClientInner>,
    /// The client on whose behalf this one sends requests.
    on_behalf_of: Option<Arc<Principal>>,
    /// The node in this process, which serves that client without a connection.
    local: Option<Arc<dyn LocalNode>>,
}

struct ClientInner {
    endpoint: Endpoint,
    /// The latest connection to each node.
    connections: Mutex<BTreeMap<NodeAddr, Slot>>,
    /// The number of connections that have ended so far.
    losses: Arc<AtomicU64>,
    /// Bytes of components that were sent so far.
    uploaded_bytes: AtomicU64,
    /// A random number that selects which peer of a cluster is tried first. It spreads clients over the peers, while
    /// all light sessions of one client start at the same peer, which can batch their requests.
    first_choice: usize,
}

/// A connection, or why there is none; `None` while it is being opened. All requests wait for the same attempt, which
/// continues even if they give up.
type Slot = watch::Receiver<Option<Result<Arc<NodeConnection>, ConnectError>>>;

impl Client {
    /// Timeout for a node's first response to a new connection. After that, the transport's timeout applies to the
    /// handshake, which needs several round trips on high-latency links.
    pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

    /// Creates a client with this certificate. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`TransportError`] if no UDP socket can be opened.
    pub fn new(credentials: Credentials) -> Result<Self, TransportError> {
        let endpoint = Endpoint::client(credentials)?;
        // Without randomness all clients begin with the same peer, which works too.
        let first_choice = getrandom::u32().map_or(0, |random| random as usize);
        let (connections, losses) = (Mutex::default(), Arc::default());
        let uploaded_bytes = AtomicU64::new(0);
        let inner = ClientInner { endpoint, connections, losses, uploaded_bytes, first_choice };
        Ok(Self { inner: Arc::new(inner), on_behalf_of: None, local: None })
    }

    /// Returns a client that sends requests on behalf of another one, with that client's rights, over the same
    /// connections. Nodes do so to forward the requests of their HTTP clients, and administrators may act as any client.
    /// Others are refused.
    #[must_use]
    pub fn on_behalf_of(&self, client: &Role) -> Self {
        self.acting_as(client, Claims::default())
    }

    /// Returns a client that acts as the user with this name in access lists, as if that user had sent a token with
    /// these claims. It shares this client's connections, and needs an admin certificate.
    #[must_use]
    pub fn as_user(&self, name: &str, claims: Claims) -> Self {
        self.acting_as(&Role::Client(name.to_owned()), claims)
    }

    /// Returns a client that acts as a caller with neither a certificate nor a token. It shares this client's
    /// connections, and needs an admin certificate.
    #[must_use]
    pub fn as_anonymous(&self) -> Self {
        self.on_behalf_of(&Role::anonymous())
    }

    pub(crate) fn acting_as(&self, client: &Role, claims: Claims) -> Self {
        let principal = Principal { identity: client.to_string(), claims };
        Self { inner: Arc::clone(&self.inner), on_behalf_of: Some(Arc::new(principal)), local: None }
    }

    /// Sends the requests for the node in this process directly to it.
    #[cfg(feature = "server")]
    pub(crate) fn with_local(self, local: Arc<dyn LocalNode>) -> Self {
        Self { local: Some(local), ..self }
    }

    /// Returns the node with this address, if it runs in this process.
    pub(super) fn local(&self, node: &NodeAddr) -> Option<&Arc<dyn LocalNode>> {
        self.local.as_ref().filter(|local| local.address() == node)
    }

    /// How many bytes of components this client has sent so far, to show the progress of a command.
    #[cfg(feature = "server")]
    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.inner.uploaded_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn note_upload(&self, bytes: usize) {
        self.inner.uploaded_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Which peer of a cluster to ask first: an arbitrary number, to be taken modulo the number of peers.
    pub(super) fn first_choice(&self) -> usize {
        self.inner.first_choice
    }

    /// Replaces the client's certificate with another one of the same identity. Connections stay open, except those to
    /// nodes that the new credentials do not trust.
    ///
    /// # Errors
    /// [`TransportError::OtherIdentity`] or [`TransportError::Tls`]. The previous certificate then stays in use.
    pub fn renew(&self, credentials: Credentials) -> Result<(), TransportError> {
        self.inner.endpoint.renew(credentials).map(drop)
    }

    /// Returns the multiplexed stream to a node, once there is a [connection](Self::node_connection).
    pub(super) async fn stream(&self, node: &NodeAddr, timeout: Duration) -> Result<StreamHandle, CallError> {
        let connection = self.node_connection(node, timeout).await?;
        let stream = connection.stream(self.on_behalf_of.as_ref(), Instant::now() + timeout).await;
        stream.map_err(|error| error.into_call_error(node, timeout))
    }

    /// Returns the multiplexed stream to a node, if it is available without waiting.
    pub(super) fn ready_stream(&self, node: &NodeAddr) -> Option<StreamHandle> {
        if self.on_behalf_of.is_some() {
            return None;
        }
        let connections = self.inner.connections.lock().unwrap_or_else(PoisonError::into_inner);
        match &*connections.get(node)?.borrow() {
            Some(Ok(connection)) if !connection.drain.is_draining() => Some(StreamHandle::of(Arc::clone(connection))),
            _ => None,
        }
    }

    /// Encodes a request that begins a stream.
    pub(super) fn encode(&self, request: &Request) -> Vec<u8> {
        let Some(client) = &self.on_behalf_of else { return codec::encode(request) };
        codec::encode(&client.wrap(request.clone()))
    }

    /// Returns the connection to a node, once there is one. A request with a timeout shorter than
    /// [`SILENCE_TIMEOUT`](Self::SILENCE_TIMEOUT) waits no longer than that.
    pub(super) async fn node_connection(
        &self,
        node: &NodeAddr,
        timeout: Duration,
    ) -> Result<Arc<NodeConnection>, CallError> {
        let mut slot = self.slot(node);
        if let Some(Ok(node_connection)) = &*slot.borrow() {
            return Ok(Arc::clone(node_connection));
        }
        let opened = async {
            // An error means that the attempt was cancelled, because the runtime is shutting down.
            let opened = slot.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
            opened.unwrap_or_else(|| Err(ConnectError::EndpointClosed { node: node.clone() }))
        };
        let opened = if timeout < Self::SILENCE_TIMEOUT {
            let timed_out = || Err(ConnectError::Timeout { node: node.clone(), after: timeout });
            Box::pin(tokio::time::timeout(timeout, opened)).await.unwrap_or_else(|_| timed_out())
        } else {
            Box::pin(opened).await
        };
        Ok(opened?)
    }

    /// Starts opening a connection.
    fn open(&self, node: &NodeAddr) -> Slot {
        let (sender, slot) = watch::channel(None);
        let (endpoint, node) = (self.inner.endpoint.clone(), node.clone());
        let drain = DrainState::new(Arc::clone(&self.inner.losses));
        tokio::spawn(async move {
            let opening = async {
                let connection = endpoint.connect_unless_silent(&node, Protocol::Client, Self::SILENCE_TIMEOUT).await?;
                let unreachable =
                    |error: FrameError| ConnectError::Unreachable { node: node.clone(), reason: error.to_string() };
                Ok(Arc::new(NodeConnection::open(node.clone(), connection, drain).await.map_err(unreachable)?))
            };
            tokio::select! {
                opened = opening => drop(sender.send_replace(Some(opened))),
                // The client was dropped.
                () = sender.closed() => {}
            }
        });
        slot
    }

    /// The number of connections that have ended so far. While it stays the same, there is no need to call
    /// [`take_lost`](Self::take_lost).
    pub(super) fn losses(&self) -> u64 {
        self.inner.losses.load(Ordering::Acquire)
    }

    /// Returns whether the connection to a node has ended: it was lost, or the node is silent or shutting down. Forgets
    /// the connection, so that each loss is reported once.
    pub(super) fn take_lost(&self, node: &NodeAddr) -> bool {
        let mut connections = self.inner.connections.lock().unwrap_or_else(PoisonError::into_inner);
        let has_lost = connections.get(node).is_some_and(|slot| is_draining(slot) == Some(true));
        if has_lost {
            connections.remove(node);
        }
        has_lost
    }

    /// Returns whether there is a usable connection to a node.
    pub(super) fn is_connected(&self, node: &NodeAddr) -> bool {
        let connections = self.inner.connections.lock().unwrap_or_else(PoisonError::into_inner);
        self.local(node).is_some() || connections.get(node).is_some_and(|slot| is_draining(slot) == Some(false))
    }

    /// Tries to connect to a node in the background, for later requests.
    pub(super) fn dial(&self, node: &NodeAddr) {
        if self.local(node).is_none() {
            // A request that needs the connection will report the error.
            drop(self.slot(node));
        }
    }

    /// Returns the slot of the node's current connection. Starts opening one if there is none or it has ended.
    fn slot(&self, node: &NodeAddr) -> Slot {
        let mut connections = self.inner.connections.lock().unwrap_or_else(PoisonError::into_inner);
        match connections.get(node) {
            Some(slot) if is_usable(slot) => slot.clone(),
            _ => {
                let slot = self.open(node);
                connections.insert(node.clone(), slot.clone());
                slot
            }
        }
    }
}

/// Whether new requests should wait for this connection, or use it.
fn is_usable(slot: &Slot) -> bool {
    match &*slot.borrow() {
        Some(Ok(node_connection)) => !node_connection.drain.is_draining(),
        Some(Err(_)) => false,
        None => true,
    }
}

/// Whether a connection must not be used for new requests; `None` if none was ever established.
fn is_draining(slot: &Slot) -> Option<bool> {
    slot.borrow().as_ref()?.as_ref().ok().map(|node_connection| node_connection.drain.is_draining())
}

#[cfg(all(test, feature = "server"))]
pub(super) mod tests;
