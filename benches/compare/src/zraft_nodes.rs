//! Runs zraft nodes with default settings: mutual TLS, separate instances, and snapshots.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

use bytes::Bytes;
use zraft::client::{Client, KvCommand, KvQuery, LightSession, SessionOptions};
use zraft::load::{LoadClient, Plan, Service, key_name};
use zraft::protocol::PeerStatus;
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::{PeerId, RoleName};
use zraft_test_support::launch::{ChildProcess, free_port, node_config};
use zraft_test_support::waiting::{runtime, until_some};

use crate::NODES;
use crate::comparison::System;
use crate::period::{Period, connect_all};
use crate::processes::{MAX_WAIT, RunDir, spawn};

/// The cluster that is compared with other systems.
pub const KV: &str = "kv";

/// The setting with which a backend has only one instance.
pub const SHARED_ISOLATION: &str = "isolation = 'shared'";

pub struct Zraft {
    nodes: Vec<ChildProcess>,
    pub credentials: Credentials,
    /// The addresses of the nodes.
    addresses: Vec<String>,
    binary: PathBuf,
    /// The certificate directory.
    certs: PathBuf,
}

/// Builds the binary with the profile that releases use, and returns its path.
pub fn build() -> PathBuf {
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    // `cargo build` would add the features that only tests need.
    let arguments = ["install", "--locked", "--profile=dist", "--path=.", "--root=target/installed", "--force"];
    let built = Command::new("cargo").args(arguments).current_dir(&project).status();
    assert!(built.is_ok_and(|status| status.success()), "zraft cannot be built");
    project.join("target/installed/bin/zraft")
}

impl Zraft {
    /// Starts three nodes without clusters. `settings` takes a node's address and the certificate directory, and
    /// returns additional configuration lines.
    pub fn start_nodes(run_dir: &RunDir, binary: &Path, settings: impl Fn(&str, &Path) -> String) -> Self {
        Self::start(run_dir, binary, NODES, settings)
    }

    pub fn start(run_dir: &RunDir, binary: &Path, count: usize, settings: impl Fn(&str, &Path) -> String) -> Self {
        let (certs, binary) = (run_dir.make("certs"), binary.to_owned());
        run(&binary, &certs, &["cert", "ca"]).unwrap_or_else(|error| panic!("{error}"));
        run(&binary, &certs, &["cert", "client", "admin", "--admin"]).unwrap_or_else(|error| panic!("{error}"));
        run(&binary, &certs, &["cert", "token-key"]).unwrap_or_else(|error| panic!("{error}"));
        let addresses: Vec<_> = (0..count).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let start = |address: &String| {
            run(&binary, &certs, &["cert", "node", address]).unwrap_or_else(|error| panic!("{error}"));
            let data = run_dir.make(&format!("zraft-{}", address.replace(':', "-")));
            let config = data.join("zraft.toml");
            let required = node_config(address, &data.join("data"), &certs);
            let text = format!("{required}{}\n", settings(address, &certs));
            std::fs::write(&config, text).expect("the directory can be written");
            let mut command = Command::new(&binary);
            spawn(command.args(["serve", "--config"]).arg(&config), &data)
        };
        let nodes = addresses.iter().map(start).collect();
        let credentials = Credentials::load(&TlsFiles::in_folder(&certs, "admin")).expect("they were just made");
        Self { nodes, credentials, addresses, binary, certs }
    }

    /// Creates a cluster that runs a backend or service, given by its bundled name or its path.
    pub fn create(&self, name: &str, backend: &str) {
        let peers: Vec<_> = self.peers(name).iter().map(ToString::to_string).collect();
        let peers: Vec<_> = peers.iter().map(String::as_str).collect();
        let arguments = [&["create", "--backend", backend], &peers[..]].concat();
        // This fails until all nodes have started.
        until_some("creating a cluster of zraft", || run(&self.binary, &self.certs, &arguments).ok());
    }

    /// Returns the peers of a cluster.
    pub fn peers(&self, name: &str) -> Vec<PeerId> {
        self.addresses.iter().map(|address| format!("{name}@{address}").parse().expect("a peer")).collect()
    }

    /// Connects as an application does.
    pub async fn front(&self) -> zraft::Result<zraft::Zraft> {
        zraft::connect(self.addresses.join(","), self.credentials.clone()).await
    }

