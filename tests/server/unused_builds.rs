//! Tests that the builds which upgrades have replaced leave a node, unless something needs them.

use std::collections::BTreeSet;
use std::fs;

use zraft::types::Digest;

use crate::harness::{Nodes, until};
use crate::upgrade::{until_on, write_component};

const NAME: &str = "app";
/// A node looks for unused builds every few election timeouts.
const SETTINGS: &str = "election_timeout_ms = 300";

/// Builds differ in a custom section.
fn build(number: u8) -> Vec<u8> {
    [wat::parse_str(include_str!("../components/minimal.wat")).unwrap(), vec![0, 3, 1, b'n', number]].concat()
}

fn build_file(nodes: &Nodes, number: u8) -> String {
    write_component(nodes, "build.wasm", &build(number))
}

fn upgrade(nodes: &Nodes, number: u8) {
    nodes.run_ok(&["upgrade", &nodes.list(NAME, &[0]), "--backend", &build_file(nodes, number)]);
}

fn compact(nodes: &Nodes) {
    nodes.run_ok(&["erase", "--yes", &nodes.list(NAME, &[0])]);
}

/// The digests of the files in a directory of the first node.
fn digests(nodes: &Nodes, dir: &str) -> BTreeSet<String> {
    let files = fs::read_dir(nodes.data(0).join(dir)).unwrap();
    files.map(|file| file.unwrap().file_name().to_string_lossy().chars().take(64).collect()).collect()
}

fn until_only(nodes: &Nodes, builds: &[u8]) {
    let expected: BTreeSet<_> = builds.iter().map(|number| Digest::of(&build(*number)).to_string()).collect();
    until(&format!("only the builds {builds:?} are left"), || {
        digests(nodes, "components") == expected && digests(nodes, "compiled").is_subset(&expected)
    });
}

#[test]
fn compaction_deletes_the_builds_that_no_cluster_needs() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, SETTINGS);
    nodes.create(NAME, &build_file(&nodes, 0), &[]);
    nodes.create("other", &build_file(&nodes, 2), &[]);
    (1..=4).for_each(|number| upgrade(&nodes, number));
    compact(&nodes);
    until_only(&nodes, &[0, 2, 4]);

    upgrade(&nodes, 1);
    nodes.kill(0);
    nodes.start_node(0);
    until_on(&nodes, &nodes.peers(NAME), Digest::of(&build(1)));
}

#[test]
fn the_copy_of_a_snapshot_keeps_its_build() {
    let settings = format!("{SETTINGS}\nsnapshot_backup = true");
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, &settings);
    nodes.create(NAME, &build_file(&nodes, 0), &[]);
    for number in 1..=2 {
        upgrade(&nodes, number);
        compact(&nodes);
    }

    assert!(nodes.terminate(0));
    nodes.start_node_with(0, &settings);
    assert!(digests(&nodes, "components").contains(&Digest::of(&build(1)).to_string()));
}

#[test]
fn a_quiet_cluster_keeps_few_builds_and_a_new_peer_catches_up() {
    const UPGRADES: u8 = 30;
    const MAX_BUILDS: usize = 6;

    let mut nodes = Nodes::prepare(2);
    (0..2).for_each(|number| nodes.start_node_with(number, SETTINGS));
    nodes.run_ok(&["create", "--backend", &build_file(&nodes, 0), &nodes.list(NAME, &[0])]);
    let open_files = || fs::read_dir(format!("/proc/{}/fd", nodes.process_id(0))).unwrap().count();
    let open_before = open_files();

    (1..=UPGRADES).for_each(|number| upgrade(&nodes, number));
    until("few builds are stored", || digests(&nodes, "components").len() <= MAX_BUILDS);
    until("few builds are loaded", || open_files() <= open_before + MAX_BUILDS);

    nodes.move_peers(NAME, &[0], &[0, 1]);
    until_on(&nodes, &nodes.peers(NAME), Digest::of(&build(UPGRADES)));
}
