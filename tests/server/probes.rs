//! The probes tell the truth, over HTTP and in `zraft health`. `rollouts` relies on them.

use std::time::Instant;

use crate::harness::{KV, MAX_WORK, Nodes, runtime, until};
use crate::http::get;
use crate::load::noise;
use crate::load::put_surely;

const READY: [&str; 2] = ["/readyz", "--ready"];
const SERVING: [&str; 2] = ["/servingz", "--serving"];
const MAY_STOP: [&str; 2] = ["/maystopz", "--may-stop"];

/// Starts one of three nodes that name each other as seeds.
fn start(nodes: &mut Nodes, number: usize, settings: &str) {
    let seeds: Vec<_> = (0..3).map(|seed| nodes.address(seed).as_str()).collect();
    let common = format!("http_addr = '{}'\nseed_nodes = {seeds:?}\nready_grace_ms = 0", seeds[number]);
    nodes.start_node_with(number, &format!("{common}\n{settings}"));
}

fn installation(settings: &str) -> Nodes {
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| start(&mut nodes, number, settings));
    (0..3).for_each(|number| until_passes(&nodes, number, READY));
    nodes
}

fn until_passes(nodes: &Nodes, number: usize, [route, flag]: [&str; 2]) {
    let node = nodes.address(number).as_str();
    until(route, || get(node, route).status == 200 && nodes.zraft(&["health", node, flag]).status.success());
}

/// Waits until a probe gives this reason. It must not pass meanwhile.
fn fails_with(nodes: &Nodes, number: usize, [route, flag]: [&str; 2], reason: &str) {
    let node = nodes.address(number).as_str();
    until(reason, || {
        let answer = get(node, route);
        assert_eq!(answer.status, 503, "{}", answer.body);
        answer.body.contains(reason)
    });
    nodes.run_err(1, &["health", node, flag, "--timeout-ms", "30000"]);
}

fn wipe(nodes: &mut Nodes, number: usize) {
    nodes.kill(number);
    std::fs::remove_dir_all(nodes.data(number)).unwrap();
}

#[test]
fn health_blames_only_the_node_that_is_dead() {
    let mut nodes = Nodes::start(3);
    nodes.kill(1);
    until("each node has its own result", || {
        let output = nodes.command(&["health"]).env("ZRAFT_NODES", nodes.address_list()).output().unwrap();
        assert_eq!(output.status.code(), Some(4));
        let text = String::from_utf8_lossy(&output.stderr);
        let has_passed = |number| text.contains(&format!("{} has passed", nodes.address(number)));
        [0, 1, 2].map(has_passed) == [true, false, true] && text.contains(nodes.address(1).as_str())
    });
}

#[test]
fn an_empty_node_is_not_ready_while_a_cluster_counts_on_it_even_after_another_restart() {
    let mut nodes = installation("");
    nodes.create_kv_on("healthy", &[0, 1, 2], &[]);
    nodes.create_kv_on("sick", &[0, 2], &[]);
    wipe(&mut nodes, 2);
    nodes.kill(1);
    start(&mut nodes, 2, "");
    fails_with(&nodes, 2, READY, "remove it with `zraft drain`");
    // It can pass requests on to the other node.
    until_passes(&nodes, 2, SERVING);
    assert_eq!(get(nodes.address(2).as_str(), "/readyz?exclude=healthy,sick").status, 503);
    assert_eq!(get(nodes.address(2).as_str(), "/v1/unknown/openapi.json").status, 503, "a final answer is a guess");

    start(&mut nodes, 1, "");
    until("the other cluster is ready", || get(nodes.address(2).as_str(), "/readyz?exclude=x,sick").status == 200);
    until("it can spare a node", || {
        nodes.zraft(&["health", nodes.address(0).as_str(), "--may-stop", "--exclude=sick"]).status.success()
    });
    for damages_hints in [false, true] {
        nodes.kill(2);
        if damages_hints {
            std::fs::write(nodes.data(2).join("hints"), "damaged").unwrap();
        }
        start(&mut nodes, 2, "");
        fails_with(&nodes, 2, READY, "sick: the files of its peer here are gone");
    }
    nodes.run_ok(&["delete", &nodes.list("sick", &[0]), "--yes", "--force"]);
    until_passes(&nodes, 2, READY);
}

#[test]
fn without_seed_nodes_an_empty_node_waits_for_leaders() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, &format!("http_addr = '{}'\nready_grace_ms = '60min'", nodes.address(0)));
    fails_with(&nodes, 0, READY, "ready_grace_ms");
    let status = || get(nodes.address(0).as_str(), "/v1/lost/openapi.json").status;
    assert_eq!(status(), 503, "a final answer is a guess");
    nodes.create_kv_on("t", &[0], &[]);
    assert_eq!(status(), 401);
}

