//! The [`Client`]: an identity, its connections to nodes, and single requests on them.

pub(super) mod calls;
mod client_streams;
pub(super) mod drain;
pub(super) mod error;
pub(super) mod exchange;
pub(crate) mod local;
pub(super) mod multiplexed;
pub(super) mod node_activity;
pub(super) mod node_connection;
pub(super) mod path;
pub(super) mod pool;
pub(super) mod principal;
pub(super) mod timeout;
pub(super) mod twin;
#[cfg(feature = "server")]
pub(crate) mod upstream;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::access::Claims;
use crate::client::CallError;
use crate::client::boxed::SyncFuture;
use crate::client::connection::local::LocalNode;
use crate::client::connection::node_activity::NodeActivity;
use crate::client::connection::node_connection::{NodeConnection, StreamHandle};
use crate::client::connection::pool::Pool;
use crate::client::connection::principal::Principal;
use crate::client::credentials::Renewal;
use crate::client::routing::leader_hint::{LeaderChanges, LeaderHint};
use crate::client::routing::members::Directory;
use crate::client::shared_polls::PollGroups;
use crate::codec;
use crate::protocol::Request;
use crate::protocol::fleet::qualify;
use crate::transport::{ConnectError, Credentials, Endpoint, Role, TransportError};
use crate::types::{ClusterId, NodeAddr, PeerId};

/// How long a call waits for a connection to its preferred peer before it asks one that is already connected.
const DETOUR_DELAY: Duration = Duration::from_millis(25);

/// How long it waits before it dials the other peers as well, if none of them is connected (compare RFC 8305).
const PARALLEL_DIAL_DELAY: Duration = Duration::from_millis(75);

/// Connections to any number of nodes. They are opened when first needed and shared by all clones, which are cheap.
///
/// A client follows each cluster that it has used when the members change, so a list of peers stays valid after all of
/// them have been replaced. It does that in the background, on the runtime in which it was created. Once that has
/// ended, all calls fail, so tests with runtimes of their own cannot share a client.
///
/// If its credentials were [loaded](Credentials::load) from files, a client reads them again every second and before it
/// dials, and moves its connections to a new certificate. Unless they name a revocation list, it also reads the
/// `crl.pem` beside the CAs, whenever there is one. It logs a warning if the files cannot be used, and keeps what it
/// has. It also logs the [warnings](Credentials::warnings) of its credentials, twice a day. A client with the
/// certificate of a node does none of this.
#[derive(Clone)]
pub struct Client {
    inner: Arc<ClientInner>,
    /// `None` for a client that follows no clusters.
    pub(in crate::client) directory: Option<Arc<Directory>>,
    /// The client on whose behalf this one sends requests.
    pub(in crate::client) on_behalf_of: Option<Arc<Principal>>,
    /// The node in this process, which serves that client without a connection.
    local: Option<Arc<dyn LocalNode>>,
    /// The only cluster that reads, writes and sessions may reach.
    cluster: Option<ClusterId>,
    /// Whether new clusters take their names without the consent of silent nodes.
    pub(in crate::client) skips_silent: bool,
    /// The consumers of events that share their polls. A client with other rights, or for another cluster, has its own.
    pub(in crate::client) poll_groups: Arc<PollGroups>,
}

struct ClientInner {
    pool: Pool,
    /// Bytes of components that were sent so far.
    uploaded_bytes: AtomicU64,
    /// A random number that selects which peer of a cluster is tried first. It spreads clients over the peers, while
    /// all light sessions of one client start at the same peer, which can batch their requests.
    first_choice: usize,
}

impl Client {
    /// The environment variable in which the command line looks for the address of a [tunnel](Self::with_tunnel).
    pub const TUNNEL_VARIABLE: &str = "ZRAFT_TUNNEL";

    /// Timeout for a node's first response to a new connection.
    pub(in crate::client) const SILENCE_TIMEOUT: Duration = pool::SILENCE_TIMEOUT;

    /// Creates a client with this certificate. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// [`TransportError`] if no UDP socket can be opened, as outside a runtime.
    pub fn new(credentials: Credentials) -> Result<Self, TransportError> {
        Handle::try_current().map_err(std::io::Error::other)?;
        Ok(Self::owning(Endpoint::client(credentials)?))
    }

