//! Five stand-in nodes with two clusters, and a client on the other side of a link.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::cluster::SharedCluster;
use super::network::{Link, Network, Socket};
use super::node::{Node, live_function};
use crate::client::{Client, LightSession, Live, Locks, Notices, Service, Session, SessionFailure, SessionOptions};
use crate::interface::Interface;
use crate::transport::issue::{CertificateAuthority, Issued};
use crate::transport::{Credentials, Endpoint};
use crate::types::{NodeAddr, PeerId};

pub(super) const NODES: usize = 5;

/// A test fails after this much simulated time.
const MAX_DURATION: Duration = Duration::from_secs(180);

/// A timeout for calls that no link of these tests exceeds.
pub(super) const GENEROUS_TIMEOUT: Duration = Duration::from_secs(90);

/// How a node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NodeFault {
    /// Its process is killed. The next one resets the connections.
    Crash,
    /// It sends nothing, and keeps its connections.
    Freeze,
    /// QUIC acknowledges, but its peers answer nothing.
    Hang,
}

pub(super) struct Testbed {
    pub(super) network: Arc<Network>,
    pub(super) client: Client,
    pub(super) client_socket: Arc<Socket>,
    /// The cluster that gets the writes and queries.
    pub(super) cluster: SharedCluster,
    /// Another cluster on the same nodes, which has the lock.
    pub(super) neighbor: SharedCluster,
    client_credentials: Credentials,
    hosts: Vec<Host>,
}

struct Host {
    node: Node,
    address: SocketAddr,
    credentials: Credentials,
    seed: u64,
    process: Mutex<Option<Process>>,
}

struct Process {
    socket: Arc<Socket>,
    task: JoinHandle<()>,
}

/// Runs a test on a runtime of its own, whose clock jumps ahead whenever all tasks wait. The runtime has no driver for
/// real sockets.
pub(super) fn simulate<T>(link: Link, seed: u64, test: impl AsyncFnOnce(Arc<Testbed>) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let testbed = Arc::new(Testbed::new(link, seed));
        timeout(MAX_DURATION, test(testbed)).await.expect("the test does not finish")
    })
}

/// Waits for `next` as a loop around `select!` does: each tick drops its future.
macro_rules! beside_tick {
    ($period:expr, $next:expr) => {
        loop {
            tokio::select! {
                biased;
                item = $next => break item,
                () = tokio::time::sleep($period) => {}
            }
        }
    };
}
pub(super) use beside_tick;

impl Testbed {
    fn new(link: Link, seed: u64) -> Self {
        let authority = CertificateAuthority::create("test CA", 1).unwrap();
        let credentials = |issued: Issued| {
            let ca = authority.pem().cert_pem.as_bytes();
            Credentials::from_pem(ca, issued.cert_pem.as_bytes(), issued.key_pem.as_bytes()).unwrap()
        };

        let client_address = unused_address();
        let network = Network::new(client_address, link, seed);
        let client_socket = network.bind(client_address);
        let client_credentials = credentials(authority.issue_client("ann", 1).unwrap());
        let client = Client::simulated(
            Endpoint::simulated(client_socket.clone(), client_credentials.clone(), seed),
            seed as usize,
        );

        let addresses = [(); NODES].map(|()| unused_address());
        let nodes = addresses.map(|address| address.to_string().parse::<NodeAddr>().unwrap());
        let peers = |name: &str| nodes.iter().map(|node| PeerId::new(name, node.clone()).unwrap()).collect();
        let cluster = SharedCluster::start(1, peers("app"));
        let neighbor = SharedCluster::start(2, peers("neighbor"));

        let clusters = [("app".to_owned(), cluster.clone()), ("neighbor".to_owned(), neighbor.clone())];
        let host = |number: usize| Host {
            node: Node { number, clusters: clusters.clone().into() },
            address: addresses[number],
            credentials: credentials(authority.issue_node(&nodes[number], &[], 1).unwrap()),
            seed: seed ^ ((number as u64 + 1) << 56),
            process: Mutex::default(),
        };
        let testbed = Self {
            network,
            client,
            client_socket,
            cluster,
            neighbor,
            client_credentials,
            hosts: (0..NODES).map(host).collect(),
        };
        (0..NODES).for_each(|node| testbed.recover(node));
        testbed
    }

