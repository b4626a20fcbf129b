//! Tests backends that their serde snapshots do not reproduce, in clusters that are held at feature level 9.

use zraft::client::{Session, SessionOptions};

use super::damage::find_snapshot_file;
use crate::harness::{MAX_WAIT, Nodes, runtime, until, until_some};

const FORGETFUL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/forgetful.wasm");
const CORRECTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/forgetful-2.wasm");

const WARNING: &str = "do not reproduce its backend";

fn start_at_level_9(count: usize) -> Nodes {
    let mut nodes = Nodes::prepare(count);
    nodes.set_variables(&[("ZRAFT_FEATURE_LEVEL", "9")]);
    (0..count).for_each(|number| nodes.start_node(number));
    nodes
}

/// Sends a command `count` times, and returns the replies.
fn write(nodes: &Nodes, name: &str, command: &'static str, count: usize) -> Vec<u64> {
    runtime().block_on(async {
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let (session, _notices) =
            Session::connect_with(nodes.client(), nodes.peers(name), MAX_WAIT, options).await.unwrap();
        let mut replies = Vec::new();
        for _ in 0..count {
            let reply = session.write(command).await.unwrap().reply;
            replies.push(str::from_utf8(&reply).unwrap().parse().unwrap());
        }
        replies
    })
}

fn status(nodes: &Nodes, number: usize) -> String {
    nodes.run_ok(&["status", "--json", nodes.address(number).as_str()])
}

/// Writes until the check of a snapshot makes a node warn.
fn until_warns(nodes: &Nodes, name: &str, warning: &str) {
    until("the peer warns", || {
        write(nodes, name, "idle", 20);
        status(nodes, 0).contains(warning)
    });
}

fn snapshot_index(nodes: &Nodes, name: &str) -> u64 {
    nodes.status_of(&nodes.peers(name)[0])["snapshot"].as_u64().unwrap()
}

fn kill_and_restart_all(nodes: &mut Nodes) {
    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| nodes.start_node(number));
}

#[test]
fn each_mistake_gets_a_warning_and_costs_no_result() {
    const MISTAKES: [&str; 3] = ["take", "skipped", "global"];
    let mut nodes = start_at_level_9(3);
    let backup = nodes.folder().join("backup").display().to_string();
    let mut replies = MISTAKES.map(|name| {
        nodes.create(name, FORGETFUL, &["--max-log-count", "20"]);
        let replies = write(&nodes, name, name, 40);
        for (number, peer) in nodes.peers(name).iter().enumerate() {
            until("the peer warns", || status(&nodes, number).contains(&format!("{peer} {WARNING}")));
        }
        let saved = nodes.zraft(&["backup", &nodes.list(name, &[0]), &backup]);
        assert!(saved.status.success() && String::from_utf8_lossy(&saved.stderr).contains(WARNING));
        nodes.run_ok(&["create", &nodes.list(&format!("{name}-copy"), &[0]), "--from", &backup]);
        replies
    });

    kill_and_restart_all(&mut nodes);
    for (name, replies) in MISTAKES.into_iter().zip(&mut replies) {
        assert!(!nodes.zraft(&["write", &nodes.list(name, &[0, 1, 2]), "panic"]).status.success());
        replies.extend(write(&nodes, name, name, 10));
    }
    let [mut jobs, skipped, global] = replies;
    assert_eq!(skipped, Vec::from_iter(1..=50));
    assert_eq!(global, skipped);
    let erasure = nodes.zraft(&["erase", &nodes.list("take", &[0]), "--yes"]);
    assert!(!erasure.status.success() && String::from_utf8_lossy(&erasure.stdout).contains("it keeps its log"));
    assert_eq!(snapshot_index(&nodes, "take"), 0);

    nodes.run_ok(&["upgrade", &nodes.list("take", &[0, 1, 2]), "--backend", CORRECTED]);
    for (number, peer) in nodes.peers("take").iter().enumerate() {
        until("the warning ends", || !status(&nodes, number).contains(&format!("{peer} {WARNING}")));
    }
    assert!(snapshot_index(&nodes, "take") > 50);
    kill_and_restart_all(&mut nodes);
    jobs.extend(write(&nodes, "take", "take", 50));
    jobs.sort_unstable();
    assert_eq!(jobs, Vec::from_iter(1..=100));
    assert!(!status(&nodes, 0).contains("acknowledged results"));
}

