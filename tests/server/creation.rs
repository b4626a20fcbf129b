//! Tests that cluster creation leaves nothing behind, unless peers might have started.

use std::cell::RefCell;
use std::process::Stdio;
use std::time::Duration;

use tokio::time::timeout;
use zraft::client::{CreateError, NewCluster};
use zraft::protocol::RequestError;
use zraft::types::Digest;
use zraft_test_support::components::write_spin;

use crate::harness::{KV, MAX_WAIT, Nodes, runtime, until};

/// Lists the files that a node keeps for clusters, except for its log.
fn cluster_files(nodes: &Nodes, number: usize) -> Vec<String> {
    let names = |dir: &str| match nodes.data(number).join(dir).read_dir() {
        Ok(entries) => entries.map(|entry| format!("{dir}/{}", entry.unwrap().file_name().display())).collect(),
        Err(_) => Vec::new(),
    };
    let dirs = [names("components"), names("compiled"), names("snapshots")];
    // This file records the directory's owner.
    dirs.into_iter().flatten().filter(|name| name != "snapshots/node").collect()
}

fn create(nodes: &Nodes, backend: &str) -> String {
    let peers: Vec<_> = nodes.peers("kv").iter().map(ToString::to_string).collect();
    let mut arguments = vec!["create", "--backend", backend];
    arguments.extend(peers.iter().map(String::as_str));
    nodes.run_err(1, &arguments)
}

fn assert_nothing_is_left(nodes: &Nodes) {
    for number in 0..3 {
        let status = nodes.run_ok(&["status", nodes.address(number).as_str()]);
        assert!(status.contains("no peers"), "{status}");
        until("nothing is left", || cluster_files(nodes, number).is_empty());
    }
}

#[test]
fn an_invalid_backend_is_refused_with_the_reason_and_leaves_nothing() {
    let nodes = Nodes::start(3);
    let import = r#"(component (import "wasi:http/types@0.2.0" (instance)))"#;
    let cases: [(&str, Vec<u8>, &str); 5] = [
        ("text.wasm", b"hello".to_vec(), "not WebAssembly"),
        ("core.wasm", wat::parse_str("(module)").unwrap(), "core module that cannot be converted to a component"),
        ("exports-nothing.wasm", wat::parse_str("(component)").unwrap(), "zraft:backend/machine"),
        ("imports.wasm", wat::parse_str(import).unwrap(), "wasi:http/types@0.2.0"),
        ("cut.wasm", include_bytes!("../../guests/dist/kv.wasm")[..5000].to_vec(), "the engine refuses it"),
    ];
    for (name, bytes, expected) in cases {
        let path = nodes.folder().join(name);
        std::fs::write(&path, bytes).unwrap();
        let complaint = create(&nodes, path.to_str().unwrap());
        assert!(complaint.contains(expected), "{name}: {complaint}");
        for peer in nodes.peers("kv") {
            assert!(complaint.contains(&peer.to_string()), "{name}: {complaint}");
        }
        assert_nothing_is_left(&nodes);
    }
    // The nodes still work.
    nodes.create("kv", "kv", &[]);
    nodes.run_ok(&["kv", "put", &nodes.peers("kv")[1].to_string(), "a", "1"]);
}

#[test]
fn a_core_module_can_be_a_backend_and_keeps_its_own_digest() {
    let mut nodes = Nodes::start(3);
    let module = wat::parse_str(include_str!("../components/core.wat")).unwrap();
    let path = nodes.folder().join("core.wasm");
    std::fs::write(&path, &module).unwrap();
    nodes.create("core", path.to_str().unwrap(), &[]);
    let peers = nodes.peers("core");
    nodes.run_ok(&["write", &peers[0].to_string(), "anything"]);
    nodes.kill(2);
    nodes.start_node(2);
    for status in nodes.until_equal("core") {
        assert_eq!(status["backend"], Digest::of(&module).to_string());
        assert_eq!(status["stopped"], serde_json::Value::Null);
    }

    let backup = nodes.folder().join("core.backup").display().to_string();
    nodes.run_ok(&["backup", &peers[0].to_string(), &backup]);
    let compared = nodes.run_ok(&["replay", "--json", &backup, "--with", path.to_str().unwrap()]);
    assert!(compared.contains(r#""calls":1"#), "{compared}");
}

#[test]
fn a_config_that_the_backend_refuses_is_refused() {
    let nodes = Nodes::start(1);
    let peer = nodes.peers("kv")[0].to_string();
    let complaint = nodes.run_err(1, &["create", "--backend", "kv", "--config", "fast=yes", &peer]);
    assert!(complaint.contains("kv backend takes no config"), "{complaint}");
    assert!(nodes.run_ok(&["status", nodes.address(0).as_str()]).contains("no peers"));
}

#[test]
fn every_peer_that_prevents_a_creation_is_named_and_the_others_are_removed() {
    let mut nodes = Nodes::start(3);
    let peers = nodes.peers("kv");
    // One node already has a peer with this name, and another node is down.
    nodes.run_ok(&["create", "--backend", "kv", &peers[1].to_string()]);
    nodes.kill(2);
    let complaint = create(&nodes, "kv");
    assert!(complaint.contains(&format!("{}: a peer named 'kv' is already present", peers[1])), "{complaint}");
    assert!(complaint.contains(&format!("{}: ", peers[2])), "{complaint}");
    assert!(!complaint.contains(&format!("{}: ", peers[0])), "{complaint}");
    assert!(nodes.run_ok(&["status", nodes.address(0).as_str()]).contains("no peers"));
    until("nothing is left on the first node", || cluster_files(&nodes, 0).is_empty());
    // The existing peer is unaffected.
    nodes.run_ok(&["kv", "put", &peers[1].to_string(), "a", "1"]);
}

#[test]
fn several_peers_of_one_cluster_may_live_on_one_node() {
    let nodes = Nodes::start(1);
    let peers: Vec<_> = ["a", "b", "c"].iter().map(|name| nodes.peers(name)[0].to_string()).collect();
    let mut arguments = vec!["create", "--backend", "kv"];
    arguments.extend(peers.iter().map(String::as_str));
    nodes.run_ok(&arguments);
    nodes.run_ok(&["kv", "put", &peers[0], "x", "1"]);
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[2], "x"]), "1");
}

