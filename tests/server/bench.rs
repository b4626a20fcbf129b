//! Tests `zraft bench` against real nodes.

use serde_json::Value;

use crate::harness::Nodes;

const SHORT: [&str; 6] = ["--duration", "1", "--warm-up", "0.2", "--clients", "4"];

fn bench(nodes: &Nodes, name: &str, options: &[&str]) -> Vec<Value> {
    let peers = nodes.peers(name).iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let printed = nodes.run_ok(&[&["bench", "--json", peers.as_str()], &SHORT[..], options].concat());
    printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_cluster_is_measured_in_closed_and_open_loop_with_and_without_sessions() {
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    for options in [&["--reads", "50", "--connections", "2", "--threads", "2"][..], &["--sessions", "--reads", "50"]] {
        let [measured] = bench(&nodes, "kv", options).try_into().unwrap();
        assert_eq!(measured["failed"], 0, "{measured}");
        assert!(measured["writes_ms"]["count"].as_u64() > Some(0), "{measured}");
        assert!(measured["reads_ms"]["p99.9"].as_f64() > Some(0.0), "{measured}");
    }
    // This rate is far below what the cluster could handle.
    let [measured] = bench(&nodes, "kv", &["--rate", "50"]).try_into().unwrap();
    let throughput = measured["throughput"].as_f64().unwrap();
    // On a busy machine, the answers to the warm-up's requests count too.
    assert!((1.0..=75.0).contains(&throughput), "{measured}");
}

#[test]
fn latency_is_drawn_against_load() {
    let nodes = Nodes::start(1);
    nodes.create("count", "counter", &[]);
    let svg = nodes.folder().join("out.svg");
    let steps = bench(&nodes, "count", &["--write", "1", "--plot", svg.to_str().unwrap()]);
    let clients: Vec<_> = steps.iter().map(|step| step["clients"].as_u64().unwrap()).collect();
    assert_eq!(clients, [1, 2, 4]);
    let drawn = std::fs::read_to_string(svg).unwrap();
    assert!(drawn.starts_with("<svg") && drawn.contains("p99.9"), "{drawn}");
}

#[test]
fn what_cannot_be_measured_is_an_error() {
    let nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    let bench =
        |code, options: &[&str]| nodes.run_err(code, &[&["bench", peer.as_str()], &SHORT[..], options].concat());
    assert!(bench(2, &["--reads", "10", "--write", "1"]).contains("--query"));
    assert!(bench(2, &["--rate", "0"]).contains("the rate must be a positive number"));
    assert!(bench(2, &["--threads", "5"]).contains("the number of threads must be"));
    let unanswered = nodes.run_err(1, &[&["bench", "other@127.0.0.1:1"], &SHORT[..]].concat());
    assert!(unanswered.contains("not one request was answered"), "{unanswered}");
}

#[test]
fn the_functions_of_a_service_are_measured() {
    let nodes = Nodes::start(1);
    nodes.create("seats", "seats", &[]);
    // There is one event per key, with 100 seats each.
    let calls =
        ["--service", "set-capacity", "event-{}", "100", "--service-reads", "free", "event-{}", "--reads", "50"];
    for options in [&calls[..], &["--sessions", "--service", "free", "event-{}", "--reads", "100"]] {
        let [measured] = bench(&nodes, "seats", options).try_into().unwrap();
        assert_eq!(measured["failed"], 0, "{measured}");
        assert!(measured["reads_ms"]["count"].as_u64() > Some(0), "{measured}");
    }
    let peer = nodes.peers("seats")[0].to_string();
    let refused =
        |call: &[&str]| nodes.run_err(1, &[&["bench", peer.as_str()], &SHORT[..], &["--service"], call].concat());
    assert!(refused(&["sell"]).contains("set-capacity"), "it names the functions");
    assert!(
        refused(&["hold", "event", "0"]).contains("100 seats are free"),
        "what a function returns as an error fails"
    );
}

#[test]
fn refused_connections_and_an_unoptimized_build_are_reported() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "max_connections_per_client = 3");
    nodes.create("kv", "kv", &[]);
    let output = nodes.zraft(&["bench", &nodes.list("kv", &[0]), "--clients=4", "--connections=4", "--duration=3"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("has 3 connections"), "{output:?}");

    for text in [String::from_utf8(output.stderr).unwrap(), nodes.log(0)] {
        assert_eq!(text.contains("an unoptimized build"), cfg!(debug_assertions), "{text}");
    }
}
