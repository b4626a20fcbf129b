//! What the commands about archives promise, also on stores that refuse and lose objects.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use zraft_test_support::chaos::clock::Clock;

use crate::archive::{json, objects, start_with_target, target_setting};
use crate::harness::{MAX_WAIT, Nodes, runtime, until};
use crate::mock_store::MockStore;
use crate::object_store::ObjectStore;

/// Creates a counter with an archive. Returns its peer, and the status of the archive.
fn archived_counter(nodes: &Nodes) -> (String, Value) {
    nodes.create("count", "counter", &[]);
    let peer = nodes.peers("count")[0].to_string();
    let status = json(&nodes.run_ok(&["archive", "on", "--json", &peer]));
    (peer, status)
}

/// Increments the counter, and returns its value once that is archived.
fn archive_a_write(nodes: &Nodes, peer: &str) -> String {
    let count = nodes.run_ok(&["write", peer, "1"]);
    nodes.run_ok(&["archive", "status", "--wait", peer]);
    count
}

fn replayed_count(nodes: &Nodes, target: &str) -> String {
    nodes.run_ok(&["replay", target, "--query", "null"])
}

#[test]
fn a_command_that_vouches_for_an_archive_replaces_what_is_lost() {
    let (nodes, target) = start_with_target(1);
    let (peer, status) = archived_counter(&nodes);
    let archive = status["location"].as_str().unwrap();

    archive_a_write(&nodes, &peer);
    let segment = objects(archive).pop().unwrap();
    let count = archive_a_write(&nodes, &peer);
    fs::remove_file(segment).unwrap();
    nodes.run_ok(&["archive", "on", &peer]);
    assert_eq!(replayed_count(&nodes, &target), count);

    fs::remove_dir_all(archive).unwrap();
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    assert_eq!(replayed_count(&nodes, &target), count);

    // Only a verification finds damage within a base.
    let base = objects(archive).remove(0);
    fs::write(&base, vec![0; fs::read(&base).unwrap().len()]).unwrap();
    assert!(nodes.run_err(1, &["archive", "verify", &target]).contains("zraft archive base"));
    assert!(nodes.run_err(1, &["archive", "base", &peer, "--as", "alice"]).contains("alice"));
    assert_eq!(json(&nodes.run_ok(&["archive", "list", "--json", &target]))["bases"], 1);
    nodes.run_ok(&["archive", "base", &peer]);
    assert_eq!(replayed_count(&nodes, &target), count);

    nodes.run_ok(&["archive", "off", &peer]);
    nodes.run_err(5, &["archive", "base", &peer]);
}

#[test]
fn a_new_leader_notices_a_lost_segment_and_announces_what_would_expire_at_once() {
    let (mut nodes, target) = start_with_target(1);
    let (peer, status) = archived_counter(&nodes);
    let archive = status["location"].as_str().unwrap();
    archive_a_write(&nodes, &peer);
    let segment = objects(archive).pop().unwrap();
    let count = archive_a_write(&nodes, &peer);

    nodes.kill(0);
    fs::remove_file(segment).unwrap();
    let old_bases = [(0, 30), (1, 20), (2, 10)].map(|(index, days)| add_old_base(archive, index, days));
    nodes.start_node_with(0, &target_setting(&target));
    nodes.until_logged(0, "will delete the moments");
    nodes.until_logged(0, "has lost objects");
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    assert_eq!(replayed_count(&nodes, &target), count);
    assert!(old_bases.iter().all(|base| fs::exists(base).unwrap()));
}

#[test]
fn the_target_is_tried_from_every_peer_and_a_forced_deletion_warns() {
    let mut nodes = Nodes::prepare(2);
    for number in 0..2 {
        let own = nodes.folder().join(format!("vault{number}"));
        fs::create_dir(&own).unwrap();
        nodes.start_node_with(number, &target_setting(own.to_str().unwrap()));
    }
    nodes.create("count", "counter", &[]);
    let error = nodes.run_err(3, &["archive", "on", &nodes.peers("count")[0].to_string()]);
    assert!(error.contains("will fail when") && error.contains("not the same storage"), "{error}");

    nodes.kill(1);
    let forced = nodes.run_err(3, &["delete", "--force", "--yes", &nodes.peers("count")[0].to_string()]);
    assert!(forced.contains("might lack the last writes"), "{forced}");
}

