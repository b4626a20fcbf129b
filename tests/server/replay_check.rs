//! Tests services that restart on an engine which gives their entries other outcomes.
//!
//! The cached machine code of `seats` is replaced with that of a variant whose holds expire at once, so that no sale
//! succeeds in a replay.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use zraft::bundled::SEATS;
use zraft::types::Digest;

use crate::harness::{Nodes, until, until_some};
use crate::service_state::snapshot;

const CONTRADICTS: &str = "its replay contradicts the hash chain";

pub(crate) fn variant() -> Vec<u8> {
    // `i64.const 30000`, and `i64.const 0` in as many bytes.
    const HOLD_MS: [u8; 4] = [0x42, 0xb0, 0xea, 0x01];
    const ZERO: [u8; 4] = [0x42, 0x80, 0x80, 0x00];

    let mut bytes = SEATS.to_vec();
    while let Some(at) = bytes.windows(4).position(|window| window == HOLD_MS) {
        bytes[at..at + 4].copy_from_slice(&ZERO);
    }
    assert!(bytes != SEATS, "the duration of a hold has changed");
    bytes
}

/// Stopped nodes that have sold 100 seats.
struct Sale {
    nodes: Nodes,
    right_code: Vec<u8>,
    wrong_code: Vec<u8>,
}

impl Sale {
    fn new(count: usize) -> Self {
        let mut nodes = Nodes::start(count);
        nodes.create("seats", "seats", &[]);
        let variant = variant();
        let file = nodes.folder().join("variant.wasm");
        fs::write(&file, &variant).unwrap();
        nodes.run_ok(&["create", "--service", file.to_str().unwrap(), &nodes.list("variant", &[0])]);

        let peer = nodes.list("seats", &[0]);
        let held: Value = serde_json::from_str(&nodes.run_ok(&["call", &peer, "hold", "gig", "100"])).unwrap();
        nodes.run_ok(&["call", &peer, "confirm", &held.get("ok").unwrap_or(&held)["id"].to_string()]);
        nodes.until_equal("seats");
        (0..count).for_each(|number| assert!(nodes.terminate(number)));

        let right_code = fs::read(compiled(&nodes, 0, SEATS)).unwrap();
        let wrong_code = fs::read(compiled(&nodes, 0, &variant)).unwrap();
        Self { nodes, right_code, wrong_code }
    }

    fn start_on_former_engine(&mut self, number: usize) {
        fs::write(compiled(&self.nodes, number, SEATS), &self.right_code).unwrap();
        self.nodes.start_node(number);
    }

    fn start_on_other_engine(&mut self, number: usize) {
        fs::write(compiled(&self.nodes, number, SEATS), &self.wrong_code).unwrap();
        self.nodes.start_node(number);
    }

    /// Returns the reason that the peer's status gives.
    fn until_refusing(&self, number: usize) -> String {
        let peer = &self.nodes.peers("seats")[number];
        let reason = until_some("it says why", || Some(self.nodes.status(peer)?["stopped"].as_str()?.to_owned()));
        assert!(reason.contains(CONTRADICTS), "{reason}");
        reason
    }

    fn assert_unanswered(&self) {
        let peer = self.nodes.list("seats", &[0]);
        assert!(!self.nodes.zraft(&["query", &peer, "sold", "gig", "--timeout-ms", "1000"]).status.success());
    }

    fn sold(&self, number: usize) -> String {
        self.nodes.until_ready("seats", number);
        self.nodes.run_ok(&["query", &self.nodes.list("seats", &[number]), "sold", "gig"])
    }
}

pub(crate) fn compiled(nodes: &Nodes, number: usize, component: &[u8]) -> PathBuf {
    let digest = Digest::of(component).to_string();
    let mut files = fs::read_dir(nodes.data(number).join("compiled")).unwrap().map(|entry| entry.unwrap().path());
    files.find(|file| file.to_str().unwrap().contains(&digest) && file.extension() == Some("cwasm".as_ref())).unwrap()
}

