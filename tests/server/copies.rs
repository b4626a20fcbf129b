//! Tests nodes that run from copied files: an old copy that replaces newer files, or a clone alongside the original.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::harness::{Nodes, free_port, until};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Returns the operator warnings in a node's status.
fn warnings(nodes: &Nodes, number: usize) -> String {
    let output = nodes.zraft(&["status", "--json", nodes.address(number).as_str()]);
    let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    status["warnings"].to_string()
}

fn all_peers(nodes: &Nodes) -> String {
    nodes.peers("kv").iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// A clone of a node. Killed when dropped.
struct ClonedNode(Child);

impl Drop for ClonedNode {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl ClonedNode {
    /// Starts a second process for a node, with its certificate and a copy of its files, on another port.
    fn start(nodes: &Nodes, number: usize, files: &Path) -> Self {
        let (node, certs) = (nodes.address(number).to_string(), nodes.certs());
        let pem = |name: String| certs.join(name).display().to_string();
        let stem = node.replace(':', "-");
        let child = Command::new(env!("CARGO_BIN_EXE_zraft"))
            .args(["serve", "--node", &node, "--listen", &format!("127.0.0.1:{}", free_port())])
            .args([
                "--log-dir",
                &files.display().to_string(),
                "--guest-threads",
                "1",
                "--ca",
                &pem("ca.pem".to_owned()),
            ])
            .args(["--cert", &pem(format!("{stem}.pem")), "--key", &pem(format!("{stem}-key.pem"))])
            .stdout(Stdio::null())
            .stderr(File::create(nodes.folder().join("double.log")).unwrap())
            .spawn()
            .unwrap();
        Self(child)
    }
}

#[test]
fn a_clone_that_runs_beside_its_original_is_ignored() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peers = all_peers(&nodes);
    nodes.run_ok(&["kv", "put", &peers, "a", "1"]);
    // A leader sends messages to all peers, so both other nodes get to know the original.
    if nodes.leader("kv") != 2 {
        nodes.run_ok(&["transfer", &nodes.peers("kv")[0].to_string(), "--to", &nodes.peers("kv")[2].to_string()]);
    }
    nodes.run_ok(&["kv", "put", &peers, "a", "2"]);
    nodes.until_equal("kv");
    // This is like taking a snapshot of the machine's disk while the node is running.
    let files = nodes.folder().join("double");
    copy(&nodes.data(2), &files);
    nodes.run_ok(&["kv", "put", &peers, "b", "2"]);
    let _clone = ClonedNode::start(&nodes, 2, &files);
    for other in [0, 1] {
        until("the clone is noticed", || warnings(&nodes, other).contains("are a copy of those of the node at"));
        nodes.until_logged(other, "ignoring a node");
        let (log, original) = (nodes.log(other), nodes.address(2).to_string());
        let line = log.lines().find(|line| line.contains("ignoring a node")).unwrap();
        assert!(line.matches("127.0.0.1:").count() >= 3 && line.contains(&original), "both are named: {line}");
    }
    // The original is still accepted: once node 0 is down, there would be no majority without it.
    nodes.kill(0);
    nodes.run_ok(&["kv", "put", &peers, "c", "3"]);
    assert_eq!(nodes.run_ok(&["kv", "list", &peers]), "a\t2\nb\t2\nc\t3");
}

#[test]
fn an_old_copy_is_noticed_by_nodes_that_were_restarted_since() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peers = all_peers(&nodes);
    nodes.run_ok(&["kv", "put", &peers, "a", "1"]);
    nodes.until_equal("kv");
    nodes.kill(2);
    let files = nodes.folder().join("old");
    copy(&nodes.data(2), &files);
    nodes.start_node(2);
    nodes.until_equal("kv");
    (0..3).for_each(|number| nodes.kill(number));
    fs::remove_dir_all(nodes.data(2)).unwrap();
    fs::rename(&files, nodes.data(2)).unwrap();
    (0..3).for_each(|number| nodes.start_node(number));
    let put_back = "put back to an older copy";
    until("another node notices", || (0..2).any(|number| nodes.log(number).contains(put_back)));
    until("the node itself reports it", || warnings(&nodes, 2).contains(put_back));
    assert_eq!(nodes.run_ok(&["kv", "get", &peers, "a"]), "1");
}
