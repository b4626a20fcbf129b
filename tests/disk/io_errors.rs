//! A sync or a write fails. Earlier writes might not be on the disk, so the node must stop immediately.

use std::path::Path;

use crate::ext4::Ext4;
use crate::harness::{Nodes, until};
use crate::require;
use crate::writers::{WriteHistory, Writers};

const IMAGE_BYTES: u64 = 256 << 20;

#[test]
fn a_node_whose_log_fails_stops_and_acknowledges_nothing_more() {
    require(&["mkfs.ext4", "mount", "umount", "strace"]);
    let disk = Ext4::mount_new(IMAGE_BYTES);
    let mut nodes = Nodes::prepare(1);
    nodes.keep_data_in(&disk.path());
    nodes.start_node(0);
    nodes.create("kv", "kv", &[]);
    let history = WriteHistory::default();
    // Acknowledged entries are in this file first. `store::tests::space` makes the database behind it fail.
    let file = disk.path().join("data-0/log.ahead");
    for (call, number) in [("fdatasync", 20), ("fdatasync", 60), ("pwrite64", 150)] {
        assert!(nodes.terminate(0), "{}", nodes.log(0));
        let trace = nodes.folder().join(format!("{call}-{number}.strace"));
        let fault = format!("inject={call}:error=EIO:when={number}");
        let (trace_path, file) = (trace.to_str().unwrap(), file.to_str().unwrap());
        let strace =
            ["strace", "-D", "-f", "-P", file, "-o", trace_path, "-e", "trace=fdatasync,pwrite64", "-e", &fault];
        nodes.start_node_under(&strace, 0, "");
        let before = history.acknowledged();
        let writers = Writers::start(&nodes, &history);
        assert_eq!(nodes.wait_for_end(0).code(), Some(1), "{}", nodes.log(0));
        writers.stop();
        let acknowledged = history.acknowledged() - before;

        let log = nodes.log(0);
        let last = log.lines().last().unwrap_or_default();
        assert!(last.contains("/log.") && last.contains("Input/output error"), "{last}");
        assert!(last.contains("check the disk, then restart the node"), "{last}");
        assert_eq!(syncs_after_the_fault(&trace), 0, "the node continued after the failure");

        nodes.start_node(0);
        let pending = history.check(&nodes);
        println!(
            "{call} {number} failed: {acknowledged} writes acknowledged and all there; pending writes: {pending:?}"
        );
    }
}

/// How many syncs succeeded after the first injected failure.
fn syncs_after_the_fault(trace: &Path) -> usize {
    let trace = std::fs::read_to_string(trace).unwrap();
    let (_, after) = trace.split_once("(INJECTED)").expect("a failure was injected");
    after.lines().filter(|line| line.contains("fdatasync") && line.trim_end().ends_with("= 0")).count()
}

#[test]
fn a_failed_snapshot_loses_nothing_and_the_log_is_kept() {
    require(&["mkfs.ext4", "mount", "umount", "strace"]);
    let disk = Ext4::mount_new(IMAGE_BYTES);
    let mut nodes = Nodes::prepare(1);
    nodes.keep_data_in(&disk.path());
    nodes.start_node(0);
    nodes.create("kv", "kv", &["--max-log-count", "40", "--kept-log-count", "5"]);
    assert!(nodes.terminate(0), "{}", nodes.log(0));
    // Only snapshots sync this directory.
    let (folder, trace) = (disk.path().join("data-0/snapshots"), nodes.folder().join("fsync.strace"));
    let (folder, trace) = (folder.to_str().unwrap(), trace.to_str().unwrap());
    let fault = "inject=fsync:error=EIO:when=1";
    nodes.start_node_under(&["strace", "-D", "-f", "-P", folder, "-o", trace, "-e", fault], 0, "");
    let history = WriteHistory::default();
    let writers = Writers::start(&nodes, &history);
    writers.until_acknowledged(&history, 200);
    writers.stop();
    nodes.until_logged(0, "no snapshot could be taken");
    nodes.until_logged(0, "Input/output error");
    let taken = |nodes: &Nodes| nodes.status(&nodes.peers("kv")[0]).unwrap()["snapshot"].as_u64() > Some(0);
    until("a later snapshot is taken", || taken(&nodes));
    nodes.kill(0);
    nodes.start_node(0);
    history.check(&nodes);
}
