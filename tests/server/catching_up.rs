//! Tests that a peer catches up from a snapshot after being down for longer than the log is kept.

use std::time::{Duration, Instant};

use serde_json::Value;
use zraft::client::{Kv, KvQuery, LightSession};
use zraft::codec;
use zraft::machine::Machine;
use zraft::protocol::{NodeStatus, Reply, Request, RequestError};
use zraft::types::PeerId;

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, bulky, runtime, until, until_some};
use crate::load::{Load, noise};
use crate::upgrade::{kv_with, write_component};

const NAME: &str = "bulky";
/// The size of a snapshot.
const MEGABYTES: usize = 12;
/// At this rate, sending a snapshot takes six seconds.
const SLOWLY: &str = "snapshot_bytes_per_second = 2000000";
/// Minimum number of entries that the last peer misses.
const MISSED: u64 = 20;

/// Returns a cluster whose last peer has been down for so long that it needs a snapshot.
fn nodes_with_a_lagging_peer() -> Nodes {
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, SLOWLY));
    let component = nodes.folder().join("bulky.wasm");
    std::fs::write(&component, bulky(MEGABYTES, Machine::MAX_CHUNK_BYTES)).unwrap();
    let options = ["--min-log-percent", "0", "--kept-log-count", "0"];
    nodes.create(NAME, component.to_str().unwrap(), &options);
    // The peer that will lag must not be the leader.
    if nodes.leader(NAME) == 2 {
        nodes.run_ok(&["transfer", &nodes.peers(NAME)[2].to_string()]);
    }
    until("another leads", || nodes.leader(NAME) != 2);
    nodes.kill(2);
    until_same_snapshots(&nodes);
    nodes
}

/// Writes until both other peers have the same snapshot and have dropped the entries that the last peer needs. They
/// keep the log for a silent peer for at most one or two election timeouts.
fn until_same_snapshots(nodes: &Nodes) {
    let peers = &nodes.peers(NAME)[..2];
    let first = peers[0].to_string();
    let write = || drop(nodes.run_ok(&["write", &first, "x"]));
    (0..MISSED).for_each(|_| write());
    // With a longer interval, one slow snapshot would shift all later snapshots of that peer. No entry follows the ones
    // written here until the last peer has its snapshot, since a new leader needs that peer for a majority.
    nodes.run_ok(&["settings", &first, "--max-log-count", "1"]);
    until("the entries are dropped", || {
        write();
        peers.iter().all(|peer| number_of(nodes, peer, "first") >= MISSED)
    });
    let last = number_of(nodes, &peers[nodes.leader(NAME)], "applied");
    until("both have a snapshot of the last entry", || peers.iter().all(|peer| snapshot_of(nodes, peer) >= last));
}

fn number_of(nodes: &Nodes, peer: &PeerId, key: &str) -> u64 {
    nodes.status(peer).and_then(|status| status[key].as_u64()).unwrap_or_default()
}

fn snapshot_of(nodes: &Nodes, peer: &PeerId) -> u64 {
    number_of(nodes, peer, "snapshot")
}

/// Waits until the last peer has received `bytes` of a snapshot, and returns the progress from its status.
fn until_received(nodes: &Nodes, bytes: u64) -> Value {
    let peer = &nodes.peers(NAME)[2];
    until_some("the peer has received that much", || {
        let receiving = nodes.status(peer)?["receiving"].clone();
        (receiving["done_bytes"].as_u64()? >= bytes).then_some(receiving)
    })
}

fn bytes_in(progress: &Value, key: &str) -> u64 {
    progress[key].as_u64().unwrap_or_else(|| panic!("no {key} in {progress}"))
}

