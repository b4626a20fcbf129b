//! A virtual network: each node runs in its own namespace, and a router that can disturb packets connects them.
//!
//! Each *place* (a node's namespace, or the root namespace for the clients) has a TUN device whose other end belongs to
//! the harness. Every packet between places therefore passes through [`router`], which applies the [`Rules`].

mod router;

use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Arc;

use router::Router;
use tokio::runtime::Runtime;
use tun_rs::{AsyncDevice, DeviceBuilder};
use zraft::types::NodeAddr;
use zraft_test_support::chaos::rules::Rules;
use zraft_test_support::shell;

/// The prefix of namespace names. It is followed by the harness's process ID and the node's number.
const PREFIX: &str = "zraft-chaos-";
/// The last octet of the clients' address and of a clone's address. Nodes are numbered from 1.
const CLIENTS_HOST: u8 = 100;
const SPARE_HOST: u8 = 101;
const PORT: u16 = 7400;
const MTU: u16 = 1500;

/// The namespaces, and the router between them. Removed when dropped.
pub struct Network {
    subnet: Subnet,
    /// One namespace per node, followed by the spare one.
    namespaces: Vec<String>,
    rules: Arc<Rules>,
    router: Option<Router>,
}

impl Network {
    /// Creates a namespace for each node and a spare one for a clone. Clients use the root namespace.
    pub fn make(nodes: usize, seed: u64) -> Result<Self, String> {
        let process = std::process::id();
        let (rules, subnet) = (Arc::new(Rules::new(nodes)), Subnet::claim()?);
        let mut network = Self { subnet, namespaces: Vec::new(), rules, router: None };
        let runtime = router::runtime()?;
        let mut places = Vec::new();
        for node in 0..nodes {
            places.push(network.add_namespace(&runtime, network.ip(node))?);
        }
        let device = format!("zc{process}c");
        let clients = network.clients_ip();
        places.push((clients, tun(&runtime, &device)?));
        shell::run("ip", &["address", "add", &format!("{clients}/24"), "dev", &device])?;
        shell::run("ip", &["link", "set", &device, "up"])?;
        places.push(network.add_namespace(&runtime, network.subnet.ip(SPARE_HOST))?);
        network.router = Some(Router::start(runtime, places, Arc::clone(&network.rules), seed)?);
        Ok(network)
    }

    /// Creates a namespace with address `ip` and returns the harness's end of its TUN device.
    fn add_namespace(&mut self, runtime: &Runtime, ip: Ipv4Addr) -> Result<(Ipv4Addr, AsyncDevice), String> {
        let (process, number) = (std::process::id(), self.namespaces.len());
        let (namespace, device) = (format!("{PREFIX}{process}-{number}"), format!("zc{process}n{number}"));
        shell::run("ip", &["netns", "add", &namespace])?;
        self.namespaces.push(namespace.clone());
        let end = tun(runtime, &device)?;
        shell::run("ip", &["link", "set", &device, "netns", &namespace])?;
        shell::run("ip", &["-n", &namespace, "address", "add", &format!("{ip}/24"), "dev", &device])?;
        shell::run("ip", &["-n", &namespace, "link", "set", "lo", "up"])?;
        shell::run("ip", &["-n", &namespace, "link", "set", &device, "up"])?;
        Ok((ip, end))
    }

    /// Returns the namespace of a node.
    pub fn namespace(&self, node: usize) -> &str {
        &self.namespaces[node]
    }

    /// Returns the spare namespace and the address to listen on in it.
    pub fn spare(&self) -> (&str, String) {
        (&self.namespaces[self.rules.clients()], format!("{}:{PORT}", self.subnet.ip(SPARE_HOST)))
    }

    /// Returns the address that a node advertises.
    pub fn address(&self, node: usize) -> NodeAddr {
        format!("{}:{PORT}", self.ip(node)).parse().expect("an IP address and a port")
    }

    /// Returns the address of the clients' place.
    pub fn clients_ip(&self) -> Ipv4Addr {
        self.subnet.ip(CLIENTS_HOST)
    }

    /// Returns the router's rules.
    pub fn rules(&self) -> &Arc<Rules> {
        &self.rules
    }

    fn ip(&self, node: usize) -> Ipv4Addr {
        self.subnet.ip(u8::try_from(node + 1).expect("a handful of nodes"))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // The router owns the TUN devices, so dropping it removes them.
        self.router = None;
        for namespace in &self.namespaces {
            if let Err(error) = shell::run("ip", &["netns", "delete", namespace]) {
                eprintln!("cannot remove a namespace: {error}");
            }
        }
    }
}

/// Removes the namespaces of earlier runs, and kills the nodes in them.
pub fn remove_leftovers() -> Result<(), String> {
    for line in shell::run("ip", &["netns", "list"])?.lines() {
        let Some(namespace) = line.split_whitespace().next().filter(|name| name.starts_with(PREFIX)) else { continue };
        let owner = namespace[PREFIX.len()..].split('-').next().and_then(|process| process.parse().ok());
        if owner.is_some_and(shell::is_other_alive) {
            continue;
        }
        for process in shell::run("ip", &["netns", "pids", namespace])?.split_whitespace() {
            // The process might have already exited.
            let _ = shell::run("kill", &["-KILL", process]);
        }
        shell::run("ip", &["netns", "delete", namespace])?;
    }
    Ok(())
}

fn tun(runtime: &Runtime, name: &str) -> Result<AsyncDevice, String> {
    let _inside = runtime.enter();
    let device = DeviceBuilder::new().name(name).mtu(MTU).enable(false).build_async();
    device.map_err(|error| format!("cannot make the TUN device {name}: {error}"))
}

/// A subnet 10.77.N.0/24 that nothing else on this machine uses.
struct Subnet {
    number: u8,
    /// An abstract socket that acts as a lock: only one process can bind it, and the kernel releases it when that
    /// process exits.
    _claim: UnixListener,
}

impl Subnet {
    fn claim() -> Result<Self, String> {
        let used = shell::run("ip", &["-4", "-oneline", "address"])? + &shell::run("ip", &["-4", "route"])?;
        let mut free = (1..=254).filter(|number| !used.contains(&format!("10.77.{number}.")));
        let claimed = free.find_map(|number| {
            let name = SocketAddr::from_abstract_name(format!("{PREFIX}subnet-{number}")).ok()?;
            Some(Self { number, _claim: UnixListener::bind_addr(&name).ok()? })
        });
        claimed.ok_or_else(|| "every network 10.77.N.0/24 is in use".to_owned())
    }

    fn ip(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, self.number, host)
    }
}
