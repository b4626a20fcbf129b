//! A client that can reach only one node.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use zraft::client::{Kv, KvError, KvSession, LightSession, Session, SessionError};

use super::Fleet;
use crate::harness::{MAX_WAIT, Nodes, free_port, runtime, until};
use crate::load::patient;

/// Stands at a node's advertised address, and can keep out everybody but one other node.
#[derive(Default)]
struct Firewall {
    is_closed: AtomicBool,
    /// Whether the node's answers are lost.
    drops_answers: AtomicBool,
    /// How much it has let through from others than that node.
    client_bytes: AtomicUsize,
}

impl Firewall {
    /// Forwards datagrams until the result is dropped.
    fn start(outside: &str, inside: SocketAddr, friend: SocketAddr) -> Arc<Self> {
        let firewall = Arc::new(Self::default());
        let (alive, outside) = (Arc::downgrade(&firewall), socket(outside));
        std::thread::spawn(move || {
            let (mut flows, mut buffer) = (BTreeMap::new(), [0; 65_536]);
            while let Some(firewall) = alive.upgrade() {
                let Ok((size, from)) = outside.recv_from(&mut buffer) else { continue };
                if from == friend || !firewall.is_closed.load(Ordering::SeqCst) {
                    let flow = flows.entry(from).or_insert_with(|| firewall.answer(outside.try_clone().unwrap(), from));
                    if from != friend {
                        firewall.client_bytes.fetch_add(size, Ordering::SeqCst);
                    }
                    let _ = flow.send_to(&buffer[..size], inside);
                }
            }
        });
        firewall
    }

    /// Returns a socket whose incoming datagrams go back to one sender.
    fn answer(self: &Arc<Self>, outside: UdpSocket, to: SocketAddr) -> UdpSocket {
        let (alive, flow) = (Arc::downgrade(self), socket("127.0.0.1:0"));
        let incoming = flow.try_clone().unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 65_536];
            while alive.strong_count() > 0 {
                let Ok(size) = incoming.recv(&mut buffer) else { continue };
                if alive.upgrade().is_some_and(|firewall| !firewall.drops_answers.load(Ordering::SeqCst)) {
                    let _ = outside.send_to(&buffer[..size], to);
                }
            }
        });
        flow
    }
}

fn socket(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    socket
}

#[test]
fn one_reachable_node_is_enough() {
    let mut fleet = Fleet::prepare("ab");
    let inside = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let firewall = Firewall::start(fleet.address(1), inside, fleet.address(0).parse().unwrap());
    fleet.start_node(0, "");
    fleet.start_node(1, &format!("listen = '{inside}'"));
    fleet.until_up(2);
    fleet.run("create other --replicas 2 --backend kv");
    fleet.run(&format!("create t@{} --backend kv --grant alice=read", fleet.address(1)));

    firewall.is_closed.store(true, Ordering::SeqCst);
    fleet.fail(4, &format!("status {}", fleet.address(1)));
    fleet.run("kv put t key value");
    assert_eq!(fleet.run("kv get t key --as alice"), "value");
    assert!(fleet.fail(1, "kv put t key x --as alice").contains("alice"), "the relay lends no rights");
    assert!(fleet.fail(1, "delete t --yes --as alice").contains("alice"));
    let file = fleet.nodes.folder().join("t.backup").display().to_string();
    for command in
        ["members t", "settings t --max-sessions 9", "health t --timeout-ms 30s", &format!("backup t {file}")]
    {
        fleet.run(command);
    }
    fleet.run(&format!("transfer other --to other@{}", fleet.address(1)));
    // The firewall does not pass snapshots, so a second peer would never get the state.
    fleet.run(&format!("create copy --replicas 1 --from {file}"));
    for name in ["u", "v"] {
        fleet.run(&format!("create {name}@{} --backend kv", fleet.address(0)));
    }
    assert!(fleet.run("create placed --replicas 1 --backend kv").contains(fleet.address(1)));

    runtime().block_on(async {
        let (client, peers) = (fleet.nodes.client(), vec![fleet.nodes.peers("t")[0].clone()]);
        let (session, _notices) =
            Session::connect_with(client.clone(), peers.clone(), MAX_WAIT, patient()).await.unwrap();
        let (session, kv) = (KvSession::new(session), Kv::new(LightSession::with_options(client, peers, patient())));
        session.put("session", "1").await.unwrap();
        kv.put("key", "before").await.unwrap();

        firewall.drops_answers.store(true, Ordering::SeqCst);
        let lost = kv.put("key", "after").await;
        assert!(matches!(lost, Err(KvError::Session(SessionError::Unknown(_)))), "{lost:?}");

        firewall.drops_answers.store(false, Ordering::SeqCst);
        assert_eq!(kv.get("key").await.unwrap().unwrap().value, b"after", "it was applied");
        session.put("session", "2").await.unwrap();
    });
}

