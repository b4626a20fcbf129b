//! What becomes of removed peers, and of the clients and commands that still name them.

use zraft::protocol::{Reply, Request, RequestError};

use crate::harness::{MAX_WAIT, Nodes, runtime, until};
use crate::http::get;

fn has_peer(nodes: &Nodes, name: &str, number: usize) -> bool {
    nodes.run_ok(&["status", nodes.address(number).as_str()]).contains(&nodes.list(name, &[number]))
}

/// What a client of an earlier version gets.
fn answer(nodes: &Nodes, number: usize) -> Reply {
    let request = Request::Members { peer: "t".to_owned() };
    runtime().block_on(async { nodes.client().call(nodes.address(number), &request, MAX_WAIT).await.unwrap() })
}

#[test]
fn a_node_redirects_to_its_former_cluster_until_that_is_deleted() {
    let mut nodes = Nodes::start(3);
    let redirect =
        |nodes: &Nodes, to| Reply::Failed(RequestError::NotLeader { leader: nodes.list("t", &[to]).parse().ok() });
    let former = nodes.list("t", &[0]);
    nodes.create_kv_on("t", &[0], &[]);
    nodes.move_peers("t", &[0], &[1]);
    until("the node redirects", || answer(&nodes, 0) == redirect(&nodes, 1));
    nodes.move_peers("t", &[1], &[2]);
    until("it has followed the second move", || answer(&nodes, 0) == redirect(&nodes, 2));

    assert!(nodes.run_ok(&["list", nodes.address(0).as_str()]).contains(&nodes.list("t", &[2])));
    nodes.terminate(0);
    nodes.start_node_with(0, &format!("http_addr = '{}'\nready_grace_ms = 0", nodes.address(0)));
    assert_eq!(nodes.run_ok(&["kv", "get", &former, "key"]), "value");
    assert_eq!(get(nodes.address(0).as_str(), "/v1/t/openapi.json").status, 503, "a 404 would be final");
    until("it wants no requests", || get(nodes.address(0).as_str(), "/servingz").body.contains("have moved"));
    for force in [&[][..], &["--force"]] {
        let refusal = nodes.run_err(5, &[&["delete", &former, "--yes"], force].concat());
        assert!(refusal.contains(&nodes.list("t", &[2])), "{refusal}");
    }

    nodes.run_ok(&["delete", &nodes.list("t", &[0, 2]), "--yes"]);
    until("it knows of the deletion", || matches!(answer(&nodes, 0), Reply::Failed(RequestError::NoSuchPeer { .. })));
}

#[test]
fn a_removed_peer_that_returns_is_deleted_whoever_leads() {
    let mut nodes = Nodes::start(4);
    let names = ["led", "moved", "deleted"];
    names.iter().for_each(|name| nodes.create_kv_on(name, &[0, 1, 2], &[]));
    nodes.kill(2);
    let address = |number| nodes.address(number).as_str();
    nodes.run_ok(&["replace", address(2), "--via", address(0), "--with", address(3)]);
    nodes.run_ok(&["transfer", &nodes.list("led", &[0]), "--to", &nodes.list("led", &[3])]);
    nodes.move_peers("moved", &[0, 1, 3], &[3]);
    nodes.run_ok(&["delete", &nodes.list("deleted", &[3]), "--yes"]);
    nodes.create_kv_on("deleted", &[0, 1, 3], &[]);

    nodes.start_node(2);
    until("all its peers are gone", || names.iter().all(|name| !has_peer(&nodes, name, 2)));
    assert_eq!(nodes.run_ok(&["kv", "get", &nodes.list("moved", &[2]), "key"]), "value");
    nodes.run_err(1, &["kv", "get", &nodes.list("deleted", &[2]), "key"]);
}

#[test]
fn deleting_a_leftover_peer_spares_its_cluster() {
    let mut nodes = Nodes::start(4);
    nodes.create_kv_on("t", &[0, 1, 2], &[]);
    nodes.kill(2);
    nodes.move_peers("t", &[0, 1, 2], &[0, 1, 3]);
    // Without a leader, nothing tells the leftover peer that it has left.
    (0..2).for_each(|number| nodes.kill(number));
    nodes.kill(3);
    nodes.start_node(0);
    nodes.start_node(2);

    let result = nodes.run_ok(&["delete", &nodes.list("t", &[2]), "--yes", "--force"]);
    assert!(result.contains("deleted only"), "{result}");
    assert!(has_peer(&nodes, "t", 0) && !has_peer(&nodes, "t", 2));
    nodes.start_node(3);
    assert_eq!(nodes.run_ok(&["kv", "get", &nodes.list("t", &[0, 3]), "key"]), "value");
}

#[test]
fn replace_finds_the_clusters_that_only_the_node_knows_and_admits_what_it_could_not_see() {
    let mut nodes = Nodes::start(4);
    nodes.create_kv_on("alone", &[0], &[]);
    nodes.create_kv_on("shared", &[0, 1], &[]);
    let addresses: Vec<_> = (0..4).map(|number| nodes.address(number).to_string()).collect();
    nodes.run_ok(&["replace", &addresses[0], "--via", &addresses[1], "--with", &addresses[2]]);
    assert!(has_peer(&nodes, "alone", 2) && has_peer(&nodes, "shared", 2));

    nodes.create_kv_on("other", &[1, 2, 3], &[]);
    nodes.kill(0);
    nodes.kill(3);
    let doubt = nodes.run_err(3, &["replace", &addresses[0], "--via", &addresses[1], "--with", &addresses[2]]);
    assert!(doubt.contains(&addresses[3]), "{doubt}");
}

#[test]
fn commands_take_a_list_whose_first_peer_is_down() {
    let mut nodes = Nodes::start(3);
    nodes.create("t", "seats", &[]);
    nodes.terminate(0);
    let peers = nodes.list("t", &[0, 1, 2]);
    for command in ["members", "access", "settings", "timers", "logs", "transfer"] {
        nodes.run_ok(&[command, &peers]);
    }
    nodes.run_ok(&["health", &peers, "--timeout-ms", "30000"]);
    nodes.run_ok(&["data", "tables", &peers]);
    nodes.run_ok(&["backup", &peers, nodes.folder().join("backup").to_str().unwrap()]);
    nodes.run_ok(&["upgrade", &peers, "--service", "seats"]);
}

#[test]
fn administrative_calls_outlive_the_only_peer_that_they_were_given() {
    let mut nodes = Nodes::start(3);
    nodes.create_kv_on("t", &[0], &[]);
    let peers = nodes.peers("t");
    runtime().block_on(async {
        let client = nodes.client();
        client.set_new_conf(&peers[0], &peers[1..], &peers[..1], MAX_WAIT).await.unwrap();
        nodes.kill(0);
        assert_eq!(client.get_conf(&peers[0], MAX_WAIT).await.unwrap().peers.len(), 2);
        client.backup(&peers[0], MAX_WAIT).await.unwrap();
    });
}
