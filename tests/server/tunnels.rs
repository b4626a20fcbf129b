//! Commands and clients that reach the nodes through one forwarded TCP port.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::Value;
use zraft::Zraft;
use zraft::client::{Client, KvSession, Session};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::NodeAddr;

use crate::harness::{MAX_WAIT, Nodes, free_port, runtime, until};
use crate::load::patient;

/// Forwards a TCP port as `ssh -L` does: it accepts a connection first, and closes it if the target refuses.
struct Forwarder {
    address: NodeAddr,
    target: Arc<Mutex<String>>,
    accepted: Arc<Mutex<Vec<TcpStream>>>,
}

impl Forwarder {
    fn start(target: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string().parse().unwrap();
        let forwarder = Self { address, target: Arc::new(Mutex::new(target.to_owned())), accepted: Arc::default() };

        let target = Arc::clone(&forwarder.target);
        let accepted = Arc::clone(&forwarder.accepted);
        std::thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(target.lock().unwrap().as_str()) else { continue };
                accepted.lock().unwrap().push(near.try_clone().unwrap());
                copy(&near, &far);
                copy(&far, &near);
            }
        });
        forwarder
    }

    /// Cuts all connections, and sends later ones to this target.
    fn restart(&self, target: &str) {
        *self.target.lock().unwrap() = target.to_owned();
        for stream in self.accepted.lock().unwrap().drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

fn copy(from: &TcpStream, to: &TcpStream) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().unwrap());
    std::thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    });
}

/// Starts the first node with a port for tunnels, at its own port number. Later commands go through a forwarder.
fn start_first(nodes: &mut Nodes, settings: &str) -> Forwarder {
    nodes.start_node_with(0, &format!("tunnel_listen = '{}'\n{settings}", nodes.address(0)));
    let forwarder = Forwarder::start(nodes.address(0).as_str());
    nodes.set_variables(&[("ZRAFT_TUNNEL", forwarder.address.to_string().leak()), ("ZRAFT_NODES", "")]);
    forwarder
}

fn connect(nodes: &Nodes, name: &str, tunnel: NodeAddr) -> Result<Zraft, Box<dyn std::error::Error>> {
    let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), name))?;
    let client = Client::with_tunnel(credentials, tunnel.clone())?;
    let zraft = Zraft::new(client, tunnel.into());
    Ok(zraft)
}

fn run(nodes: &Nodes, line: &str) -> String {
    nodes.run_ok(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn fails(nodes: &Nodes, code: i32, line: &str, expected: &str) {
    let error = nodes.run_err(code, &Vec::from_iter(line.split(' ')));
    assert!(error.contains(expected) && !error.contains("UDP"), "{line}: {error}");
}

fn unused_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

#[test]
fn one_port_is_enough_to_back_up_and_restore_a_fleet() {
    let mut nodes = Nodes::prepare(2);
    let seeds = format!("seed_nodes = '{}'\nready_grace_ms = 0", nodes.address(0));
    let _forwarder = start_first(&mut nodes, &seeds);
    nodes.start_node_with(1, &seeds);
    until("the nodes know each other", || {
        let listed: Value = serde_json::from_str(&run(&nodes, "nodes --json")).unwrap();
        let is_usable = |node: &&Value| node["up"] == true && node["free_bytes"] != 0;
        listed["nodes"].as_array().unwrap().iter().filter(is_usable).count() == 2
    });

    let peer = nodes.list("far", &[1]);
    let value = "v".repeat(50_000);
    run(&nodes, &format!("create {peer} --backend kv"));
    run(&nodes, &format!("kv put far key {value}"));
    assert!(run(&nodes, "status far").contains(nodes.address(1).as_str()));
    assert!(run(&nodes, "list").contains("far"));

    let backups = nodes.folder().join("backups");
    run(&nodes, &format!("backup --match * --dir {}", backups.display()));
    run(&nodes, "delete far --yes");
    run(&nodes, &format!("restore {} --replicas 2 --ignore-zones", backups.display()));
    assert_eq!(run(&nodes, "kv get far key"), value);
}

#[test]
fn without_a_fleet_a_tunnel_leads_to_members_and_a_session_survives_its_restart() {
    let mut nodes = Nodes::prepare(2);
    let forwarder = start_first(&mut nodes, "");
    nodes.start_node(1);
    let status = format!("status {}", nodes.address(1));
    fails(&nodes, 4, &status, "does not lead to");
    nodes.create("kv", "kv", &[]);
    run(&nodes, &status);

    runtime().block_on(async {
        let client = connect(&nodes, "admin", forwarder.address.clone()).unwrap().client().clone();
        let opened = Session::connect_with(client.clone(), nodes.peers("kv"), MAX_WAIT, patient()).await;
        let (session, _notices) = opened.unwrap();
        let session = KvSession::new(session);
        session.put_ephemeral("owner", "me").await.unwrap();

        forwarder.restart(&unused_address());
        let outage = client.status(&forwarder.address).await.unwrap_err().to_string();
        assert!(outage.contains("cannot reach") && outage.contains("tunnel"), "{outage}");

        forwarder.restart(nodes.address(0).as_str());
        session.put("key", "value").await.unwrap();
        assert_eq!(session.get("owner").await.unwrap().unwrap().value, b"me");
    });
}

#[test]
fn tunnels_are_off_by_default_and_a_wrong_port_is_explained() {
    let mut nodes = Nodes::prepare(1);
    let node = nodes.address(0).to_string();
    let http = unused_address();
    nodes.start_node_with(0, &format!("http_addr = '{http}'\nhttp_tls = 'on'"));
    let forwarder = Forwarder::start(&node);

    fails(&nodes, 4, &format!("--tunnel {node} status {node}"), "nothing listens for a tunnel");
    fails(&nodes, 4, &format!("kv get kv key --tunnel {}", forwarder.address), "closed before a node answered");
    fails(&nodes, 4, &format!("nodes --tunnel={http}"), "may be that of HTTP");

    let config = nodes.folder().join("node-0.toml");
    fails(&nodes, 2, &format!("config check {} --tunnel-listen {http}", config.display()), "cannot listen on tcp");
}

#[test]
fn both_ends_of_a_tunnel_need_a_trusted_certificate() {
    let mut nodes = Nodes::prepare(1);
    let certs = nodes.certs().display().to_string();
    run(&nodes, "cert client nobody");
    run(&nodes, &format!("cert revoke {certs}/nobody.pem"));
    let tunnel = start_first(&mut nodes, "crl = 'certs/crl.pem'").address;

    let stranger = Nodes::prepare(1);
    fails(&stranger, 4, &format!("nodes --tunnel {tunnel}"), &format!("{tunnel} is not trusted"));

    run(&nodes, "cert client mallory --admin");
    // These threads keep the tunnel open while the test waits.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let mallory = connect(&nodes, "mallory", tunnel.clone()).unwrap();
    runtime.block_on(mallory.client().status(&tunnel)).unwrap();

    run(&nodes, &format!("cert revoke {certs}/mallory.pem"));
    nodes.until_logged(0, "closed a tunnel that is not trusted any more");
    let refusal = format!("{tunnel} refused our certificate: the certificate was revoked");
    fails(&nodes, 4, &format!("status {} --as mallory", nodes.address(0)), &refusal);
}
