//! Tests how an administrator gets at a backend's state and build: restores with a corrected build, exports as JSON, and
//! `zraft component get`.

use std::fs;

use bytes::Bytes;
use serde_json::json;
use zraft::client::{CreateError, MembershipError};
use zraft::types::Digest;
use zraft_test_support::accounts::OPENING_BALANCE;

use crate::archive::{json, restore, start_with_target, target_setting};
use crate::harness::{MAX_WORK, Nodes, runtime};

const ACCOUNTS: &str = "tests/components/accounts.wasm";

/// With the config `spoiled`, the second build takes over the first one's state, but cannot read its own snapshots.
const FIRST: &str = "tests/components/changes.wasm";
const SPOILED: &str = "tests/components/changes-2.wasm";
const CORRECTED: &str = "tests/components/changes-3.wasm";

fn path(nodes: &Nodes, name: &str) -> String {
    nodes.folder().join(name).display().to_string()
}

/// Upgrades as a client of version 0.4.0 does.
fn upgrade_untried(nodes: &Nodes, name: &str, component: &[u8]) -> Result<(), MembershipError> {
    nodes.provide_compiled(component);
    runtime().block_on(async {
        let admin = nodes.client().admin(nodes.peers(name)[..1].to_vec());
        admin.upgrade_untried(Bytes::copy_from_slice(component), None, MAX_WORK).await.map(drop)
    })
}

