//! What becomes of removed peers, and of the clients and commands that still name them.

use std::time::Duration;

use futures_util::future::join_all;
use zraft::client::NewCluster;
use zraft::protocol::{Reply, Request, RequestError};

use crate::harness::{KV, MAX_WAIT, Nodes, runtime, until};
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
    let [old, new] = [0, 3].map(|number| nodes.list("led", &[number]));
    until("the new peer leads", || nodes.zraft(&["transfer", &old, "--to", &new]).status.success());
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
    until("node 0 has stored the change", || nodes.status(&nodes.peers("t")[0]).is_some_and(|it| it["asleep"] == true));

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
fn peers_that_are_removed_in_their_sleep_are_deleted_and_delete_nobody() {
    let nodes = Nodes::start(4);
    // The first peer leads. The last cluster stays, and keeps the nodes in contact.
    let clusters = [("follows", [0, 1, 2]), ("leads", [2, 0, 1]), ("untouched", [0, 1, 2]), ("stays", [0, 1, 2])];
    clusters.iter().for_each(|(name, numbers)| nodes.create_kv_on(name, numbers, &[]));
    let is_asleep = |name| nodes.status(&nodes.peers(name)[2]).is_some_and(|status| status["asleep"] == true);
    until("the clusters are quiescent", || clusters.iter().all(|(name, _)| is_asleep(name)));

    let logged_before = [0, 1].map(|number| nodes.log(number).len());
    nodes.pause(2);
    let has_lost_link = |number: usize| nodes.log(number)[logged_before[number]..].contains("not connected");
    until("nothing more is sent to the paused node", || (0..2).all(has_lost_link));
    for (name, _) in &clusters[..3] {
        let (old, new) = (nodes.list(name, &[0, 1, 2]), nodes.list(name, &[0, 1, 3]));
        nodes.run_ok(&["members", &nodes.list(name, &[0, 1]), "--from", &old, "--set", &new]);
    }

    nodes.resume(2);
    runtime().block_on(async {
        let client = nodes.client();
        let leftovers = ["follows", "leads"].map(|name| nodes.peers(name).remove(2));
        for deleted in join_all(leftovers.iter().map(|peer| client.delete(peer, MAX_WAIT))).await {
            assert!(deleted.is_err(), "a former member has deleted its cluster");
        }
    });
    for (name, _) in &clusters[..3] {
        until("the leftover is gone", || !has_peer(&nodes, name, 2));
        assert!([0, 1, 3].into_iter().all(|number| has_peer(&nodes, name, number)), "{name}");
    }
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
    nodes.until_ready("other", 1);
    nodes.kill(0);
    nodes.kill(3);
    let doubt = nodes.run_err(3, &["replace", &addresses[0], "--via", &addresses[1], "--with", &addresses[2]]);
    assert!(doubt.contains(&addresses[3]), "{doubt}");

    // No cluster leads to this node any more, but the operator has named it.
    nodes.run_err(3, &["delete", &nodes.list("other", &[1]), "--yes", "--force"]);
    let via = format!("{},{}", addresses[1], addresses[3]);
    let doubt = nodes.run_err(3, &["replace", &addresses[0], "--via", &via, "--with", &addresses[2]]);
    assert!(doubt.contains(&addresses[3]), "{doubt}");
}

