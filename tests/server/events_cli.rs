//! Tests the commands for streams, requests and pushes.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use serde_json::{Value, json};

use crate::harness::{Nodes, free_port, until, until_some};

const COURIER: &str = "tests/components/courier.wasm";

/// Starts a node with a courier, whose endpoint `carrier` refuses connections. Also returns the peer.
fn courier() -> (Nodes, String) {
    let mut nodes = Nodes::prepare(1);
    std::fs::write(nodes.folder().join("push.secret"), "whsec_MTIzNDU2Nzg5MDEy").unwrap();
    let url = format!("http://127.0.0.1:{}", free_port());
    let endpoint = format!("[endpoints.carrier]\nurl = '{url}'\nclusters = ['*']\nsigning_secret_file = 'push.secret'");
    nodes.start_node_with(0, &endpoint);
    nodes.create("courier", COURIER, &[]);
    let peer = nodes.peers("courier")[0].to_string();
    (nodes, peer)
}

fn objects(nodes: &Nodes, arguments: &[&str]) -> Vec<Value> {
    let lines = nodes.run_ok(&[arguments, &["--json"]].concat());
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn cursor(object: &Value) -> &str {
    object["cursor"].as_str().unwrap()
}

#[test]
fn no_printed_cursor_skips_an_event() {
    let (nodes, peer) = courier();
    let notes = |flags: &[&str]| objects(&nodes, &[&["events", &peer, "notes"], flags].concat());
    let ids = |lines: &[Value]| Vec::from_iter(lines.iter().map(|line| line["event"]["id"].as_u64().unwrap()));
    // Each entry fills a page.
    for first in ["0", "3", "6"] {
        nodes.run_ok(&["call", &peer, "note-many", first, "3", "100000"]);
    }

    assert_eq!(ids(&notes(&[])), Vec::from_iter(0..9));
    let limited = notes(&["--limit", "4"]);
    assert_eq!(ids(&limited), [0, 1, 2, 3, 4, 5], "it ends with a whole entry");
    assert_eq!(ids(&notes(&["--after", cursor(&limited[4])])), [3, 4, 5, 6, 7, 8]);
    assert_eq!(ids(&notes(&["--after", cursor(&limited[5])])), [6, 7, 8]);
    assert!(notes(&["--after", "now"]).is_empty());

    let streams = |flags: &[&str]| objects(&nodes, &[&["events", &peer], flags].concat()).len();
    assert_eq!([streams(&[]), streams(&["--user", "ann"])], [3, 2]);
    nodes.run_err(1, &["events", &peer, "audit", "--user", "ann"]);
    nodes.run_ok(&["events", &peer, "audit", "--user", "ann", "--claim", "role=auditor"]);
    nodes.run_err(5, &["events", &peer, "missing"]);

    nodes.run_err(2, &["settings", &peer, "--event-retention", "6m"]);
    nodes.run_ok(&["settings", &peer, "--event-retention-bytes", "64KiB"]);
    let expired = nodes.run_err(5, &["events", &peer, "notes", "--after", cursor(&limited[0])]);
    assert!(expired.contains("no longer kept; start again"), "{expired}");
}

#[test]
fn a_follower_of_a_backend_outlasts_outages_from_its_start_on() {
    let mut nodes = Nodes::start(1);
    nodes.create("ticker", "tests/components/ticker.wasm", &[]);
    let peer = nodes.peers("ticker")[0].to_string();
    let moot = nodes.run_err(0, &["settings", &peer, "--event-retention-bytes", "1GiB"]);
    assert!(moot.contains("keeps at most 8.0 MiB"), "{moot}");
    nodes.run_ok(&["write", &peer, "\u{1}before"]);
    nodes.run_err(1, &["events", &peer.replace("ticker@", "other@"), "ticks", "--follow"]);
    nodes.kill(0);

    let mut command = nodes.command(&["events", &peer, "ticks", "--follow", "--limit", "2", "--timeout-ms", "3000"]);
    let mut follower = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut warnings = BufReader::new(follower.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(warnings.next().unwrap().contains("waiting to begin"));
    nodes.start_node(0);
    assert!(lines.next().unwrap().ends_with(r#""event":"before"}"#));

    nodes.kill(0);
    assert!(warnings.next().unwrap().contains("waiting to continue"));
    nodes.start_node(0);
    nodes.run_ok(&["write", &peer, "\u{1}after"]);
    assert!(lines.next().unwrap().ends_with(r#""event":"after"}"#));
    assert!(follower.wait().unwrap().success());
}

#[test]
fn an_export_has_the_cursor_at_which_its_tables_continue() {
    let (nodes, peer) = courier();
    nodes.run_ok(&["call", &peer, "put", "a", "1"]);
    let [lines, csv] = ["all.jsonl", "items.csv"].map(|name| nodes.folder().join(name).display().to_string());
    let exported = objects(&nodes, &["data", "export", &peer, &lines]).remove(0);
    let of_table = objects(&nodes, &["data", "export", &peer, &csv, "--table", "items"]).remove(0);
    for (file, report) in [(&lines, &exported), (&format!("{csv}.meta"), &of_table)] {
        assert!(std::fs::read_to_string(file).unwrap().contains(cursor(report)), "{file}");
    }

    nodes.run_ok(&["call", &peer, "remove", "a"]);
    let changes = objects(&nodes, &["events", &peer, "items", "--after", cursor(&exported)]);
    assert!(
        matches!(&changes[..], [line] if line["event"] == json!({ "table": "items", "key": "a", "deleted": true }))
    );
    nodes.run_ok(&["data", "import", &peer, &lines]);
    nodes.run_ok(&["data", "import", &peer, &csv, "--table", "items"]);
    assert_eq!(nodes.run_ok(&["query", &peer, "item", "a"]), "1");

    assert!(!nodes.run_err(0, &["data", "export", &peer]).contains("omits"));
    nodes.run_ok(&["call", &peer, "ship", "1", "/", "3600000"]);
    assert!(nodes.run_err(0, &["data", "export", &peer]).contains("omits the pending requests of the kind parcel"));
}

#[test]
fn requests_and_pushes_are_listed_changed_and_paused_by_a_restore() {
    let (nodes, peer) = courier();
    nodes.run_ok(&["push", "add", &peer, "feed", "--stream", "notes", "--endpoint", "carrier", "--path", "/notes"]);
    nodes.run_err(1, &["push", "add", &peer, "other", "--stream", "notes", "--endpoint", "missing"]);
    let [first, second] = ["1", "2"].map(|id| nodes.run_ok(&["call", &peer, "ship", id, "/parcels", "3600000"]));
    until("both have failed", || objects(&nodes, &["requests", &peer, "--failing"]).len() == 2);
    assert!(nodes.run_ok(&["requests", &peer, "--limit", "1"]).contains("parcel  POST carrier/parcels"));
    assert!(nodes.run_ok(&["status", &peer]).contains("2 of the requests"));

    nodes.run_ok(&["requests", &peer, "--retry", "all"]);
    let id = objects(&nodes, &["requests", &peer, "--limit", "1"])[0]["id"].to_string();
    assert!(first.contains(&id) && !second.contains(&id));
    nodes.run_ok(&["requests", &peer, "--drop", &id]);
    for flag in ["--drop", "--retry"] {
        nodes.run_err(5, &["requests", &peer, flag, &id]);
    }

    let push = || objects(&nodes, &["push", "list", &peer]).remove(0);
    let failing = until_some("the push has failed", || Some(push()).filter(|push| push["failure"].is_object()));
    nodes.run_ok(&["push", "retry", &peer, "feed", "--after", "now"]);
    until("the push has moved", || push()["cursor"] != failing["cursor"]);

    let (backup, copy) = (nodes.folder().join("backup").display().to_string(), nodes.peers("copy")[0].to_string());
    nodes.run_ok(&["backup", &peer, &backup]);
    let advice = format!("`zraft outbound {copy} --resume`");
    for command in [&["create", &copy, "--from", &backup][..], &["requests", &copy], &["push", "list", &copy]] {
        assert!(nodes.run_err(0, command).contains(&advice), "{command:?}");
    }
    until("the status warns", || nodes.run_ok(&["status", &copy]).contains(&advice));
    let state = |flags: &[&str]| objects(&nodes, &[&["outbound", &copy], flags].concat()).remove(0);
    assert_eq!(state(&[]), json!({ "paused": true, "pending_requests": 1, "pushes": 1, "stopped_pushes": 0 }));
    assert_eq!([&state(&["--resume"])["paused"], &state(&["--pause"])["paused"]], [false, true]);

    nodes.run_ok(&["push", "remove", &peer, "feed"]);
    nodes.run_err(5, &["push", "retry", &peer, "feed"]);
}