    /// Returns the status of each peer of a cluster.
    pub async fn statuses(&self, client: &Client, name: &str) -> Vec<PeerStatus> {
        let mut statuses = Vec::new();
        for peer in self.peers(name) {
            let node = client.status(peer.node()).await.expect("the node answers");
            statuses.extend(node.peers.into_iter().filter(|status| status.peer == peer));
        }
        statuses
    }

    /// The cluster [`KV`] as the target of a load, through this many connections.
    pub fn kv(&self, connections: usize) -> impl Service {
        AtLeader { zraft: self, connections }
    }

    /// Returns the address of the node that leads a cluster.
    pub async fn leader(&self, name: &str) -> Option<String> {
        let client = Client::new(self.credentials.clone()).ok()?;
        for peer in self.peers(name) {
            let Ok(status) = client.status(peer.node()).await else { continue };
            if status.peers.iter().any(|status| status.peer == peer && status.role == RoleName::Leader) {
                return Some(peer.node().to_string());
            }
        }
        None
    }

    /// Returns the process that leads a cluster.
    pub fn leading_node(&self, name: &str) -> &ChildProcess {
        let leader = until_some("an election of zraft", || runtime().block_on(self.leader(name)));
        &self.nodes[self.addresses.iter().position(|address| *address == leader).expect("it is one of the nodes")]
    }

    /// Issues an HTTP bearer token for `client`.
    pub fn token(&self, client: &str) -> String {
        run(&self.binary, &self.certs, &["token", client]).unwrap_or_else(|error| panic!("{error}"))
    }
}

/// Runs a zraft command and returns its standard output. On failure, the error contains its standard error.
fn run(binary: &Path, certs: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new(binary).args(arguments).env("ZRAFT_CERTS", certs).output();
    let output = output.unwrap_or_else(|error| panic!("{} does not start: {error}", binary.display()));
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    let result = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if output.status.success() { Ok(result) } else { Err(format!("zraft {arguments:?}: {printed}")) }
}

impl System for Zraft {
    fn name(&self) -> &'static str {
        "zraft"
    }

    fn about(&self) -> String {
        "the kv backend, default settings, mutual TLS, asked at the leader".to_owned()
    }

    fn nodes(&self) -> &[ChildProcess] {
        &self.nodes
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Period {
        Period::measure(&self.nodes, &self.kv(connections), plan)
    }
}

/// The leader of [`KV`], reached through a number of connections.
struct AtLeader<'a> {
    zraft: &'a Zraft,
    connections: usize,
}

impl Service for AtLeader<'_> {
    type Client = ZraftClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<ZraftClient>, String> {
        // Like the clients of the other systems, each is connected to the leader before the load begins.
        let connect = async || {
            let client = Client::new(self.zraft.credentials.clone()).map_err(|error| error.to_string())?;
            let session = LightSession::with_options(client, self.zraft.peers(KV), patient());
            let mut client = ZraftClient(Rc::new(session));
            client.write(0, b"").await?;
            Ok(client)
        };
        let connections = connect_all(self.connections, connect).await?;
        Ok(connections.into_iter().cycle().take(count).collect())
    }
}

/// Returns options with long timeouts, so that no request fails because the machine is busy.
pub fn patient() -> SessionOptions {
    SessionOptions { request_timeout: MAX_WAIT, attempt_timeout: MAX_WAIT, ..SessionOptions::default() }
}

/// Creates clients that each have their own connection.
pub fn connect(credentials: &Credentials, count: usize) -> Result<Vec<Client>, String> {
    (0..count).map(|_| Client::new(credentials.clone()).map_err(|error| error.to_string())).collect()
}

#[derive(Clone)]
struct ZraftClient(Rc<LightSession>);

impl LoadClient for ZraftClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        let command: Bytes =
            zraft::codec::encode(&KvCommand::Put { key: key_name(key).into_bytes(), value: value.to_vec() }).into();
        self.0.write(command).await.map(drop).map_err(|error| error.to_string())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        let query: Bytes = zraft::codec::encode(&KvQuery::Get { key: key_name(key).into_bytes() }).into();
        self.0.query(query).await.map(drop).map_err(|error| error.to_string())
    }
}
