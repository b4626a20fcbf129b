//! Tests changing the settings of a running cluster.

use serde_json::Value;

use crate::harness::{Nodes, runtime, until, until_some};

const LEDGER: &str = "tests/components/ledger.wasm";

fn settings(nodes: &Nodes, peer: &str, flags: &[&str]) -> Value {
    serde_json::from_str(&nodes.run_ok(&[&["settings", "--json", peer], flags].concat())).unwrap()
}

/// Stores 500 kB values under new keys until the backend refuses one. Returns how many it accepted.
fn fill(nodes: &Nodes, name: &str, prefix: &str) -> usize {
    runtime().block_on(async {
        let kv = nodes.kv(name);
        let mut stored = 0;
        loop {
            match kv.put(format!("{prefix}{stored}"), vec![7; 500_000]).await {
                Ok(_) => stored += 1,
                Err(error) => {
                    assert!(error.to_string().contains("full"), "{error}");
                    return stored;
                }
            }
        }
    })
}

/// The bundled backend reads its memory budget once per instance, and refuses data that would exceed it.
#[test]
fn all_instances_of_a_backend_get_a_new_memory_budget_at_the_same_entry() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &["--memory-bytes", "12MiB", "--request-id-ttl", "1h"]);
    let peers: Vec<_> = nodes.peers("kv").iter().map(ToString::to_string).collect();
    assert_eq!(fill(&nodes, "kv", "a"), 9);
    let raised =
        settings(&nodes, &peers[1], &["--memory-bytes", "16MiB", "--max-log-count", "3", "--min-log-percent", "0"]);
    assert_eq!((&raised["memory_bytes"], &raised["request_id_ttl_ms"]), (&(16 << 20).into(), &3_600_000.into()));

    // One peer restores a snapshot from after the change, while the others keep their instances.
    let follower = (nodes.leader("kv") + 1) % 3;
    let snapshot = |nodes: &Nodes| nodes.status_of(&nodes.peers("kv")[follower])["snapshot"].as_u64();
    until("the new interval makes a snapshot due", || snapshot(&nodes) > Some(0));
    nodes.kill(follower);
    nodes.start_node(follower);
    assert_eq!(fill(&nodes, "kv", "b"), 3, "the backend takes more data");

    let too_low = nodes.run_err(1, &["settings", &peers[0], "--memory-bytes", "5MiB", "--max-sessions", "1"]);
    assert!(too_low.contains("were not changed") && too_low.contains("its state takes"), "{too_low}");
    let too_high = nodes.run_err(1, &["settings", &peers[0], "--memory-bytes", "2GiB"]);
    assert!(too_high.contains("between 1048576 and 1073741824 for a backend"), "{too_high}");
    assert_eq!(settings(&nodes, &peers[2], &[]), raised);
    let lowered = settings(&nodes, &peers[0], &["--memory-bytes", "14MiB", "--max-log-count", "1000"]);
    for status in nodes.until_equal("kv") {
        assert_eq!((&status["memory_budget_bytes"], &status["quarantine"]), (&(14 << 20).into(), &Value::Null));
    }

    // The backup has a snapshot with changed settings, and the last change in its log.
    let (backup, copy) = (nodes.folder().join("backup").display().to_string(), nodes.peers("copy")[0].to_string());
    nodes.run_ok(&["backup", &peers[0], &backup]);
    nodes.run_ok(&["create", &copy, "--from", &backup]);
    assert_eq!(settings(&nodes, &copy, &[]), lowered);
}