#[test]
fn a_shutdown_and_a_deletion_upload_the_last_writes() {
    let (mut nodes, target) = start_with_target(1);
    let (peer, _) = archived_counter(&nodes);
    assert_eq!(json(&nodes.run_ok(&["archive", "on", "--json", &peer, "--interval", "5min"]))["interval_ms"], 300_000);
    let count = nodes.run_ok(&["write", &peer, "1"]);
    assert!(nodes.terminate(0));
    assert_eq!(replayed_count(&nodes, &target), count);

    nodes.start_node_with(0, &target_setting(&target));
    archive_a_write(&nodes, &peer);
    let count = nodes.run_ok(&["write", &peer, "1"]);
    runtime().block_on(async { nodes.client().admin(nodes.peers("count")).delete(MAX_WAIT).await.unwrap() });
    assert_eq!(replayed_count(&nodes, &target), count);
}

#[test]
fn an_archive_continues_across_feature_level_7() {
    let (mut nodes, target) = start_with_target(1);
    nodes.kill(0);
    nodes.start_node_with(0, &format!("{}\nfeature_level = 6", target_setting(&target)));
    let (peer, _) = archived_counter(&nodes);
    assert!(nodes.run_err(1, &["archive", "on", &peer, "--interval", "1s"]).contains("level 7"));
    archive_a_write(&nodes, &peer);
    let before = nodes.until_equal("count").remove(0);

    nodes.kill(0);
    nodes.start_node_with(0, &format!("{}\nfeature_level = 8", target_setting(&target)));
    until("the level has risen", || nodes.until_equal("count")[0]["feature_level"].as_u64() > Some(6));
    nodes.run_ok(&["archive", "on", &peer, "--interval", "1s"]);
    archive_a_write(&nodes, &peer);
    let after = nodes.until_equal("count").remove(0);

    assert_eq!(json(&nodes.run_ok(&["archive", "verify", "--json", &target]))["bases"], 1);
    for live in [before, after] {
        let replayed = json(&nodes.run_ok(&["replay", "--json", &target, "--at", &live["applied"].to_string()]));
        assert_eq!(replayed["chain"], live["chain"]);
    }
}

/// Starts a node with a counter whose archive reaches back a day. Returns its peer too.
fn with_a_day_of_history() -> (Nodes, String) {
    let (nodes, _) = start_with_target(1);
    let (peer, status) = archived_counter(&nodes);
    add_old_base(status["location"].as_str().unwrap(), 1, 1);
    (nodes, peer)
}

/// Moments are known by the names of their bases, so an empty file will do. Returns its path.
fn add_old_base(archive: &str, index: u64, days: u64) -> String {
    let old_ms = (SystemTime::UNIX_EPOCH.elapsed().unwrap() - Duration::from_secs(days * 86_400)).as_millis();
    let path = format!("{archive}/bases/0001-{index:019}-{old_ms}-0.backup");
    fs::write(&path, "").unwrap();
    path
}

#[test]
fn a_shorter_retention_says_what_it_will_delete() {
    let (nodes, peer) = with_a_day_of_history();
    let warnings = |retention| {
        let output = nodes.zraft(&["archive", "on", &peer, "--retention", retention]);
        assert!(output.status.success());
        (
            String::from_utf8(output.stderr).unwrap(),
            nodes.run_ok(&["status", &peer]).contains("will delete the moments"),
        )
    };

    assert_eq!(warnings("2d"), (String::new(), false));
    let (said, does_node_warn) = warnings("30m");
    assert!(said.contains("means minutes") && said.contains("will delete the archived moments from"), "{said}");
    assert!(does_node_warn);
    assert_eq!(warnings("30d"), (String::new(), false));
}

#[test]
fn an_archive_that_cannot_be_listed_is_not_taken_for_an_empty_one() {
    let (nodes, _) = start_with_target(1);
    nodes.create("count", "counter", &[]);
    let peer = nodes.list("count", &[0]);
    let first = nodes.zraft(&["archive", "on", "--json", &peer]);
    assert!(first.status.success() && first.stderr.is_empty(), "{first:?}");
    let status = json(&String::from_utf8_lossy(&first.stdout));
    nodes.run_ok(&["archive", "off", &peer]);

    let bases = format!("{}/bases", status["location"].as_str().unwrap());
    fs::remove_dir_all(&bases).unwrap();
    std::os::unix::fs::symlink(&bases, &bases).unwrap();
    let said = nodes.run_err(3, &["archive", "on", &peer]);
    assert!(said.contains("they cannot be listed"), "{said}");
}

