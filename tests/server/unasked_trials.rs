//! Tests that peers find by themselves what a hand-over would lose, and that an upgrade names the clients that it breaks.

use serde_json::Value;

use crate::harness::{Nodes, until};
use crate::upgrade::write_component;
use crate::upgrade_trials::{FIRST, SECOND};

const CALLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/calls.wasm");
const CHANGED_CALLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/calls-2.wasm");

const WARNING: &str = "does not get its whole state back";

fn create(nodes: &Nodes, name: &str, case: &str, options: &[&str]) {
    nodes.create(name, &write_component(nodes, "first", FIRST), &[&["--config", case], options].concat());
}

fn warns(nodes: &Nodes, name: &str, number: usize) -> bool {
    let status = nodes.run_ok(&["status", &nodes.list(name, &[number])]);
    status.lines().any(|line| line.contains(WARNING) && line.contains(&format!("{name}@")))
}

fn has_snapshot(nodes: &Nodes, name: &str) -> bool {
    nodes.status_of(&nodes.peers(name)[0])["snapshot"] != 0
}

#[test]
fn a_state_that_cannot_be_restored_is_reported_and_keeps_its_log_until_a_build_can() {
    let nodes = Nodes::start(1);
    for (name, case) in [("unreadable", "unreadable-made-readable"), ("sound", "set-kept")] {
        create(&nodes, name, case, &["--max-log-count", "20", "--min-log-percent", "0"]);
        for _ in 0..30 {
            nodes.run_ok(&["write", &nodes.list(name, &[0]), "null"]);
        }
    }
    until("the peer warns", || warns(&nodes, "unreadable", 0));
    until("the other peer trims its log", || has_snapshot(&nodes, "sound"));
    assert!(!has_snapshot(&nodes, "unreadable") && !warns(&nodes, "sound", 0));

    let peer = nodes.list("unreadable", &[0]);
    assert!(nodes.run_err(1, &["hand-over", &peer, "--dry-run"]).contains("u128 is not supported"));
    assert!(nodes.run_ok(&["hand-over", &nodes.list("sound", &[0]), "--dry-run"]).contains("nothing was changed"));
    let backup = nodes.folder().join("backup").display().to_string();
    assert!(nodes.run_err(0, &["backup", &peer, &backup]).contains("would fail or lose data"));

    nodes.run_ok(&["upgrade", &peer, "--backend", &write_component(&nodes, "second", SECOND)]);
    until("the peer trims its log", || has_snapshot(&nodes, "unreadable"));
    assert!(!warns(&nodes, "unreadable", 0));
}

#[test]
fn an_erasure_trims_a_log_that_a_failed_trial_has_kept() {
    let nodes = Nodes::start(1);
    create(&nodes, "unreadable", "unreadable", &[]);
    let peer = nodes.list("unreadable", &[0]);
    nodes.run_ok(&["write", &peer, "null"]);
    until("the peer warns", || warns(&nodes, "unreadable", 0));

    let output = nodes.zraft(&["erase", &peer, "--yes"]);
    assert!(output.status.code() == Some(3) && format!("{output:?}").contains("u128 is not supported"), "{output:?}");
    assert!(has_snapshot(&nodes, "unreadable"));
}

#[test]
fn a_global_that_only_a_former_leader_was_asked_for_is_reported_and_stops_an_upgrade() {
    let nodes = Nodes::start(3);
    create(&nodes, "global", "global-shown", &[]);
    let all = nodes.list("global", &[0, 1, 2]);
    let lead = |number| nodes.run_ok(&["transfer", &all, "--to", &nodes.list("global", &[number])]);
    nodes.run_ok(&["write", &all, "null"]);

    lead(0);
    nodes.run_ok(&["query", &nodes.list("global", &[0]), "null"]);
    until("the peer that was asked warns", || warns(&nodes, "global", 0));

    lead(1);
    let said = nodes.run_err(1, &["upgrade", &all, "--backend", &write_component(&nodes, "second", SECOND)]);
    assert!(said.contains("the query `null`") && said.contains("--drop unsaved-state"), "{said}");
}

