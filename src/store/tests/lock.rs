//! Only one node can use a directory.

use super::*;
use crate::store::disk::lock::DirLocks;

fn is_refused(options: StoreOptions, dir: &std::path::Path) {
    let error = try_open(options).err().expect("it is refused");
    assert!(matches!(&error, StoreError::InUse { path } if path == dir), "{error}");
}

#[test]
fn a_second_node_creates_nothing_in_a_locked_directory() {
    let dir = TempDir::new().unwrap();
    let options = options(&dir);
    std::fs::create_dir(&options.log_dir).unwrap();
    // The first node has created no file yet.
    let first = DirLocks::exclusive(&[&options.log_dir]).unwrap();
    is_refused(options.clone(), &options.log_dir);
    assert_eq!(std::fs::read_dir(&options.log_dir).unwrap().count(), 0);
    drop(first);
    try_open(options).unwrap();
}

#[test]
fn two_nodes_cannot_share_a_directory_of_snapshots() {
    let bench = Bench::new();
    let shared = options(&bench.dir);
    is_refused(StoreOptions { log_dir: bench.dir.path().join("other"), ..shared.clone() }, &shared.snapshot_dir);
}

#[test]
fn one_directory_may_be_that_of_the_log_and_the_snapshots() {
    let dir = TempDir::new().unwrap();
    let log_dir = dir.path().join("log");
    let options = StoreOptions { snapshot_dir: dir.path().join("log/."), log_dir, ..options(&dir) };
    try_open(options.clone()).unwrap();
    try_open(options).unwrap();
}
