//! Tests node restarts after upgrades: missing component files, and what nodes remember of the upgrades.

use std::fs;
use std::path::PathBuf;

use zraft::types::{Digest, PeerId};

use crate::harness::{KV, Nodes, runtime, until};
use crate::http::metric;
use crate::load::put_surely;
use crate::upgrade::{kv_with, until_on, until_runs, write_component};

/// Options that make peers take a snapshot early.
const BUSY: [&str; 4] = ["--max-log-count", "60", "--min-log-percent", "1"];

fn component_file(nodes: &Nodes, number: usize, component: Digest) -> PathBuf {
    nodes.data(number).join("components").join(format!("{component}.wasm"))
}

fn is_whole(nodes: &Nodes, number: usize, component: Digest) -> bool {
    fs::read(component_file(nodes, number, component)).is_ok_and(|bytes| Digest::of(&bytes) == component)
}

fn upgrade(nodes: &Nodes, peer: &PeerId, note: u8) -> Digest {
    let file = write_component(nodes, &format!("{note}.wasm"), &kv_with(note));
    nodes.run_ok(&["upgrade", &peer.to_string(), "--backend", &file]);
    Digest::of(&kv_with(note))
}

fn put_many(nodes: &Nodes, name: &str, prefix: &str) {
    runtime().block_on(async {
        let kv = nodes.kv(name);
        for number in 0..150 {
            kv.put(format!("{prefix} {number}"), "x").await.unwrap();
        }
    });
}

/// Waits until these peers have a snapshot past `entry`.
fn until_snapshots_after(nodes: &Nodes, peers: &[PeerId], entry: u64) {
    let snapshot = |peer: &PeerId| nodes.status(peer).and_then(|status| status["snapshot"].as_u64());
    until("there are snapshots", || peers.iter().all(|peer| snapshot(peer).is_some_and(|at| at > entry)));
}

fn last(nodes: &Nodes, peer: &PeerId) -> u64 {
    nodes.status_of(peer)["last"].as_u64().unwrap()
}

#[test]
fn a_missing_or_damaged_component_comes_from_another_node_and_other_clusters_are_served_meanwhile() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &BUSY);
    nodes.create("other", "kv", &[]);
    let (peers, others) = (nodes.peers("kv"), nodes.peers("other"));
    nodes.run_ok(&["kv", "put", &others[0].to_string(), "a", "1"]);
    let second = upgrade(&nodes, &peers[0], 2);
    let away = (nodes.leader("kv") + 1) % 3;

    // The snapshot does not need the component, but a log entry does.
    nodes.kill(away);
    fs::remove_file(component_file(&nodes, away, second)).unwrap();
    nodes.start_node(away);
    until_on(&nodes, &peers, second);
    assert!(is_whole(&nodes, away, second));

    let upgraded_at = last(&nodes, &peers[0]);
    put_many(&nodes, "kv", "first");
    until_snapshots_after(&nodes, &peers, upgraded_at);
    for (away, is_missing) in [(away, true), (away, false), (nodes.leader("kv"), true)] {
        nodes.kill(away);
        let file = component_file(&nodes, away, second);
        if is_missing {
            fs::remove_file(&file).unwrap()
        } else {
            fs::write(&file, b"damaged").unwrap()
        }
        let asked_before = nodes.log(away).matches("waits for a component").count();
        nodes.start_node(away);
        assert_eq!(nodes.run_ok(&["kv", "get", &others[away].to_string(), "a"]), "1");
        until_on(&nodes, &peers, second);
        assert!(is_whole(&nodes, away, second));
        until("it has asked another node", || nodes.log(away).matches("waits for a component").count() > asked_before);
        assert_eq!(nodes.run_ok(&["kv", "get", &peers[away].to_string(), "first 0"]), "x");
        assert_eq!(nodes.status_of(&peers[away])["stopped"], serde_json::Value::Null);
    }

    // Delete all of the node's components.
    nodes.kill(away);
    fs::remove_dir_all(nodes.data(away).join("components")).unwrap();
    nodes.start_node(away);
    until_on(&nodes, &peers, second);
    until_on(&nodes, &others, Digest::of(KV));
    assert!(is_whole(&nodes, away, Digest::of(KV)));
}

#[test]
fn a_component_that_no_node_has_is_named_and_used_as_soon_as_it_is_restored() {
    let mut nodes = Nodes::start(1);
    nodes.create("kv", "kv", &BUSY);
    nodes.create("other", "kv", &[]);
    let (peer, other) = (nodes.peers("kv")[0].clone(), nodes.peers("other")[0].to_string());
    nodes.run_ok(&["kv", "put", &other, "a", "1"]);
    let second = upgrade(&nodes, &peer, 2);
    let upgraded_at = last(&nodes, &peer);
    put_many(&nodes, "kv", "first");
    until_snapshots_after(&nodes, std::slice::from_ref(&peer), upgraded_at);
    nodes.kill(0);
    let (file, aside) = (component_file(&nodes, 0, second), nodes.folder().join("aside.wasm"));
    fs::rename(&file, &aside).unwrap();
    let address = nodes.address(0).to_string();
    nodes.start_node_with(0, &format!("http_addr = '{address}'"));
    let name = peer.to_string();
    until("the status names the missing component", || {
        let status = nodes.run_ok(&["status", &name]);
        status.contains(&format!("waits for component {second}")) && status.contains(&file.display().to_string())
    });
    assert_eq!(nodes.run_ok(&["kv", "get", &other, "a"]), "1");

    // A write waits until the component is back.
    until("it leads", || nodes.status(&peer).is_some_and(|status| status["role"] == "leader"));
    let before = last(&nodes, &peer);
    std::thread::scope(|scope| {
        let put = scope.spawn(|| nodes.run_ok(&["kv", "put", &name, "meanwhile", "1"]));
        let awaits_admission = || metric(&address, "cluster_waiting_writes{cluster=\"kv\"}") == Some(1.0);
        until("the write waits", || awaits_admission() || last(&nodes, &peer) > before);
        fs::rename(&aside, &file).unwrap();
        put.join().unwrap();
    });
    assert_eq!(nodes.run_ok(&["kv", "get", &name, "first 149"]), "x");
    assert_eq!(nodes.run_ok(&["kv", "get", &name, "meanwhile"]), "1");
    assert_eq!(nodes.status_of(&peer)["stopped"], serde_json::Value::Null);
}

