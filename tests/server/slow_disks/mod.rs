//! Tests nodes whose disks are slow or hang.

mod equal_disks;

use std::fs::File;
use std::path::{Path, PathBuf};

use serde_json::json;
use zraft::client::{LightSession, Service};
use zraft_test_support::shell;

use crate::harness::{MAX_WORK, Nodes, runtime, until, until_some};
use crate::http::{get, metric};

const SLOW_MS: u64 = 300;
const HUNG_MS: u64 = 3_600_000;

/// Starts nodes whose syncs can be delayed.
fn start_nodes(count: usize) -> Nodes {
    let mut nodes = Nodes::prepare(count);
    let library = nodes.folder().join("delay.so").display().to_string();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/slow_disks/delay.c");
    shell::run("cc", &["-shared", "-fPIC", "-o", &library, source]).unwrap();
    for number in 0..count {
        let address = nodes.address(number);
        let states = state_dir(&nodes, number);
        let settings = format!("http_addr = '{address}'\nsnapshot_dir = {states:?}\nready_grace_ms = 0");
        nodes.start_node_under(&["env", &format!("LD_PRELOAD={library}")], number, &settings);
    }
    nodes
}

/// Starts three nodes with a service, which the first one leads.
fn start() -> Nodes {
    let nodes = start_nodes(3);
    nodes.create("s", "seats", &[]);
    (0..3).for_each(|number| nodes.until_ready("s", number));
    lead(&nodes, 0);
    nodes
}

fn state_dir(nodes: &Nodes, number: usize) -> PathBuf {
    nodes.folder().join(format!("states-{number}"))
}

fn delay(dir: &Path, ms: u64) {
    File::create(dir.with_extension("delay")).unwrap().set_len(ms).unwrap();
}

fn lead(nodes: &Nodes, number: usize) {
    let peer = nodes.list("s", &[number]);
    until("the peer leads", || nodes.zraft(&["transfer", &peer, "--to", &peer]).status.success());
}

fn set_capacity(nodes: &Nodes, capacity: &str) {
    let peers = nodes.list("s", &[0, 1, 2]);
    until("a write succeeds", || nodes.zraft(&["call", &peers, "set-capacity", "gig", capacity]).status.success());
}

fn until_warning(nodes: &Nodes, number: usize, text: &str) {
    until(text, || nodes.run_ok(&["status", "--json", nodes.address(number).as_str()]).contains(text));
}

#[test]
fn a_leader_whose_state_disk_hangs_hands_over_and_is_not_ready_until_it_answers() {
    let nodes = start();
    let states = state_dir(&nodes, 0);
    delay(&states, HUNG_MS);
    set_capacity(&nodes, "1");

    until_warning(&nodes, 0, &format!("the disk of snapshot_dir ({}) does not answer", states.display()));
    until("another peer leads", || nodes.leader("s") != 0);
    assert_eq!(get(nodes.address(0).as_str(), "/readyz").status, 503);
    set_capacity(&nodes, "2");
    let refusal = nodes.run_err(1, &["create", "--service", "seats", &nodes.list("new", &[1, 0])]);
    assert!(refusal.contains("a disk of the node does not answer"), "{refusal}");

    delay(&states, 0);
    nodes.until_ready("s", 0);
    lead(&nodes, 0);
}

#[test]
fn a_leader_whose_log_disk_is_slow_hands_over_and_is_not_made_leader_again() {
    let nodes = start();
    delay(&nodes.data(0), SLOW_MS);
    set_capacity(&nodes, "1");

    until_warning(&nodes, 0, &format!("the disk of log_dir ({}) takes more than", nodes.data(0).display()));
    until("another peer leads", || nodes.leader("s") != 0);
    until("the metric shows it", || metric(nodes.address(0).as_str(), "cluster_healthy{cluster=\"s\"}") == Some(0.0));
    nodes.until_ready("s", 0);

    let peer = nodes.list("s", &[0]);
    until("a transfer is refused", || {
        let output = nodes.zraft(&["transfer", &peer, "--to", &peer, "--timeout-ms", "2000"]);
        String::from_utf8_lossy(&output.stderr).contains("has a slow or full disk")
    });
}

#[test]
fn a_live_query_leaves_a_follower_whose_disk_hangs() {
    let nodes = start();
    let runtime = runtime();
    let open = async || {
        let at_follower = LightSession::new(nodes.client(), vec![nodes.peers("s").remove(1)]);
        let mut live = Service::new(at_follower).await.unwrap().live("free", &json!(["gig"])).await.unwrap();
        live.next().await.unwrap();
        live
    };
    let follower = nodes.address(1).as_str();
    // The client learns of the other peers, and is free to choose one of them.
    let mut live = until_some("the follower serves it", || {
        let live = runtime.block_on(open());
        (metric(follower, "cluster_live_queries{cluster=\"s\"}") == Some(1.0)).then_some(live)
    });

    delay(&nodes.data(1), HUNG_MS);
    set_capacity(&nodes, "7");
    let answer = runtime.block_on(async { tokio::time::timeout(MAX_WORK, live.next()).await });
    assert_eq!(answer.unwrap().unwrap().result, json!(7));

    until_warning(&nodes, 1, "they wait for the disk of its log_dir");
    assert_eq!(["/readyz", "/servingz"].map(|probe| get(follower, probe).status), [503, 200]);
}

#[test]
fn deleting_a_cluster_does_not_block_a_node_whose_state_disk_hangs() {
    let nodes = start();
    nodes.create_kv_on("alone", &[1], &[]);
    let states = state_dir(&nodes, 1);
    let has_state = || states.read_dir().unwrap().any(|dir| dir.unwrap().path().join("state.redb").exists());
    assert!(has_state());

    delay(&states, HUNG_MS);
    nodes.run_ok(&["delete", &nodes.list("s", &[0]), "--yes"]);
    nodes.run_ok(&["kv", "put", &nodes.list("alone", &[1]), "key", "value"]);

    delay(&states, 0);
    until("the files are gone", || !has_state());
}

#[test]
fn a_leader_whose_log_disk_hangs_is_replaced() {
    let nodes = start();
    delay(&nodes.data(0), HUNG_MS);
    set_capacity(&nodes, "1");
    assert_ne!(nodes.leader("s"), 0);
}
