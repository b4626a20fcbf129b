//! Runs three ZooKeeper nodes with a fixed heap size. Clients connect to the leader.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use zookeeper_client::{Acls, Client, CreateMode, Error};
use zraft::load::{LoadClient, Plan, Service, key_name};
use zraft_test_support::launch::{ChildProcess, free_port};
use zraft_test_support::waiting::{runtime, until_some};

use crate::comparison::System;
use crate::period::{Period, connect_all};
use crate::processes::{RunDir, spawn};
use crate::{KEYS, NODES};

pub const NAME: &str = "ZooKeeper";

/// The path in Debian's package.
const SERVER: &str = "/usr/share/zookeeper/bin/zkServer.sh";
/// A fixed heap that is far larger than the data, so that the garbage collector has little to do.
const HEAP: &str = "-Xms1g -Xmx1g";
/// The time that the JVMs get to compile the hot code.
const WARM_UP: Duration = Duration::from_secs(30);
/// The parent of all znodes that are written.
const ROOT: &str = "/compare";
/// The number of znodes to create concurrently.
const CREATING: usize = 256;

pub struct ZooKeeper {
    nodes: Vec<ChildProcess>,
    servers: Vec<String>,
}

impl ZooKeeper {
    /// Starts the nodes and creates the znodes that the load writes. Returns `None` if ZooKeeper is not installed.
    pub fn start(run_dir: &RunDir) -> Option<Self> {
        if !Path::new(SERVER).exists() {
            eprintln!("there is no {SERVER}: ZooKeeper is left out");
            return None;
        }
        let ports: Vec<_> = (0..NODES).map(|_| (free_port(), free_port(), free_port())).collect();
        let members: String = ports
            .iter()
            .enumerate()
            .map(|(number, (_, peer, election))| format!("server.{}=127.0.0.1:{peer}:{election}\n", number + 1))
            .collect();
        let nodes = ports.iter().enumerate().map(|(number, (client, ..))| {
            let data = run_dir.make(&format!("zookeeper-{number}"));
            let config = data.join("zoo.cfg");
            let text = format!(
                "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\n\
                 dataDir={}\nclientPort={client}\n{members}",
                data.display()
            );
            std::fs::write(data.join("myid"), (number + 1).to_string()).expect("the directory can be written");
            std::fs::write(&config, text).expect("the directory can be written");
            let mut command = Command::new(SERVER);
            command
                .arg("start-foreground")
                .arg(&config)
                .env("SERVER_JVMFLAGS", HEAP)
                .env("ZOO_LOG_DIR", &data)
                .env("ZOO_LOG4J_PROP", "ERROR,CONSOLE");
            spawn(&mut command, &data)
        });
        let nodes = nodes.collect();
        let servers = ports.iter().map(|(client, ..)| format!("127.0.0.1:{client}")).collect();
        let zookeeper = Self { nodes, servers };
        until_some("an election of ZooKeeper", || runtime().block_on(zookeeper.fill()).ok());
        Some(zookeeper)
    }

    /// Returns the address of the leader.
    fn leader(&self) -> Option<&String> {
        self.servers.iter().find(|server| facts(server).is_some_and(|facts| facts.contains("Mode: leader")))
    }

    async fn fill(&self) -> Result<(), Error> {
        let client = Client::connect(&self.servers.join(",")).await?;
        let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
        let made = |result: Result<_, Error>| match result {
            Ok(_) | Err(Error::NodeExists) => Ok(()),
            Err(error) => Err(error),
        };
        made(client.create(ROOT, b"", &options).await)?;
        let names: Vec<_> = (0..KEYS).map(name).collect();
        for names in names.chunks(CREATING) {
            // The client sends each request when its future is created. The answers come in the same order.
            let creating: Vec<_> = names.iter().map(|name| client.create(name, b"", &options)).collect();
            for one in creating {
                made(one.await)?;
            }
        }
        Ok(())
    }
}

/// Returns a server's response to the `srvr` command.
fn facts(server: &str) -> Option<String> {
    let mut connection = TcpStream::connect(server).ok()?;
    connection.write_all(b"srvr").ok()?;
    let mut text = String::new();
    connection.read_to_string(&mut text).ok()?;
    Some(text)
}

impl System for ZooKeeper {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> String {
        let facts = facts(&self.servers[0]).unwrap_or_default();
        let version = facts.lines().find_map(|line| line.strip_prefix("Zookeeper version: "));
        // Strip the build date that follows the version.
        let version = version.and_then(|version| version.split([',', '-']).next()).unwrap_or("unknown version");
        format!("{version}, asked at the leader, java {HEAP}")
    }

    fn nodes(&self) -> &[ChildProcess] {
        &self.nodes
    }

    fn measure(&self, plan: &Plan, connections: usize) -> Period {
        Period::measure(&self.nodes, &AtLeader { zookeeper: self, connections }, plan)
    }

    fn warm_up(&self) -> Duration {
        WARM_UP
    }
}

/// The leader, reached through a number of connections.
struct AtLeader<'a> {
    zookeeper: &'a ZooKeeper,
    connections: usize,
}

impl Service for AtLeader<'_> {
    type Client = ZooKeeperClient;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<ZooKeeperClient>, String> {
        let leader = self.zookeeper.leader().ok_or("ZooKeeper has no leader")?;
        let connect = async || Client::connect(leader).await.map_err(|error| error.to_string());
        let connections = connect_all(self.connections, connect).await?;
        Ok((0..count).map(|number| ZooKeeperClient(connections[number % connections.len()].clone())).collect())
    }
}

pub struct ZooKeeperClient(Client);

impl LoadClient for ZooKeeperClient {
    async fn write(&mut self, key: u64, value: &[u8]) -> Result<(), String> {
        self.0.set_data(&name(key), value, None).await.map(drop).map_err(|error| error.to_string())
    }

    /// A read is linearizable after a sync. The two requests are pipelined.
    async fn read(&mut self, key: u64) -> Result<(), String> {
        let name = name(key);
        let (sync, read) = tokio::join!(self.0.sync(&name), self.0.get_data(&name));
        sync.map_err(|error| error.to_string())?;
        read.map(drop).map_err(|error| error.to_string())
    }
}

fn name(key: u64) -> String {
    [ROOT, "/", &key_name(key)].concat()
}
