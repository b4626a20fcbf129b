//! Runs a short scenario with a power cut at every disk change, and a second cut at every change of each recovery.

use std::path::Path;

use redb::{Database, TableDefinition};
use zraft::store::Disk as _;

use super::node::{LOG_DIR, Node};
use crate::sample::is_whole;

/// The number of actions after the first start of the node.
const ACTS: usize = 20;
/// With this seed, one power cut hits a snapshot that has been written but not yet synced.
const SEED: u64 = 2;
/// Minimum number of disk changes in the scenario. A shorter one would test too little.
const LEAST_CHANGES: u64 = 150;
/// A sampled run tests one in this many changes.
const SAMPLED_EVERY: usize = 5;

/// Returns the changes to test: all of them, or a sample.
fn changes() -> impl Iterator<Item = u64> {
    (0..).step_by(if is_whole() { 1 } else { SAMPLED_EVERY })
}

/// Runs the scenario until the power fails at `change`. Returns the node and whether the scenario finished first.
fn until_change(change: u64) -> (Node, bool) {
    let mut node = Node::new(SEED).fork(change);
    node.disk.cut_after(change);
    let Some(mut engine) = node.open() else { return (node, false) };
    let is_over = (0..ACTS).all(|_| node.act(&mut engine).is_some());
    engine.close();
    (node, is_over)
}

/// Asserts that the store can be opened and used, and is still correct after one more power cut.
fn check_still_works(mut node: Node) {
    let mut engine = node.open().expect("there is power");
    for _ in 0..4 {
        node.act(&mut engine).expect("there is power");
    }
    node.cut();
    node.open().expect("there is power");
}

#[test]
fn the_power_may_go_off_at_every_change_and_again_at_every_change_of_the_recovery() {
    for change in changes() {
        let (mut node, is_over) = until_change(change);
        if is_over {
            assert!(change > LEAST_CHANGES, "the scenario has only {change} changes");
            break;
        }
        node.cut();
        check_every_recovery(&node);
    }
}

/// Opens copies of the store, cutting the power at each change that recovery makes.
fn check_every_recovery(node: &Node) {
    for change in changes() {
        let mut copy = node.fork(change);
        copy.disk.cut_after(change);
        let is_recovered = copy.open().is_some();
        copy.cut();
        check_still_works(copy);
        if is_recovered {
            break;
        }
    }
}

/// The next process sees data that the killed one never synced, and must not treat it as durable.
#[test]
fn the_process_may_be_killed_at_every_change_before_the_power_goes_off() {
    for change in changes() {
        let (mut node, is_over) = until_change(change);
        if is_over {
            break;
        }
        node.kill();
        check_every_recovery(&node);
        check_still_works(node);
    }
}

/// A log from an earlier release has no manifest of its files. A process that was killed early might have created only
/// some of them.
#[test]
fn the_power_may_go_off_at_every_change_of_the_first_start_after_an_earlier_release() {
    for change in changes() {
        let (node, _) = until_change(change);
        node.disk.kill();
        if forget_manifest(&node) {
            check_every_recovery(&node);
        }
        if !node.model.peers.is_empty() {
            break;
        }
    }
}

/// Converts the log to the format of an earlier release. Returns false if there is no log yet.
fn forget_manifest(node: &Node) -> bool {
    let path = Path::new(LOG_DIR).join("log.redb");
    if node.disk.open(&path).is_err() {
        return false;
    }
    let storage = node.disk.storage(&path).expect("there is power");
    let database = Database::builder().create_with_backend(storage).expect("a log");
    let transaction = database.begin_write().expect("there is power");
    let meta = TableDefinition::<&str, &[u8]>::new("meta");
    transaction.open_table(meta).expect("the table of a log").remove("manifest").expect("there is power");
    transaction.commit().expect("there is power");
    drop(database);
    node.disk.kill();
    true
}
