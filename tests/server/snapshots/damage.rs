//! Tests snapshot files that are damaged or missing. `ZRAFT_FLIPS` sets the number of rounds.

use std::fs;
use std::path::PathBuf;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use crate::harness::{Nodes, until, until_some};

/// After the first snapshot, only repairs take further ones.
const OPTIONS: [&str; 6] = ["--max-log-count", "5", "--kept-log-count", "0", "--min-log-percent", "10000"];

/// Waits until the peer has a snapshot and nothing to complain of. Returns the file.
fn snapshot_file(nodes: &Nodes, number: usize) -> PathBuf {
    until_some("the peer has a snapshot", || find_snapshot_file(nodes, "kv", number))
}

pub fn find_snapshot_file(nodes: &Nodes, name: &str, number: usize) -> Option<PathBuf> {
    let status = nodes.status(&nodes.peers(name)[number]).filter(|status| status["stopped"].is_null())?;
    let prefix = format!("{}-", status["snapshot"]);
    let dirs = nodes.data(number).join("snapshots").read_dir().ok()?.flatten();
    let files = dirs.filter_map(|dir| dir.path().read_dir().ok()).flatten().flatten();
    files.map(|file| file.path()).find(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.starts_with(&prefix) && name.ends_with(".snap")
    })
}

fn put(nodes: &Nodes, numbers: &[usize], key: &str) {
    let peers = nodes.list("kv", numbers);
    until("a write succeeds", || nodes.zraft(&["kv", "put", &peers, key, key]).status.success());
}

fn check_value(nodes: &Nodes, number: usize, key: &str) {
    assert_eq!(nodes.run_ok(&["kv", "get", &nodes.list("kv", &[number]), key]).trim(), key);
}

#[test]
fn a_node_starts_with_a_damaged_snapshot_and_gets_the_state_from_the_others() {
    let rounds = std::env::var("ZRAFT_FLIPS").map_or(3, |text| text.parse().expect("ZRAFT_FLIPS is a number"));
    let mut nodes = Nodes::start(3);
    nodes.create_kv_on("kv", &[0, 1, 2], &OPTIONS);
    (0..5).for_each(|key| put(&nodes, &[0, 1, 2], &format!("early {key}")));

    for round in 0..rounds {
        let mut random = ChaCha8Rng::seed_from_u64(round);
        let path = snapshot_file(&nodes, 0);
        put(&nodes, &[0, 1, 2], &round.to_string());
        nodes.until_equal("kv");
        nodes.kill(0);

        let mut bytes = fs::read(&path).unwrap();
        let place = random.random_range(0..bytes.len());
        bytes[place] ^= 1 << random.random_range(0..8);
        match round % 10 {
            0 => fs::remove_file(&path),
            1 | 4 | 7 => fs::write(&path, &bytes[..place]),
            _ => fs::write(&path, bytes),
        }
        .unwrap();

        nodes.start_node(0);
        until("the snapshot is replaced", || snapshot_file(&nodes, 0) != path);
        assert!(nodes.log(0).contains(&format!("{} is ", path.display())), "the log names the file");
        check_value(&nodes, 0, "early 0");
        check_value(&nodes, 0, &round.to_string());
    }
    nodes.until_equal("kv");
}

#[test]
fn a_leader_replaces_a_snapshot_that_a_new_peer_refuses() {
    let nodes = Nodes::start(2);
    nodes.create_kv_on("kv", &[0], &OPTIONS);
    (0..5).for_each(|key| put(&nodes, &[0], &key.to_string()));

    let path = snapshot_file(&nodes, 0);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();

    nodes.move_peers("kv", &[0], &[0, 1]);
    nodes.until_logged(0, "the running backend writes another snapshot");
    check_value(&nodes, 1, "0");
}
