//! Tests the command-line interface to services, using the bundled `seats`.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::harness::{Nodes, until_some};

/// A live query on the command line.
struct Live {
    process: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Live {
    fn begin(nodes: &Nodes, arguments: &[&str]) -> Self {
        let mut process = Command::new(env!("CARGO_BIN_EXE_zraft"))
            .args(arguments)
            .env("ZRAFT_CERTS", nodes.certs())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process, lines }
    }

    fn next(&mut self) -> String {
        self.lines.next().expect("the command has ended").unwrap()
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn functions_are_called_with_json_and_answers_are_live() {
    let nodes = Nodes::start(3);
    nodes.create("seats", "seats", &[]);
    let peers = nodes.peers("seats").iter().map(ToString::to_string).collect::<Vec<_>>();
    let all = peers.join(",");

    let mut live = Live::begin(&nodes, &["query", &peers[1], "free", "rustconf", "--live"]);
    assert_eq!(live.next(), "100");
    let ticket = nodes.run_ok(&["call", &all, "hold", "\"rustconf\"", "2", "--request-id", "first"]);
    assert_eq!(live.next(), "98");
    assert_eq!(nodes.run_ok(&["call", &all, "hold", "rustconf", "2", "--request-id", "first"]), ticket, "once");
    let ticket: Value = serde_json::from_str(&ticket).unwrap();
    let id = ticket["id"].to_string();
    assert_eq!(nodes.run_ok(&["call", &all, "confirm", &id]), "null");
    assert_eq!(nodes.run_ok(&["query", &peers[2], "sold", "rustconf"]), "2");
    let sold: Value = serde_json::from_str(&nodes.run_ok(&["query", &peers[2], "sold", "rustconf", "--json"])).unwrap();
    assert_eq!(sold, json!({ "result": 2 }));

    // Try a call that the function refuses, and calls that are invalid.
    let refused = nodes.run_err(1, &["call", &all, "hold", "rustconf", "99"]);
    assert!(refused.contains("98 seats are free"), "{refused}");
    let writes = nodes.run_err(1, &["query", &all, "hold", "rustconf", "1"]);
    assert!(!writes.contains("seats are free"), "a query cannot write: {writes}");
    let unknown = nodes.run_err(2, &["call", &all, "sell", "rustconf"]);
    assert!(unknown.contains("sell") && unknown.contains("set-capacity"), "{unknown}");
    let wrong = nodes.run_err(2, &["call", &all, "hold", "rustconf"]);
    assert!(!wrong.is_empty());

    // This compiles the second version, which can take longer than a hold lasts.
    nodes.run_ok(&["upgrade", &peers[0], "--backend", "tests/components/seats-2.wasm", "--dry-run"]);

    // The second version sees the holds of the first, and has one more function.
    let held = nodes.run_ok(&["call", &all, "hold", "rustconf", "3"]);
    let held: Value = serde_json::from_str(&held).unwrap();
    nodes.run_ok(&["upgrade", &peers[0], "--backend", "tests/components/seats-2.wasm"]);
    let found = until_some("the new version answers", || {
        let answer = nodes.zraft(&["query", &peers[0], "held", "rustconf"]);
        answer.status.success().then(|| serde_json::from_slice::<Value>(&answer.stdout).unwrap())
    });
    assert_eq!(found, json!([held]));
}

/// A single word can be either a backend's query or the name of a service function that takes no arguments.
#[test]
fn a_backend_gets_the_bytes_of_a_query_as_before() {
    let nodes = Nodes::start(1);
    nodes.create("counter", "counter", &[]);
    let peer = nodes.peers("counter")[0].to_string();
    assert_eq!(nodes.run_ok(&["write", &peer, "-5"]), "-5");
    assert_eq!(nodes.run_ok(&["query", &peer, "null"]), "-5");
    let refused = nodes.run_err(1, &["query", &peer, "free"]);
    assert!(refused.contains("malformed"), "the backend's own refusal: {refused}");
    let other = nodes.run_err(1, &["call", &peer, "free"]);
    assert!(other.contains("backend"), "{other}");
}