#[test]
fn invalid_arguments_are_refused() {
    let nodes = Nodes::start(1);
    let peer = nodes.peers("kv")[0].to_string();
    let twice = nodes.run_err(1, &["create", "--backend", "kv", &peer, &peer]);
    assert!(twice.contains("named twice"), "{twice}");
    let zero = nodes.run_err(1, &["create", "--backend", "kv", "--max-log-count", "0", &peer]);
    assert!(zero.contains("max_log_count"), "{zero}");
    let missing = nodes.run_err(2, &["create", "--backend", "/no/such/file.wasm", &peer]);
    assert!(missing.contains("/no/such/file.wasm"), "{missing}");
    let unknown = nodes.run_err(1, &["kv", "get", &peer, "a"]);
    assert!(unknown.contains("no peer 'kv'"), "{unknown}");
}

/// As in zraft_lib, there are four outcomes: created, failed on some peers, created without a leader yet, and unknown.
#[test]
fn the_outcomes_of_a_creation_are_told_apart() {
    let mut nodes = Nodes::prepare(3);
    (0..2).for_each(|number| nodes.start_node(number));
    runtime().block_on(async {
        let client = nodes.client();
        let cluster = |name: &str| NewCluster::new(nodes.peers(name), KV.into());

        let failure = client.create(cluster("a")).await.unwrap_err();
        let CreateError::Peers(failures) = &failure else { panic!("{failure}") };
        assert_eq!(failures.iter().map(|failure| &failure.peer).collect::<Vec<_>>(), [&nodes.peers("a")[2]]);

        let mut first_is_down = cluster("a");
        first_is_down.peers.reverse();
        let failure = client.create(first_is_down).await.unwrap_err();
        assert!(matches!(failure, CreateError::Unreachable(_)), "{failure}");

        let failure = client.create(NewCluster { config: vec![0; 1 << 20].into(), ..cluster("a") }).await.unwrap_err();
        assert!(matches!(failure, CreateError::Refused(RequestError::Invalid { .. })), "{failure}");
        let failure = client.create(NewCluster::new(Vec::new(), KV.into())).await.unwrap_err();
        assert!(matches!(failure, CreateError::NoPeers), "{failure}");
    });
    for number in 0..2 {
        assert!(nodes.run_ok(&["status", nodes.address(number).as_str()]).contains("no peers"));
    }

    nodes.start_node(2);
    runtime().block_on(async {
        // The client does not wait for a leader, although there might already be one.
        let new = NewCluster { leader_timeout: Duration::ZERO, ..NewCluster::new(nodes.peers("b"), KV.into()) };
        let created = nodes.client().create(new).await.unwrap();
        let status = nodes.status(&nodes.peers("b")[2]).unwrap();
        assert_eq!(status["cluster"], created.cluster.to_string(), "the cluster exists");
    });
    nodes.run_ok(&["kv", "put", &nodes.peers("b")[0].to_string(), "a", "1"]);

    // The node that coordinates the creation dies before it answers.
    runtime().block_on(async {
        let client = nodes.client();
        client.status(nodes.address(0)).await.unwrap();
        nodes.pause(0);
        let (creating, new) = (client.clone(), NewCluster::new(nodes.peers("c"), KV.into()));
        let creation = tokio::spawn(async move { creating.create(new).await });
        // The request is sent while the node is paused.
        tokio::task::yield_now().await;
        nodes.kill(0);
        nodes.start_node(0);
        let failure = timeout(MAX_WAIT, creation).await.expect("the loss is noticed").unwrap().unwrap_err();
        assert!(matches!(failure, CreateError::Unknown(_)), "{failure}");
        let created = client.create(NewCluster::new(nodes.peers("d"), KV.into())).await.unwrap();
        assert!(nodes.peers("d").contains(&created.leader.unwrap()));
    });
}