#[test]
fn without_seed_nodes_a_leader_keeps_an_empty_node_from_being_ready() {
    let mut nodes = Nodes::start(3);
    nodes.create_kv_on("t", &[0, 1, 2], &[]);
    wipe(&mut nodes, 2);
    // With this deadline, the new peer cannot be created.
    let node = nodes.address(2).to_string();
    nodes.start_node_with(2, &format!("http_addr = '{node}'\nready_grace_ms = 0\ncompile_deadline_ms = 1"));
    until("it knows of its lost peer", || {
        get(&node, "/readyz").body.contains("t: the files of its peer here are gone")
    });
    nodes.run_err(1, &["health", &node, "--ready", "--timeout-ms", "30000"]);
}

#[test]
fn a_node_whose_directory_vanishes_stops() {
    let mut nodes = Nodes::start(1);
    std::fs::rename(nodes.data(0), nodes.folder().join("elsewhere")).unwrap();
    assert!(!nodes.wait_for_end(0).success());
    nodes.until_logged(0, "its disk failed");
}

#[test]
fn a_node_that_is_its_own_only_seed_warns() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, &format!("seed_nodes = '{}'", nodes.address(0)));
    nodes.until_logged(0, "seed_nodes names only this node");
}

#[test]
fn a_node_that_receives_a_snapshot_is_not_ready_and_no_other_may_stop() {
    let mut nodes = installation("snapshot_bytes_per_second = '64KiB'");
    nodes.create_kv_on("t", &[0, 1, 2], &["--max-log-count", "10", "--kept-log-count", "1", "--min-log-percent", "1"]);
    until_passes(&nodes, 1, MAY_STOP);
    nodes.terminate(2);
    let needs_third = format!("down, behind or out of disk space: {}", nodes.list("t", &[2]));
    fails_with(&nodes, 1, MAY_STOP, &needs_third);

    runtime().block_on(async {
        let kv = nodes.kv("t");
        for number in 0..40 {
            put_surely(&kv, number.to_string(), noise(number, 300_000)).await;
        }
    });
    let is_compacted = |peer| nodes.status(peer).is_some_and(|status| status["first"].as_u64() > Some(25));
    let peers = nodes.peers("t");
    until("the logs are compacted", || peers[..2].iter().all(is_compacted));
    start(&mut nodes, 2, "");
    fails_with(&nodes, 2, READY, "receiving a snapshot");
    fails_with(&nodes, 1, MAY_STOP, &needs_third);
    until_passes(&nodes, 2, MAY_STOP);

    // The node loses its disk twice, the second time before its new peer votes.
    for _ in 0..2 {
        wipe(&mut nodes, 2);
        start(&mut nodes, 2, "");
        fails_with(&nodes, 2, READY, "receiving a snapshot");
    }

    // All nodes restart, now without the limit.
    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| start(&mut nodes, number, ""));
    (0..3).for_each(|number| until_passes(&nodes, number, READY));
    until_passes(&nodes, 1, MAY_STOP);
}

#[test]
fn a_restarted_node_is_ready_only_once_it_has_applied_the_entries_that_it_missed() {
    let mut nodes = installation("");
    nodes.create_kv_on("t", &[0, 1, 2], &[]);
    nodes.terminate(2);
    runtime().block_on(async {
        let kv = nodes.kv("t");
        for number in 0..40 {
            put_surely(&kv, "large", vec![number; 1_000_000]).await;
        }
        let client = nodes.client();
        let missed = client.status(nodes.address(0)).await.unwrap().peers[0].commit;

        start(&mut nodes, 2, "");
        let deadline = Instant::now() + MAX_WORK;
        // Any pause would give the peer time to catch up after a premature answer.
        while get(nodes.address(2).as_str(), "/readyz").status != 200 {
            assert!(Instant::now() < deadline, "the node does not become ready");
        }
        let peer = client.status(nodes.address(2)).await.unwrap().peers.remove(0);
        assert!(peer.applied >= missed, "{peer:?}");
    });
}

#[test]
fn a_cluster_serves_under_the_name_of_one_that_has_lost_its_majority() {
    let mut nodes = installation("");
    nodes.create_kv_on("t", &[0, 2], &[]);
    wipe(&mut nodes, 2);
    start(&mut nodes, 2, "");
    fails_with(&nodes, 2, READY, "there is no leader");

    // The first cluster keeps its name until its node is forgotten, and for as long as an election might take.
    nodes.kill(0);
    let forget = ["forget", nodes.address(0).as_str(), "--force", "--nodes", nodes.address(2).as_str()];
    until("the node is forgotten", || nodes.zraft(&forget).status.success());
    until("the name is free", || {
        nodes.provide_compiled(KV);
        nodes.zraft(&["create", "--backend", "kv", &nodes.list("t", &[2])]).status.success()
    });
    start(&mut nodes, 0, "");
    until_passes(&nodes, 2, SERVING);
    fails_with(&nodes, 2, READY, "another cluster has taken its name");
    nodes.run_ok(&["delete", &nodes.list("t", &[0]), "--force", "--yes"]);
    until_passes(&nodes, 2, READY);
}
