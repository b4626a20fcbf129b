//! Tests nodes whose files were rolled back to an older copy or deleted. No acknowledged write is lost, and a new peer
//! replaces the old one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crate::harness::{Nodes, runtime, until};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() { copy(&entry.path(), &to) } else { fs::copy(entry.path(), to).map(drop).unwrap() }
    }
}

/// Returns three nodes with a cluster that the first one leads, and an older copy of the second node's files.
fn with_an_old_copy() -> (Nodes, PathBuf) {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let first = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["transfer", &first, "--to", &first]);
    nodes.run_ok(&["kv", "put", &first, "before", "1"]);
    nodes.until_equal("kv");
    nodes.kill(1);
    let old = nodes.folder().join("old");
    copy(&nodes.data(1), &old);
    restart_noticed(&mut nodes, 1);
    nodes.until_equal("kv");
    (nodes, old)
}

/// Starts a node and waits until the other nodes have noticed the restart.
fn restart_noticed(nodes: &mut Nodes, number: usize) {
    let seen = |nodes: &Nodes| -> Vec<_> {
        let others = (0..3).filter(|other| *other != number);
        others.map(|other| fs::read(nodes.data(other).join("openings-seen")).unwrap()).collect()
    };
    let before = seen(nodes);
    nodes.start_node(number);
    until("the others have noticed the restart", || before.iter().zip(seen(nodes)).all(|(before, now)| *before != now));
}

fn put_back(nodes: &Nodes, number: usize, old: &Path) {
    fs::remove_dir_all(nodes.data(number)).unwrap();
    fs::rename(old, nodes.data(number)).unwrap();
}

fn all_peers(nodes: &Nodes) -> String {
    nodes.peers("kv").iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

fn replica_id(nodes: &Nodes, number: usize) -> Option<String> {
    Some(nodes.status(&nodes.peers("kv")[number])?["incarnation"].to_string())
}

/// Waits until a new peer has replaced the node's lost peer and has the full state.
fn until_replaced(nodes: &Nodes, number: usize, lost: &Option<String>) {
    until("a new peer is there", || replica_id(nodes, number).is_some_and(|replica_id| Some(replica_id) != *lost));
    until("the new peer is a member, and the lost one is not", || {
        let leader = nodes.status(&nodes.peers("kv")[nodes.leader("kv")]);
        leader.is_some_and(|status| {
            let is_empty = |what: &str| status[what].as_array().is_some_and(Vec::is_empty);
            is_empty("joining") && is_empty("leaving") && status["members"].as_array().is_some_and(|all| all.len() == 3)
        })
    });
    nodes.until_equal("kv");
}

#[test]
fn the_leader_replaces_a_peer_whose_files_are_an_older_copy() {
    let (mut nodes, old) = with_an_old_copy();
    let lost = replica_id(&nodes, 1);
    nodes.run_ok(&["kv", "put", &all_peers(&nodes), "paid", "yes"]);
    nodes.until_equal("kv");
    nodes.kill(1);
    put_back(&nodes, 1, &old);
    nodes.start_node(1);
    until_replaced(&nodes, 1, &lost);
    // The new peer's vote counts: it forms a majority with the third peer.
    nodes.kill(0);
    assert_eq!(nodes.run_ok(&["kv", "get", &all_peers(&nodes), "paid"]), "yes");
    nodes.run_ok(&["kv", "put", &all_peers(&nodes), "after", "1"]);
    // The files of the lost peer are removed.
    let lost = lost.unwrap().replace('"', "");
    until("its files are gone", || nodes.log(1).contains("the peer has left its cluster and is removed"));
    assert!(!nodes.data(1).join("snapshots").join(lost).exists());
}

#[test]
fn a_node_that_comes_back_with_an_empty_folder_gets_a_new_peer() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    nodes.run_ok(&["kv", "put", &all_peers(&nodes), "a", "1"]);
    nodes.until_equal("kv");
    let lost = replica_id(&nodes, 1);
    nodes.kill(1);
    fs::remove_dir_all(nodes.data(1)).unwrap();
    nodes.start_node(1);
    until_replaced(&nodes, 1, &lost);
    nodes.kill(0);
    nodes.run_ok(&["kv", "put", &all_peers(&nodes), "b", "2"]);
    assert_eq!(nodes.run_ok(&["kv", "list", &all_peers(&nodes)]), "a\t1\nb\t2");
}

/// The files are copied while the node is running, as with a disk snapshot, and the node is not restarted until they
/// are restored. According to those files, its peer is the only member.
#[test]
fn a_peer_that_was_alone_in_the_older_copy_is_replaced_though_nobody_uses_the_cluster() {
    let mut nodes = Nodes::start(3);
    let (first, second) = (nodes.peers("kv")[0].to_string(), nodes.peers("kv")[1].to_string());
    nodes.run_ok(&["create", "--backend", "kv", &first]);
    nodes.run_ok(&["kv", "put", &first, "before", "1"]);
    let old = nodes.folder().join("old");
    nodes.pause(0);
    copy(&nodes.data(0), &old);
    nodes.resume(0);
    nodes.run_ok(&["members", &first, "--set", &all_peers(&nodes), "--from", &first]);
    nodes.run_ok(&["kv", "put", &all_peers(&nodes), "paid", "yes"]);
    nodes.run_ok(&["transfer", &first, "--to", &second]);
    until("the cluster is quiescent", || {
        nodes.peers("kv").iter().all(|peer| nodes.status(peer).is_some_and(|status| status["asleep"] == true))
    });
    let lost = replica_id(&nodes, 0);
    nodes.kill(0);
    put_back(&nodes, 0, &old);
    nodes.start_node(0);
    until_replaced(&nodes, 0, &lost);
    until("the old peer is gone", || nodes.log(0).contains("the peer has left its cluster and is removed"));
    // The new peer's vote counts: it forms a majority with the third peer.
    nodes.kill(1);
    assert_eq!(nodes.run_ok(&["kv", "list", &all_peers(&nodes)]), "before\t1\npaid\tyes");
}