    /// Like [`new`](Self::new), for places where only TCP works. `address` must lead to the `tunnel_listen` of a node,
    /// as through `kubectl port-forward` or `ssh -L`.
    ///
    /// That node relays to all nodes that it knows, under their advertised addresses, which need not resolve here.
    /// `address` itself stands for that node. The TCP connection is opened by the first call, and again if it breaks.
    ///
    /// # Errors
    /// [`TransportError`] if the endpoint cannot be created. Calls report a tunnel that does not work.
    pub fn with_tunnel(credentials: Credentials, address: NodeAddr) -> Result<Self, TransportError> {
        Handle::try_current().map_err(std::io::Error::other)?;
        Ok(Self::owning(Endpoint::tunneled(credentials, address)?))
    }

    fn owning(endpoint: Endpoint) -> Self {
        // A node passes new credentials to its clients, once it has checked them.
        let is_node = endpoint.identity().is_some_and(|identity| identity.is_node());
        let renewal = if is_node { None } else { Some(Renewal::new(endpoint.clone())) };
        Self { directory: Some(Arc::new(Directory::new())), ..Self::with_pool(Pool::new(endpoint, renewal)) }
    }

    /// Creates a client that dials from this endpoint, and follows no clusters.
    #[cfg(feature = "server")]
    pub(crate) fn on_endpoint(endpoint: Endpoint) -> Self {
        Self::with_pool(Pool::new(endpoint, None))
    }

    fn with_pool(pool: Pool) -> Self {
        // Without randomness all clients begin with the same peer, which works too.
        let first_choice = getrandom::u32().map_or(0, |random| random as usize);
        let inner = ClientInner { pool, uploaded_bytes: AtomicU64::new(0), first_choice };
        Self {
            inner: Arc::new(inner),
            directory: None,
            on_behalf_of: None,
            local: None,
            cluster: None,
            skips_silent: false,
            poll_groups: Arc::default(),
        }
    }

    /// Like [`new`](Self::new), on a simulated endpoint, and with a chosen peer to ask first.
    #[cfg(all(test, feature = "server"))]
    pub(in crate::client) fn simulated(endpoint: Endpoint, first_choice: usize) -> Self {
        let mut client = Self::on_endpoint(endpoint);
        Arc::get_mut(&mut client.inner).expect("it has no clones yet").first_choice = first_choice;
        Self { directory: Some(Arc::new(Directory::new())), ..client }
    }

