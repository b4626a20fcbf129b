//! Runs three zraft nodes with default settings: mutual TLS, the bundled kv component, separate instances, and
//! snapshots.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use zraft::client::{Client, KvCommand, KvQuery, LightSession, Session, SessionOptions};
use zraft::load::{self, LoadClient, Measurement, Phase, Plan, Service, key_name};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::{PeerId, RoleName};
use zraft_test_support::launch::{ChildProcess, free_port, node_config};
use zraft_test_support::usage;
use zraft_test_support::waiting::{runtime, until_some};

use crate::CLIENTS_A_CONNECTION;
use crate::comparison::System;
use crate::processes::{MAX_WAIT, RunDir, spawn};

const NODES: usize = 3;

/// The cluster that is compared with other systems.
pub const FIRST: &str = "kv";

pub struct Zraft {
    nodes: Vec<ChildProcess>,
    pub credentials: Credentials,
    /// The addresses of the nodes.
    addresses: Vec<String>,
    binary: PathBuf,
    /// The certificate directory.
    pub certs: PathBuf,
}

/// Builds the binary with the profile that releases use, and returns its path.
pub fn build() -> PathBuf {
    let project = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let built =
        Command::new("cargo").args(["build", "--profile", "dist", "--bin", "zraft"]).current_dir(&project).status();
    assert!(built.is_ok_and(|status| status.success()), "zraft cannot be built");
    project.join("target/dist/zraft")
}

impl Zraft {
    /// Starts the nodes and creates the cluster [`FIRST`].
    pub fn start(run_dir: &RunDir, binary: &Path) -> Self {
        let zraft = Self::start_nodes(run_dir, binary, NODES, |_, _| String::new());
        zraft.create(FIRST, "kv");
        zraft
    }

    /// Starts nodes without clusters. `settings` takes a node's address and the certificate directory, and returns
    /// additional configuration lines.
    pub fn start_nodes(
        run_dir: &RunDir,
        binary: &Path,
        count: usize,
        settings: impl Fn(&str, &Path) -> String,
    ) -> Self {
        let (certs, binary) = (run_dir.make("certs"), binary.to_owned());
        run(&binary, &certs, &["cert", "ca"]).unwrap_or_else(|error| panic!("{error}"));
        run(&binary, &certs, &["cert", "client", "admin", "--admin"]).unwrap_or_else(|error| panic!("{error}"));
        // Ignore errors, so that builds without HTTP and tokens can be compared too.
        let _ = run(&binary, &certs, &["cert", "token-key"]);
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
        self.create_with(name, backend, &[]);
    }

    pub fn create_with(&self, name: &str, backend: &str, options: &[&str]) {
        let peers: Vec<_> = self.peers(name).iter().map(ToString::to_string).collect();
        let peers: Vec<_> = peers.iter().map(String::as_str).collect();
        let arguments = [&["create", "--backend", backend], options, &peers].concat();
        // This fails until all nodes have started.
        until_some("creating a cluster of zraft", || run(&self.binary, &self.certs, &arguments).ok());
    }

    /// Returns the peers of a cluster.
    pub fn peers(&self, name: &str) -> Vec<PeerId> {
        self.addresses.iter().map(|address| format!("{name}@{address}").parse().expect("a peer")).collect()
    }

    /// The cluster [`FIRST`] as the target of a load, through this many connections.
    pub fn first_cluster(&self, connections: usize) -> impl Service + use<> {
        let (credentials, clusters) = (self.credentials.clone(), vec![self.peers(FIRST)]);
        Clusters { credentials, clusters, has_sessions: false, connections }
    }

    /// Runs a load on clusters, given by their peers, through sessions or light sessions.
    pub fn drive(&self, clusters: Vec<Vec<PeerId>>, has_sessions: bool, plan: &Plan) -> Measurement {
        self.drive_and_time(clusters, has_sessions, plan).0
    }

    /// Like [`drive`](Self::drive), but also returns the CPU time that all nodes and this process used during the
    /// measurement.
    pub fn drive_and_time(
        &self,
        clusters: Vec<Vec<PeerId>>,
        has_sessions: bool,
        plan: &Plan,
    ) -> (Measurement, Duration) {
        let connections = plan.clients.div_ceil(CLIENTS_A_CONNECTION);
        let driven = Clusters { credentials: self.credentials.clone(), clusters, has_sessions, connections };
        self.time(&driven, plan)
    }

    /// Runs a load on these nodes. Also returns the CPU time that they and this process used during the measurement.
    pub fn time(&self, driven: &impl Service, plan: &Plan) -> (Measurement, Duration) {
        let this = usage::Process(std::process::id());
        let taken =
            || self.nodes.iter().map(ChildProcess::usage).chain([this]).map(usage::Process::time).sum::<Duration>();
        let (mut before, mut after) = (Duration::ZERO, Duration::ZERO);
        let note = |phase, _: &_| match phase {
            Phase::WarmUp => before = taken(),
            Phase::Measurement => after = taken(),
        };
        let measured = load::run(driven, plan, note).expect("zraft can be driven");
        (measured, after - before)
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

    /// Creates a certificate for another node.
    pub fn certify(&self, address: &str) {
        run(&self.binary, &self.certs, &["cert", "node", address]).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Returns the memory use of each node, in bytes.
    pub fn memory_of_nodes(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.usage().memory()).collect()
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

    fn measure(&self, plan: &Plan, connections: usize) -> Measurement {
        load::run(&self.first_cluster(connections), plan, |_, _| {}).expect("zraft can be driven")
    }
}

/// Clusters over which clients are distributed.
struct Clusters {
    credentials: Credentials,
    /// The peers of each cluster.
    clusters: Vec<Vec<PeerId>>,
    has_sessions: bool,
    /// The number of connections that all clients share.
    connections: usize,
}

impl Service for Clusters {
    type Client = ZraftClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<ZraftClient>, String> {
        let options = patient();
        let connections = connect(&self.credentials, self.connections)?;
        let mut clients = Vec::with_capacity(count);
        for number in 0..count {
            let client = connections[number % connections.len()].clone();
            let peers = self.clusters[number % self.clusters.len()].clone();
            clients.push(if self.has_sessions {
                let connected = Session::connect_with(client, peers, MAX_WAIT, options).await;
                ZraftClient::Session(connected.map_err(|error| error.to_string())?.0)
            } else {
                let mut light = ZraftClient::Light(Box::new(LightSession::with_options(client, peers, options)));
                // Like the clients of the other systems, it is connected to the leader before the load begins.
                if number < connections.len() {
                    light.write(0, b"").await?;
                }
                light
            });
        }
        Ok(clients)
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

enum ZraftClient {
    Light(Box<LightSession>),
    Session(Session),
}

impl LoadClient for ZraftClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        let command: Bytes =
            zraft::codec::encode(&KvCommand::Put { key: key_name(key).into_bytes(), value: value.to_vec() }).into();
        match self {
            Self::Light(session) => session.write(command).await.map(drop).map_err(|error| error.to_string()),
            Self::Session(session) => session.write(command).await.map(drop).map_err(|error| error.to_string()),
        }
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        let query: Bytes = zraft::codec::encode(&KvQuery::Get { key: key_name(key).into_bytes() }).into();
        match self {
            Self::Light(session) => session.query(query).await.map(drop).map_err(|error| error.to_string()),
            Self::Session(session) => session.query(query).await.map(drop).map_err(|error| error.to_string()),
        }
    }
}
