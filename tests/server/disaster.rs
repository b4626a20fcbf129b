//! Tests disaster recovery: most nodes are lost permanently, all addresses change, or a node returns without its files.

use std::fs;

use serde_json::Value;
use zraft::types::PeerId;

use crate::harness::{Nodes, until};

/// At this feature level, nodes write no entries of their own that could be mistaken for client writes.
const SETTINGS: &str = "feature_level = 1";

fn start(count: usize) -> Nodes {
    let mut nodes = Nodes::prepare(count);
    (0..count).for_each(|number| nodes.start_node_with(number, SETTINGS));
    nodes
}

fn data(nodes: &Nodes, number: usize) -> String {
    nodes.data(number).display().to_string()
}

fn listed(peers: &[PeerId]) -> String {
    peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Creates a counter cluster on the given nodes.
fn create_on(nodes: &Nodes, name: &str, numbers: std::ops::Range<usize>) {
    let peers: Vec<_> = nodes.peers(name)[numbers].iter().map(ToString::to_string).collect();
    let peers: Vec<_> = peers.iter().map(String::as_str).collect();
    nodes.run_ok(&[&["create", "--backend", "counter"], &peers[..]].concat());
}

fn stopped(nodes: &Nodes, peer: &PeerId) -> String {
    nodes.status(peer).map(|status| status["stopped"].to_string()).unwrap_or_default()
}

#[test]
fn a_cluster_that_has_lost_two_of_three_nodes_goes_on_alone_and_grows_again() {
    let mut nodes = start(3);
    nodes.create("kv", "kv", &[]);
    let (peers, first) = (nodes.peers("kv"), nodes.peers("kv")[0].to_string());
    nodes.run_ok(&["kv", "put", &first, "a", "1"]);
    nodes.until_equal("kv");
    (0..3).for_each(|number| nodes.kill(number));
    fs::remove_dir_all(nodes.data(1)).unwrap();
    let away = nodes.folder().join("away");
    fs::rename(nodes.data(2), &away).unwrap();

    let asked = nodes.run_err(2, &["store", "recover", &data(&nodes, 0)]);
    assert!(asked.contains("nothing is changed yet") && asked.contains("--yes"), "{asked}");
    let left = nodes.run_err(5, &["store", "recover", &data(&nodes, 0), "--lost", nodes.address(1).as_str()]);
    assert!(left.contains("no such peer"), "two of three are a majority: {left}");

    // Only new indexes need the component.
    let components = nodes.data(0).join("components");
    let hidden = nodes.folder().join("components");
    fs::rename(&components, &hidden).unwrap();
    let refused = nodes.run_err(1, &["store", "recover", &data(&nodes, 0), "--yes"]);
    assert!(refused.contains("--peer kv --keep-indexes"), "{refused}");
    let told = nodes.run_ok(&["store", "recover", &data(&nodes, 0), "--yes", "--keep-indexes"]);
    fs::rename(&hidden, &components).unwrap();
    assert!(told.contains(&format!("without {} {}", peers[1], peers[2])) && told.contains("MISSING"), "{told}");
    nodes.run_err(5, &["store", "recover", &data(&nodes, 0), "--yes"]);
    nodes.run_ok(&["store", "check", &data(&nodes, 0)]);

    nodes.start_node_with(0, SETTINGS);
    assert_eq!(nodes.run_ok(&["kv", "get", &first, "a"]), "1");
    nodes.run_ok(&["kv", "put", &first, "b", "2"]);
    // One lost node comes back. It has nothing that the recovered cluster lacks, so its peer is removed.
    fs::rename(&away, nodes.data(2)).unwrap();
    nodes.start_node_with(2, SETTINGS);
    until("the former member is removed", || nodes.run_ok(&["status", nodes.address(2).as_str()]).contains("no peers"));
    nodes.start_node_with(1, SETTINGS);
    nodes.run_ok(&["members", &first, "--from", &first, "--set", &listed(&peers)]);
    nodes.until_equal("kv");
    nodes.kill(0);
    assert_eq!(nodes.run_ok(&["kv", "list", &listed(&peers)]), "a\t1\nb\t2");
}

#[test]
fn lost_nodes_that_come_back_serve_nobody_and_keep_what_only_they_have() {
    let mut nodes = start(3);
    nodes.create("kv", "kv", &[]);
    let (peers, first) = (nodes.peers("kv"), nodes.peers("kv")[0].to_string());
    nodes.run_ok(&["kv", "put", &listed(&peers), "a", "1"]);
    nodes.until_equal("kv");
    nodes.kill(0);
    let index = |reply: String| serde_json::from_str::<serde_json::Value>(&reply).unwrap()["index"].as_u64().unwrap();
    let put_late = || index(nodes.run_ok(&["kv", "put", "--json", &listed(&peers[1..]), "late", "yes"]));
    let lost = [(); 4].map(|()| put_late());
    nodes.kill(1);
    nodes.kill(2);
    nodes.run_ok(&["store", "recover", &data(&nodes, 0), "--yes"]);
    nodes.start_node_with(0, SETTINGS);
    nodes.run_err(5, &["kv", "get", &first, "late"]);
    assert!(index(nodes.run_ok(&["kv", "put", "--json", &first, "a", "2"])) > lost[3], "fencing tokens rise");

    (1..3).for_each(|number| nodes.start_node_with(number, SETTINGS));
    for peer in &peers[1..] {
        until("the former member knows that it is out", || stopped(&nodes, peer).contains("its cluster was recovered"));
    }
    // A client that names them might find the recovered cluster, which lacks the key.
    let at_former_members = ["kv", "get", &listed(&peers[1..]), "late", "--timeout-ms", "2000"];
    assert!(!nodes.zraft(&at_former_members).status.success());
    assert_eq!(nodes.run_ok(&["kv", "get", &first, "a"]), "2");
    // Its files are deleted only on the operator's request, never just to make room for a new peer.
    let set = ["members", &first, "--from", &first, "--set", &listed(&peers)];
    let refused = nodes.run_err(1, &set);
    assert!(refused.contains("writes that the recovered cluster lacks"), "{refused}");
    nodes.run_ok(&["delete", &peers[1].to_string(), "--force", "--yes"]);
    nodes.run_ok(&set);
    nodes.until_equal("kv");
    assert_eq!(nodes.run_ok(&["kv", "list", &listed(&peers)]), "a\t2");
}

#[test]
fn all_addresses_change_and_nothing_is_lost() {
    let mut nodes = start(4);
    create_on(&nodes, "count", 0..3);
    let write = |nodes: &Nodes, by: &str| nodes.run_ok(&["write", &listed(&nodes.peers("count")[..3]), by]);
    assert_eq!(write(&nodes, "5"), "5");
    let replica_ids = |nodes: &Nodes| -> Vec<Value> {
        nodes.peers("count")[..3].iter().map(|peer| nodes.status_of(peer)["incarnation"].clone()).collect()
    };
    let before = replica_ids(&nodes);
    (0..3).for_each(|number| assert!(nodes.terminate(number)));
    let addresses: Vec<_> = (0..3).map(|number| nodes.move_node(number)).collect();
    for number in 0..3 {
        let dir = data(&nodes, number);
        let mut command = vec!["store", "readdress", &dir];
        command.extend(addresses.iter().map(String::as_str));
        let told = nodes.run_ok(&command);
        assert!(told.contains(&format!("this is the node {}", nodes.address(number))), "{told}");
        assert!(nodes.run_ok(&command).contains("nothing was changed"));
        nodes.run_ok(&["store", "check", &dir]);
    }
    (0..3).for_each(|number| nodes.start_node_with(number, SETTINGS));
    assert_eq!(write(&nodes, "37"), "42");
    assert_eq!(replica_ids(&nodes), before);
    // The log of a new peer begins with the old addresses.
    let peers = nodes.peers("count");
    nodes.run_ok(&["members", &peers[0].to_string(), "--from", &listed(&peers[..3]), "--set", &listed(&peers)]);
    nodes.until_equal("count");
    assert_eq!(nodes.run_ok(&["query", &peers[3].to_string(), "null"]), "42");
}

#[test]
fn one_command_replaces_a_node_in_all_its_clusters() {
    let mut nodes = start(4);
    for (name, by) in [("one", "1"), ("two", "2")] {
        create_on(&nodes, name, 0..3);
        nodes.run_ok(&["write", &listed(&nodes.peers(name)[..3]), by]);
    }
    nodes.kill(1);
    fs::remove_dir_all(nodes.data(1)).unwrap();
    nodes.start_node_with(1, SETTINGS);
    let (via, empty, spare) =
        (nodes.address(0).to_string(), nodes.address(1).to_string(), nodes.address(3).to_string());
    let replace = ["replace", &empty, "--via", &via];
    let replaced = nodes.run_ok(&replace);
    assert_eq!(replaced.matches("is replaced by a new peer").count(), 2, "{replaced}");
    let again = nodes.run_ok(&replace);
    assert_eq!(again.matches("needs no replacement").count(), 2, "{again}");
    nodes.kill(1);
    let moved = nodes.run_ok(&["replace", &empty, "--via", &via, "--with", &spare]);
    assert_eq!(moved.matches(&format!("@{spare}")).count(), 2, "{moved}");
    for (name, value) in [("one", "1"), ("two", "2")] {
        assert_eq!(nodes.run_ok(&["query", &nodes.peers(name)[3].to_string(), "null"]), value);
    }
    nodes.run_err(5, &["replace", &empty, "--via", &via]);
}

#[test]
fn an_idle_cluster_notices_that_the_files_of_a_peer_are_gone() {
    const IDLE_SOON: &str = "election_timeout_ms = 100";
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, IDLE_SOON));
    create_on(&nodes, "count", 0..3);
    let peers = nodes.peers("count");
    let lost = (nodes.leader("count") + 1) % 3;
    let status = |nodes: &Nodes, key: &str| nodes.status(&peers[lost]).map(|status| status[key].clone());
    until("the cluster is idle", || status(&nodes, "asleep") == Some(true.into()));
    let before = status(&nodes, "incarnation");
    nodes.kill(lost);
    fs::remove_dir_all(nodes.data(lost)).unwrap();
    nodes.start_node_with(lost, IDLE_SOON);
    until("a new peer takes its place though nobody uses the cluster", || {
        status(&nodes, "incarnation").is_some_and(|now| Some(now) != before)
    });
}