#[test]
#[ignore = "needs `script` of util-linux"]
fn a_shorter_retention_needs_consent_on_a_terminal() {
    let (nodes, peer) = with_a_day_of_history();
    let answer = |answer: &str| {
        let typed = nodes.folder().join("typed");
        fs::write(&typed, answer).unwrap();
        let line = format!("{} archive on {peer} --retention 30min", env!("CARGO_BIN_EXE_zraft"));
        let mut terminal = Command::new("script");
        terminal.args(["--quiet", "--return", "--command", &line, "/dev/null"]).env("ZRAFT_CERTS", nodes.certs());

        let output = terminal.stdin(File::open(typed).unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("Delete them? [y/N]"), "{output:?}");
        (output.status.code(), nodes.run_ok(&["settings", &peer]).contains("30min"))
    };

    assert_eq!(answer("\n"), (Some(1), false));
    assert_eq!(answer("y\n"), (Some(0), true));
}

#[test]
#[ignore = "needs libfaketime"]
fn a_start_with_a_clock_far_ahead_deletes_no_history_and_is_reported() {
    let (mut nodes, target) = start_with_target(1);
    let (peer, _) = archived_counter(&nodes);
    let first_count = archive_a_write(&nodes, &peer);
    let first_index = nodes.until_equal("count")[0]["applied"].to_string();
    nodes.run_ok(&["archive", "on", &peer, "--retention", "7d"]);
    archive_a_write(&nodes, &peer);
    nodes.run_ok(&["archive", "base", &peer]);
    assert!(!nodes.run_ok(&["status", &peer]).contains("in the future"));

    let clock = Clock::new(nodes.folder(), 0).unwrap();
    clock.set(30 * 86_400).unwrap();
    let variables = clock.environment();
    let with_clock: Vec<_> = ["env"].into_iter().chain(variables.iter().map(String::as_str)).collect();
    nodes.kill(0);
    nodes.start_node_under(&with_clock, 0, &target_setting(&target));
    archive_a_write(&nodes, &peer);
    nodes.run_ok(&["archive", "base", &peer]);

    nodes.kill(0);
    nodes.start_node_with(0, &target_setting(&target));
    archive_a_write(&nodes, &peer);
    assert!(nodes.run_ok(&["status", &peer]).contains("in the future"));
    let replay = nodes.zraft(&["replay", &target, "--at", &first_index, "--query", "null"]);
    assert_eq!(String::from_utf8_lossy(&replay.stdout).trim_end(), first_count, "{replay:?}");
    assert!(String::from_utf8_lossy(&replay.stderr).contains("in the future"), "{replay:?}");
}

#[test]
fn an_object_store_can_refuse_the_head_disown_a_base_and_be_briefly_down() {
    let store = MockStore::start();
    let mut nodes = Nodes::prepare(1);
    nodes.set_variables(&ObjectStore::CREDENTIALS);
    nodes.start_node_with(0, &target_setting(&store.location));

    store.bucket().disowns_bases = true;
    let (peer, _) = archived_counter(&nodes);
    let keys: Vec<_> = store.bucket().objects.keys().cloned().collect();
    assert_eq!(keys.iter().filter(|key| key.contains("/bases/")).count(), 1);
    nodes.run_ok(&["write", &peer, "1"]);
    nodes.run_ok(&["archive", "base", &peer]);

    store.bucket().refuses_overwrites = true;
    store.bucket().outage = 4;
    let count = archive_a_write(&nodes, &peer);
    assert!(nodes.run_ok(&["status", &peer]).contains("entries are still archived"));
    nodes.kill(0);
    assert!(store.bucket().head_writes.windows(2).all(|pair| pair[1] - pair[0] >= Duration::from_secs(2)));

    store.bucket().outage = 4;
    store.bucket().listed.clear();
    assert_eq!(replayed_count(&nodes, &store.location), count);
    let first_segment = keys.iter().find(|key| key.contains("/segments/")).unwrap();
    assert!(!store.bucket().listed.contains(first_segment), "the listing begins at the latest base");

    store.bucket().objects.iter_mut().rfind(|(key, _)| key.contains("/bases/")).unwrap().1.fill(0);
    assert_eq!(replayed_count(&nodes, &store.location), count, "the earlier base is still found");
}