#[test]
fn a_cluster_of_one_goes_on_from_an_older_copy_as_nobody_else_has_its_state() {
    let mut nodes = Nodes::start(3);
    nodes.create("shared", "kv", &[]);
    let alone = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["create", "--backend", "kv", &alone]);
    nodes.run_ok(&["kv", "put", &alone, "key", "1"]);
    let old = nodes.folder().join("old");
    nodes.kill(0);
    copy(&nodes.data(0), &old);
    restart_noticed(&mut nodes, 0);
    nodes.kill(0);
    put_back(&nodes, 0, &old);
    nodes.start_node(0);
    let noticed = "put back to an older copy";
    until("the node knows of it", || nodes.log(0).contains(noticed));
    assert_eq!(nodes.run_ok(&["kv", "get", &alone, "key"]), "1");
    nodes.run_ok(&["kv", "put", &alone, "key", "2"]);
    // Its doubt about the configuration survives a restart.
    nodes.kill(0);
    nodes.start_node(0);
    assert_eq!(nodes.run_ok(&["kv", "get", &alone, "key"]), "2");
}

#[test]
fn a_majority_that_lacks_an_acknowledged_write_does_not_go_on_without_it() {
    let (mut nodes, old) = with_an_old_copy();
    let lost = replica_id(&nodes, 1);
    nodes.kill(2);
    nodes.run_ok(&["kv", "put", &all_peers(&nodes), "paid", "yes"]);
    nodes.kill(1);
    put_back(&nodes, 1, &old);
    nodes.kill(0);
    nodes.start_node(1);
    nodes.start_node(2);
    // Only the first node has the write. The other two would form a majority without it.
    until("the status names the cause", || {
        let status = nodes.status(&nodes.peers("kv")[1]);
        status.is_some_and(|status| status["stopped"].to_string().contains("put back to an older copy"))
    });
    let stopped = nodes.status_of(&nodes.peers("kv")[1])["stopped"].to_string();
    assert!(stopped.contains("zraft store recover"), "it also names the way out if no majority returns: {stopped}");
    nodes.start_node(0);
    assert_eq!(nodes.run_ok(&["kv", "get", &all_peers(&nodes), "paid"]), "yes");
    until_replaced(&nodes, 1, &lost);
    assert_eq!(nodes.run_ok(&["kv", "get", &all_peers(&nodes), "paid"]), "yes");
}

/// A client that writes continuously and records which writes were acknowledged.
struct Writer {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<BTreeMap<String, String>>,
}

impl Writer {
    fn start(nodes: &Nodes) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let (has_ended, runtime) = (Arc::clone(&is_over), runtime());
        let kv = runtime.block_on(async { nodes.kv("kv") });
        let thread = thread::spawn(move || {
            let mut acknowledged = BTreeMap::new();
            for number in 0.. {
                if has_ended.load(Ordering::Relaxed) {
                    break;
                }
                let (key, value) = (format!("key {number}"), number.to_string());
                // An unacknowledged write might or might not have taken effect.
                if runtime.block_on(kv.put(key.clone(), value.clone())).is_ok() {
                    acknowledged.insert(key, value);
                }
            }
            acknowledged
        });
        Self { is_over, thread }
    }

    fn stop(self) -> BTreeMap<String, String> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

#[test]
fn no_acknowledged_write_is_lost_under_load_when_files_are_an_older_copy() {
    let (mut nodes, old) = with_an_old_copy();
    let lost = replica_id(&nodes, 1);
    let writer = Writer::start(&nodes);
    let written =
        |nodes: &Nodes, number: usize| nodes.status(&nodes.peers("kv")[number]).map(|status| status["last"].as_u64());
    let before = written(&nodes, 0);
    until("much is written", || written(&nodes, 0) > before.map(|last| last.map(|last| last + 50)));
    nodes.kill(2);
    let before = written(&nodes, 0);
    until("more is written by two", || written(&nodes, 0) > before.map(|last| last.map(|last| last + 50)));
    nodes.kill(1);
    put_back(&nodes, 1, &old);
    nodes.kill(0);
    nodes.start_node(1);
    nodes.start_node(2);
    nodes.start_node(0);
    until_replaced_under_load(&nodes, &lost);
    let acknowledged = writer.stop();
    assert!(acknowledged.len() > 80, "too little was acknowledged to say anything: {}", acknowledged.len());
    runtime().block_on(async {
        let kv = nodes.kv("kv");
        for (key, value) in &acknowledged {
            let entry = kv.get(key.clone()).await.unwrap().unwrap_or_else(|| panic!("{key} is lost"));
            assert_eq!(String::from_utf8(entry.value).unwrap(), *value);
        }
    });
    nodes.until_equal("kv");
}

fn until_replaced_under_load(nodes: &Nodes, lost: &Option<String>) {
    until("a new peer is there", || replica_id(nodes, 1).is_some_and(|replica_id| Some(replica_id) != *lost));
}
