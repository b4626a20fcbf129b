//! A name belongs to its cluster.

use crate::harness::{KV, Nodes, until};

#[test]
fn the_admin_of_one_cluster_gets_no_name_of_another() {
    let nodes = Nodes::start(3);
    nodes.create_kv_on("alice", &[0], &["--grant", "alice=admin"]);
    nodes.create_kv_on("bob", &[0, 1], &[]);
    let own = nodes.list("alice", &[0]);
    let add = |name| {
        let new = format!("{own},{}", nodes.list(name, &[2]));
        let output = nodes.zraft(&["members", &own, "--as", "alice", "--from", &own, "--set", &new]);
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
    };
    assert!(add("bob").unwrap_err().contains("the peers of this cluster are named 'alice'"));

    nodes.create_kv_on("alice", &[1], &[]);
    assert!(add("alice").unwrap_err().contains("belongs to another cluster"));
    nodes.run_ok(&["delete", &nodes.list("alice", &[1]), "--yes"]);
    add("alice").unwrap();
}

#[test]
fn a_name_that_is_used_twice_is_reported_until_one_cluster_is_deleted() {
    let nodes = Nodes::start(2);
    nodes.create_kv_on("all", &[0, 1], &[]);
    nodes.create_kv_on("t", &[0], &[]);
    let (warning, second) = (format!("warning: {}", nodes.list("t", &[0])), nodes.list("t", &[1]));
    // The command skips a node that is slow to answer.
    until("the creation warns", || {
        nodes.provide_compiled(KV);
        let created = nodes.zraft(&["create", &second, "--backend", "kv"]);
        assert!(created.status.success(), "{created:?}");
        let has_warned = String::from_utf8_lossy(&created.stderr).contains(&warning);
        if !has_warned {
            nodes.run_ok(&["delete", &second, "--yes"]);
        }
        has_warned
    });

    let warns = || nodes.run_ok(&["status", nodes.address(1).as_str()]).contains("two clusters are named 't'");
    until("the node warns", warns);
    nodes.run_ok(&["delete", &nodes.list("t", &[0]), "--yes"]);
    until("the warning is gone", || !warns());
}

#[test]
fn a_cluster_that_has_moved_keeps_its_name_on_its_former_node() {
    let nodes = Nodes::start(2);
    nodes.create_kv_on("t", &[0], &[]);
    nodes.move_peers("t", &[0], &[1]);
    until("the former peer is gone", || nodes.status(&nodes.peers("t")[0]).is_none());
    nodes.until_ready("t", 1);

    let refusal = nodes.run_err(1, &["create", &nodes.list("t", &[0]), "--backend", "kv"]);
    assert!(refusal.contains("redirects the clients of 't'"), "{refusal}");
    nodes.run_ok(&["delete", &nodes.list("t", &[1]), "--yes"]);
    nodes.create_kv_on("t", &[0], &[]);
}

#[test]
fn the_admin_of_one_cluster_gets_no_name_that_a_silent_node_might_have() {
    let mut nodes = Nodes::start(4);
    nodes.create_kv_on("t", &[0], &["--grant", "alice=admin"]);
    nodes.create_kv_on("u", &[0, 1, 3], &["--grant", "alice=admin"]);
    nodes.create_kv_on("t", &[3], &[]);
    // A fleet would have refused the second name.
    let seeds = format!("seed_nodes = '{}'", nodes.address(3));
    (0..4).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| nodes.start_node_with(number, &seeds));
    let change = |name, from: &[usize], to: &[usize]| {
        let from = nodes.list(name, from);
        nodes.zraft(&["members", &from, "--as", "alice", "--from", &from, "--set", &nodes.list(name, to)])
    };

    let replaced = change("u", &[0, 1, 3], &[0, 1, 2]);
    assert!(replaced.status.success(), "{replaced:?}");

    let refusal = String::from_utf8(change("t", &[0], &[0, 2]).stderr).unwrap();
    assert!(refusal.contains(&format!("{} does not answer", nodes.address(3))), "{refusal}");
}