/// Starts two nodes, of which the second is behind the firewall.
fn start_without_fleet() -> (Nodes, Arc<Firewall>) {
    let mut nodes = Nodes::prepare(2);
    let inside = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let firewall = Firewall::start(nodes.address(1).as_str(), inside, nodes.address(0).as_str().parse().unwrap());
    // The tests choose the leader, which a busy machine must not change.
    let patient = "election_timeout_ms = 3000";
    nodes.start_node_with(0, patient);
    nodes.start_node_with(1, &format!("{patient}\nlisten = '{inside}'"));
    (nodes, firewall)
}

#[test]
fn a_node_without_a_fleet_relays_to_the_members_of_its_clusters() {
    let (nodes, firewall) = start_without_fleet();
    nodes.create_kv_on("kv", &[0, 1], &["--grant", "alice=read"]);
    let (follower, leader) = (nodes.list("kv", &[0]), nodes.list("kv", &[1]));
    nodes.run_ok(&["transfer", &follower, "--to", &leader]);

    firewall.is_closed.store(true, Ordering::SeqCst);
    nodes.run_ok(&["kv", "put", &follower, "key", "relayed", "--timeout-ms", "30s"]);
    let refusal = nodes.run_err(1, &["kv", "put", &follower, "key", "x", "--as", "alice", "--timeout-ms", "30s"]);
    assert!(refusal.contains("alice"), "the relay lends no rights: {refusal}");
}

#[test]
fn a_session_leaves_its_relay_once_the_cut_has_healed() {
    const VALUE_BYTES: usize = 50_000;
    let (nodes, firewall) = start_without_fleet();
    nodes.create_kv_on("kv", &[0, 1], &[]);
    nodes.run_ok(&["transfer", &nodes.list("kv", &[0]), "--to", &nodes.list("kv", &[1])]);

    firewall.is_closed.store(true, Ordering::SeqCst);
    let runtime = runtime();
    let connecting = async { Session::connect_with(nodes.client(), nodes.peers("kv"), MAX_WAIT, patient()).await };
    let session = KvSession::new(runtime.block_on(connecting).unwrap().0);

    firewall.is_closed.store(false, Ordering::SeqCst);
    until("a write goes to the leader directly", || {
        let before = firewall.client_bytes.load(Ordering::SeqCst);
        runtime.block_on(session.put("key", vec![0; VALUE_BYTES])).unwrap();
        firewall.client_bytes.load(Ordering::SeqCst) - before >= VALUE_BYTES
    });
}

#[test]
fn a_node_relays_to_no_node_with_which_it_shares_nothing() {
    let (nodes, firewall) = start_without_fleet();

    firewall.is_closed.store(true, Ordering::SeqCst);
    runtime().block_on(async {
        let client = nodes.client();
        client.status(nodes.address(0)).await.unwrap();
        client.status(nodes.address(1)).await.unwrap_err();
    });
}
