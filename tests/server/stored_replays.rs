//! Tests the replays outside a running peer: of backups, archives, and the files of stopped nodes. As in
//! `replay_check`, the machine code of a variant of `seats` stands for another engine.

use std::fs;
use std::process::Output;

use bytes::Bytes;
use zraft::bundled::SEATS;
use zraft::store::{BackupEncoder, BackupPart, BackupReader};
use zraft::wasm::ENGINE;

use crate::archive::{json, objects, restore, start_with_target, target_setting};
use crate::harness::{Nodes, until};
use crate::replay_check::{compiled, variant};

const CONTRADICTS: &str = "replay contradicts the hash chain";

fn path(nodes: &Nodes, name: &str) -> String {
    nodes.folder().join(name).display().to_string()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the index of a write.
fn call(nodes: &Nodes, name: &str, words: &[&str]) -> u64 {
    let peer = nodes.list(name, &[0]);
    json(&nodes.run_ok(&[&["call", "--json", &peer], words].concat()))["index"].as_u64().unwrap()
}

/// Sells 100 seats, and returns the index of that.
fn sell(nodes: &Nodes) -> u64 {
    let held = json(&nodes.run_ok(&["call", &nodes.list("seats", &[0]), "hold", "gig", "100"]));
    call(nodes, "seats", &["confirm", &held["id"].to_string()])
}

/// Prepares [`on_other_engine`], and returns the machine code that it runs.
fn compile_variant(nodes: &Nodes) -> Vec<u8> {
    let variant = variant();
    nodes.provide_compiled(&variant);
    let code = fs::read(compiled(nodes, 0, &variant)).unwrap();

    let cache = nodes.folder().join("other-engine");
    fs::create_dir(&cache).unwrap();
    fs::write(cache.join(compiled(nodes, 0, SEATS).file_name().unwrap()), &code).unwrap();
    code
}

fn on_other_engine(nodes: &Nodes, arguments: &[&str]) -> Output {
    nodes.command(arguments).env("ZRAFT_BISECT_COMPILED", path(nodes, "other-engine")).output().unwrap()
}

fn assert_refused(nodes: &Nodes, arguments: &[&str]) {
    let output = on_other_engine(nodes, arguments);
    assert!(output.status.code() == Some(1) && output.stdout.is_empty(), "{arguments:?}: {output:?}");
    let complaint = stderr(&output);
    let parts = [CONTRADICTS, "from the same engine", ENGINE, "--save"];
    assert!(parts.iter().all(|part| complaint.contains(part)), "{arguments:?}: {complaint}");
}

#[test]
fn every_replay_of_a_stopped_node_is_checked_up_to_its_record() {
    let mut nodes = Nodes::start(2);
    nodes.create("seats", "seats", &[]);
    let wrong_code = compile_variant(&nodes);
    sell(&nodes);
    nodes.until_equal("seats");
    assert!(nodes.terminate(0));

    // After a crash, the record lacks the last entries.
    let record_file = nodes.data(0).join("service-chains");
    let record = fs::read(&record_file).unwrap();
    nodes.start_node(0);
    nodes.until_ready("seats", 0);
    call(&nodes, "seats", &["set-capacity", "later", "1"]);
    let last = nodes.until_equal("seats")[0]["last"].as_u64().unwrap();
    (0..2).for_each(|number| nodes.kill(number));
    fs::write(record_file, record).unwrap();

    let dir = nodes.data(0).display().to_string();
    let backup = path(&nodes, "backup");
    let end = last.to_string();
    let warnings = [format!("to {last} are unverified"), format!("entry {last} is unverified")];
    for (arguments, result) in [
        (&["store", "backup", &dir, "seats", &backup, "--to", &end][..], "recorded chain"),
        (&["backup", "check", &backup], "its replay has the recorded hash chain"),
        (&["replay", &backup, "--query", "sold", "gig"], "100"),
    ] {
        let output = nodes.zraft(arguments);
        let has_result = String::from_utf8_lossy(&output.stdout).contains(result);
        assert!(has_result && warnings.iter().any(|it| stderr(&output).contains(it)), "{output:?}");
    }

    fs::write(compiled(&nodes, 0, SEATS), wrong_code).unwrap();
    assert_refused(&nodes, &["backup", "check", &backup]);
    assert_refused(&nodes, &["replay", &backup, "--query", "sold", "gig"]);
    assert_refused(&nodes, &["replay", &dir, "--query", "sold", "gig"]);
    assert_refused(&nodes, &["store", "recover", &dir, "--yes"]);

    // This recovery leaves the replay to the node.
    assert!(nodes.run_ok(&["store", "recover", &dir, "--yes", "--keep-indexes"]).contains("UNVERIFIED"));
    nodes.start_node(0);
    nodes.until_logged(0, CONTRADICTS);
    assert_refused(&nodes, &["create", "--from", &backup, &nodes.list("copy", &[0])]);
}

#[test]
fn a_moment_is_checked_at_the_next_recorded_chain_before_it_is_used() {
    let (nodes, target) = start_with_target(1);
    nodes.create("seats", "seats", &[]);
    compile_variant(&nodes);
    let peer = nodes.list("seats", &[0]);
    nodes.run_ok(&["archive", "on", &peer, "--interval", "5min"]);
    let sale = sell(&nodes).to_string();
    call(&nodes, "seats", &["set-capacity", "later", "1"]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);

    let query = ["replay", &target, "--at", &sale, "--query", "sold", "gig"];
    let right = nodes.zraft(&query);
    assert!(right.stdout.trim_ascii() == b"100" && !stderr(&right).contains("unverified"), "{right:?}");

    let saved = path(&nodes, "saved");
    assert_refused(&nodes, &query);
    assert_refused(&nodes, &["replay", &target, "--at", &sale, "--export", "-"]);
    assert_refused(&nodes, &["replay", &target, "--at", &sale, "--save", &saved]);
    assert_refused(&nodes, &["create", "--from", &target, "--at", &sale, &nodes.list("copy", &[0])]);
    assert!(!fs::exists(saved).unwrap() && nodes.status(&nodes.peers("copy")[0]).is_none());

    let wrong = on_other_engine(&nodes, &[&query[..], &["--ignore-chain"]].concat());
    assert!(wrong.stdout.trim_ascii() == b"0" && stderr(&wrong).contains("unverified"), "{wrong:?}");
}

#[test]
fn a_call_that_runs_out_of_fuel_is_skipped_if_a_backup_ends_before_its_verdict() {
    let mut nodes = Nodes::start(1);
    nodes.create("shop", "tests/components/catalog.wasm", &["--apply-fuel", "1000000"]);
    let failing = (call(&nodes, "shop", &["fill", "0", "1"]) + 1).to_string();
    assert!(nodes.run_err(1, &["call", &nodes.list("shop", &[0]), "fill", "1", "1000000"]).contains("fuel"));
    assert!(nodes.terminate(0));

    let backup = path(&nodes, "backup");
    nodes.run_ok(&["store", "backup", nodes.data(0).to_str().unwrap(), "shop", &backup, "--to", &failing]);
    fs::write(&backup, without_verdict(fs::read(&backup).unwrap())).unwrap();

    let replayed = nodes.zraft(&["replay", &backup, "--query", "get", "1"]);
    let is_reported = stderr(&replayed).contains(&format!("entry {failing} is skipped"));
    assert!(is_reported && replayed.stdout.trim_ascii() == b"null", "{replayed:?}");

    nodes.start_node(0);
    restore(&nodes, "copy", &backup, &[]);
    let has_item = |id: &str| nodes.run_ok(&["query", &nodes.list("copy", &[0]), "get", id]) != "null";
    assert_eq!(["0", "1"].map(has_item), [true, false]);
}

/// Turns a backup into that of a node which has stopped before the verdict on its last entry.
fn without_verdict(backup: Vec<u8>) -> Vec<u8> {
    let mut source = Some(Bytes::from(backup));
    let mut reader = BackupReader::new(|| Ok(source.take()));
    let mut header = reader.header().unwrap();
    header.notes.rulings.remove(&header.position.index).expect("the cluster has skipped it");
    header.notes.recorded = None;
    header.chain = None;

    let mut edited = Vec::new();
    let mut sink = |chunk: Bytes| {
        edited.extend(chunk);
        Ok(())
    };
    let mut encoder = BackupEncoder::begin(&mut sink);
    encoder.add(&BackupPart::Header(header.into())).unwrap();
    while let Some(part) = reader.next().unwrap().filter(|part| *part != BackupPart::End) {
        encoder.add(&part).unwrap();
    }
    encoder.finish().unwrap();
    edited
}

#[test]
fn an_archive_gets_a_base_without_earlier_calls_when_its_cluster_reaches_level_9() {
    let mut nodes = Nodes::prepare(1);
    let target = path(&nodes, "vault");
    fs::create_dir(&target).unwrap();
    nodes.start_node_with(0, &format!("feature_level = 8\n{}", target_setting(&target)));
    nodes.create("seats", "seats", &[]);
    let peer = nodes.list("seats", &[0]);
    nodes.run_ok(&["archive", "on", &peer]);
    let sale = sell(&nodes);

    nodes.kill(0);
    nodes.start_node_with(0, &target_setting(&target));
    nodes.until_ready("seats", 0);
    let status = || json(&nodes.run_ok(&["archive", "status", "--json", "--wait", &peer]));
    until("there is a later base", || status()["base"].as_u64() > Some(sale));

    let mut bases = objects(status()["location"].as_str().unwrap());
    bases.retain(|object| object.extension().is_some_and(|extension| extension == "backup"));
    let [_, latest] = &bases[..] else { panic!("{bases:?}") };
    let checked = json(&nodes.run_ok(&["backup", "check", "--json", latest.to_str().unwrap()]));
    assert!(checked["snapshot"].as_u64() > Some(sale), "{checked}");
}
