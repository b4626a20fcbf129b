//! A cluster whose time is ahead says so, and a restore sets it right.

use serde_json::Value;
use zraft_test_support::chaos::clock::{Clock, seconds_now};

use crate::harness::Nodes;

const MONTH_SECONDS: i64 = 30 * 86_400;

/// Holds a seat. Returns the ticket's ID, and in how many seconds the hold ends by the real time.
fn hold(nodes: &Nodes, peer: &str) -> (i64, i64) {
    let ticket = nodes.run_ok(&["call", peer, "hold", "gig", "1"]);
    let numbers: Vec<i64> = ticket.split(|c: char| !c.is_ascii_digit()).filter_map(|word| word.parse().ok()).collect();
    let [id, until_ms] = numbers[..] else { panic!("{ticket}") };
    (id, until_ms / 1000 - seconds_now())
}

#[test]
#[ignore = "needs libfaketime"]
fn the_commands_of_the_warning_set_the_time_right_while_ids_keep_rising() {
    let mut nodes = Nodes::start(1);
    nodes.create("seats", "seats", &[]);
    let peer = nodes.peers("seats")[0].to_string();
    assert!(!nodes.run_ok(&["status", &peer]).contains("ahead of the clock"));

    let before_jump = format!("@{}", seconds_now() + 60);

    let clock = Clock::new(nodes.folder(), 0).unwrap();
    clock.set(MONTH_SECONDS).unwrap();
    let variables = clock.environment();
    let with_clock: Vec<_> = ["env"].into_iter().chain(variables.iter().map(String::as_str)).collect();
    nodes.kill(0);
    nodes.start_node_under(&with_clock, 0, "");
    hold(&nodes, &peer);
    nodes.kill(0);
    nodes.start_node(0);

    let (wrong_id, seconds) = hold(&nodes, &peer);
    assert!(seconds > MONTH_SECONDS / 2, "{seconds}");
    nodes.until_logged(0, "30 days ahead of the clock");
    let status = nodes.run_ok(&["status", &peer]);
    let warning =
        status.lines().find(|line| line.contains("30 days ahead of the clock")).unwrap_or_else(|| panic!("{status}"));

    for command in warning.split('`').skip(1).step_by(2) {
        let arguments: Vec<_> = command.split(' ').skip(1).collect();
        let output = nodes.command(&arguments).current_dir(nodes.folder()).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
    let status = nodes.run_ok(&["status", &peer]);
    assert!(!status.contains("ahead of the clock") && !status.contains("are off"), "{status}");
    let (id, seconds) = hold(&nodes, &peer);
    assert!(id > wrong_id && seconds <= 31, "{id} after {wrong_id}, until {seconds} s");
    for timer in nodes.run_ok(&["timers", "--json", &peer]).lines() {
        let at_ms = serde_json::from_str::<Value>(timer).unwrap()["at_ms"].as_i64().unwrap();
        assert!(at_ms / 1000 - seconds_now() <= 31, "{timer}");
    }

    let backup = nodes.folder().join("seats-ahead.backup");
    let kept = nodes.zraft(&["create", &nodes.peers("copy")[0].to_string(), "--from", backup.to_str().unwrap()]);
    assert!(kept.status.success() && String::from_utf8_lossy(&kept.stderr).contains("--reset-time"), "{kept:?}");

    let earlier = nodes.peers("earlier")[0].to_string();
    nodes.run_ok(&["create", &earlier, "--from", backup.to_str().unwrap(), "--at", &before_jump]);
    let (id, seconds) = hold(&nodes, &earlier);
    assert!(id > wrong_id && seconds <= 31, "{id} after {wrong_id}, until {seconds} s");
}
