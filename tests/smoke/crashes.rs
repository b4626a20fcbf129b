//! Tests that no acknowledged write is lost, no matter which nodes are killed or frozen.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::harness::{Nodes, runtime, until};
use serde_json::Value;
use zraft::client::{KvCommand, KvError, LightSession, SessionError, SessionOptions};
use zraft::codec;
use zraft::feature_level::FeatureLevel;

#[test]
fn a_cluster_survives_the_kill_of_its_leader_and_of_all() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peer = |number: usize| nodes.peers("kv")[number].to_string();
    let all = [peer(0), peer(1), peer(2)];
    nodes.run_ok(&["kv", "put", &all[0], "first", "1"]);

    let leader = nodes.leader("kv");
    nodes.kill(leader);
    for survivor in (0..3).filter(|number| *number != leader) {
        assert_eq!(nodes.run_ok(&["kv", "get", &all[survivor], "first"]), "1");
    }
    nodes.run_ok(&["kv", "put", &all.join(","), "second", "2"]);

    nodes.start_node(leader);
    assert_eq!(nodes.run_ok(&["kv", "get", &all[leader], "second"]), "2");
    nodes.until_equal("kv");

    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| nodes.start_node(number));
    for peer in &all {
        assert_eq!(nodes.run_ok(&["kv", "list", peer]), "first\t1\nsecond\t2");
    }
    nodes.until_equal("kv");
}

#[test]
fn every_acknowledged_write_survives_repeated_kills_of_all_nodes() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &["--max-log-count", "60", "--kept-log-count", "5"]);
    let runtime = runtime();
    let mut acknowledged = BTreeMap::new();
    for round in 0..3 {
        runtime.block_on(async {
            let kv = nodes.kv("kv");
            for number in 0..100 {
                let (key, value) = (format!("{number:02}"), format!("{round}-{number}"));
                match kv.put(key.clone(), value.clone()).await {
                    Ok(_) => drop(acknowledged.insert(key, value)),
                    // The write might or might not take effect, so the previous value is uncertain too.
                    Err(KvError::Session(SessionError::Unknown(_))) => drop(acknowledged.remove(&key)),
                    Err(error) => panic!("{error}"),
                }
            }
        });
        (0..3).for_each(|number| nodes.kill(number));
        (0..3).for_each(|number| nodes.start_node(number));
        runtime.block_on(async {
            let kv = nodes.kv("kv");
            for (key, value) in &acknowledged {
                let entry = kv.get(key.clone()).await.unwrap().unwrap();
                assert_eq!(String::from_utf8(entry.value).unwrap(), *value);
            }
        });
    }
    assert!(acknowledged.len() > 90, "too few writes were acknowledged to say anything: {}", acknowledged.len());
    // Nodes take snapshots at low priority, so wait for them.
    until("all have taken snapshots, and have dropped the log before them", || {
        let all = nodes.until_equal("kv");
        let at = |status: &Value, what: &str| status[what].as_u64().unwrap();
        all.iter().all(|status| at(status, "snapshot") > 200 && at(status, "first") > 150)
    });
}

#[test]
fn a_peer_that_is_too_far_behind_gets_a_snapshot() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &["--max-log-count", "50", "--kept-log-count", "10"]);
    let runtime = runtime();
    let behind = (nodes.leader("kv") + 1) % 3;
    // After this, the cluster writes no entries on its own.
    until("the log has its feature level", || {
        nodes.until_equal("kv").iter().all(|status| status["feature_level"] == FeatureLevel::NEWEST.0)
    });
    let before = nodes.status(&nodes.peers("kv")[behind]).unwrap()["last"].as_u64().unwrap();
    nodes.kill(behind);
    let leader = &nodes.peers("kv")[nodes.leader("kv")];
    // The leader keeps the log for the peer as long as it considers the peer merely slow.
    until("the log that it needs is gone", || {
        runtime.block_on(async {
            let kv = nodes.kv("kv");
            for number in 0..100 {
                kv.put(format!("key {number}"), "x".repeat(number)).await.unwrap();
            }
        });
        nodes.status(leader).unwrap()["first"].as_u64().unwrap() > before + 1
    });
    nodes.start_node(behind);
    let all = nodes.until_equal("kv");
    let first = all[behind]["first"].as_u64().unwrap();
    assert!(first > before + 1, "its log begins at {first}, so entries after {before} came as a snapshot");

    // A received snapshot is as durable as any other data.
    nodes.kill(behind);
    nodes.start_node(behind);
    let peer = nodes.peers("kv")[behind].to_string();
    assert_eq!(nodes.run_ok(&["kv", "get", &peer, "key 7"]), "xxxxxxx");
    nodes.until_equal("kv");
}

/// The connection to a frozen leader stays open, so nothing signals that it will not answer.
#[test]
fn a_write_with_a_request_id_goes_to_the_next_leader_when_its_own_is_frozen() {
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    runtime().block_on(async {
        let long = Duration::from_secs(60);
        let options = SessionOptions { request_timeout: long, attempt_timeout: long, ..SessionOptions::default() };
        let session = LightSession::with_options(nodes.client(), nodes.peers("kv"), options);
        let put = |value: &str| codec::encode(&KvCommand::Put { key: "key".into(), value: value.into() });
        session.write_once("first", put("1")).await.unwrap();
        let leader = nodes.peers("kv").iter().position(|peer| Some(peer) == session.leader().as_ref()).unwrap();
        nodes.pause(leader);
        let written = session.write_once("second", put("2")).await.unwrap();
        nodes.resume(leader);
        // The reply contains the index at which the command ran.
        assert_eq!(session.write_once("second", put("2")).await.unwrap().reply, written.reply, "it ran once");
    });
    nodes.until_equal("kv");
}

#[test]
fn a_node_stops_on_a_signal_and_continues_after_its_restart() {
    let mut nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
    assert!(nodes.terminate(0), "{}", nodes.log(0));
    nodes.start_node(0);
    assert_eq!(nodes.run_ok(&["kv", "get", &peer, "a"]), "1");
}