/// Waits until the last peer has a snapshot, and all peers are equal.
fn until_caught_up(nodes: &Nodes) {
    let peer = &nodes.peers(NAME)[2];
    until("the peer has the snapshot", || snapshot_of(nodes, peer) >= MISSED);
    nodes.until_equal(NAME);
    let dir = nodes.data(2).join("snapshots");
    let files = std::fs::read_dir(dir).unwrap().flat_map(|peer| std::fs::read_dir(peer.unwrap().path()));
    let names: Vec<_> = files.flatten().map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    assert!(!names.iter().any(|name| name.ends_with(".part")), "no partial file is left: {names:?}");
}

/// Takes over 20 s: the snapshot is sent slowly, so that the transfer can be interrupted.
#[test]
fn a_snapshot_transfer_resumes_after_its_receiver_was_killed() {
    let mut nodes = nodes_with_a_lagging_peer();
    nodes.start_node_with(2, SLOWLY);
    let receiving = until_received(&nodes, 3_000_000);
    assert_eq!(bytes_in(&receiving, "began_at_bytes"), 0);
    assert!(bytes_in(&receiving, "total_bytes") > MEGABYTES as u64 * 1_000_000);
    let text = nodes.run_ok(&["status", nodes.address(2).as_str()]);
    assert!(text.contains("receives snapshot"), "{text}");
    let leader = nodes.leader(NAME);
    let text = nodes.run_ok(&["status", nodes.address(leader).as_str()]);
    assert!(text.contains(&format!("sends {} snapshot", nodes.peers(NAME)[2])), "{text}");
    nodes.kill(2);
    nodes.start_node_with(2, SLOWLY);
    let receiving = until_received(&nodes, 1);
    assert!(bytes_in(&receiving, "began_at_bytes") >= 2_500_000, "{receiving}");
    until_caught_up(&nodes);
    nodes.until_logged(2, "resuming a snapshot that was received in part");
}

#[test]
fn a_snapshot_transfer_resumes_after_its_sender_was_killed() {
    let mut nodes = nodes_with_a_lagging_peer();
    nodes.start_node_with(2, SLOWLY);
    until_received(&nodes, 3_000_000);
    let leader = nodes.leader(NAME);
    nodes.kill(leader);
    // The next leader has the same snapshot, since both peers took theirs at the same entry.
    let peer = nodes.peers(NAME)[2].clone();
    until("the transfer resumes from the next leader", || {
        let receiving = nodes.status(&peer).map(|status| status["receiving"].clone());
        receiving.is_some_and(|receiving| receiving["began_at_bytes"].as_u64() >= Some(2_500_000))
    });
    nodes.start_node_with(leader, SLOWLY);
    until_caught_up(&nodes);
}

/// A follower that needs a snapshot catches up even if several newer ones become due while it receives that one.
#[test]
fn a_follower_catches_up_while_writes_go_on() {
    const LAGGING: usize = 2;
    const MAX_LOG_COUNT: u64 = 20;
    let mut nodes = Nodes::prepare(3);
    let slowly = "snapshot_bytes_per_second = 1000000";
    (0..3).for_each(|number| nodes.start_node_with(number, slowly));
    nodes.create(
        "kv",
        "kv",
        &["--max-log-count", &MAX_LOG_COUNT.to_string(), "--min-log-percent", "0", "--kept-log-count", "5"],
    );
    runtime().block_on(async {
        let kv = nodes.kv("kv");
        for number in 0..32 {
            kv.put(format!("large {number}"), noise(number, 128 << 10)).await.unwrap();
        }
    });
    nodes.kill(LAGGING);
    let load = Load::start(&nodes);
    let peers = nodes.peers("kv");
    let leader_of = |nodes: &Nodes| nodes.leader("kv");
    let tail = |nodes: &Nodes| number_of(nodes, &peers[leader_of(nodes)], "applied");
    let last = tail(&nodes);
    until("the log that it would need is gone", || number_of(&nodes, &peers[leader_of(&nodes)], "first") > last + 5);
    nodes.start_node_with(LAGGING, slowly);
    let start = Instant::now();
    let tail_at_start = tail(&nodes);
    // The log keeps growing, so compare with its current end.
    until("the follower has caught up", || {
        let tail = tail(&nodes);
        tail > 0 && number_of(&nodes, &peers[LAGGING], "applied") >= tail
    });
    assert!(start.elapsed() > Duration::from_secs(3), "sending took a while");
    let others = (tail(&nodes) - tail_at_start) / MAX_LOG_COUNT;
    load.end(&nodes);
    assert!(others >= 5, "{others} newer snapshots were due meanwhile");
    let received = nodes.log(LAGGING).matches("a snapshot was received").count();
    assert!((1..=2).contains(&received), "{received} snapshots were received");
    nodes.until_equal("kv");
}