#[test]
fn a_member_that_has_missed_a_forced_deletion_is_deleted_without_harm_to_its_successor() {
    let mut nodes = Nodes::start(3);
    nodes.create_kv_on("t", &[0, 1, 2], &[]);
    nodes.kill(2);
    let all = nodes.list("t", &[0, 1, 2]);
    let leftover = nodes.list("t", &[2]);
    let advice = format!("`zraft delete {leftover} --leftover --yes`");
    assert!(nodes.run_err(3, &["delete", &all, "--yes", "--force"]).contains(&advice));
    nodes.create_kv_on("t", &[0, 1], &[]);

    nodes.start_node(2);
    for force in [&[][..], &["--force"]] {
        let refusal = nodes.run_err(1, &[&["delete", &all, "--yes"], force].concat());
        assert!(refusal.contains("belong to different clusters"), "{refusal}");
    }
    let node = nodes.address(2).as_str();
    until("the node warns", || nodes.run_ok(&["status", node]).contains(&advice));
    assert!(nodes.run_err(1, &["health", &leftover, "--ready", "--timeout-ms", "30000"]).contains(&advice));
    nodes.run_ok(&["delete", &leftover, "--force", "--yes"]);
    until("the node is ready", || nodes.zraft(&["health", node, "--ready"]).status.success());
    assert_eq!(nodes.run_ok(&["kv", "get", &nodes.list("t", &[0]), "key"]), "value");
}

#[test]
fn a_forced_deletion_spares_a_peer_whose_cluster_it_could_not_compare() {
    let nodes = Nodes::start(2);
    (0..2).for_each(|number| nodes.create_kv_on("t", &[number], &[]));

    nodes.pause(1);
    let output = std::thread::scope(|scope| {
        let deleting = scope.spawn(|| nodes.zraft(&["delete", &nodes.list("t", &[0, 1]), "--yes", "--force"]));
        until("the first peer is gone", || !has_peer(&nodes, "t", 0));
        nodes.resume(1);
        deleting.join().unwrap()
    });

    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert_eq!(nodes.run_ok(&["kv", "get", &nodes.list("t", &[1]), "key"]), "value");
}

#[test]
fn a_deleted_cluster_stays_deleted_if_its_nodes_crash_at_once() {
    let mut nodes = Nodes::start(2);
    nodes.create_kv_on("t", &[0, 1], &[]);
    let peer = nodes.peers("t").remove(0);
    runtime().block_on(async {
        nodes.client().delete(&peer, MAX_WAIT).await.unwrap();
        (0..2).for_each(|number| nodes.kill(number));
    });

    for number in 0..2 {
        nodes.start_node(number);
        assert!(!has_peer(&nodes, "t", number));
    }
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
    nodes.until_ready("t", 0);
    let peers = nodes.peers("t");
    runtime().block_on(async {
        let client = nodes.client();
        client.set_new_conf(&peers[0], &peers[1..], &peers[..1], MAX_WAIT).await.unwrap();
        nodes.kill(0);
        assert_eq!(client.get_conf(&peers[0], MAX_WAIT).await.unwrap().peers.len(), 2);
        client.backup(&peers[0], MAX_WAIT).await.unwrap();
    });
}

#[test]
fn a_client_finds_the_cluster_that_is_created_where_its_lost_one_began() {
    let mut nodes = Nodes::start(2);
    nodes.create_kv_on("t", &[0], &[]);
    nodes.until_ready("t", 0);
    let peers = nodes.peers("t");
    runtime().block_on(async {
        let [creator, bystander] = [nodes.client(), nodes.client()];
        bystander.get_conf(&peers[0], MAX_WAIT).await.unwrap();
        creator.set_new_conf(&peers[0], &peers[1..], &peers[..1], MAX_WAIT).await.unwrap();
        nodes.kill(0);
        for client in [&creator, &bystander] {
            assert_eq!(client.get_conf(&peers[0], MAX_WAIT).await.unwrap().leader, peers[1]);
        }

        nodes.kill(1);
        std::fs::remove_dir_all(nodes.data(0)).unwrap();
        nodes.start_node(0);
        nodes.provide_compiled(KV);
        let reaching = async { while creator.status(peers[0].node()).await.is_err() {} };
        tokio::time::timeout(MAX_WAIT, reaching).await.expect("the creator reaches the new process");
        let created = creator.create(NewCluster::new(peers[..1].to_vec(), KV.into())).await.unwrap();
        assert_eq!(created.leader.as_ref(), Some(&peers[0]));

        let finding = async { while bystander.get_conf(&peers[0], Duration::from_secs(1)).await.is_err() {} };
        tokio::time::timeout(MAX_WAIT, finding).await.expect("the client keeps to the lost cluster");
    });
}

