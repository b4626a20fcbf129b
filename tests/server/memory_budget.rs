//! Tests a cluster whose state has filled its memory budget.

use serde_json::json;
use zraft::client::KvError;
use zraft::feature_level::FeatureLevel;

use crate::harness::{Nodes, runtime, until};

const NAME: &str = "kv";

fn put(nodes: &Nodes, key: &str) -> Result<(), KvError> {
    runtime().block_on(async { nodes.kv(NAME).put(key, vec![7; 100_000]).await.map(drop) })
}

fn is_there(nodes: &Nodes, key: &str) -> bool {
    runtime().block_on(async { nodes.kv(NAME).get(key).await.unwrap().is_some() })
}

/// Checks that the cluster accepts no new data until something is deleted.
fn check_full(nodes: &Nodes, present: &str, new: &str) {
    let refused = put(nodes, "one more").unwrap_err().to_string();
    assert!(refused.contains("full"), "{refused}");
    assert!(is_there(nodes, present) && !is_there(nodes, "one more"));
    put(nodes, present).unwrap();
    assert!(runtime().block_on(async { nodes.kv(NAME).delete(present).await.unwrap() }));
    put(nodes, new).unwrap();
    assert!(put(nodes, "one more").is_err());
}

#[test]
fn a_full_cluster_refuses_new_data_and_serves_all_else_also_after_a_restart() {
    let mut nodes = Nodes::start(3);
    nodes.create(NAME, "kv", &["--memory-bytes", "16MiB", "--max-log-count", "20"]);
    let leader = nodes.peers(NAME)[nodes.leader(NAME)].clone();
    until("the backend is told its budget", || {
        nodes.status(&leader).is_some_and(|status| status["feature_level"] == json!(FeatureLevel::NEWEST.0))
    });
    let stored = (0..100).take_while(|number| put(&nodes, &format!("k{number}")).is_ok()).count();
    assert!((40..80).contains(&stored), "{stored} values");
    check_full(&nodes, "k0", "n0");
    for status in nodes.until_equal(NAME) {
        assert_eq!(status["memory_budget_bytes"], 16 << 20, "{status}");
        let used = status["memory_bytes"].as_u64().unwrap();
        assert!((4 << 20..16 << 20).contains(&used), "{status}");
    }

    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| nodes.start_node(number));
    check_full(&nodes, "k1", "n1");
    for number in 0..3 {
        let log = nodes.log(number);
        assert!(!log.contains("the backend crashed"), "{log}");
    }
    nodes.until_equal(NAME);
}