#[test]
fn a_snapshot_is_sent_once_although_its_receiver_must_first_compile_the_component() {
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, "election_timeout_ms = 3000"));
    nodes.create("kv", "kv", &["--max-log-count", "1", "--min-log-percent", "0", "--kept-log-count", "0"]);
    let peers = nodes.peers("kv");
    let leader = nodes.leader("kv");
    let lagging = (leader + 1) % 3;
    let at_leader = peers[leader].to_string();
    nodes.kill(lagging);

    nodes.run_ok(&["upgrade", &at_leader, "--backend", &write_component(&nodes, "new.wasm", &kv_with(4))]);
    let upgraded = number_of(&nodes, &peers[leader], "applied");
    until("the upgrade has left the log", || {
        nodes.run_ok(&["kv", "put", &at_leader, "key", "value"]);
        number_of(&nodes, &peers[leader], "first") > upgraded
    });

    nodes.start_node_with(lagging, "election_timeout_ms = 3000");
    nodes.until_logged(lagging, "asking a node for a component that is missing here");
    nodes.until_equal("kv");

    // If the leader changes, the next one sends a snapshot of its own.
    let log = nodes.log(lagging);
    let received_from =
        |number| log.matches(&format!("a snapshot was received node={} ", nodes.address(number))).count();
    assert_eq!((0..3).map(received_from).max(), Some(1), "{log}");
}

#[test]
fn a_joining_peer_sends_its_clients_to_the_leader() {
    let mut nodes = Nodes::prepare(2);
    // The peer must not forget its leader on a busy machine.
    let settings = "snapshot_bytes_per_second = '64KiB'\nelection_timeout_ms = 3000";
    (0..2).for_each(|number| nodes.start_node_with(number, settings));
    nodes.create_kv_on("t", &[0], &["--max-log-count", "10", "--kept-log-count", "1", "--min-log-percent", "1"]);
    let peers = nodes.peers("t");
    runtime().block_on(async {
        let client = nodes.client();
        let kv = Kv::new(LightSession::new(client.clone(), peers[..1].to_vec()));
        for number in 0..40 {
            kv.put(number.to_string(), vec![number; 300_000]).await.unwrap();
        }
        until("the log is compacted", || nodes.status(&peers[0]).is_some_and(|it| it["first"].as_u64() > Some(25)));

        let at_joining_peer = async {
            let is_receiving = |status: NodeStatus| status.peers.iter().any(|peer| peer.receiving.is_some());
            while !client.status(peers[1].node()).await.is_ok_and(is_receiving) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            let redirect = Reply::Failed(RequestError::NotLeader { leader: Some(peers[0].clone()) });
            let request = codec::encode(&KvQuery::Get { key: "key".into() }).into();
            let query = Request::Query { peer: "t".to_owned(), request, timeout_ms: 10_000 };
            for request in [query, Request::Interface { peer: "t".to_owned() }] {
                assert_eq!(client.call(peers[1].node(), &request, MAX_WAIT).await.unwrap(), redirect);
            }

            assert_eq!(nodes.run_ok(&["kv", "get", &peers[1].to_string(), "key"]), "value");
        };
        tokio::select! {
            changed = client.set_new_conf(&peers[0], &peers, &peers[..1], MAX_WORK) => panic!("{changed:?}"),
            () = at_joining_peer => {}
        }
    });
}