#[test]
fn state_that_no_later_command_uses_is_not_lost() {
    let mut nodes = start_at_level_9(1);
    nodes.create("rare", FORGETFUL, &["--max-log-count", "20"]);
    assert_eq!(write(&nodes, "rare", "skipped", 1), [1]);
    write(&nodes, "rare", "idle", 30);
    until("the peer warns", || status(&nodes, 0).contains("keeps its log"));

    nodes.kill(0);
    nodes.start_node(0);
    assert_eq!(write(&nodes, "rare", "skipped", 1), [2]);

    // Another budget of memory needs a new instance.
    nodes.run_ok(&["settings", &nodes.list("rare", &[0]), "--memory-bytes", "100MiB"]);
    until("the peer warns", || status(&nodes, 0).contains("may lack acknowledged results"));
}

/// Starts nodes whose snapshots have lost a field, which shows only in the last entry.
fn start_with_late_mistake(count: usize) -> Nodes {
    let nodes = start_at_level_9(count);
    nodes.create("late", FORGETFUL, &["--max-log-count", "40"]);
    write(&nodes, "late", "silent", 1);
    write(&nodes, "late", "idle", 38);
    until("all have a snapshot", || nodes.until_equal("late").iter().all(|peer| peer["snapshot"] != 0));
    assert_eq!(write(&nodes, "late", "skipped", 1), [2]);
    nodes
}

#[test]
fn state_that_only_a_query_reads_gets_a_warning_at_any_age() {
    let nodes = start_at_level_9(1);
    nodes.create("read", FORGETFUL, &["--max-log-count", "20"]);
    write(&nodes, "read", "silent", 1);
    until("snapshots are routine", || {
        write(&nodes, "read", "idle", 20);
        snapshot_index(&nodes, "read") > 60
    });

    nodes.run_ok(&["query", &nodes.list("read", &[0]), "skipped"]);
    until_warns(&nodes, "read", WARNING);
}

#[test]
fn a_node_that_has_recorded_nothing_warns_after_a_result_that_depends_on_the_mistake() {
    let mut nodes = start_with_late_mistake(1);
    assert!(nodes.terminate(0));
    // As after a power cut, or an upgrade from a version without that file.
    std::fs::remove_file(nodes.data(0).join("chains")).unwrap();
    nodes.start_node(0);
    write(&nodes, "late", "skipped", 1);
    until_warns(&nodes, "late", "may lack acknowledged results");
}

fn restart_until_doubt(nodes: &mut Nodes) {
    assert!(nodes.terminate(0));
    nodes.start_node(0);
    until("the peer warns", || status(nodes, 0).contains("may lack acknowledged results"));
}

#[test]
fn a_replay_that_contradicts_acknowledged_results_gets_a_lasting_warning() {
    let mut nodes = start_with_late_mistake(1);
    restart_until_doubt(&mut nodes);
    restart_until_doubt(&mut nodes);
}

#[test]
fn a_query_is_answered_by_the_only_instance_that_has_the_state() {
    let mut nodes = start_with_late_mistake(1);
    assert_eq!(nodes.run_ok(&["query", &nodes.list("late", &[0]), "skipped"]).trim(), "2");
    until_warns(&nodes, "late", "only the running instance has the whole state");
    restart_until_doubt(&mut nodes);
}

#[test]
fn a_backup_that_could_not_be_restored_fails() {
    let nodes = start_with_late_mistake(1);
    let backup = nodes.folder().join("backup").display().to_string();
    // The check of a snapshot finds the mistake. The one that follows leaves nothing to replay.
    let refusal = until_some("a backup fails", || {
        write(&nodes, "late", "skipped", 1);
        let output = nodes.zraft(&["backup", &nodes.list("late", &[0]), &backup]);
        (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
    });
    assert!(refusal.contains("could not be restored"), "{refusal}");
}

#[test]
fn peers_that_all_differ_after_a_restart_settle_on_one_state_and_say_so() {
    let mut nodes = start_with_late_mistake(3);
    let backup = nodes.folder().join("backup").display().to_string();
    // Each peer misses its snapshot at another entry, and takes one there.
    for number in 0..3 {
        let peer = &nodes.peers("late")[number];
        let before = nodes.status_of(peer)["snapshot"].clone();
        std::fs::remove_file(find_snapshot_file(&nodes, "late", number).unwrap()).unwrap();
        nodes.zraft(&["backup", &nodes.list("late", &[number]), &backup]);
        until("the peer has another snapshot", || nodes.status_of(peer)["snapshot"] != before);
        write(&nodes, "late", "skipped", 1);
    }

    (0..3).for_each(|number| assert!(nodes.terminate(number)));
    (0..3).for_each(|number| nodes.start_node(number));
    until("a write succeeds", || nodes.zraft(&["write", &nodes.list("late", &[0, 1, 2]), "idle"]).status.success());
    nodes.until_equal("late");
    (0..3).for_each(|number| assert!(status(&nodes, number).contains("may lack acknowledged results")));
}
