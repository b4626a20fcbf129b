//! Real nodes with certificates and files, in one process.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use tokio::task::JoinSet;

use super::certificates::{self, DAYS};
use super::config::{LocalConfig, LocalHttp};
use super::error::LocalError;
use crate::client::Client;
use crate::client::fleet::Nodes;
use crate::server::node::{ArchiveLocation, Config, HttpConfig, HttpTls, Listen, Node, TargetLocations};
use crate::server::token::{SigningKey, TokenClaims, TokenKeys, TokenRules};
use crate::tools::cert_dir::{self, OverwritePolicy};
use crate::transport::{Credentials, Role, TlsFiles};
use crate::types::{NodeAddr, PeerId};

/// The name of the admin's certificate.
pub(crate) const ADMIN: &str = "admin";
/// The name of the peers of the first cluster.
pub(crate) const PEER_NAME: &str = "kv";

/// The nodes of a local cluster. Dropping it stops them.
pub(crate) struct LocalCluster {
    dir: PathBuf,
    addresses: Vec<NodeAddr>,
    /// `None` for stopped nodes.
    nodes: Vec<Option<Node>>,
    config: LocalConfig,
}

impl LocalCluster {
    /// Starts a node on each socket, with files in `dir`. Creates missing certificates, and renews old ones.
    pub(crate) fn start(dir: &Path, sockets: Vec<UdpSocket>, config: LocalConfig) -> Result<Self, LocalError> {
        let address = |socket: &UdpSocket| {
            let address =
                socket.local_addr().map_err(|error| LocalError::Setup(format!("a socket failed: {error}")))?;
            Ok::<NodeAddr, LocalError>(address.to_string().parse().expect("a bound socket's address is host:port"))
        };
        let addresses = sockets.iter().map(address).collect::<Result<_, _>>()?;
        let nodes = sockets.iter().map(|_| None).collect();
        let mut local = Self { dir: dir.to_owned(), addresses, nodes, config };

        for (number, socket) in sockets.into_iter().enumerate() {
            local.start_node_on(number, Listen::Socket(socket))?;
        }
        Ok(local)
    }

    /// Starts a stopped node.
    pub(crate) fn start_node(&mut self, number: usize) -> Result<(), LocalError> {
        self.start_node_on(number, Listen::Address(self.socket_address(number)))
    }

    fn socket_address(&self, number: usize) -> SocketAddr {
        self.addresses[number].as_str().parse().expect("nodes on this machine have IP addresses")
    }

    /// Starts a stopped node on its address, or on a socket that is bound to it.
    pub(crate) fn start_node_on(&mut self, number: usize, listen: Listen) -> Result<(), LocalError> {
        let node = self.addresses[number].clone();
        let data = self.node_dir(number);
        let config = Config {
            credentials: Credentials::load(&self.certificate(&node)?)?,
            node,
            listen,
            snapshot_listener: Listen::Address((Ipv4Addr::LOCALHOST, 0).into()),
            snapshot_advertised_addr: None,
            http: self.http_config(number)?,
            snapshot_dir: data.join("snapshots"),
            log_dir: data,
            tuning: self.config.tuning,
            compiler: self.config.compiler.clone(),
            native: BTreeMap::new(),
        };
        let options = self.config.options.clone().archive_targets(self.archive_targets()?);
        self.nodes[number] = Some(Node::start_with(config, options)?);
        Ok(())
    }

    /// One target, which all nodes share.
    fn archive_targets(&self) -> Result<TargetLocations, LocalError> {
        let dir = self.dir.join("archive");
        let created = std::fs::create_dir_all(&dir).and_then(|()| std::path::absolute(&dir));
        let dir = created.map_err(|error| LocalError::Setup(format!("cannot create {}: {error}", dir.display())))?;
        Ok([("local".parse().expect("the name is valid"), ArchiveLocation::Directory(dir))].into())
    }

    fn http_config(&self, number: usize) -> Result<Option<HttpConfig>, LocalError> {
        let LocalHttp::On { page } = &self.config.http else { return Ok(None) };
        let keys = self.token_files()?.cert;
        let tokens = TokenKeys::load(TokenRules { keys, ..TokenRules::default() });
        let tokens = Some(tokens.map_err(|error| LocalError::Setup(error.to_string()))?);
        // One node serves the page, which fails over to the others.
        let hosts = self.addresses.iter().flat_map(|node| [node.to_string(), format!("localhost:{}", node.port())]);
        let origins = if page.is_some() { hosts.map(|host| format!("http://{host}")).collect() } else { Vec::new() };
        let http = HttpConfig::new(self.socket_address(number), HttpTls::Auto);
        Ok(Some(HttpConfig { tokens, origins, page: page.clone(), is_for_development: true, ..http }))
    }

