//! Tests the hand-overs that shed what an exact snapshot would keep: deleted data, old seeds and leaks.

use std::time::Duration;

use zraft::settings::Setting;
use zraft_test_support::waiting::{MAX_WORK, runtime};

use super::exact::{ALL, HIDDEN, query, status, until_memories_are_equal, write};
use crate::harness::{Nodes, until};

const LOSSY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/hidden-lossy.wasm");

fn back_up(nodes: &Nodes, name: &str) -> String {
    let file = nodes.folder().join(format!("{name}.backup")).display().to_string();
    nodes.run_ok(&["backup", &nodes.list(name, &[0]), &file]);
    file
}

fn restore(nodes: &Nodes, name: &str, file: &str, options: &[&str]) {
    nodes.run_ok(&[&["create", &nodes.list(name, &[0]), "--from", file], options].concat());
}

/// Returns how often the instance has been used, and its next random number.
fn draw(nodes: &Nodes, name: &str) -> (u64, u64) {
    let reply = nodes.run_ok(&["write", &nodes.list(name, &[0]), "use"]);
    let words: Vec<u64> = reply.split_whitespace().map(|word| word.parse().unwrap()).collect();
    (words[0], words[3])
}

#[test]
fn after_an_erasure_no_memory_has_a_deleted_value() {
    // A freed block loses its first bytes to the allocator.
    const SEARCH: &str = "search a deleted secret";
    let nodes = Nodes::start(3);
    nodes.create("secrets", HIDDEN, &[]);
    write(&nodes, "secrets", &format!("put {0}a deleted secret{0}", "-".repeat(3000)), 1);
    write(&nodes, "secrets", "delete", 1);
    // A trial would take the other answer to this query for a loss, so a copy gets it.
    restore(&nodes, "before", &back_up(&nodes, "secrets"), &["--keep-instance"]);
    assert!(query(&nodes, "before", SEARCH) > 0, "freed memory keeps the value");

    let report = nodes.run_ok(&["erase", &nodes.list("secrets", ALL), "--yes"]);
    assert!(report.contains("a fresh one has taken over"), "{report}");
    assert_eq!(query(&nodes, "secrets", SEARCH), 0);
    until_memories_are_equal(&nodes, "secrets");

    restore(&nodes, "copy", &back_up(&nodes, "secrets"), &["--keep-instance"]);
    assert_eq!(query(&nodes, "copy", SEARCH), 0);
}

#[test]
fn a_restored_copy_draws_other_random_numbers_unless_it_keeps_the_instance() {
    let nodes = Nodes::start(1);
    nodes.create("original", HIDDEN, &[]);
    draw(&nodes, "original");
    let backup = back_up(&nodes, "original");
    restore(&nodes, "fresh", &backup, &[]);
    restore(&nodes, "kept", &backup, &["--keep-instance"]);

    let [original, fresh, kept] = ["original", "fresh", "kept"].map(|name| draw(&nodes, name));
    assert_ne!(fresh.1, original.1);
    assert_eq!(kept, original);
}

#[test]
fn a_new_seed_replaces_only_an_instance_that_has_drawn_random_numbers() {
    let nodes = Nodes::start(1);
    nodes.create("dice", HIDDEN, &[]);
    let peer = nodes.list("dice", &[0]);
    let rotate = |options: &[&str]| {
        let output = nodes.zraft(&[&["rotate-seed", &peer], options].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(rotate(&[]), "");

    draw(&nodes, "dice");
    assert_eq!(rotate(&["--keep-instance"]), "");
    assert_eq!(draw(&nodes, "dice").0, 2);

    assert!(rotate(&[]).contains("a fresh instance has taken over"));
    assert_eq!(draw(&nodes, "dice").0, 1);
}

#[test]
fn an_operator_can_ask_for_a_hand_over_from_level_10() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "feature_level = 9\n");
    nodes.create("asked", HIDDEN, &[]);
    let peer = nodes.list("asked", &[0]);
    assert!(nodes.run_err(1, &["hand-over", &peer]).contains("feature level 10"));

    assert!(nodes.terminate(0));
    nodes.start_node(0);
    write(&nodes, "asked", "leak 9000", 1);
    let memory_bytes = || nodes.status_of(&nodes.peers("asked")[0])["memory_bytes"].as_u64().unwrap();
    assert!(memory_bytes() > 9 << 20);

    nodes.run_ok(&["hand-over", &peer]);
    assert_eq!(write(&nodes, "asked", "leak 0", 1), ["2"]);
    assert!(memory_bytes() < 3 << 20);
}

