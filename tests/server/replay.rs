//! `zraft replay`, `zraft bisect` and `zraft create --at`, on what real nodes have archived.

use std::fs;

use serde_json::{Value, json};
use zraft::wasm::with_script;

use crate::archive::{json, restore, start_with_target};
use crate::harness::{Nodes, until};

const CATALOG: &str = "tests/components/catalog.wasm";

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(json).collect()
}

/// Saves a build of a component that differs from it in one string, and returns its path.
fn patched(nodes: &Nodes, component: &str, old: &[u8], new: &[u8]) -> String {
    let mut bytes = fs::read(component).unwrap();
    let at = bytes.windows(old.len()).position(|window| window == old).unwrap();
    bytes[at..][..old.len()].copy_from_slice(new);
    let path = nodes.folder().join("patched.wasm");
    fs::write(&path, bytes).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Compares a build that differs, and returns the differences and the summary.
fn differences(nodes: &Nodes, source: &str, build: &str) -> (Vec<Value>, Value) {
    let output = nodes.zraft(&["replay", "--json", source, "--with", build]);
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    let mut records = lines(&String::from_utf8(output.stdout).unwrap());
    let summary = records.pop().unwrap()["summary"].take();
    (records, summary)
}

#[test]
fn the_past_of_a_service_is_listed_queried_undone_searched_and_compared() {
    let (mut nodes, target) = start_with_target(1);
    nodes.create("shop", CATALOG, &[]);
    let peer = nodes.peers("shop")[0].to_string();
    nodes.run_ok(&["archive", "on", &peer]);
    let call = |words: &[&str]| json(&nodes.run_ok(&[&["call", "--json", &peer], words].concat()))["index"].to_string();
    let filled = call(&["fill", "0", "10"]);
    let removed =
        [3, 4, 5].map(|id| call(&["remove", "--as", "alice", "--request-id", &format!("r{id}"), &id.to_string()]));
    call(&["remove", "--as", "alice", "--request-id", "r3", "3"]);
    call(&["put", "4", r#"{"name":"\u001b[2J","group":1,"price":1}"#]);
    call(&["remove", "6"]);
    call(&["set-deposit", "7", "3"]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let replay = |flags: &[&str]| nodes.run_ok(&[&["replay", &target], flags].concat());

    let [record] = &lines(&replay(&["--caller", "alice", "--table", "items", "--key", "3"]))[..] else {
        panic!("a retry")
    };
    let row = json!({ "name": "Item 3", "group": 3, "price": 3 });
    let expected = json!({
        "index": json(&removed[0]), "time": record["time"], "function": "remove", "arguments": { "id": 3 },
        "caller": { "kind": "user", "name": "alice" }, "request_id": "r3", "outcome": { "result": null },
        "changes": [{ "table": "items", "key": 3, "before": row, "after": null }],
    });
    assert_eq!(*record, expected);
    let count = |flags: &[&str]| replay(flags).lines().count();
    assert_eq!([count(&[]), count(&["--function", "remove"]), count(&["--key", "7"])], [7, 4, 2]);
    assert_eq!(count(&["--from", &removed[1], "--to", &removed[2]]), 2);
    assert!(nodes.run_err(5, &["replay", &target, "--function", "delete"]).contains("remove"));
    assert!(nodes.run_err(5, &["replay", &target, "--table", "item"]).contains("items"));
    assert!(nodes.run_err(5, &["replay", &target, "--at", "1782909000250"]).contains("@1782909000.250"));

    assert_eq!(json(&replay(&["--at", &filled, "--query", "get", "3"])), row);
    assert_eq!(replay(&["--at", record["time"].as_str().unwrap(), "--query", "get", "3"]), "null");
    assert_eq!(count(&["--at", &filled, "--export", "-", "--table", "items"]), 10);
    assert_eq!(replay(&["--export", "-"]), nodes.run_ok(&["data", "export", &peer]));

    let bisected =
        |flags: &[&str]| json(&nodes.run_ok(&[&["bisect", "--json", &target, "--from", &filled], flags].concat()));
    assert_eq!(bisected(&["--query", "get", "3"])["call"], expected);
    assert_eq!(bisected(&["--query", "get", "5", "--run", "grep -q Item"])["index"], json(&removed[2]));
    let has_nine = format!("[ $({} replay $ZRAFT_STATE --export - | wc -l) -ge 9 ]", env!("CARGO_BIN_EXE_zraft"));
    assert_eq!(bisected(&["--run", &has_nine, "--to", &removed[2]])["index"], json(&removed[1]));
    nodes.run_err(5, &["bisect", &target, "--from", &filled, "--query", "get", "9"]);
    assert!(nodes.run_err(1, &["bisect", &target, "--run", "no-such-program"]).contains("could not be run"));

    // On its own state, this build would also delete other entries of the index in each `remove`.
    let (found, summary) = differences(&nodes, &target, &patched(&nodes, CATALOG, b"Item ", b"Thing"));
    let [difference] = &found[..] else { panic!("{found:?}") };
    let names = ["old", "new"].map(|build| difference[build]["changes"][3]["after"]["name"].as_str().unwrap());
    assert_eq!((&difference["index"], names), (&json(&filled), ["Item 3", "Thing3"]));
    let build = patched(&nodes, CATALOG, b"Item ", b"Thing");
    let samples = nodes.folder().join("samples.txt");
    fs::write(&samples, "write fill [0, 1]\nquery get [9]").unwrap();
    let check = ["component", "check", &build, "--from", CATALOG, "--steps", "0", "--deny-differences", "--json"];
    let output = nodes.command(&check).arg("--samples").arg(samples).output().unwrap();
    assert_eq!(output.status.code(), Some(6), "{output:?}");
    let report = json(&String::from_utf8_lossy(&output.stdout));
    assert!(report["other_writes_after_upgrade"][0].as_str().unwrap().contains("row.name differs"), "{report}");
    assert_eq!((&report["passed"], &report["other_answers_after_upgrade"]), (&json!(true), &json!([])));
    let removes = &summary["functions"]["remove"];
    assert!(removes["calls"] == 4 && removes["differences"] == 0 && removes["new_fuel"] == removes["old_fuel"]);
    assert!(replay(&["--with", "tests/components/catalog-2.wasm"]).contains("0 of 7 calls"), "other indexes and rows");
    assert!(nodes.run_err(1, &["replay", &target, "--with", "counter"]).contains("cannot take over"));

    let file = |name: &str| nodes.folder().join(name).to_str().unwrap().to_owned();
    replay(&["--caller", "alice", "--deleted", &file("rows.jsonl")]);
    let imported = nodes.zraft(&["data", "import", &peer, &file("rows.jsonl")]);
    assert!(imported.status.success(), "{imported:?}");
    assert!(String::from_utf8_lossy(&imported.stderr).contains("written and deleted again"), "{imported:?}");
    let name = |id: &str| json(&nodes.run_ok(&["query", &peer, "get", id]))["name"].clone();
    assert_eq!(["3", "4", "5", "6"].map(name), [json!("Item 3"), json!("\u{1b}[2J"), json!("Item 5"), Value::Null]);

    // Between two differences, the states of both builds follow the calls that agree. A backup has those in one piece.
    call(&["fill", "4", "1"]);
    nodes.run_ok(&["backup", &peer, &file("early.backup")]);
    let (found, _) = differences(&nodes, &file("early.backup"), &patched(&nodes, CATALOG, b"Item ", b"Thing"));
    let before = ["old", "new"].map(|build| &found[1][build]["changes"][0]["before"]["name"]);
    assert_eq!(before, ["\u{1b}[2J"; 2]);

    // The archive has the past through an upgrade.
    nodes.run_ok(&["upgrade", &peer, "--service", "tests/components/catalog-2.wasm"]);
    nodes.run_ok(&["call", &peer, "set-deposit", "7", "4"]);
    nodes.run_err(1, &["upgrade", &peer, "--backend", "counter"]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let past = replay(&["--from", &filled]);
    let [.., last, refused] = &lines(&past)[..] else { panic!("{past}") };
    assert!(refused["outcome"]["refused"].is_string(), "{refused}");
    let since = lines(&replay(&["--from", "last-upgrade"]));
    assert_eq!(Vec::from_iter(since.iter().map(|it| &it["function"])), ["(upgrade)", "set-deposit", "(upgrade)"]);
    assert_eq!(
        last["changes"],
        json!([{ "table": "deposits", "key": 7, "before": { "cents": 300 }, "after": { "cents": 400 } }])
    );
    assert!(past.starts_with(&nodes.run_ok(&["replay", &file("early.backup"), "--from", &filled])), "{past}");

    // A checkpoint follows each upgrade. From there on, all three kinds of source have the same past.
    let checkpoint = || nodes.status(&nodes.peers("shop")[0])?["snapshot"].as_u64();
    until("a checkpoint covers the upgrades", || checkpoint() >= refused["index"].as_u64());
    let later = call(&["set-deposit", "7", "5"]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let backup = file("shop.backup");
    nodes.run_ok(&["backup", &peer, &backup]);
    nodes.kill(0);
    let past = [target.as_str(), &backup, nodes.data(0).to_str().unwrap()]
        .map(|source| nodes.run_ok(&["replay", source, "--from", &later]));
    assert!(past[0].contains("set-deposit") && past[1] == past[0] && past[2] == past[0], "{past:#?}");
}

#[test]
fn the_past_of_a_backend_is_searched_and_compared() {
    let (nodes, target) = start_with_target(1);
    nodes.create("count", "counter", &["--max-log-count", "5"]);
    let peer = nodes.peers("count")[0].to_string();
    let write = |by: i64| nodes.zraft(&["write", &peer, "--", &by.to_string()]);
    (0..8).for_each(|_| drop(write(1)));
    nodes.run_ok(&["archive", "on", &peer]);
    let amounts = [1, 1, i64::MAX, 1, 1, 1, -100, 1, 1, 1, 1];
    amounts.into_iter().for_each(|by| drop(write(by)));
    nodes.run_ok(&["archive", "status", "--wait", &peer]);

    let calls = lines(&nodes.run_ok(&["replay", &target]));
    assert_eq!(
        calls.iter().map(|call| call["command"].as_str().unwrap().parse().unwrap()).collect::<Vec<i64>>(),
        amounts
    );
    assert_eq!(nodes.run_ok(&["replay", &target, "--at", &calls[1]["index"].to_string(), "--query", "null"]), "10");
    let found = json(&nodes.run_ok(&["bisect", "--json", &target, "--query", "null", "--run", "grep -qv -- -"]));
    assert_eq!((&found["call"], &found["after"]["result"]), (&calls[6], &json!("-87")));
    let (found, summary) =
        differences(&nodes, &target, &patched(&nodes, "guests/dist/counter.wasm", b"is full", b"is FULL"));
    assert_eq!((found.len(), &found[0]["index"], &summary["calls"]), (1, &calls[2]["index"], &json!(amounts.len())));
}

#[test]
fn a_signal_ends_a_bisection_with_its_script_and_its_files() {
    let (nodes, target) = start_with_target(1);
    nodes.create("count", "counter", &[]);
    nodes.run_ok(&["archive", "on", &nodes.peers("count")[0].to_string()]);
    let temporary = tempfile::tempdir().unwrap();
    // The output is complete only once the script has closed it too.
    let script = "kill $PPID; for _ in $(seq 60); do sleep 1; done; echo survived";
    let output = nodes.command(&["bisect", &target, "--run", script]).env("TMPDIR", temporary.path()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "error: interrupted\n");
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
}

#[test]
fn an_entry_that_a_later_verdict_skips_is_skipped_in_a_replay() {
    let (nodes, target) = start_with_target(1);
    nodes.create("kv", "kv", &["--apply-fuel", "100000"]);
    let peer = nodes.peers("kv")[0].to_string();
    nodes.run_ok(&["archive", "on", &peer]);
    assert!(nodes.run_err(1, &["kv", "put", &peer, "large", &"x".repeat(120_000)]).contains("fuel"));
    nodes.run_ok(&["kv", "put", &peer, "small", "x"]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let skipped = lines(&nodes.run_ok(&["replay", &target])).remove(0);
    assert!(skipped["outcome"]["failed"].as_str().unwrap().contains("fuel"));
    restore(&nodes, "copy", &target, &["--at", &skipped["index"].to_string()]);
    nodes.run_err(5, &["kv", "get", &nodes.peers("copy")[0].to_string(), "large"]);
    nodes.run_ok(&["replay", &target, "--with", "kv"]);
}

#[test]
fn the_timers_of_a_restored_cluster_wait() {
    let (mut nodes, target) = start_with_target(1);
    nodes.create("seats", "seats", &[]);
    let (peer, copy) = (nodes.peers("seats")[0].to_string(), nodes.peers("copy")[0].to_string());
    nodes.run_ok(&["archive", "on", &peer]);
    let held = json(&nodes.run_ok(&["call", "--json", &peer, "hold", "gig", "7"]));
    nodes.run_ok(&["call", &peer, "hold", "gig", "1"]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let created = restore(&nodes, "copy", &target, &["--at", &held["index"].to_string()]);
    assert_eq!(created["restored"]["index"], held["index"]);
    let taken = nodes.run_err(1, &["create", &copy, "--from", &target]);
    assert!(taken.contains("already present") && !taken.contains("restoring"), "it fails before the replay: {taken}");

    let timer = json(&nodes.run_ok(&["timers", "--json", &copy]))["name"].as_str().unwrap().to_owned();
    nodes.run_ok(&["timers", &copy, "--run", &timer]);
    nodes.kill(0);
    nodes.start_node(0);
    let ticket = json(&nodes.run_ok(&["call", &copy, "hold", "other", "1"]));
    assert!(ticket["id"].as_u64() > created["continues_after"].as_u64(), "IDs are indexes: {ticket}");
    // This query would find a timer that is due, and wait for it.
    assert_eq!(nodes.run_ok(&["query", &copy, "free", "gig"]), "93");
    assert!(nodes.run_ok(&["status", &copy]).contains("--timers on"));
    nodes.run_err(5, &["archive", "status", &copy]);
    assert!(nodes.run_ok(&["status", &copy]).contains("has had no archive"), "also after a restart");
    nodes.run_ok(&["settings", &copy, "--timers", "on"]);
    until("the timer has run", || nodes.run_ok(&["query", &copy, "free", "gig"]) == "100");
}

#[test]
fn gaps_and_damaged_bases_are_worked_around_and_never_hidden() {
    let (nodes, target) = start_with_target(1);
    nodes.create("shop", CATALOG, &["--max-log-count", "5", "--kept-log-count", "0"]);
    let peer = nodes.peers("shop")[0].to_string();
    let call = |words: &[&str]| json(&nodes.run_ok(&[&["call", "--json", &peer], words].concat()))["index"].to_string();
    let status = || json(&nodes.run_ok(&["archive", "status", "--json", "--wait", &peer]));
    nodes.run_ok(&["archive", "on", &peer]);
    call(&["fill", "0", "2"]);
    let [before, removed] = ["0", "1"].map(|id| call(&["remove", id]));
    let end = status()["index"].as_u64();
    nodes.run_ok(&["archive", "off", &peer]);
    let in_gap = call(&["fill", "1", "1"]);
    until("the log is compacted", || {
        call(&["set-deposit", "1", "1"]);
        nodes.status_of(&nodes.peers("shop")[0])["first"].as_u64() > end.map(|end| end + 5)
    });
    nodes.run_ok(&["archive", "on", &peer]);
    assert!(nodes.run_err(5, &["replay", &target, "--at", &in_gap]).contains("It has:"));
    let deleted = lines(&nodes.run_ok(&["replay", &target, "--to", &removed, "--deleted", "-"]));
    assert!(matches!(&deleted[..], [row] if row["key"] == 0), "the other was written in the gap: {deleted:?}");
    assert!(nodes.run_err(5, &["bisect", &target, "--from", &before, "--query", "get", "1"]).contains("a gap"));

    // A short retention makes bases frequent.
    let first = status()["base"].clone();
    nodes.run_ok(&["archive", "on", &peer, "--retention", "12s"]);
    until("there is another base", || {
        call(&["set-deposit", "1", "2"]);
        status()["base"] != first
    });
    let archive = json(&nodes.run_ok(&["archive", "on", "--json", &peer, "--retention", "1d"]))["location"].take();
    let intact = nodes.run_ok(&["replay", &target, "--at", "latest"]);
    let bases = fs::read_dir(format!("{}/bases", archive.as_str().unwrap())).unwrap();
    let latest = bases.map(|entry| entry.unwrap().path()).max().unwrap();
    nodes.run_ok(&["backup", &peer, latest.to_str().unwrap()]);
    let output = nodes.zraft(&["replay", &target, "--at", "latest"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), intact);
    assert!(String::from_utf8_lossy(&output.stderr).contains("beginning at an earlier base"), "{output:?}");
}

/// Saves a build of `seats` in JavaScript with these replacements, and returns its path.
pub(crate) fn edited_seats(nodes: &Nodes, name: &str, edits: &[(&str, &str)]) -> String {
    let edited = edits.iter().fold(fs::read_to_string("tests/components/seats.js").unwrap(), |script, (old, new)| {
        assert!(script.contains(old), "{old}");
        script.replace(old, new)
    });
    let path = nodes.folder().join(name);
    fs::write(&path, with_script(&fs::read("guests/dist/quickjs.wasm").unwrap(), &edited)).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn a_failing_timer_is_named_and_is_no_difference() {
    let (nodes, target) = start_with_target(1);
    let peer = nodes.peers("seats")[0].to_string();
    let build = edited_seats(
        &nodes,
        "old.wasm",
        &[("HOLD_MS=3e4", "HOLD_MS=1"), ("holds.take(id);if(ended)", "oops;if(ended)")],
    );
    nodes.create("seats", &build, &[]);
    nodes.run_ok(&["archive", "on", &peer]);
    let hold = || {
        let id = json(&nodes.run_ok(&["call", &peer, "hold", "gig", "1"]))["id"].to_string();
        until("its timer has failed", || {
            let timers = lines(&nodes.run_ok(&["timers", "--json", "--failing", &peer]));
            timers.iter().any(|timer| timer["name"] == format!("hold/{id}"))
        });
        id
    };
    let first = hold();
    hold();
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let second = lines(&nodes.run_ok(&["replay", &target, "--function", "hold"]))[1]["index"].to_string();
    let crash = lines(&nodes.run_ok(&["replay", &target, "--function", "events.timer"])).remove(0)["crashes"][0].take();
    assert!(crash["timer"] == format!("hold/{first}") && crash["cause"].as_str().unwrap().contains("oops"), "{crash}");
    nodes.run_ok(&["replay", &target, "--from", &second, "--with", &build]);
}

#[test]
fn timers_and_converted_rows_are_listed_compared_and_undone() {
    let (nodes, target) = start_with_target(1);
    let peer = nodes.peers("seats")[0].to_string();
    let build = |name: &str, edits: &[(&str, &str)]| edited_seats(&nodes, name, edits);
    let long = ("HOLD_MS=3e4", "HOLD_MS=3e7");
    nodes.create("seats", &build("old.wasm", &[long]), &[]);
    nodes.run_ok(&["archive", "on", &peer]);
    let id = json(&nodes.run_ok(&["call", &peer, "hold", "gig", "7"]))["id"].to_string();
    nodes.run_ok(&["call", &peer, "confirm", &id]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let hold = lines(&nodes.run_ok(&["replay", &target])).remove(0);
    let timer = hold["changes"].as_array().unwrap().last().unwrap();
    assert_eq!((&timer["timer"], &timer["after"]["data"]), (&json!(format!("hold/{id}")), &json(&id)));

    // The second version of the table counts the seats twice.
    let version = r#"table("holds",{version:2,convert:old=>{const t=t_exports;
        const row=old.read(t.record({event:t.string,seats:t.u32,untilMs:t.uint}));return{...row,seats:2*row.seats}},"#;
    let converting = [long, (r#"table("holds",{"#, version), ("-held.seats,held.seats", "-held.seats/2,held.seats/2")];
    let doubling = [&converting[..], &[("{event,seats,untilMs}", "{event,seats:2*seats,untilMs}")]].concat();
    let late = [&doubling[..], &[("set(id,untilMs,id)", "set(id,untilMs+1,id)")]].concat();
    for wrong in [&converting[..], &late] {
        let (found, _) = differences(&nodes, &target, &build("wrong.wasm", wrong));
        assert!(matches!(&found[..], [only] if only["index"] == hold["index"]), "{found:?}");
        assert!(
            found[0]["old"]["changes"].as_array().unwrap().iter().any(|it| it["converted"]["seats"] == 14),
            "{found:?}"
        );
    }
    let crashing = build("wrong.wasm", &[long, ("set(id,untilMs,id)", "set(id,untilMs,oops)")]);
    let (found, _) = differences(&nodes, &target, &crashing);
    assert!(found[0]["new"]["crashes"][0]["cause"].as_str().unwrap().contains("oops"), "{found:?}");
    assert!(found.len() == 1 && found[0]["old"].get("crashes").is_none(), "{found:?}");
    let new = build("new.wasm", &doubling);
    nodes.run_ok(&["replay", &target, "--with", &new]);

    nodes.run_ok(&["upgrade", &peer, "--service", &new]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    let deleted = lines(&nodes.run_ok(&["replay", &target, "--deleted", "-"]));
    assert!(
        matches!(&deleted[..], [row, it] if row["row"]["seats"] == 14 && it["timer"] == timer["timer"]),
        "{deleted:?}"
    );
    nodes.run_err(5, &["replay", &target, "--function", "hold", "--deleted", "-"]);
}
