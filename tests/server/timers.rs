//! Tests listing, running and dropping a service's timers as an administrator.

use serde_json::Value;

use crate::harness::{Nodes, until, until_some};

fn timers(nodes: &Nodes, peer: &str, flags: &[&str]) -> Vec<Value> {
    let lines = nodes.run_ok(&[&["timers", "--json", peer], flags].concat());
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_failing_timer_is_listed_and_counted_until_it_is_dropped_or_succeeds() {
    // Without a description, an upgrade can leave timers without a handler.
    const SEATS: &str = "tests/components/seats-plain.wasm";
    let nodes = Nodes::start(2);
    nodes.create("seats", SEATS, &[]);
    let follower = &nodes.peers("seats")[1 - nodes.leader("seats")];
    let peer = &follower.to_string();
    (0..2).for_each(|_| drop(nodes.run_ok(&["call", peer, "hold", "gig", "1"])));

    // This service does not handle timers, so each one fails when it is due and none disappears on its own.
    nodes.run_ok(&["upgrade", peer, "--backend", "tests/components/ledger.wasm"]);
    let names = |flags: &[&str]| -> Vec<String> {
        timers(&nodes, peer, flags).iter().map(|timer| timer["name"].as_str().unwrap().to_owned()).collect()
    };
    let [first, second] = <[String; 2]>::try_from(names(&[])).unwrap();
    assert_eq!([names(&["--limit", "1"]), names(&["--after", &first])], [[first.clone()], [second.clone()]]);
    for flags in [&[][..], &["--drop", &first]] {
        let denied = nodes.run_err(1, &[&["timers", peer, "--as", "alice"], flags].concat());
        assert!(denied.contains("needs admin access"), "{denied}");
    }

    nodes.run_ok(&["timers", peer, "--drop", &first]);
    nodes.run_err(5, &["timers", peer, "--drop", &first]);
    nodes.run_ok(&["timers", peer, "--run", &second]);
    let failing = until_some("it has failed", || timers(&nodes, peer, &["--failing"]).pop());
    assert!(
        failing["name"] == second && failing["failure"]["reason"].as_str().unwrap().contains("events"),
        "{failing}"
    );
    until("the follower counts it", || {
        nodes.status(follower).is_some_and(|status| status["timers"] == 1 && status["failing_timers"] == 1)
    });
    let status = nodes.run_ok(&["status", peer]);
    assert!(status.contains("timers 1, 1 failing") && status.contains("WARNING: 1 of the timers"), "{status}");

    nodes.run_ok(&["upgrade", peer, "--backend", SEATS]);
    until("it has succeeded", || names(&[]).is_empty());
    assert_eq!(nodes.run_ok(&["query", peer, "free", "gig"]), "99", "the hold whose timer was dropped stays");
    nodes.until_equal("seats");

    nodes.create("counter", "counter", &[]);
    let refused = nodes.run_err(1, &["timers", &nodes.peers("counter")[0].to_string()]);
    assert!(refused.contains("runs a backend"), "{refused}");
}