    /// Creates another client in the same process.
    pub(super) fn new_client(&self, first_choice: usize) -> Client {
        let socket = self.network.bind(unused_address());
        Client::simulated(
            Endpoint::simulated(socket, self.client_credentials.clone(), first_choice as u64),
            first_choice,
        )
    }

    pub(super) fn clusters(&self) -> [&SharedCluster; 2] {
        [&self.cluster, &self.neighbor]
    }

    pub(super) fn fail(&self, node: usize, fault: NodeFault) {
        for cluster in self.clusters() {
            cluster.update(|cluster| cluster.hung.insert(node));
        }

        let mut process = self.hosts[node].process.lock().unwrap();
        if fault != NodeFault::Hang {
            process.as_ref().unwrap().socket.set_connected(false);
        }
        if fault == NodeFault::Crash {
            process.take().unwrap().task.abort();
        }
    }

    /// Ends the fault of a node, and starts its process if it has none.
    pub(super) fn recover(&self, node: usize) {
        for cluster in self.clusters() {
            cluster.update(|cluster| cluster.hung.remove(&node));
        }

        let host = &self.hosts[node];
        let start = || {
            let socket = self.network.bind(host.address);
            let endpoint = Endpoint::simulated(socket.clone(), host.credentials.clone(), host.seed);
            Process { socket, task: tokio::spawn(host.node.clone().serve(endpoint)) }
        };
        host.process.lock().unwrap().get_or_insert_with(start).socket.set_connected(true);
    }

    /// Writes the numbers up to `count`, one after each pause, as another client would.
    pub(super) fn write_in_background(&self, count: u64, pause: Duration) {
        let cluster = self.cluster.clone();
        tokio::spawn(async move {
            for number in 1..=count {
                sleep(pause).await;
                cluster.update(|cluster| cluster.write(number.to_string().into(), None));
            }
        });
    }

    pub(super) async fn session(&self, timeout: Duration) -> Result<(Session, Notices), SessionFailure> {
        Session::connect_with(self.client.clone(), first_peers(&self.cluster), timeout, options(GENEROUS_TIMEOUT)).await
    }

    pub(super) fn light_session(&self, request_timeout: Duration) -> LightSession {
        LightSession::with_options(self.client.clone(), first_peers(&self.cluster), options(request_timeout))
    }

    pub(super) async fn live(&self, answer_bytes: usize) -> Live {
        let interface = Interface { functions: [("index".to_owned(), live_function())].into(), ..Interface::default() };
        let service = Service::with_interface(self.light_session(GENEROUS_TIMEOUT), interface.into());
        service.live("index", &json!([answer_bytes])).await.unwrap()
    }

    pub(super) fn locks(&self) -> Locks {
        Locks::new(self.client.clone(), first_peers(&self.neighbor))
    }
}

/// The members with which a cluster has started. Programs keep that list when the cluster moves.
pub(super) fn first_peers(cluster: &SharedCluster) -> Vec<PeerId> {
    cluster.get().peers[..3].to_vec()
}

fn options(request_timeout: Duration) -> SessionOptions {
    SessionOptions { request_timeout, ..SessionOptions::default() }
}

/// All clients of a process share what they know about an address. Tests that run in parallel have different clocks, so
/// they must not share addresses.
fn unused_address() -> SocketAddr {
    static COUNT: AtomicU16 = AtomicU16::new(0);
    // All ports have five digits, so that the sizes of messages do not depend on them.
    SocketAddr::new(Endpoint::SIMULATED_HOST, 0x8000 | COUNT.fetch_add(1, Ordering::Relaxed))
}