#[track_caller]
fn check_corrected(nodes: &Nodes, peers: &str) {
    let state = json(&nodes.run_ok(&["query", peers, "null"]));
    assert_eq!(state, r#"Spoiled { sum: 300, remark: Some("paid") }"#);
}

/// Upgrades a cluster to a build that cannot read what it writes. Returns the entry before that, a backup that has the
/// upgrade in its log, and one that has a snapshot of the spoiled build.
fn spoil(nodes: &Nodes) -> [String; 3] {
    let original = nodes.list("shop", &[0]);
    nodes.run_ok(&["create", &original, "--backend", FIRST, "--config", "spoiled"]);
    nodes.run_ok(&["archive", "on", &original]);
    let filled = json(&nodes.run_ok(&["write", "--json", &original, "null"]))["index"].to_string();
    upgrade_untried(nodes, "shop", &fs::read(SPOILED).unwrap()).unwrap();
    nodes.run_ok(&["archive", "status", "--wait", &original]);

    fs::create_dir(path(nodes, "backups")).unwrap();
    let [with_log, with_snapshot] = ["backups/again.backup", "saved.backup"].map(|name| path(nodes, name));
    nodes.run_ok(&["backup", &original, &with_log]);
    nodes.run_ok(&["replay", &with_log, "--save", &with_snapshot]);
    assert!(nodes.run_ok(&["backup", "check", &with_log]).contains("its component was not run"));
    [filled, with_log, with_snapshot]
}

#[test]
fn an_image_of_a_build_that_cannot_read_its_state_is_restored_as_it_is_or_with_a_corrected_build() {
    let (nodes, _) = start_with_target(2);
    let [_, with_log, with_snapshot] = spoil(&nodes);

    for (name, source) in [("log", &with_log), ("snapshot", &with_snapshot)] {
        restore(&nodes, name, source, &[]);
        let peers = nodes.list(name, &[0, 1]);
        assert!(nodes.run_err(1, &["hand-over", &peers]).contains("missing field"));
        nodes.run_ok(&["upgrade", &peers, "--backend", CORRECTED]);
        check_corrected(&nodes, &peers);

        let corrected = format!("corrected-{name}");
        restore(&nodes, &corrected, source, &["--backend", CORRECTED]);
        check_corrected(&nodes, &nodes.list(&corrected, &[0, 1]));
    }
}

#[test]
fn below_level_10_a_build_that_cannot_read_its_snapshots_is_restored_only_with_a_corrected_one() {
    let (mut nodes, archive) = start_with_target(2);
    nodes.set_variables(&[("ZRAFT_FEATURE_LEVEL", "9")]);
    for number in 0..2 {
        nodes.kill(number);
        nodes.start_node_with(number, &target_setting(&archive));
    }
    let [filled, with_log, with_snapshot] = spoil(&nodes);

    let backups = path(&nodes, "backups");
    let copy = nodes.list("copy", &[0]);
    let restore_all = ["restore", &backups, "--nodes", nodes.address(0).as_str(), "--match", "again"];
    for command in [
        &["create", &copy, "--from", &with_log][..],
        &["create", &copy, "--from", &with_log, "--timers", "off"],
        &["create", &copy, "--from", &archive],
        &["create", &copy, "--from", &with_snapshot],
        &["create", &copy, "--from", &with_snapshot, "--at", "latest"],
        &restore_all,
    ] {
        let refusal = nodes.run_err(1, command);
        assert!(refusal.contains("missing field") && refusal.contains("--backend"), "{command:?}: {refusal}");
    }
    let refusal = runtime().block_on(async {
        let mut upload = nodes.client().restore(nodes.peers("copy")).await.unwrap();
        upload.send(fs::read(&with_log).unwrap().into()).await.unwrap();
        upload.finish().await.unwrap_err()
    });
    assert!(
        matches!(refusal, CreateError::Refused(_)) && refusal.to_string().contains("its own snapshot"),
        "{refusal}"
    );

    let refusal = nodes.run_err(1, &["create", &copy, "--from", &with_log, "--backend", FIRST]);
    assert!(refusal.contains("cannot take over the state"), "{refusal}");
    nodes.run_err(2, &["create", &copy, "--from", &with_log, "--service", "seats"]);
    assert!(nodes.status(&nodes.peers("copy")[0]).is_none() && nodes.status(&nodes.peers("again")[0]).is_none());

    // The peer on the second node gets the state from the first.
    for (name, source) in [("log", &with_log), ("snapshot", &with_snapshot), ("archive", &archive)] {
        restore(&nodes, name, source, &["--backend", CORRECTED]);
        nodes.until_equal(name);
        check_corrected(&nodes, &nodes.list(name, &[0, 1]));
    }
    for outcome in ["restored with 1 peers", "restored earlier"] {
        let said = nodes.run_ok(&[&restore_all[..], &["--backend", CORRECTED]].concat());
        assert!(said.contains(outcome), "{said}");
    }

    // Before the upgrade, the fields had other names.
    let earlier = nodes.zraft(&["create", &copy, "--from", &archive, "--at", &filled, "--backend", CORRECTED]);
    assert!(earlier.status.success(), "{earlier:?}");
    assert!(String::from_utf8_lossy(&earlier.stderr).contains("state lacks id, note"), "{earlier:?}");

    nodes.kill(0);
    nodes.start_node(0);
    check_corrected(&nodes, &nodes.list("again", &[0]));
    check_corrected(&nodes, &copy);
}

#[test]
fn an_administrator_exports_a_state_that_describes_itself() {
    let nodes = Nodes::start(1);
    nodes.create("bank", ACCOUNTS, &[]);
    let peer = nodes.list("bank", &[0]);
    let write = |action: serde_json::Value| {
        json(&nodes.run_ok(&["write", "--json", &peer, &json!({ "action": action }).to_string()]))["index"].to_string()
    };
    let filled = write(json!({ "fill": { "accounts": 1, "note_bytes": 0 } }));
    // It takes several chunks of a snapshot, which split some of its characters.
    let note = "\u{20ac}".repeat(30_000);
    write(json!({ "edit": { "account": 0, "note": note, "rate": 0.5 } }));

    let account = json!({ "owner": "owner 0", "balance": OPENING_BALANCE, "note": note, "rate": 0.5 });
    let exported = json(&nodes.run_ok(&["data", "export", &peer]));
    assert_eq!((&exported["accounts"], &exported["commands"]), (&json!([[0, account]]), &json!(2)));

    let [backup, file] = ["backup", "state.json"].map(|name| path(&nodes, name));
    nodes.run_ok(&["backup", &peer, &backup]);
    nodes.run_ok(&["replay", &backup, "--at", &filled, "--export", &file]);
    assert_eq!(json(&fs::read_to_string(&file).unwrap())["commands"], 1);

    assert!(nodes.run_err(1, &["data", "export", "--as", "alice", &peer]).contains("alice"));
    assert!(nodes.run_err(2, &["data", "export", &peer, "--table", "accounts"]).contains("no tables"));
    assert!(nodes.run_err(1, &["data", "import", &peer, &file]).contains("takes no imports"));

    nodes.create("kv", "kv", &[]);
    let file = path(&nodes, "kv.json");
    let refusal = nodes.run_err(1, &["data", "export", &nodes.list("kv", &[0]), &file]);
    assert!(refusal.contains("no names of fields") && !fs::exists(&file).unwrap(), "{refusal}");
}

#[test]
fn an_administrator_gets_the_running_component() {
    let nodes = Nodes::start(1);
    let file = path(&nodes, "running.wasm");
    for name in ["seats", "counter"] {
        nodes.create(name, name, &[]);
        nodes.run_ok(&["component", "get", &nodes.list(name, &[0]), &file]);
        assert!(fs::read(&file).unwrap() == fs::read(format!("guests/dist/{name}.wasm")).unwrap(), "{name}");
    }

    // With a custom section of 5 MiB, it takes two requests.
    let header = [0, 0x80, 0x80, 0xc0, 0x02, 1, b'n'];
    let padding: Vec<u8> = (0..=250).cycle().take((5 << 20) - 2).collect();
    let large = [&fs::read(&file).unwrap()[..], &header, &padding].concat();
    upgrade_untried(&nodes, "counter", &large).unwrap();

    let peer = nodes.list("counter", &[0]);
    let digest = Digest::of(&large);
    assert!(nodes.run_err(1, &["component", "get", "--as", "alice", &peer, &file]).contains("alice"));
    let saved = json(&nodes.run_ok(&["component", "get", "--json", &peer, &file]));
    assert_eq!((&saved["digest"], Digest::of(&fs::read(&file).unwrap())), (&json!(digest.to_string()), digest));

    // A failure leaves the earlier file as it is.
    fs::write(nodes.data(0).join(format!("components/{digest}.wasm")), &large[1..]).unwrap();
    assert!(nodes.run_err(1, &["component", "get", &peer, &file]).contains("cannot read the component"));
    assert_eq!(Digest::of(&fs::read(&file).unwrap()), digest);
}
