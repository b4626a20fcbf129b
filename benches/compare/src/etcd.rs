//! Runs three nodes of the etcd in `PATH`, with default settings. Writers and readers connect to the leader.

use std::process::Command;

use etcd_client::Client;
use zraft::load::{LoadClient, Plan, Service, key_name};
use zraft_test_support::launch::{ChildProcess, free_port};
use zraft_test_support::waiting::{runtime, until_some};

use crate::NODES;
use crate::comparison::System;
use crate::period::{Period, connect_all};
use crate::processes::{RunDir, spawn};

pub const NAME: &str = "etcd";

const PROGRAM: &str = "etcd";
/// A quota larger than the runs write. With the default, etcd refuses writes beyond 2 GiB.
const MOST_DATA_BYTES: &str = "8589934592";

pub struct Etcd {
    nodes: Vec<ChildProcess>,
    /// The client URLs of the members.
    pub endpoints: Vec<String>,
    version: String,
}

fn version() -> Option<String> {
    let output = Command::new(PROGRAM).arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    Some(text.lines().find_map(|line| line.strip_prefix("etcd Version: "))?.trim().to_owned())
}

impl Etcd {
    /// Starts the nodes. Returns `None` if etcd is not installed.
    pub fn start(run_dir: &RunDir) -> Option<Self> {
        let Some(version) = version() else {
            eprintln!("there is no etcd on the PATH: it is left out");
            return None;
        };
        let url = || format!("http://127.0.0.1:{}", free_port());
        let (endpoints, peers): (Vec<_>, Vec<_>) = (0..NODES).map(|_| (url(), url())).unzip();
        let names: Vec<_> = peers.iter().enumerate().map(|(number, peer)| format!("n{number}={peer}")).collect();
        let nodes = (0..NODES).map(|number| {
            let data = run_dir.make(&format!("etcd-{number}"));
            let (endpoint, peer) = (&endpoints[number], &peers[number]);
            let mut command = Command::new(PROGRAM);
            command.args(["--name", &format!("n{number}"), "--log-level", "error"]).arg("--data-dir").arg(&data).args(
                [
                    "--quota-backend-bytes",
                    MOST_DATA_BYTES,
                    "--listen-client-urls",
                    endpoint,
                    "--advertise-client-urls",
                    endpoint,
                    "--listen-peer-urls",
                    peer,
                    "--initial-advertise-peer-urls",
                    peer,
                    "--initial-cluster",
                    &names.join(","),
                ],
            );
            spawn(&mut command, &data)
        });
        let etcd = Self { nodes: nodes.collect(), endpoints, version };
        until_some("an election of etcd", || runtime().block_on(etcd.leader()));
        Some(etcd)
    }

    /// Returns the endpoint of the leader, which answers clients fastest.
    pub async fn leader(&self) -> Option<String> {
        for endpoint in &self.endpoints {
            let Ok(mut client) = Client::connect([endpoint], None).await else { continue };
            let Ok(status) = client.status().await else { continue };
            let me = status.header().map(etcd_client::ResponseHeader::member_id);
            if me == Some(status.leader()) {
                return Some(endpoint.clone());
            }
        }
        None
    }

    /// Returns `count` clients that share a number of connections to the leader.
    pub async fn connect(&self, connections: usize, count: usize) -> Result<Vec<Client>, String> {
        let leader = self.leader().await.ok_or("etcd has no leader")?;
        let connect = async || {
            let mut client = Client::connect([&leader], None).await.map_err(|error| error.to_string())?;
            // The client dials only for its first request, which must not be part of the load.
            client.get(key_name(0), None).await.map_err(|error| error.to_string())?;
            Ok(client)
        };
        Ok(connect_all(connections, connect).await?.into_iter().cycle().take(count).collect())
    }
}

impl System for Etcd {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> String {
        format!("{}, asked at the leader", self.version)
    }

    fn nodes(&self) -> &[ChildProcess] {
        &self.nodes
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Period {
        Period::measure(&self.nodes, &AtLeader { etcd: self, connections }, plan)
    }
}

/// The leader, reached through a number of connections.
struct AtLeader<'a> {
    etcd: &'a Etcd,
    connections: usize,
}

impl Service for AtLeader<'_> {
    type Client = EtcdClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<EtcdClient>, String> {
        Ok(self.etcd.connect(self.connections, count).await?.into_iter().map(EtcdClient).collect())
    }
}

pub struct EtcdClient(Client);

impl LoadClient for EtcdClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        self.0.put(key_name(key), value, None).await.map(drop).map_err(|error| error.to_string())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        // Reads are linearizable by default.
        self.0.get(key_name(key), None).await.map(drop).map_err(|error| error.to_string())
    }
}
