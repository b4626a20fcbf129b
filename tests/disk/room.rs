//! A disk that was full has space again: after a cluster is deleted, and after a restart without any space.

use std::time::{Duration, Instant};

use crate::ext4::Ext4;
use crate::full::fill;
use crate::harness::{MAX_WAIT, Nodes, runtime, until};
use crate::require;

const IMAGE_BYTES: u64 = 300 << 20;
const VALUE_BYTES: usize = 256 << 10;
/// The log of this many values is larger than the disk.
const WRITES: usize = 1_500;
const KEYS: usize = 10;

fn node_on(disk: &Ext4) -> Nodes {
    let mut nodes = Nodes::prepare(1);
    nodes.keep_data_in(&disk.path());
    nodes.start_node(0);
    nodes
}

#[test]
fn deleting_a_cluster_that_has_filled_the_disk_lets_other_clusters_write() {
    require(&["mkfs.ext4", "mount", "umount"]);
    let disk = Ext4::mount_new(IMAGE_BYTES);
    let nodes = node_on(&disk);
    nodes.create("greedy", "kv", &[]);
    nodes.create("other", "kv", &[]);
    let [greedy, other] = ["greedy", "other"].map(|name| nodes.peers(name)[0].to_string());
    runtime().block_on(async {
        let kv = nodes.kv("greedy");
        for number in 0..WRITES {
            if kv.put(format!("{}", number % KEYS), vec![b'x'; VALUE_BYTES]).await.is_err() {
                break;
            }
        }
    });
    nodes.run_ok(&["delete", &greedy, "--yes"]);
    until("the other cluster takes writes", || nodes.zraft(&["kv", "put", &other, "a", "1"]).status.success());
}

/// The log of a small state does not fill the disk permanently: entries that snapshots have replaced release their
/// space.
#[test]
fn a_cluster_writes_more_than_the_disk_holds_and_waits_little_for_space() {
    require(&["mkfs.ext4", "mount", "umount"]);
    let disk = Ext4::mount_new(IMAGE_BYTES);
    let nodes = node_on(&disk);
    nodes.create("kv", "kv", &[]);
    let mut longest = Duration::ZERO;
    runtime().block_on(async {
        let kv = nodes.kv("kv");
        for number in 0..WRITES {
            let start = Instant::now();
            while let Err(error) = kv.put(format!("{}", number % KEYS), vec![b'x'; VALUE_BYTES]).await {
                assert!(start.elapsed() < MAX_WAIT, "write {number}: {error}");
            }
            longest = longest.max(start.elapsed());
        }
    });
    println!("the longest write took {} ms", longest.as_millis());
}

#[test]
fn a_node_that_was_killed_on_a_full_disk_starts_and_serves_reads() {
    require(&["mkfs.ext4", "mount", "umount"]);
    let disk = Ext4::mount_new(IMAGE_BYTES);
    let mut nodes = node_on(&disk);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    for number in 0..20 {
        nodes.run_ok(&["kv", "put", &peer, "a", &format!("{number}{}", "x".repeat(50_000))]);
    }
    nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
    let ballast = disk.path().join("ballast");
    fill(&ballast, true);
    nodes.kill(0);
    nodes.start_node(0);
    assert_eq!(nodes.run_ok(&["kv", "get", &peer, "a"]), "1");
    std::fs::remove_file(&ballast).unwrap();
    until("writes are accepted", || nodes.zraft(&["kv", "put", &peer, "a", "2"]).status.success());
}