#[test]
fn a_backend_that_leaks_on_every_command_serves_through_ten_times_its_budget() {
    let nodes = Nodes::start(3);
    nodes.create("leaking", HIDDEN, &["--memory-bytes", "16MiB"]);

    let replies = write(&nodes, "leaking", "leak 256", 640);
    assert_eq!(replies.last().unwrap(), "640");
    until_memories_are_equal(&nodes, "leaking");
    assert!(!status(&nodes, 0).contains("quarantine"));
}

#[test]
fn no_hand_over_drops_a_saved_field_without_consent() {
    const LOSS: &str = "would lose or change leaks";
    let nodes = Nodes::start(1);
    nodes.create("lossy", LOSSY, &["--memory-bytes", "16MiB"]);
    let peer = nodes.list("lossy", &[0]);
    draw(&nodes, "lossy");
    write(&nodes, "lossy", "leak 12000", 1);
    until("the leader explains why the leak stays", || status(&nodes, 0).contains("what it has leaked"));

    let copy = nodes.list("copy", &[0]);
    for (code, command) in [
        (1, &["hand-over", &peer][..]),
        (1, &["settings", &peer, "--memory-bytes", "32MiB"]),
        (3, &["erase", &peer, "--yes"]),
        (0, &["rotate-seed", &peer]),
        (0, &["create", &copy, "--from", &back_up(&nodes, "lossy")]),
    ] {
        let output = nodes.zraft(command);
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && said.contains(LOSS), "{command:?}: {said}");
    }
    let refusal = runtime().block_on(async {
        nodes.client().admin(nodes.peers("lossy")).change_settings(&[Setting::MemoryBytes(32 << 20)], MAX_WORK).await
    });
    assert!(refusal.as_ref().is_err_and(|error| error.to_string().contains(LOSS)), "{refusal:?}");
    assert_eq!(write(&nodes, "lossy", "leak 0", 1), ["2"]);

    nodes.run_ok(&["settings", &peer, "--memory-bytes", "32MiB", "--skip-trial"]);
    assert_eq!(write(&nodes, "lossy", "leak 0", 1), ["1"]);
}

#[test]
fn a_trial_that_does_not_finish_lets_no_budget_change() {
    let nodes = Nodes::start(1);
    nodes.create("slow", HIDDEN, &[]);
    let peer = nodes.list("slow", &[0]);
    draw(&nodes, "slow");
    write(&nodes, "slow", &format!("put {}", "x".repeat(100_000)), 50);
    assert_eq!(query(&nodes, "slow", "uses"), 1);

    for timeout_ms in ["300", "60000"] {
        assert!(
            !nodes.zraft(&["settings", &peer, "--memory-bytes", "800MiB", "--timeout-ms", timeout_ms]).status.success()
        );
        assert_eq!(query(&nodes, "slow", "uses"), 1);
    }
    assert!(nodes.run_err(1, &["hand-over", &peer, "--dry-run"]).contains("the query `uses`"));
}

#[test]
fn a_node_that_stalls_before_the_trial_lets_no_budget_change() {
    const TIMEOUT: Duration = Duration::from_millis(500);
    let nodes = Nodes::start(1);
    nodes.create("stalled", HIDDEN, &[]);
    draw(&nodes, "stalled");
    assert_eq!(query(&nodes, "stalled", "uses"), 1);

    nodes.pause(0);
    let outcome = runtime().block_on(async {
        let admin = nodes.client().admin(nodes.peers("stalled"));
        let mut change = std::pin::pin!(admin.change_settings(&[Setting::MemoryBytes(800 << 20)], TIMEOUT));
        // The stall outlasts the first request, but would end in time for a second.
        let early = tokio::time::timeout(TIMEOUT * 5 / 4, &mut change).await;
        nodes.resume(0);
        if let Ok(outcome) = early { outcome } else { change.await }
    });

    assert!(outcome.is_err(), "{outcome:?}");
    assert_eq!(query(&nodes, "stalled", "uses"), 1);
}

#[test]
fn a_forced_recovery_says_that_it_hands_over_and_can_keep_the_instance() {
    let mut nodes = Nodes::start(2);
    for name in ["fresh", "kept"] {
        nodes.create(name, HIDDEN, &[]);
        draw(&nodes, name);
        nodes.until_equal(name);
    }
    (0..2).for_each(|number| assert!(nodes.terminate(number)));

    let data = nodes.data(0).display().to_string();
    let recover = |options: &[&str]| nodes.zraft(&[&["store", "recover", &data, "--yes", "--peer"], options].concat());
    assert!(String::from_utf8_lossy(&recover(&["fresh"]).stderr).contains("a fresh instance has taken over"));
    assert!(recover(&["kept", "--keep-instance"]).status.success());

    nodes.start_node(0);
    assert_eq!(["fresh", "kept"].map(|name| draw(&nodes, name).0), [1, 2]);
}
