//! After `zraft erase`, new backups and bases lack deleted data, or the command says why not.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::archive::{json, objects, start_with_target, target_setting};
use crate::harness::{Nodes, until, until_some};

const ADDRESS: &str = "ann.with.a.long.name@zq7xw2kj9vb4.example";
/// A part of the address that compression leaves whole, and that an allocator does not overwrite in a freed copy.
const DOMAIN: &[u8] = b"zq7xw2kj9vb4";

/// Neither backups nor bases are compressed.
fn has_address(file: &Path) -> bool {
    fs::read(file).unwrap().windows(DOMAIN.len()).any(|bytes| bytes == DOMAIN)
}

fn backup_has_address(nodes: &Nodes, peer: &str) -> bool {
    let file = nodes.folder().join("new.backup");
    nodes.run_ok(&["backup", peer, file.to_str().unwrap()]);
    has_address(&file)
}

fn last_base_has_address(erasure: &Value) -> bool {
    let objects = objects(erasure["archives"][0]["location"].as_str().unwrap());
    has_address(objects.iter().rfind(|path| path.parent().unwrap().ends_with("bases")).unwrap())
}

fn erase(nodes: &Nodes, peer: &str) -> Value {
    json(&nodes.run_ok(&["erase", "--yes", "--json", peer]))
}

#[test]
fn a_backend_is_erased_on_every_peer_and_one_that_is_down_is_named() {
    let (mut nodes, target) = start_with_target(3);
    nodes.create("kv", "kv", &[]);
    let peers: Vec<_> = nodes.peers("kv").iter().map(ToString::to_string).collect();
    let leader = nodes.leader("kv");
    let peer = &peers[leader];
    nodes.run_ok(&["archive", "on", peer, "--interval", "5min"]);
    nodes.run_ok(&["kv", "put", peer, "kept", "1"]);
    nodes.run_ok(&["kv", "put", peer, ADDRESS, "1"]);
    assert!(last_base_has_address(&erase(&nodes, peer)), "current data stays");

    let down = (leader + 1) % 3;
    nodes.kill(down);
    nodes.run_ok(&["kv", "del", peer, ADDRESS]);
    nodes.run_err(2, &["erase", peer]);
    assert!(nodes.run_err(1, &["erase", "--yes", peer, "--as", "alice"]).contains("alice"));
    assert!(backup_has_address(&nodes, peer));
    let partial = nodes.zraft(&["erase", "--yes", peer]);
    assert_eq!(partial.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&partial.stdout).contains(&format!("FAILED    {}", peers[down])), "{partial:?}");

    nodes.start_node_with(down, &format!("snapshot_backup = true\n{}", target_setting(&target)));
    nodes.until_ready("kv", down);
    let erasure = erase(&nodes, peer);
    assert!(!last_base_has_address(&erasure) && !peers.iter().any(|peer| backup_has_address(&nodes, peer)));
    let returned = erasure["peers"].as_array().unwrap().iter().find(|it| it["peer"] == peers[down]).unwrap();
    assert!(Path::new(returned["snapshot_copies"][0].as_str().unwrap()).exists());
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[down], "kept"]), "1");
    assert_eq!(json(&nodes.run_ok(&["archive", "list", "--json", &target]))["windows"].as_array().unwrap().len(), 1);
}

#[test]
fn an_idle_service_lists_its_events_until_they_have_expired() {
    let (mut nodes, target) = start_with_target(1);
    nodes.kill(0);
    nodes.start_node_with(0, &format!("drop_idle_after_ms = 100\n{}", target_setting(&target)));
    nodes.create("courier", "tests/components/courier.wasm", &[]);
    let id = nodes.peers("courier").remove(0);
    let peer = &id.to_string();
    nodes.run_ok(&["archive", "on", peer]);
    nodes.run_ok(&["call", peer, "put", ADDRESS, "1"]);
    nodes.run_ok(&["call", peer, "remove", ADDRESS]);
    nodes.run_ok(&["call", peer, "mail", "1", "/letters", "3600000"]);

    until("the machine is unloaded", || nodes.status(&id).is_some_and(|status| status["has_machine"] == false));
    let retained = erase(&nodes, peer)["retained"].take();
    assert!(retained["streams"][0]["name"] == "items" && retained["timers"] == 1, "{retained}");
    assert!(backup_has_address(&nodes, peer));

    nodes.run_ok(&["settings", peer, "--event-retention", "1s"]);
    let lacks_events = |erasure: &Value| erasure["retained"]["streams"][0].is_null();
    let erasure = until_some("the events have expired", || Some(erase(&nodes, peer)).filter(lacks_events));
    assert!(!backup_has_address(&nodes, peer) && !last_base_has_address(&erasure));

    nodes.run_ok(&["archive", "off", peer]);
    let off = erase(&nodes, peer);
    assert!(off["has_new_base"] == false && off["archives"] == erasure["archives"], "{off}");
}