/// Stores a megabyte in a ledger cluster. Returns the error message if that is refused.
fn archive(nodes: &Nodes, peer: &str, number: u64) -> Result<(), String> {
    let output = nodes.zraft(&["call", peer, "archive", &(10 * number).to_string(), "10", "100000"]);
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn a_full_service_grows_with_its_quota_also_after_a_restore_and_on_new_peers() {
    let nodes = Nodes::start(2);
    let [peer, copy] = ["ledger", "copy"].map(|name| nodes.peers(name)[0].to_string());
    nodes.run_ok(&["create", &peer, "--service", LEDGER, "--quota", "1MiB"]);
    archive(&nodes, &peer, 0).unwrap();
    assert!(archive(&nodes, &peer, 1).unwrap_err().contains("full"));
    let status = nodes.run_ok(&["status", &peer]);
    assert!(
        status.contains("of 1.0 MiB (95%)") && status.contains(&format!("`zraft settings {peer} --quota")),
        "{status}"
    );

    let denied = nodes.run_err(1, &["settings", &peer, "--quota", "2MiB", "--as", "alice"]);
    assert!(denied.contains("needs admin access"), "{denied}");
    settings(&nodes, &peer, &["--quota", "2MiB", "--ephemeral-calls", "off"]);
    assert!(!nodes.run_ok(&["status", &peer]).contains("WARNING"));
    archive(&nodes, &peer, 1).unwrap();
    assert!(archive(&nodes, &peer, 2).is_err());

    // The backup's log has the change, and a write that needs it.
    let backup = nodes.folder().join("backup").display().to_string();
    nodes.run_ok(&["backup", &peer, &backup]);
    nodes.run_ok(&["create", &copy, "--from", &backup, "--quota", "3MiB"]);
    let restored = settings(&nodes, &copy, &[]);
    assert_eq!((&restored["memory_bytes"], &restored["ephemeral_calls"]), (&(3 << 20).into(), &false.into()));

    let joined = nodes.peers("copy")[1].to_string();
    nodes.run_ok(&["members", &copy, "--set", &format!("{copy},{joined}"), "--from", &copy]);
    nodes.run_ok(&["transfer", &copy, "--to", &joined]);
    assert_eq!(settings(&nodes, &joined, &[]), restored);
    archive(&nodes, &joined, 2).unwrap();
    assert!(archive(&nodes, &joined, 3).is_err());
    settings(&nodes, &joined, &["--apply-fuel", "100000"]);
    assert!(archive(&nodes, &joined, 2).unwrap_err().contains("fuel"));
    nodes.until_equal("copy");
}

#[test]
fn the_size_of_a_service_stays_known_while_its_machine_is_unloaded() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "election_timeout_ms = 50\ndrop_idle_after_ms = 1");
    nodes.create("ledger", LEDGER, &["--memory-bytes", "4MiB"]);
    let peer = &nodes.peers("ledger")[0];
    archive(&nodes, &peer.to_string(), 0).unwrap();
    let status = until_some("it is unloaded", || nodes.status(peer).filter(|status| status["has_machine"] == false));
    assert!((1_000_000..1_010_000).contains(&status["state_bytes"].as_u64().unwrap()), "{status}");
    assert_eq!((&status["quota_bytes"], &status["memory_bytes"]), (&(4 << 20).into(), &status["state_bytes"]));
}

#[test]
fn settings_wait_for_their_feature_level() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "feature_level = 5");
    let peer = nodes.peers("kv")[0].to_string();
    nodes.create("kv", "kv", &["--max-sessions", "7"]);
    let refused = nodes.run_err(1, &["settings", &peer, "--max-sessions", "8", "--timeout-ms", "2000"]);
    assert!(refused.contains("needs feature level 6") && refused.contains(&peer), "{refused}");
    assert_eq!(settings(&nodes, &peer, &[])["max_sessions"], 7);
}

#[test]
fn a_service_is_neither_created_nor_restored_where_its_timers_would_not_run() {
    let mut nodes = Nodes::prepare(2);
    nodes.start_node(0);
    nodes.start_node_with(1, "feature_level = 2");
    let [seats, new] =
        ["seats", "new"].map(|name| nodes.peers(name).iter().map(ToString::to_string).collect::<Vec<_>>());
    let plain = "tests/components/seats-plain.wasm";
    nodes.run_ok(&["create", &seats[0], "--service", plain]);
    let backup = nodes.folder().join("backup").display().to_string();
    nodes.run_ok(&["backup", &seats[0], &backup]);
    for [flag, source, level] in [["--service", plain, "5"], ["--from", &backup, "5"], ["--service", "seats", "6"]] {
        let refused = nodes.run_err(1, &["create", &new[0], &new[1], flag, source]);
        assert!(refused.contains(&format!("{}: a service needs feature level {level}", new[1])), "{refused}");
    }
    nodes.create("new", "counter", &[]);
    nodes.run_ok(&["members", &seats[0], "--set", &seats.join(","), "--from", &seats[0]]);
}