#[test]
fn an_administrator_needs_only_one_peer_that_answers() {
    let mut nodes = Nodes::start(3);
    nodes.create_kv_on("t", &[0, 1, 2], &[]);
    nodes.kill(0);
    let peers = nodes.peers("t");
    let leader = runtime().block_on(async { nodes.client().admin(peers.clone()).serving_leader(MAX_WAIT).await });
    assert!(peers[1..].contains(&leader.unwrap()));
}

#[test]
fn a_canary_avoids_the_leader_after_a_move() {
    let nodes = Nodes::start(3);
    nodes.create_kv_on("t", &[0], &[]);
    nodes.move_peers("t", &[0], &[1, 2]);
    for node in [1, 2].map(|number| nodes.address(number).as_str()) {
        until("its peer has caught up", || nodes.zraft(&["health", "--serving", node]).status.success());
    }
    let peers = nodes.peers("t");
    for leader in &peers[1..] {
        runtime().block_on(async {
            let admin = nodes.client().admin(peers[..1].to_vec());
            admin.transfer(Some(leader), MAX_WAIT).await.unwrap();
            until("the peers agree", || {
                let names_leader = |status: serde_json::Value| status["leader"] == leader.to_string();
                peers[1..].iter().all(|peer| nodes.status(peer).is_some_and(names_leader))
            });
            let (chosen, _) = admin.canary(KV.into(), None, 1, Duration::from_millis(1)).await.unwrap();
            assert_ne!(chosen, *leader);
        });
    }
}

#[test]
fn a_node_redirects_to_an_address_that_has_changed() {
    let mut nodes = Nodes::start(2);
    nodes.create_kv_on("t", &[0], &[]);
    nodes.move_peers("t", &[0], &[1]);
    until("the former peer is gone", || !has_peer(&nodes, "t", 0));
    let hints = || String::from_utf8_lossy(&std::fs::read(nodes.data(0).join("hints")).unwrap()).into_owned();
    until("that is on disk", || hints().contains(nodes.address(1).as_str()));
    (0..2).for_each(|number| assert!(nodes.terminate(number)));

    let change = nodes.move_node(1);
    nodes.run_ok(&["store", "readdress", nodes.data(0).to_str().unwrap(), &change]);
    nodes.start_node(0);
    let leader = nodes.list("t", &[1]).parse().ok();
    assert_eq!(answer(&nodes, 0), Reply::Failed(RequestError::NotLeader { leader }));
}

#[test]
fn two_recoveries_of_one_cluster_are_listed_and_deleted_separately() {
    let mut nodes = Nodes::start(2);
    nodes.create_kv_on("t", &[0, 1], &[]);
    nodes.until_equal("t");
    (0..2).for_each(|number| nodes.kill(number));
    for number in 0..2 {
        nodes.run_ok(&["store", "recover", nodes.data(number).to_str().unwrap(), "--yes"]);
        nodes.start_node(number);
    }
    nodes.create_kv_on("link", &[0, 1], &[]);
    until("both are listed", || {
        let listed = nodes.zraft(&["list", nodes.address(0).as_str()]);
        String::from_utf8_lossy(&listed.stderr).contains("2 different clusters are named 't'")
    });

    let refusal = nodes.run_err(1, &["delete", &nodes.list("t", &[0, 1]), "--yes", "--force"]);
    assert!(refusal.contains("belong to different clusters"), "{refusal}");
    assert!(nodes.run_ok(&["delete", &nodes.list("t", &[1]), "--yes", "--force"]).contains("deleted the cluster"));
    assert!(matches!(answer(&nodes, 1), Reply::Failed(RequestError::NoSuchPeer { .. })), "it must not redirect");
    assert_eq!(nodes.run_ok(&["kv", "get", &nodes.list("t", &[0]), "key"]), "value");
}
