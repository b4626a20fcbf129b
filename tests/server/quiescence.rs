//! Tests that unused clusters become quiescent: they send nothing until a client needs them or their leader fails.

use std::time::{Duration, Instant};

use serde_json::Value;
use zraft::types::PeerId;

use crate::harness::{Nodes, until};

/// With these settings, clusters become quiescent within a second and nodes immediately drop their machines.
const SETTINGS: &str = "election_timeout_ms = 100\ndrop_idle_after_ms = 1";
/// Like `SETTINGS`, but nodes keep the machines.
const KEEPING: &str = "election_timeout_ms = 100\ndrop_idle_after_ms = 0";

fn start(settings: &str) -> Nodes {
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, settings));
    nodes
}

fn statuses(nodes: &Nodes, name: &str) -> Vec<Value> {
    nodes.peers(name).iter().map(|peer| nodes.status(peer).expect("it answers")).collect()
}

fn until_quiescent(nodes: &Nodes, name: &str) {
    until("all peers are quiescent", || statuses(nodes, name).iter().all(|status| status["asleep"] == true));
}

fn put(nodes: &Nodes, peers: &[PeerId], value: &str) {
    nodes.run_ok(&["kv", "put", &listed(peers), "key", value]);
}

fn get(nodes: &Nodes, peer: &PeerId) -> String {
    nodes.run_ok(&["kv", "get", &peer.to_string(), "key"])
}

fn listed(peers: &[PeerId]) -> String {
    peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Heartbeats cannot be observed from outside, but a peer that stays quiescent has received no messages.
#[test]
fn an_unused_cluster_becomes_quiescent_and_wakes_for_each_request() {
    let nodes = start(KEEPING);
    nodes.create("kv", "kv", &[]);
    put(&nodes, &nodes.peers("kv"), "one");
    until_quiescent(&nodes, "kv");
    let terms = |nodes: &Nodes| statuses(nodes, "kv").iter().map(|status| status["term"].clone()).collect::<Vec<_>>();
    let before = terms(&nodes);
    // Many election timeouts pass, and no peer misses a heartbeat.
    std::thread::sleep(Duration::from_secs(2));
    assert!(statuses(&nodes, "kv").iter().all(|status| status["asleep"] == true), "nothing has woken them");
    let leader = nodes.leader("kv");
    let peers = nodes.peers("kv");
    let follower = &peers[(leader + 1) % 3];
    assert_eq!(get(&nodes, follower), "one", "a query at a follower");
    until_quiescent(&nodes, "kv");
    put(&nodes, std::slice::from_ref(&peers[leader]), "two");
    assert!(statuses(&nodes, "kv").iter().any(|status| status["asleep"] == false), "a write at the leader wakes");
    assert_eq!(get(&nodes, follower), "two");
    until_quiescent(&nodes, "kv");
    assert_eq!(terms(&nodes), before, "it was one leader all the time");
}

#[test]
fn a_quiescent_cluster_soon_replaces_a_killed_leader() {
    let mut nodes = start(KEEPING);
    for name in ["a", "b", "c", "d", "e", "f"] {
        nodes.create(name, "kv", &[]);
        put(&nodes, &nodes.peers(name), name);
    }
    ["a", "b", "c", "d", "e", "f"].iter().for_each(|name| until_quiescent(&nodes, name));
    let killed = nodes.leader("a");
    let led: Vec<&str> =
        ["a", "b", "c", "d", "e", "f"].into_iter().filter(|name| nodes.leader(name) == killed).collect();
    nodes.kill(killed);
    let begun = Instant::now();
    for name in &led {
        let peers = nodes.peers(name);
        let others = || (0..3).filter(|number| *number != killed);
        let leads = |number: usize| nodes.status(&peers[number]).is_some_and(|status| status["role"] == "leader");
        until("another peer leads, though no client asks", || others().any(leads));
        let left: Vec<PeerId> = others().map(|number| peers[number].clone()).collect();
        assert_eq!(get(&nodes, &left[0]), *name);
    }
    // Peers notice after one and a half election timeouts and campaign within one more. The rest is slack.
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
    nodes.start_node_with(killed, KEEPING);
    for name in &led {
        until_quiescent(&nodes, name);
    }
}

/// The leader restarts before the other nodes notice its silence.
#[test]
fn a_leader_that_restarts_at_once_leaves_no_quiescent_peer_without_a_leader() {
    let mut nodes = start(KEEPING);
    nodes.create("kv", "kv", &[]);
    put(&nodes, &nodes.peers("kv"), "one");
    until_quiescent(&nodes, "kv");
    let leader = nodes.leader("kv");
    let term = statuses(&nodes, "kv")[leader]["term"].as_u64();
    nodes.kill(leader);
    nodes.start_node_with(leader, KEEPING);
    until("there is a leader of a later term", || {
        statuses(&nodes, "kv").iter().any(|status| status["role"] == "leader" && status["term"].as_u64() > term)
    });
    until_quiescent(&nodes, "kv");
    assert_eq!(get(&nodes, &nodes.peers("kv")[0]), "one");
}

#[test]
fn unused_machines_are_dropped_and_restored_as_they_were() {
    let mut nodes = start(SETTINGS);
    nodes.create("kv", "kv", &[]);
    // Write so many entries that the node takes a snapshot before it drops the machine, since replaying them would be
    // slow.
    nodes.run_ok(&["bench", &listed(&nodes.peers("kv")), "--duration", "1", "--warm-up", "0", "--clients", "8"]);
    put(&nodes, &nodes.peers("kv"), "one");
    let before = nodes.until_equal("kv");
    let are_dropped = |nodes: &Nodes| statuses(nodes, "kv").iter().all(|status| status["has_machine"] == false);
    until("all machines are dropped", || are_dropped(&nodes));
    for status in statuses(&nodes, "kv") {
        let (snapshot, applied) = (status["snapshot"].as_u64().unwrap(), status["applied"].as_u64().unwrap());
        assert!(snapshot + 100 >= applied, "a snapshot at {snapshot} of {applied}");
    }
    for peer in nodes.peers("kv") {
        assert_eq!(get(&nodes, &peer), "one");
    }
    until("all machines are dropped again", || are_dropped(&nodes));
    put(&nodes, &nodes.peers("kv"), "two");
    let after = nodes.until_equal("kv");
    assert_ne!(before[0]["chain"], after[0]["chain"]);
    // A machine that was dropped and one that was restored from its files have the same state.
    until("all machines are dropped once more", || are_dropped(&nodes));
    let follower = (nodes.leader("kv") + 1) % 3;
    nodes.kill(follower);
    nodes.start_node_with(follower, SETTINGS);
    put(&nodes, &nodes.peers("kv"), "three");
    nodes.until_equal("kv");
    for peer in nodes.peers("kv") {
        assert_eq!(get(&nodes, &peer), "three");
    }
}

#[test]
fn a_node_reports_the_progress_of_its_start() {
    let mut nodes = start(KEEPING);
    for name in ["a", "b", "c"] {
        nodes.create(name, "kv", &[]);
    }
    nodes.kill(0);
    nodes.start_node_with(0, KEEPING);
    let starting = || {
        let output = nodes.zraft(&["status", "--json", nodes.address(0).as_str()]);
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["starting"].clone()
    };
    until("all machines are started", || starting() == 0);
    nodes.until_logged(0, "all machines are started");
}