/// A node does not balance its leaders while a peer starts.
#[test]
fn a_peer_that_lacks_its_component_does_not_count_as_starting_before_or_after_its_deletion() {
    let mut nodes = Nodes::start(1);
    nodes.create("kv", "kv", &[]);
    let peer = nodes.peers("kv")[0].clone();
    nodes.kill(0);
    fs::remove_file(component_file(&nodes, 0, Digest::of(KV))).unwrap();
    nodes.start_node(0);
    let starting = || {
        let output = nodes.zraft(&["status", "--json", nodes.address(0).as_str()]);
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()["starting"].clone()
    };

    until("the status names the missing component", || {
        nodes.status(&peer).is_some_and(|status| status["stopped"].to_string().contains("waits for component"))
    });
    assert_eq!(starting(), 0);
    assert_eq!(nodes.status_of(&peer)["has_machine"], false);

    nodes.run_ok(&["delete", "--yes", "--force", &peer.to_string()]);
    assert_eq!(starting(), 0);
}

/// Takes over 20 s, because each node is restarted after two upgrades and the snapshots that follow them.
#[test]
fn a_node_whose_component_the_others_no_longer_have_gets_their_state() {
    let mut nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[&BUSY[..], &["--kept-log-count", "200"]].concat());
    let peers = nodes.peers("kv");
    let second = upgrade(&nodes, &peers[0], 2);
    let moved_at = last(&nodes, &peers[0]);
    put_many(&nodes, "kv", "first");
    until_snapshots_after(&nodes, &peers, moved_at + 60);
    let away = (nodes.leader("kv") + 1) % 3;
    nodes.kill(away);
    let rest: Vec<_> = (0..3).filter(|number| *number != away).collect();
    let third = upgrade(&nodes, &peers[rest[0]], 3);
    // Stop as soon as the others have dropped the entry that needs the second component, so that they still have the
    // log after the stopped node's snapshot.
    until("the logs do not need the second component", || {
        runtime().block_on(async {
            let kv = nodes.kv("kv");
            for _ in 0..10 {
                put_surely(&kv, "second", b"x".to_vec()).await;
            }
        });
        let first = |number: &usize| nodes.status(&peers[*number]).and_then(|status| status["first"].as_u64());
        rest.iter().all(|number| first(number).is_some_and(|first| first > moved_at))
    });
    for number in rest {
        assert!(nodes.terminate(number));
        nodes.start_node(number);
        until_runs(&nodes, &peers[number], third);
        assert!(!component_file(&nodes, number, second).exists(), "no node needs it");
    }
    fs::remove_file(component_file(&nodes, away, second)).unwrap();
    nodes.start_node(away);
    until_on(&nodes, &peers, third);
    nodes.until_logged(away, "in quarantine");
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[away].to_string(), "second"]), "x");
}

/// After a restart, a peer knows the result of an upgrade only if its entry comes after the snapshot.
#[test]
fn a_peer_reports_its_latest_upgrade_until_it_is_restored_from_a_later_snapshot() {
    let mut nodes = Nodes::start(1);
    nodes.create("kv", "kv", &BUSY);
    let peer = nodes.peers("kv")[0].clone();
    let upgrade_error = |nodes: &Nodes| nodes.status_of(&peer)["upgrade"]["failed"].as_str().map(str::to_owned);
    nodes.run_ok(&["kv", "put", &peer.to_string(), "a", "1"]);
    nodes.run_err(1, &["upgrade", &peer.to_string(), "--backend", "counter", "--skip-trial"]);
    let before = upgrade_error(&nodes).unwrap();

    let refused_at = last(&nodes, &peer);
    put_many(&nodes, "kv", "first");
    until_snapshots_after(&nodes, std::slice::from_ref(&peer), refused_at);
    assert_eq!(upgrade_error(&nodes), Some(before.clone()));
    nodes.kill(0);
    nodes.start_node(0);
    until("the machine is restored", || nodes.status(&peer).is_some_and(|status| status["applied"] == status["last"]));
    assert_eq!(upgrade_error(&nodes), None);
    assert_eq!(nodes.status_of(&peer)["backend"], Digest::of(KV).to_string());
    // The same request gets the same answer.
    assert!(nodes.run_err(1, &["upgrade", &peer.to_string(), "--backend", "counter"]).contains(&before));
}