#[test]
fn a_new_cluster_does_not_wait_for_an_election_timeout() {
    let mut nodes = Nodes::prepare(3);
    // The election timeout is twice as long as the test waits for its write.
    (0..3).for_each(|number| nodes.start_node_with(number, "election_timeout_ms = 60_000"));
    nodes.create("kv", "kv", &[]);
    let write = async { timeout(MAX_WAIT, nodes.kv("kv").put("key", "value")).await };
    runtime().block_on(write).unwrap().unwrap();
    assert_eq!(nodes.leader("kv"), 0, "the first peer stands for election");
}

#[test]
fn racing_creations_if_absent_agree_on_one_cluster() {
    let nodes = Nodes::start(2);
    let race = |name: &str, source: [&str; 2]| {
        let peers = nodes.peers(name);
        let racers = [[&peers[0], &peers[1]], [&peers[1], &peers[0]]].map(|peers| {
            let mut command = nodes.command(&["create", "--if-absent", "--json"]);
            command.args(source).args(peers.map(ToString::to_string)).stdout(Stdio::piped()).spawn().unwrap()
        });
        let [first, second]: [serde_json::Value; 2] =
            racers.map(|racer| serde_json::from_slice(&racer.wait_with_output().unwrap().stdout).unwrap());
        assert_eq!(first["cluster"], second["cluster"], "{first} {second}");
        assert_ne!(first["created"], second["created"], "{first} {second}");
    };
    nodes.provide_compiled(KV);
    race("kv", ["--backend", "kv"]);

    let backup = nodes.folder().join("kv.backup");
    nodes.run_ok(&["backup", &nodes.peers("kv")[0].to_string(), backup.to_str().unwrap()]);
    race("copy", ["--from", backup.to_str().unwrap()]);
}

#[test]
fn creation_if_absent_warns_of_differences_and_refuses_what_is_not_one_whole_cluster() {
    let nodes = Nodes::start(2);
    let [first, second] = [0, 1].map(|number| nodes.peers("kv")[number].to_string());
    let create = |code, more: &[&str]| nodes.run_err(code, &[&["create", "--if-absent", &first], more].concat());
    nodes.run_ok(&["create", &first, "--backend", "kv", "--default-access", "none"]);
    assert_eq!(create(0, &["--backend", "kv", "--default-access", "none"]), "");

    let warnings = create(0, &[&second, "--backend", "lock", "--max-sessions", "7"]);
    for part in ["peers", "component", "settings", "access list"] {
        assert!(warnings.contains(&format!("its {part} differ")), "{warnings}");
    }
    // An interrupted creation with these arguments leaves the same list.
    assert!(create(3, &["--backend", "kv", "--anonymous", "read"]).contains("incomplete"));

    nodes.run_ok(&["create", &second, "--backend", "kv"]);
    assert!(create(1, &[&second, "--backend", "kv"]).contains("different clusters"));
}

/// The other two can acknowledge writes before their coordinator learns of the failure.
#[test]
fn a_node_that_fails_after_it_has_prepared_its_peer_leaves_the_others_running() {
    let mut nodes = Nodes::start(3);
    let component = write_spin(nodes.folder());
    let peers = nodes.list("spin", &[0, 1, 2]);
    let has_component = |nodes: &Nodes| cluster_files(nodes, 2).iter().any(|name| name.starts_with("components/"));
    // An attempt is rolled back if the third node is killed before it has answered, or the second is paused too long.
    let has_failed_between_phases = (0..10).any(|_| {
        until("nothing is left of the last attempt", || !has_component(&nodes));
        nodes.pause(1);
        let creation = RefCell::new(
            nodes.command(&["create", &peers, "--backend", &component]).stderr(Stdio::piped()).spawn().unwrap(),
        );
        until("the third node prepares", || {
            has_component(&nodes) || creation.borrow_mut().try_wait().unwrap().is_some()
        });
        nodes.run_ok(&["status", nodes.address(2).as_str()]);
        nodes.kill(2);
        nodes.resume(1);
        nodes.start_node(2);

        let output = creation.into_inner().wait_with_output().unwrap();
        output.status.code() == Some(3) && String::from_utf8_lossy(&output.stderr).contains("did not confirm")
    });
    assert!(has_failed_between_phases);

    nodes.run_ok(&["members", &nodes.list("spin", &[0, 1]), "--timeout-ms", "60000"]);
    nodes.run_ok(&["replace", nodes.address(2).as_str(), "--via", nodes.address(0).as_str()]);
    nodes.until_equal("spin");
}
