//! Tests flipped bits in a service's state on running nodes, and backups that cannot be restored.
//!
//! `ZRAFT_FLIPS=50 cargo test --test server damage` runs the full set of flips.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use zraft::client::{LightSession, Service, SessionOptions};
use zraft::store::{BackupPart, BackupReader};

use crate::harness::{MAX_WAIT, Nodes, runtime, until, until_some};
use crate::service_state::{OPTIONS, database, snapshot, write};

/// Idle machines are unloaded, so that their files are read again.
const SETTINGS: &str = "election_timeout_ms = 300\ndrop_idle_after_ms = 1";

const EVENTS: u32 = 120;

/// Returns whether redb has closed a database cleanly, according to the recovery flag in its header.
fn is_closed(file: &[u8]) -> bool {
    file[9] & 2 == 0
}

/// Flips a random bit of a closed database, chosen among those that redb's own integrity check covers.
fn flip(path: &Path, scratch: &Path, rng: &mut ChaCha8Rng) {
    let file = until_some("the database is closed", || fs::read(path).ok().filter(|file| is_closed(file)));
    let is_used = |(at, byte): &(usize, u8)| {
        let mut copy = file.clone();
        copy[*at] = *byte;
        fs::write(scratch, copy).unwrap();
        redb::Builder::new().set_check_integrity_on_open(true).open(scratch).is_err()
    };
    let places: Vec<_> = (4096..file.len()).filter(|at| file[*at] != 0).collect();
    let mut flips = std::iter::repeat_with(|| {
        let at = places[rng.random_range(0..places.len())];
        (at, file[at] ^ (1 << rng.random_range(0..8)))
    });
    let (at, byte) = flips.find(is_used).unwrap();
    File::options().write(true).open(path).unwrap().write_all_at(&[byte], at as u64).unwrap();
}

/// Reads all events through a session that tries this node first.
fn check_answers(nodes: &Nodes, number: usize) {
    let mut peers = nodes.peers("seats");
    peers.rotate_left(number);
    runtime().block_on(async {
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let service = Service::new(LightSession::with_options(nodes.client(), peers, options)).await.unwrap();
        for event in 1..=EVENTS {
            assert_eq!(service.query("free", &json!([event.to_string()])).await.unwrap(), json!(event));
        }
    });
}

#[test]
fn three_nodes_repair_a_flipped_bit_by_themselves() {
    let count = std::env::var("ZRAFT_FLIPS").map_or(3, |text| text.parse().expect("ZRAFT_FLIPS is a number"));
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, SETTINGS));
    nodes.create("seats", "seats", &OPTIONS);
    write(&nodes, "seats", 1..EVENTS + 1);
    until("all have a checkpoint", || (0..3).all(|number| snapshot(&nodes, number) > 20));
    let (scratch, backup) = (nodes.folder().join("scratch"), nodes.folder().join("backup").display().to_string());
    for seed in 0..count {
        let number = (nodes.leader("seats") + seed % 2) % 3;
        let (path, peer) = (database(&nodes, number), nodes.peers("seats")[number].clone());
        let (earlier, before) = (nodes.log(number).len(), snapshot(&nodes, number));
        flip(&path, &scratch, &mut ChaCha8Rng::seed_from_u64(seed as u64));
        let is_found = |nodes: &Nodes| nodes.log(number)[earlier..].contains("state.redb");
        match (seed, seed % 3) {
            // The cluster is idle, and the scrub starts its next pass within half a minute.
            (6 | 7, _) => until("the scrub has found it", || is_found(&nodes)),
            (_, 0) => check_answers(&nodes, number),
            (_, 1) => {}
            _ => {
                if nodes.zraft(&["backup", &peer.to_string(), &backup, "--timeout-ms", "2000"]).status.success() {
                    nodes.run_ok(&["backup", "check", &backup]);
                }
            }
        }
        if !is_found(&nodes) {
            // Nothing has read the page. Restart the node, so that the scrub runs while the other peers are quiescent.
            nodes.terminate(number);
            nodes.start_node_with(number, SETTINGS);
        }
        until("the damage is found", || is_found(&nodes));
        until("it has the state again", || {
            let status = nodes.status(&peer);
            status.is_some_and(|status| status["stopped"].is_null() && status["snapshot"].as_u64() > Some(before))
        });
        nodes.until_equal("seats");
        check_answers(&nodes, number);
    }
}

#[test]
fn a_backup_whose_state_would_not_restore_fails_its_check() {
    let nodes = Nodes::start(1);
    nodes.create("seats", "seats", &OPTIONS);
    write(&nodes, "seats", 1..31);
    until("it has a checkpoint", || snapshot(&nodes, 0) > 0);
    let path = nodes.folder().join("backup");
    let file = path.display().to_string();
    nodes.run_ok(&["backup", &nodes.peers("seats")[0].to_string(), &file]);
    nodes.run_ok(&["backup", "check", &file]);

    // Corrupt the counters at the end of the state, then fix up the file's checksums.
    let mut bytes = fs::read(&path).unwrap();
    let mut source = Some(Bytes::from(bytes.clone()));
    let mut reader = BackupReader::new(|| Ok(source.take()));
    let (mut at, mut checksum) = (12, crc32fast::Hasher::new());
    checksum.update(&bytes[..at]);
    while let Some(part) = reader.next().unwrap() {
        let end = at + 8 + u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
        bytes[end - 1] ^= u8::from(matches!(part, BackupPart::State(_)));
        checksum.update(&bytes[at..at + 4]);
        checksum.update(&bytes[at + 8..end]);
        bytes[at + 4..at + 8].copy_from_slice(&checksum.clone().finalize().to_le_bytes());
        at = end;
    }
    fs::write(&path, bytes).unwrap();
    let refused = nodes.run_err(1, &["backup", "check", &file]);
    assert!(refused.contains("as many entries as it says"), "{refused}");
}