    /// Returns a client with the same connections for the tasks of the directory, which must not keep it alive.
    pub(in crate::client) fn without_directory(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            directory: None,
            on_behalf_of: None,
            local: None,
            cluster: None,
            skips_silent: false,
            poll_groups: Arc::default(),
        }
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
        Self { on_behalf_of: Some(Arc::new(principal)), local: None, poll_groups: Arc::default(), ..self.clone() }
    }

    /// Sends the requests for the node in this process directly to it. That node knows where its clusters are, so
    /// the client need not follow them.
    #[cfg(feature = "server")]
    pub(crate) fn with_local(self, local: Arc<dyn LocalNode>) -> Self {
        Self { local: Some(local), directory: None, poll_groups: Arc::default(), ..self }
    }

    /// Makes sure that no request reaches another cluster, even if it has taken the name. Needs feature level 7.
    #[cfg(feature = "server")]
    pub(crate) fn only_for(self, cluster: ClusterId) -> Self {
        Self { cluster: Some(cluster), poll_groups: Arc::default(), ..self }
    }

    /// The name of a peer in a request.
    pub(in crate::client) fn name_of(&self, peer: &PeerId) -> String {
        self.cluster.map_or_else(|| peer.name().to_owned(), |cluster| qualify(peer.name(), cluster))
    }

    /// Returns a client that [creates](Self::create) and [restores](Self::restore) clusters even while some nodes of the
    /// fleet are silent. If one of those has a cluster of the same name, or gets one meanwhile, the name is ambiguous.
    #[must_use]
    pub fn skipping_silent_nodes(&self) -> Self {
        Self { skips_silent: true, ..self.clone() }
    }

    /// Returns the node with this address, if it runs in this process.
    pub(in crate::client) fn local(&self, node: &NodeAddr) -> Option<&Arc<dyn LocalNode>> {
        self.local.as_ref().filter(|local| local.address() == node)
    }

    /// How many bytes of components this client has sent so far, to show the progress of a command.
    #[cfg(feature = "server")]
    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.inner.uploaded_bytes.load(Ordering::Relaxed)
    }

    pub(in crate::client) fn note_upload(&self, bytes: usize) {
        self.inner.uploaded_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Which peer of a cluster to ask first: an arbitrary number, to be taken modulo the number of peers.
    pub(in crate::client) fn first_choice(&self) -> usize {
        self.inner.first_choice
    }

    /// Replaces the client's certificate with another one of the same identity. Requests and sessions continue, except
    /// at nodes that the new credentials do not trust. From now on, the client reads only the files of these credentials,
    /// if they have any.
    ///
    /// # Errors
    /// [`TransportError::OtherIdentity`] or [`TransportError::Tls`]. The previous certificate then stays in use.
    pub fn renew(&self, credentials: Credentials) -> Result<(), TransportError> {
        self.inner.pool.renew(credentials)
    }

    /// Returns the latest refusal by a node that had reached a limit on connections. Reads and writes retry such a node
    /// until they time out, so they might be slow without failing. The first refusal is also logged as a warning.
    #[must_use]
    pub fn refused_connection(&self) -> Option<ConnectError> {
        self.inner.pool.refusal()
    }

    /// Closes each connection as soon as no request uses it.
    #[cfg(feature = "server")]
    pub(crate) fn disconnect(&self) {
        self.inner.pool.clear();
    }

    /// Returns the multiplexed stream to a node, once there is a [connection](Self::node_connection).
    pub(in crate::client) async fn stream(
        &self,
        node: &NodeAddr,
        timeout: Duration,
    ) -> Result<StreamHandle, CallError> {
        let connection = self.node_connection(node, timeout).await?;
        let stream = connection.stream(self.on_behalf_of.as_ref(), Instant::now() + timeout).await;
        stream.map_err(|error| error.into_call_error(node, timeout))
    }

    /// Returns the multiplexed stream to a node, if it is available without waiting.
    pub(in crate::client) fn ready_stream(&self, node: &NodeAddr) -> Option<StreamHandle> {
        if self.on_behalf_of.is_some() {
            return None;
        }
        self.inner.pool.available(node).map(StreamHandle::of)
    }

    /// Encodes a request that begins a stream.
    pub(in crate::client) fn encode(&self, request: &Request) -> Vec<u8> {
        let Some(client) = &self.on_behalf_of else { return codec::encode(request) };
        codec::encode(&client.wrap(request.clone()))
    }

    /// Returns the connection to a node, once there is one. A handshake has its own time limits, so `timeout` applies only
    /// if it is shorter than [`SILENCE_TIMEOUT`](Self::SILENCE_TIMEOUT), or if clients are queuing to dial the node.
    pub(in crate::client) async fn node_connection(
        &self,
        node: &NodeAddr,
        timeout: Duration,
    ) -> Result<Arc<NodeConnection>, CallError> {
        if let Some(connection) = self.inner.pool.available(node) {
            return Ok(connection);
        }
        self.wait_for_connection(node, timeout).await
    }

    #[inline(never)]
    fn wait_for_connection<'a>(
        &'a self,
        node: &'a NodeAddr,
        timeout: Duration,
    ) -> SyncFuture<'a, Result<Arc<NodeConnection>, CallError>> {
        Box::pin(async move {
            let mut opened = pin!(self.inner.pool.connect(node));
            Ok(match tokio::time::timeout(timeout, &mut opened).await {
                Ok(opened) => opened?,
                Err(_) if timeout >= Self::SILENCE_TIMEOUT && !NodeActivity::of(node).is_crowded() => opened.await?,
                Err(_) => return Err(self.inner.pool.endpoint().silence_error(node, timeout).into()),
            })
        })
    }

    /// Connects to the preferred peer's node. Returns one of the others instead if that takes long: the preferred peer
    /// might be a dead leader, and the others will know its successor.
    ///
    /// If the previous attempt has failed too, returns that error in place of another peer. The caller would otherwise
    /// never learn that the node is out of reach, and follow each hint that names it.
    pub(in crate::client) async fn connect_or_detour(
        &self,
        preferred: &PeerId,
        others: Vec<PeerId>,
        timeout: Duration,
    ) -> Result<Option<PeerId>, CallError> {
        if self.is_connected(preferred.node()) {
            return Ok(None);
        }
        let failure = self.inner.pool.recent_failure(preferred.node());
        let connected = || others.iter().position(|other| self.is_connected(other.node()));
        let detour = async {
            let (activity, mut since) = (NodeActivity::of(preferred.node()), Instant::now());
            for delay in [DETOUR_DELAY, PARALLEL_DIAL_DELAY - DETOUR_DELAY] {
                sleep(delay).await;
                if let Some(position) = connected().filter(|_| !activity.was_heard_since(since)) {
                    return position;
                }
            }

            // A node that answers other clients of this process is slow, and more handshakes would not help.
            let mut pause = PARALLEL_DIAL_DELAY;
            while activity.was_heard_since(since) {
                since = Instant::now();
                sleep(pause).await;
                pause *= 2;
            }
            self.inner.pool.connect_any(others.iter().map(PeerId::node).collect()).await
        };
        tokio::select! {
            biased;
            connection = self.node_connection(preferred.node(), timeout) => connection.map(|_| None),
            position = detour => failure.map_or_else(|| Ok(Some(others[position].clone())), |error| Err(error.into())),
        }
    }

    /// Like [`connect_or_detour`](Self::connect_or_detour). But if another client finds the leader meanwhile, replaces
    /// `preferred` with it, and connects there.
    pub(in crate::client) async fn connect_or_follow(
        &self,
        preferred: &mut PeerId,
        others: Vec<PeerId>,
        timeout: Duration,
        changes: Option<LeaderChanges>,
    ) -> Result<Option<PeerId>, CallError> {
        let Some(changes) = changes else { return self.connect_or_detour(preferred, others, timeout).await };
        let began = Instant::now();
        let mut peers = others.clone();
        peers.push(preferred.clone());
        *preferred = tokio::select! {
            biased;
            leader = changes.next_among(&peers) => leader,
            connected = self.connect_or_detour(preferred, others, timeout) => return connected,
        };

        peers.retain(|other| other.node() != preferred.node());
        for other in &peers {
            self.inner.pool.leave_queue(other.node());
        }

        let timeout = timeout.saturating_sub(began.elapsed());
        let heard_at = NodeActivity::of(preferred.node()).heard_at();
        if heard_at.is_none_or(|at| at.elapsed() > Self::SILENCE_TIMEOUT) {
            // The other client has needed a relay, and a detour connects to one.
            return self.connect_or_detour(preferred, peers, timeout).await;
        }
        // The leader has just answered, so a detour would only add handshakes.
        self.node_connection(preferred.node(), timeout).await?;
        Ok(None)
    }

    /// What this process knows about the leader of these peers. `None` for a client that follows no clusters.
    pub(in crate::client) fn leader_hint(&self, given: &[PeerId]) -> Option<Arc<LeaderHint>> {
        self.directory.as_ref()?;
        Some(LeaderHint::of(self.inner.pool.endpoint().credentials().ca_digest(), given))
    }

    /// How often a connection has become unavailable. While this stays the same, there is no need to call
    /// [`take_lost`](Self::take_lost).
    pub(in crate::client) fn losses(&self) -> u64 {
        self.inner.pool.losses()
    }

    /// Returns whether the connection to a node has become unavailable: it was lost, or the node is silent or shutting
    /// down. Each loss is reported once.
    pub(in crate::client) fn take_lost(&self, node: &NodeAddr) -> bool {
        self.inner.pool.take_lost(node)
    }

    /// Returns whether there is a usable connection to a node.
    pub(in crate::client) fn is_connected(&self, node: &NodeAddr) -> bool {
        self.local(node).is_some() || self.inner.pool.is_available(node)
    }

    /// Returns whether a call is waiting for a connection to a node.
    pub(in crate::client) fn is_connecting(&self, node: &NodeAddr) -> bool {
        self.inner.pool.is_awaited(node)
    }

    /// Returns whether the node could be reached.
    #[cfg(feature = "server")]
    pub(crate) async fn connect_to(&self, node: &NodeAddr) -> bool {
        self.node_connection(node, Self::SILENCE_TIMEOUT).await.is_ok()
    }

    /// Tries to connect to a node in the background, for later requests.
    pub(in crate::client) fn dial(&self, node: &NodeAddr) {
        if self.local(node).is_none() {
            // A request that needs the connection will report the error.
            drop(self.inner.pool.connect(node));
        }
    }
}

#[cfg(all(test, feature = "server"))]
pub(in crate::client) mod tests;
