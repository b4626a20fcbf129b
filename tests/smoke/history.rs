//! Tests that a cluster's past can be run and restored, and that its data outlasts changes of language and of release.

use std::fs;

use serde_json::Value;
use zraft::wasm::with_script;
use zraft_test_support::shell;

use crate::harness::Nodes;

const COURIER: &str = "tests/components/courier.wasm";

fn path(nodes: &Nodes, name: &str) -> String {
    nodes.folder().join(name).display().to_string()
}

#[test]
fn an_archive_lists_past_calls_runs_them_against_a_build_and_restores_any_moment() {
    let mut nodes = Nodes::prepare(1);
    let archive = path(&nodes, "archive");
    fs::create_dir(&archive).unwrap();
    nodes.start_node_with(0, &format!("archive_targets.vault = '{archive}'"));
    nodes.create("shop", COURIER, &[]);
    let [shop, past] = ["shop", "past"].map(|name| nodes.list(name, &[0]));
    nodes.run_ok(&["archive", "on", &shop]);

    let first: Value = nodes.run_ok(&["call", "--json", &shop, "put", "apples", "1"]).parse().unwrap();
    nodes.run_ok(&["call", &shop, "put", "apples", "2", "--as", "alice"]);
    nodes.run_ok(&["archive", "status", "--wait", &shop]);

    let call: Value = nodes.run_ok(&["replay", &archive, "--caller", "alice"]).parse().unwrap();
    assert_eq!(call["changes"][0]["key"], "apples", "{call}");
    nodes.run_ok(&["replay", &archive, "--with", COURIER]);

    nodes.run_ok(&["create", &past, "--from", &archive, "--at", &first["index"].to_string()]);
    assert_eq!([past, shop].map(|peer| nodes.run_ok(&["query", &peer, "item", "apples"])), ["1", "2"]);
}

#[test]
fn an_upgrade_from_rust_to_typescript_keeps_the_data() {
    let nodes = Nodes::start(1);
    nodes.create("seats", "seats", &[]);
    let peer = nodes.list("seats", &[0]);
    let sell = |count| {
        let ticket: Value = nodes.run_ok(&["call", &peer, "hold", "concert", count]).parse().unwrap();
        nodes.run_ok(&["call", &peer, "confirm", &ticket["id"].to_string()]);
    };
    let script = path(&nodes, "script.wasm");
    let engine = include_bytes!("../../guests/dist/quickjs.wasm");
    fs::write(&script, with_script(engine, include_str!("../components/seats.js"))).unwrap();

    sell("2");
    nodes.run_ok(&["upgrade", &peer, "--service", &script]);
    sell("3");
    assert_eq!(nodes.run_ok(&["query", &peer, "sold", "concert"]), "5");
}

/// The files of whole nodes need fixed ports, so `tests/released/run` opens those.
#[test]
fn a_backup_of_an_earlier_release_is_restored() {
    let nodes = Nodes::start(1);
    let release = "tests/released/b034660/nodes.tar.xz";
    shell::run("tar", &["-xf", release, "-C", &path(&nodes, ""), "courier.backup", "courier.wasm"]).unwrap();
    nodes.provide_compiled(&fs::read(path(&nodes, "courier.wasm")).unwrap());

    let peer = nodes.list("courier", &[0]);
    nodes.run_ok(&["create", &peer, "--from", &path(&nodes, "courier.backup")]);
    assert_eq!(nodes.run_ok(&["query", &peer, "item", "item-99"]), "99");
}
