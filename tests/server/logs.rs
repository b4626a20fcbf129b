//! Tests `zraft logs`, and the statistics of functions, on real nodes.

use std::cell::RefCell;
use std::fs::File;
use std::process::{Child, Command};

use serde_json::{Value, json};

use crate::harness::{Nodes, until, until_some};
use crate::http::metric;

/// A process that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // Both fail harmlessly if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_node(nodes: &mut Nodes, number: usize) {
    let address = nodes.address(number).to_string();
    nodes.start_node_with(number, &format!("http_addr = \"{address}\""));
}

/// Parses the complete lines of `zraft logs --json`.
fn events(text: &str) -> Vec<Value> {
    text.split_inclusive('\n').filter_map(|line| serde_json::from_str(line).ok()).collect()
}

#[test]
fn logs_show_each_call_once_through_the_death_of_a_node_and_failures_are_counted() {
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| start_node(&mut nodes, number));
    let (file, followed) = (nodes.folder().join("talker.wasm"), nodes.folder().join("followed"));
    std::fs::write(&file, wat::parse_str(include_str!("talker.wat")).unwrap()).unwrap();
    nodes.create("talker", file.to_str().unwrap(), &[]);
    let peers: Vec<_> = nodes.peers("talker").iter().map(ToString::to_string).collect();

    nodes.run_ok(&["call", &peers[0], "note", "--as", "alice"]);
    nodes.run_err(1, &["call", &peers[0], "crash", "--as", "alice"]);
    let shown = nodes.run_ok(&["logs", &peers[1], "--level", "warn"]);
    let texts: Vec<_> = shown.lines().map(|line| line.split_once(" alice: ").unwrap().1).collect();
    assert_eq!(texts, ["few left", r"so\x1b[2J", "wasm `unreachable` instruction executed"]);
    let [printed, failure] = &events(&nodes.run_ok(&["logs", &peers[2], "--json", "--function", "crash"]))[..] else {
        panic!("a line and a failure")
    };
    assert_eq!((&printed["index"], &failure["failure"]), (&failure["index"], &json!("panic")));
    assert_eq!(failure["caller"], json!({ "kind": "user", "name": "alice" }));

    let labels = r#"cluster="talker",function="crash",kind="command""#;
    let address = nodes.address(2).to_string();
    until("the failure is counted", || {
        metric(&address, &format!(r#"function_failures_total{{{labels},fault="panic"}}"#)) == Some(1.0)
    });
    assert_eq!(metric(&address, &format!("function_duration_seconds_count{{{labels}}}")), Some(1.0));
    let status = nodes.status_of(&nodes.peers("talker")[2]);
    assert_eq!((&status["kind"], &status["functions"][0]["failures"]), (&json!("service"), &json!({ "panic": 1 })));
    let status = nodes.run_ok(&["status", &peers[2]]);
    assert!(status.contains("WARNING: calls of crash have failed") && status.contains("  service "), "{status}");
    nodes.until_logged(2, "the call failed");
    let log = nodes.log(2);
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("the call failed")).collect();
    assert!(
        matches!(warnings[..], [line] if ["WARN", "crash", "alice"].iter().all(|word| line.contains(word))),
        "{log}"
    );

    let denied = nodes.run_err(1, &["logs", &peers[0], "--as", "alice"]);
    assert!(denied.contains("needs admin access"), "{denied}");
    nodes.run_ok(&["access", &peers[0], "--grant", "alice=admin"]);
    let mut follow = Command::new(env!("CARGO_BIN_EXE_zraft"));
    follow.args(["logs", &peers[0], "--follow", "--json", "--as", "alice"]).env("ZRAFT_CERTS", nodes.certs());
    let follower = Running(follow.stdout(File::create(&followed).unwrap()).spawn().unwrap());
    let count = |key: &str, value: &str| {
        events(&std::fs::read_to_string(&followed).unwrap()).iter().filter(|event| event[key] == value).count()
    };
    until("the earlier lines are shown", || count("function", "crash") == 2);

    // The commands were read from this node.
    nodes.kill(0);
    nodes.run_ok(&["call", &peers[1], "greet", "--timeout-ms", "60000"]);
    until("another peer provides the command", || count("function", "greet") == 1 && count("event", "unreachable") > 0);
    start_node(&mut nodes, 0);
    until("the node answers again", || count("event", "reachable") > 0);
    nodes.until_equal("talker");
    peers.iter().for_each(|peer| drop(nodes.run_ok(&["query", peer, "greet"])));
    until("all queries are shown", || count("function", "greet") >= 4);

    nodes.run_ok(&["access", &peers[0], "--revoke", "alice"]);
    let follower = RefCell::new(follower);
    let ended = until_some("it ends when its access is revoked", || follower.borrow_mut().0.try_wait().unwrap());
    assert_eq!(ended.code(), Some(1));
    assert_eq!(["note", "crash", "greet"].map(|function| count("function", function)), [3, 2, 4]);
    let restarted = nodes.address(0).to_string();
    assert_eq!(metric(&restarted, &format!("function_calls_total{{{labels}}}")), None, "replays do not count");
}