#[test]
fn a_single_peer_refuses_until_the_former_engine_is_back_or_its_replay_is_accepted() {
    let mut sale = Sale::new(1);
    sale.start_on_other_engine(0);
    assert_eq!(sale.until_refusing(0).matches(zraft::wasm::ENGINE).count(), 2);
    sale.nodes.until_logged(0, CONTRADICTS);
    sale.assert_unanswered();
    // The probe of a node this young would report first that it might lack peers.
    let health = sale.nodes.zraft(&["health", "--ready", "--timeout-ms", "30000", &sale.nodes.list("seats", &[0])]);
    assert!(!health.status.success());
    let complaint = String::from_utf8_lossy(&health.stderr);
    assert!(complaint.contains(CONTRADICTS), "{complaint}");
    assert!(sale.nodes.terminate(0));

    // The record outlasts a restart, and an override that was not confirmed.
    let dir = sale.nodes.data(0).display().to_string();
    sale.nodes.run_err(2, &["store", "accept-replay", &dir, "seats"]);
    sale.nodes.run_err(5, &["store", "accept-replay", &dir, "unknown", "--yes"]);
    sale.start_on_other_engine(0);
    sale.until_refusing(0);
    sale.nodes.kill(0);

    sale.start_on_former_engine(0);
    assert_eq!(sale.sold(0), "100");
    sale.nodes.kill(0);

    sale.nodes.run_ok(&["store", "accept-replay", &dir, "seats", "--yes"]);
    sale.start_on_other_engine(0);
    assert_eq!(sale.sold(0), "0");
}

#[test]
fn peers_that_all_contradict_their_records_wait_for_one_that_does_not() {
    let mut sale = Sale::new(3);
    (0..3).for_each(|number| sale.start_on_other_engine(number));
    // If the third has missed entries, it is never elected, and so never replays its log. A leader can also find that
    // it differs from the others' records before it reaches its own.
    let peers = sale.nodes.peers("seats");
    let contradictions = |sale: &Sale, number: usize| sale.nodes.log(number).matches(CONTRADICTS).count();
    let refuses =
        |number: &usize| contradictions(&sale, *number) > 0 || sale.nodes.log(*number).contains("in quarantine");
    until("a majority refuses", || (0..3).filter(refuses).count() >= 2);
    sale.assert_unanswered();

    // Of those that refuse, the one with the longest log is elected, unless the third peer appends an entry meanwhile.
    let (refusing, undecided): (Vec<_>, Vec<_>) = (0..3).partition(refuses);
    undecided.iter().for_each(|number| sale.nodes.pause(*number));
    let last_of = |number: &usize| sale.nodes.status_of(&peers[*number])["last"].as_u64();
    let right =
        refusing.iter().copied().filter(|number| contradictions(&sale, *number) > 0).max_by_key(last_of).unwrap();
    if refusing.iter().any(|number| last_of(number) > last_of(&right)) {
        // The peer in quarantine has a longer log, so the third one's vote is needed.
        undecided.iter().for_each(|number| sale.nodes.resume(*number));
    }
    sale.nodes.kill(right);
    sale.start_on_former_engine(right);
    sale.nodes.until_ready("seats", right);
    undecided.iter().for_each(|number| sale.nodes.resume(*number));

    until("all have its state", || (0..3).all(|number| snapshot(&sale.nodes, number) > 0));
    sale.nodes.until_equal("seats");
    assert_eq!([0, 1, 2].map(|number| sale.sold(number)), ["100"; 3]);

    let healed = (right + 1) % 3;
    let before = contradictions(&sale, healed);
    sale.nodes.kill(healed);
    sale.start_on_other_engine(healed);
    assert_eq!(sale.sold(healed), "100");
    assert_eq!(contradictions(&sale, healed), before);
}

#[test]
fn replays_after_an_upgrade_an_erasure_a_recovery_and_a_restore_raise_no_alarm() {
    let mut sale = Sale::new(2);
    (0..2).for_each(|number| sale.start_on_former_engine(number));
    let peer = sale.nodes.list("seats", &[0]);
    let [variant, backup] = ["variant.wasm", "backup"].map(|name| sale.nodes.folder().join(name).display().to_string());
    let write_and_restart = |sale: &mut Sale| {
        sale.nodes.until_ready("seats", 0);
        sale.nodes.run_ok(&["call", &peer, "set-capacity", "other", "1"]);
        assert!(sale.nodes.terminate(0));
        sale.nodes.start_node(0);
        assert_eq!(sale.sold(0), "100");
    };

    sale.nodes.until_ready("seats", 0);
    sale.nodes.run_ok(&["upgrade", &peer, "--service", &variant]);
    write_and_restart(&mut sale);

    sale.nodes.run_ok(&["erase", &peer, "--yes"]);
    write_and_restart(&mut sale);

    (0..2).for_each(|number| sale.nodes.kill(number));
    sale.nodes.run_ok(&["store", "recover", sale.nodes.data(0).to_str().unwrap(), "--yes"]);
    sale.nodes.start_node(0);
    write_and_restart(&mut sale);

    sale.nodes.run_ok(&["backup", &peer, &backup]);
    sale.nodes.run_ok(&["delete", &peer, "--yes"]);
    sale.nodes.run_ok(&["create", "--from", &backup, &peer]);
    write_and_restart(&mut sale);

    assert!(!sale.nodes.log(0).contains(CONTRADICTS));
}
