//! Tests full disks by configuring nodes to require more free space than any disk has. `tests/disk` fills a real disk.

use crate::harness::{Nodes, until};

/// A minimum of free space that no disk can meet.
pub const FULL: &str = "min_free_bytes = 4_611_686_018_427_387_904";

fn restart(nodes: &mut Nodes, number: usize, settings: &str) {
    assert!(nodes.terminate(number));
    nodes.start_node_with(number, settings);
}

fn reports_full_disk(nodes: &Nodes, number: usize) -> bool {
    let status = nodes.run_ok(&["status", "--json", nodes.address(number).as_str()]);
    serde_json::from_str::<serde_json::Value>(&status).unwrap()["disk_full"] == true
}

#[test]
fn a_full_disk_refuses_writes_and_serves_reads_until_there_is_room() {
    let mut nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
    restart(&mut nodes, 0, FULL);
    until("the node reports a full disk", || reports_full_disk(&nodes, 0));

    let refused = nodes.run_err(1, &["kv", "put", &peer, "a", "2"]);
    let node = nodes.address(0);
    assert!(refused.contains(&format!("the disk of {node} is full")) && refused.contains("make room"), "{refused}");
    assert_eq!(nodes.run_ok(&["kv", "get", &peer, "a"]), "1");
    until("it still wants requests", || nodes.zraft(&["health", node.as_str(), "--serving"]).status.success());
    assert!(nodes.run_err(1, &["health", &peer, "--ready", "--timeout-ms", "30000"]).contains("takes no writes"));
    let other = nodes.peers("other")[0].to_string();
    let refused = nodes.run_err(1, &["create", "--backend", "kv", &other]);
    assert!(refused.contains("is full"), "{refused}");
    nodes.until_logged(0, "the disk is full");

    restart(&mut nodes, 0, "");
    assert!(!reports_full_disk(&nodes, 0));
    nodes.run_ok(&["kv", "put", &peer, "a", "3"]);
    assert_eq!(nodes.run_ok(&["kv", "get", &peer, "a"]), "3");
}

#[test]
fn writes_succeed_while_a_majority_has_space_and_a_leader_without_space_steps_down() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peers = nodes.peers("kv");
    let peers: Vec<_> = peers.iter().map(ToString::to_string).collect();
    let [full, other, with_space] = [0, 1, 2];
    nodes.until_equal("kv");
    restart(&mut nodes, full, FULL);
    until("the node reports a full disk", || reports_full_disk(&nodes, full));

    // A peer without space campaigns last, so it is elected only if the other one lacks an entry.
    nodes.kill(other);
    until("two peers take a write", || nodes.zraft(&["kv", "put", &peers[with_space], "a", "0"]).status.success());
    until("the peer with space leads", || nodes.leader("kv") == with_space);
    let elections_won = |nodes: &Nodes| nodes.log(full).matches("role=leader").count();
    let before = elections_won(&nodes);
    nodes.kill(with_space);
    nodes.start_node(other);
    until("the peer without space is elected", || elections_won(&nodes) > before);
    until("the leader without space has stepped down", || nodes.leader("kv") == other);
    nodes.start_node(with_space);
    nodes.run_ok(&["kv", "put", &peers[other], "a", "1"]);

    restart(&mut nodes, other, FULL);
    until("both report full disks", || reports_full_disk(&nodes, other));
    let full_nodes = [nodes.address(full).as_str(), nodes.address(other).as_str()];
    until("no majority has space", || {
        let output = nodes.zraft(&["kv", "put", &peers[with_space], "a", "2"]);
        let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
        output.status.code() == Some(1) && full_nodes.iter().all(|node| complaint.contains(node))
    });
    for peer in &peers {
        assert!(["1", "2"].contains(&nodes.run_ok(&["kv", "get", peer, "a"]).as_str()));
    }
    restart(&mut nodes, other, "");
    until("the others know that there is space", || {
        nodes.zraft(&["kv", "put", &peers[with_space], "a", "3"]).status.success()
    });
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[with_space], "a"]), "3");
}
