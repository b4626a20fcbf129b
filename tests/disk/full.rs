//! The disk fills up. The node refuses writes with a reason, but serves reads, until there is space again.

use std::fs::File;
use std::io::Write as _;

use crate::ext4::Ext4;
use crate::harness::{Nodes, runtime, until};
use crate::require;
use crate::writers::{WriteHistory, Writers};

const IMAGE_BYTES: u64 = 128 << 20;
/// With less free space than this a node refuses writes.
const MIN_FREE: &str = "min_free_bytes = 16_777_216";

#[test]
fn a_full_disk_refuses_writes_until_there_is_room() {
    require(&["mkfs.ext4", "mount", "umount"]);
    let disk = Ext4::mount_new(IMAGE_BYTES);
    let mut nodes = Nodes::prepare(1);
    nodes.keep_data_in(&disk.path());
    nodes.start_node_with(0, MIN_FREE);
    nodes.create("kv", "kv", &["--max-log-count", "40", "--kept-log-count", "5"]);
    let peer = nodes.peers("kv")[0].to_string();
    let history = WriteHistory::default();

    // Fill the disk first up to that limit, then completely.
    for all in [false, true] {
        let writers = Writers::start(&nodes, &history);
        writers.until_acknowledged(&history, 50);
        let ballast = disk.path().join("ballast");
        fill(&ballast, all);
        until("writes are refused", || {
            let output = nodes.zraft(&["kv", "put", &peer, "other", "1"]);
            let complaint = String::from_utf8_lossy(&output.stderr).into_owned();
            !output.status.success() && complaint.contains(&format!("the disk of {} is full", nodes.address(0)))
        });
        let entries = runtime().block_on(async { nodes.kv("kv").list("", usize::MAX).await.unwrap() });
        assert!(!entries.is_empty(), "reads continue");

        std::fs::remove_file(&ballast).unwrap();
        until("writes are accepted", || nodes.zraft(&["kv", "put", &peer, "other", "2"]).status.success());
        nodes.run_ok(&["kv", "del", &peer, "other"]);
        writers.stop();
        println!("filled, refused and resumed: {} writes acknowledged", history.acknowledged());
    }

    nodes.kill(0);
    nodes.start_node(0);
    let pending = history.check(&nodes);
    println!("all are there after a kill; pending writes: {pending:?}");
}

/// Leaves less space than the node needs, or none at all.
pub fn fill(ballast: &std::path::Path, all: bool) {
    let mut file = File::create(ballast).unwrap();
    let leave_bytes = if all { 0 } else { 8 << 20 };
    let block = vec![7; 64 << 10];
    while all || free_bytes(ballast) > leave_bytes {
        if file.write_all(&block).is_err() {
            break;
        }
    }
    file.sync_all().unwrap();
}

/// The free space of a file's file system, as `df` reports it.
fn free_bytes(path: &std::path::Path) -> u64 {
    let output = std::process::Command::new("df").args(["--output=avail", "-B1"]).arg(path).output().unwrap();
    String::from_utf8(output.stdout).unwrap().lines().last().unwrap().trim().parse().unwrap()
}