    /// Returns the files of the token key pair, creating them if they are missing.
    fn token_files(&self) -> Result<TlsFiles, LocalError> {
        let files = TlsFiles::in_folder(&self.certs(), cert_dir::TOKEN);
        if !files.cert.exists() {
            let pair = SigningKey::create().map_err(LocalError::Setup)?;
            cert_dir::store(&self.certs(), cert_dir::TOKEN, &pair, OverwritePolicy::Replace)?;
        }
        Ok(files)
    }

    /// Signs a token for calls over HTTP.
    pub(crate) fn token(&self, client: &str) -> Result<String, LocalError> {
        let key = SigningKey::from_pem(&cert_dir::read_pem(&self.token_files()?.key)?).map_err(LocalError::Setup)?;
        key.sign(&TokenClaims::new(client, DAYS)).map_err(LocalError::Setup)
    }

    fn certificate(&self, node: &NodeAddr) -> Result<TlsFiles, LocalError> {
        Ok(certificates::provide(&self.certs(), &cert_dir::file_name(node), &Role::Node(node.clone()))?)
    }

    /// Stops a node and waits until it has stopped.
    pub(crate) async fn stop_node(&mut self, number: usize) -> Result<(), LocalError> {
        stop_all(self.take_node(number)).await
    }

    /// Hands a running node over to the caller, who must stop it.
    pub(crate) fn take_node(&mut self, number: usize) -> Option<Node> {
        self.nodes[number].take()
    }

    /// Stops all nodes.
    pub(crate) async fn stop(mut self) -> Result<(), LocalError> {
        stop_all(self.nodes.drain(..).flatten()).await
    }

    /// The directory with all certificates.
    pub(crate) fn certs(&self) -> PathBuf {
        self.dir.join("certs")
    }

    /// The directory of a node's files.
    pub(crate) fn node_dir(&self, number: usize) -> PathBuf {
        self.dir.join(format!("node-{}", number + 1))
    }

    pub(crate) fn addresses(&self) -> &[NodeAddr] {
        &self.addresses
    }

    /// The addresses, as `ZRAFT_NODES` has them.
    pub(crate) fn nodes(&self) -> Nodes {
        let addresses: Vec<_> = self.addresses.iter().map(NodeAddr::as_str).collect();
        addresses.join(",").parse().expect("there is at least one node")
    }

    /// A peer of the kv cluster on each node.
    pub(crate) fn peers(&self) -> Vec<PeerId> {
        self.peers_named(PEER_NAME)
    }

    /// A peer with this name on each node.
    pub(crate) fn peers_named(&self, name: &str) -> Vec<PeerId> {
        let peer = |node: &NodeAddr| PeerId::new(name, node.clone()).expect("the name was checked");
        self.addresses.iter().map(peer).collect()
    }

    /// Creates a client with an admin certificate. Must be called within a runtime.
    pub(crate) fn admin(&self) -> Result<Client, LocalError> {
        Ok(Client::new(self.admin_credentials()?)?)
    }

    /// Loads the admin's certificate, creating it if it is missing or old.
    pub(crate) fn admin_credentials(&self) -> Result<Credentials, LocalError> {
        let files = certificates::provide(&self.certs(), ADMIN, &Role::Admin(ADMIN.to_owned()))?;
        Ok(Credentials::load(&files)?)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        // This thread might run async code, from which a node cannot be stopped.
        std::thread::scope(|scope| {
            for node in self.nodes.drain(..).flatten() {
                // A node logs its own failure, and a panic here could abort the process.
                let _ = std::thread::Builder::new().spawn_scoped(scope, || drop(node.stop_now()));
            }
        });
    }
}

/// Stops nodes without a graceful shutdown, and waits until all have stopped.
async fn stop_all(nodes: impl IntoIterator<Item = Node>) -> Result<(), LocalError> {
    let mut stops = JoinSet::new();
    for node in nodes {
        stops.spawn_blocking(move || node.stop_now());
    }
    stops.join_all().await.into_iter().try_for_each(|stopped| Ok(stopped?))
}