#[test]
fn a_restart_does_not_let_an_erasure_lose_what_a_trial_has_found() {
    let mut nodes = Nodes::start(1);
    create(&nodes, "global", "global-shown", &[]);
    let peer = nodes.list("global", &[0]);
    nodes.run_ok(&["write", &peer, "null"]);
    nodes.run_ok(&["query", &peer, "null"]);
    until("the peer warns", || warns(&nodes, "global", 0));

    assert!(nodes.terminate(0));
    nodes.start_node(0);
    assert_eq!(nodes.zraft(&["erase", &peer, "--yes"]).status.code(), Some(3));
    until("the peer warns again", || warns(&nodes, "global", 0));
    assert!(nodes.run_ok(&["query", &peer, "null"]).contains("visits: 7"));

    nodes.run_ok(&["hand-over", &peer, "--skip-trial"]);
    until("the warning ends", || !warns(&nodes, "global", 0));
    nodes.run_ok(&["erase", &peer, "--yes"]);
}

#[test]
fn an_upgrade_does_not_pass_for_harmless_without_the_samples_of_a_peer() {
    let mut nodes = Nodes::start(3);
    nodes.create("jobs", CALLS, &[]);
    let running = nodes.list("jobs", &[0, 1]);
    nodes.run_ok(&["transfer", &running, "--to", &nodes.list("jobs", &[0])]);
    nodes.run_ok(&["write", &running, r#"{"submit":{"delay_ms":null}}"#]);
    nodes.kill(2);

    let said = nodes.run_err(3, &["upgrade", &running, "--backend", CHANGED_CALLS, "--deny-breaking", "--dry-run"]);
    assert!(said.contains(&format!("could not get the sampled queries of {}", nodes.list("jobs", &[2]))), "{said}");
}

#[test]
fn an_upgrade_names_the_calls_that_it_breaks_and_can_be_refused_for_them() {
    let nodes = Nodes::start(1);
    nodes.create("jobs", CALLS, &[]);
    let peer = nodes.list("jobs", &[0]);
    let upgrade = ["upgrade", &peer, "--backend", CHANGED_CALLS];
    let denying = [&upgrade[..], &["--deny-breaking"]].concat();
    assert!(nodes.run_err(3, &denying).contains("no call to try"));

    nodes.run_ok(&["write", &peer, r#"{"submit":{"delay_ms":null}}"#]);
    nodes.run_ok(&["query", &peer, r#""count""#]);
    nodes.run_ok(&[&denying[..], &["--dry-run"]].concat());

    nodes.run_ok(&["write", &peer, r#"{"submit":{"delay_ms":3600000,"unknown":1}}"#]);
    nodes.run_ok(&["query", &peer, r#""stats""#]);
    nodes.run_ok(&["write", &peer, r#""survey""#]);
    for refused in [r#"{"cancel":0}"#, r#"{"nonsense":0}"#] {
        assert!(!nodes.zraft(&["write", &peer, refused]).status.success());
    }
    assert!(nodes.run_err(1, &denying).contains("would break deployed clients"));

    let output = nodes.zraft(&[&upgrade[..], &["--json"]].concat());
    let result: Value = serde_json::from_slice(&output.stdout).unwrap();
    let expected = [
        "the command `cancel`: the new build fails on it: malformed command: unknown variant `cancel`",
        "the command `submit`: the new build ignores its field submit.delay_ms",
        "the command `survey`: its answer.waiting is missing",
        "the query `stats`: its answer.waiting is missing",
    ];
    let breaking = result["breaking"].as_array().unwrap();
    assert!(output.status.success() && breaking.len() == expected.len(), "{output:?}");
    for (found, expected) in breaking.iter().zip(expected) {
        assert!(found.as_str().unwrap().starts_with(expected), "{found}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}
