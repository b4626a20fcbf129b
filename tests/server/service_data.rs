//! Upgrades of services with a description, and `zraft data`, on real nodes.

use serde_json::{Value, json};
use zraft::protocol::{DataWrite, UpgradeTarget};

use crate::archive::{json, start_with_target};
use crate::harness::{MAX_WORK, Nodes, runtime, until};
use crate::replay::edited_seats;

const ROWS: usize = 5_000;

fn component(name: &str) -> String {
    format!("{}/tests/components/{name}.wasm", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn data_survives_an_upgrade_an_export_and_an_import() {
    let mut nodes = Nodes::start(3);
    nodes.create("old", &component("catalog"), &[]);
    let peers: Vec<_> = nodes.peers("old").iter().map(ToString::to_string).collect();
    let (all, second) = (peers.join(","), component("catalog-2"));
    nodes.run_ok(&["call", &all, "fill", "0", &ROWS.to_string()]);
    nodes.run_ok(&["call", &all, "set-deposit", "7", "3"]);
    nodes.run_ok(&["call", &all, "put", "7", r#"{"name":"=Tea, \"é\"","group":7,"price":1}"#]);

    // The upgrade builds one index, rebuilds another and converts a table. It needs no more than a majority.
    let plan = nodes.run_ok(&["upgrade", &peers[0], "--service", &second, "--dry-run"]);
    let said = ["the index items.group is built", "computed index items.name", "deposits goes from version 1 to 2"];
    assert!(said.iter().all(|change| plan.contains(change)), "{plan}");
    assert_eq!(nodes.run_ok(&["query", &all, "by-group", "7"]), "null");
    let leader = nodes.leader("old");
    nodes.kill(leader);
    let peer = &peers[(leader + 1) % 3];
    nodes.leader("old");
    assert!(nodes.run_ok(&["upgrade", peer, "--service", &second]).contains(said[0]));
    nodes.start_node(leader);
    nodes.until_equal("old");
    let answers = |nodes: &Nodes, peers: &str| {
        [["by-group", "7"], ["by-name", "ITEM 8"], ["by-name", "Item 7"], ["deposit", "7"]]
            .map(|[function, argument]| nodes.run_ok(&["query", peers, function, argument]))
    };
    let expected = ["5", "[8]", "[]", "300"];
    assert_eq!(answers(&nodes, &peers[leader]), expected);
    let refusal = nodes.run_err(1, &["upgrade", peer, "--service", &component("catalog")]);
    assert!(refusal.contains("the table deposits goes from version 2 to 1"), "{refusal}");

    let row: Value = serde_json::from_str(&nodes.run_ok(&["data", "get", peer, "deposits", "7"])).unwrap();
    assert_eq!(row, json!({ "table": "deposits", "key": 7, "row": { "cents": 300 } }));
    nodes.run_err(5, &["data", "get", peer, "deposits", "8"]);
    let page =
        nodes.run_ok(&["data", "scan", peer, "items", "--to", "8", "--reverse", "--limit", "2", "--format", "csv"]);
    assert_eq!(page, "$key,name,group,price,$expires_ms\n7,\"'=Tea, \"\"é\"\"\",7,1,\n6,Item 6,6,6,");
    assert!(nodes.run_ok(&["data", "tables", peer]).contains(&format!("items: {ROWS} rows")));

    // A copy, with one table from CSV and the other from JSON lines.
    nodes.create("new", &second, &[]);
    let copy = nodes.peers("new")[2].to_string();
    let file = |name: &str| nodes.folder().join(name).to_str().unwrap().to_owned();
    for (table, file) in [("items", file("items.csv")), ("deposits", file("deposits.jsonl"))] {
        nodes.run_ok(&["data", "export", peer, &file, "--table", table]);
        nodes.run_ok(&["data", "import", &copy, &file, "--table", table]);
    }
    let exported = nodes.run_ok(&["data", "export", &copy]);
    assert!(exported.lines().count() == ROWS + 1 && exported == nodes.run_ok(&["data", "export", peer]));
    assert_eq!(answers(&nodes, &copy), expected);

    // Only the cluster can tell that the third line does not fit an index.
    let long = "x".repeat(1_100);
    std::fs::write(file("bad.csv"), format!("$key,name,group,price\n9000,a,1,1\n9001,{long},1,1\n9002,c,1,1\n"))
        .unwrap();
    let failure = nodes.run_err(3, &["data", "import", &copy, &file("bad.csv"), "--table", "items"]);
    assert!(
        failure.contains("line 3: the index items.name") && failure.contains("before it were imported"),
        "{failure}"
    );
    assert_eq!(nodes.run_ok(&["data", "scan", &copy, "items", "--from", "9000"]).lines().count(), 1);

    // Rows are for administrators, and so are refusals, which can quote them.
    nodes.run_ok(&["cert", "client", "ann", "--certs", nodes.certs().to_str().unwrap()]);
    runtime().block_on(async {
        let first = std::fs::read(component("catalog")).unwrap();
        nodes.client().upgrade(&nodes.peers("old")[0], first.into(), None, MAX_WORK).await.unwrap_err();
    });
    nodes.until_equal("old");
    let says_why = |name| nodes.run_ok(&["status", peer, "--as", name]).contains("from version 2 to 1");
    assert_eq!(["admin", "ann"].map(says_why), [true, false]);
    assert!(nodes.run_err(1, &["data", "scan", &copy, "items", "--as", "ann"]).contains("admin access"));
}

#[test]
fn old_exports_and_undos_are_converted_and_keep_newer_writes() {
    let (nodes, target) = start_with_target(1);
    nodes.create("shop", &component("catalog"), &[]);
    let peer = nodes.peers("shop")[0].to_string();
    let file = |name: &str| nodes.folder().join(name).to_str().unwrap().to_owned();
    let [lines, cells, undo] = ["all.jsonl", "deposits.tsv", "undo.jsonl"].map(file);
    let call = |words: &[&str]| nodes.run_ok(&[&["call", &peer], words].concat());
    let deposits = || ["1", "2"].map(|id| nodes.run_ok(&["query", &peer, "deposit", id]));
    nodes.run_ok(&["archive", "on", &peer]);
    call(&["fill", "1", "2"]);
    call(&["set-deposit", "1", "3"]);
    call(&["set-deposit", "2", "4"]);
    nodes.run_ok(&["data", "export", &peer, &lines]);
    nodes.run_ok(&["data", "export", &peer, &cells, "--table", "deposits"]);
    assert!(std::fs::read_to_string(&cells).unwrap().contains("1\t3\t"));

    for id in ["1", "2"] {
        call(&["remove", "--as", "alice", id]);
        call(&["set-deposit", "--as", "alice", id, "0"]);
    }
    nodes.run_ok(&["upgrade", &peer, "--service", &component("catalog-2")]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let save = ["replay", &target, "--caller", "alice", "--deleted", &undo];
    let notes = String::from_utf8(nodes.zraft(&save).stderr).unwrap();
    assert!(notes.contains("also changed 2 rows of deposits"), "{notes}");
    nodes.run_ok(&[&save[..], &["--changed"]].concat());

    call(&["put", "2", r#"{"name":"newer","group":1,"price":1}"#]);
    call(&["set-deposit", "2", "9"]);
    let [_, newer] = deposits();
    let report = nodes.run_ok(&["data", "import", &peer, &undo]);
    assert_eq!(report, "imported 2 items, and left out 2 in favor of newer writes");
    assert_eq!(deposits(), ["300", &newer]);

    nodes.run_ok(&["data", "import", &peer, &lines, "--table", "deposits"]);
    assert_eq!(deposits(), ["300", "400"]);
    assert!(nodes.run_ok(&["query", &peer, "get", "2"]).contains("newer"));

    call(&["set-deposit", "2", "9"]);
    let import = ["data", "import", &peer, &cells, "--table", "deposits"];
    assert!(nodes.run_err(1, &import).contains("--row-version 1"));
    nodes.run_ok(&[&import[..], &["--row-version", "1"]].concat());
    assert_eq!(deposits(), ["300", "400"]);

    std::fs::write(&cells, std::fs::read_to_string(&cells).unwrap().trim_end_matches(['\r', '\n'])).unwrap();
    let checked = nodes.zraft(&[&import[..], &["--row-version", "1", "--dry-run", "--json"]].concat());
    let says_so = |output: &[u8]| String::from_utf8_lossy(output).contains("might be cut off");
    assert!(says_so(&checked.stderr) && says_so(&checked.stdout), "{checked:?}");

    std::fs::remove_file(format!("{cells}.meta")).unwrap();
    assert!(nodes.run_err(1, &[&import[..], &["--row-version", "1"]].concat()).contains("deposits.tsv.meta"));
}

#[test]
fn an_undo_has_the_timers_that_a_timer_cancelled_and_no_dropped_field() {
    let (nodes, target) = start_with_target(1);
    let peer = nodes.peers("seats")[0].to_string();
    let cancelling = [
        ("HOLD_MS=3e4", "HOLD_MS=1"),
        ("set(id,untilMs,id)", "set(id,untilMs,id);holdEnds.set('due',untilMs,0);holdEnds.set('later',untilMs+1e8,0)"),
        ("holds.take(id);if(ended)", "holds.take(id);holdEnds.cancel('due');holdEnds.cancel('later');if(ended)"),
    ];
    nodes.create("seats", &edited_seats(&nodes, "old.wasm", &cancelling), &[]);
    nodes.run_ok(&["archive", "on", &peer]);
    nodes.run_ok(&["call", &peer, "hold", "gig", "7"]);
    until("the timer has run", || nodes.run_ok(&["data", "timers", &peer]).is_empty());
    let trimmed = edited_seats(&nodes, "new.wasm", &[("u32,untilMs:t_exports.uint", "u32")]);
    nodes.run_ok(&["upgrade", &peer, "--service", &trimmed]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);

    let saved: Vec<_> = nodes.run_ok(&["replay", &target, "--deleted", "-"]).lines().map(json).collect();
    assert_eq!(saved[0]["row"], json!({ "event": "gig", "seats": 7 }));
    assert_eq!(saved[1..].iter().map(|it| &it["timer"]).collect::<Vec<_>>(), ["hold/due", "hold/later"]);
}

#[test]
fn named_migrations_are_not_prepared_while_older_nodes_might_be_members() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "feature_level = 6");
    nodes.create("shop", &component("catalog"), &[]);
    runtime().block_on(async {
        let admin = nodes.client().admin(nodes.peers("shop"));
        let mut description = admin.tables(0, MAX_WORK).await.unwrap().description.unwrap();
        description.migrations.push("first".to_owned());
        let target = UpgradeTarget { description: Some(description.to_json()), has_migration: true, drop: Vec::new() };

        let mut writer = admin.data_writer().await.unwrap();
        let refusal = writer.write(&DataWrite::Prepare(target), MAX_WORK).await.unwrap_err();
        assert!(refusal.to_string().contains("level 7"), "{refusal}");
    });
}
