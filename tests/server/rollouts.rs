//! Tests that nothing is lost when all nodes restart with empty disks, each as soon as the previous one is ready.
//!
//! There are three variants: the clusters are busy, they are quiescent, or each empty node is cut off at first.
//! `ROLLOUT_RUNS`, `ROLLOUT_CLUSTERS` and `ROLLOUT_MEGABYTES` scale the test. See tests/README.md.

use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use zraft::client::{Kv, KvCommand, LightSession, Service, SessionOptions};
use zraft::codec;

use crate::harness::{MAX_WORK, Nodes, runtime, until};

const NODES: usize = 3;
/// The name of the service that holds the large state. All other clusters run `kv`.
const LARGE: &str = "ledger";
const LEDGER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/ledger.wasm");
const DOCUMENT_BYTES: u64 = 50_000;
const DOCUMENTS_PER_MEGABYTE: u64 = 1_000_000 / DOCUMENT_BYTES;

/// Shorter than any recovery, so that a node which only waits for the grace period fails the test.
const GRACE: Duration = Duration::from_millis(500);
/// How long an empty node is cut off.
const CUT_OFF: Duration = Duration::from_secs(3);
/// The pause between two writes, across all clusters.
const PACE: Duration = Duration::from_millis(20);
const POLL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Busy,
    Quiescent,
    CutOff,
}

#[test]
fn a_rollout_onto_empty_disks_that_waits_for_readiness_loses_nothing() {
    let megabytes = variable("ROLLOUT_MEGABYTES", 2);
    let names: Vec<_> = (1..variable("ROLLOUT_CLUSTERS", 3)).map(|number| format!("kv-{number}")).collect();
    let max_recovery = MAX_WORK + Duration::from_secs(megabytes);

    let mut nodes = Nodes::prepare(NODES);
    (0..NODES).for_each(|number| start(&mut nodes, number));
    (0..NODES).for_each(|number| until_ready(&nodes, number, MAX_WORK));
    names.iter().for_each(|name| nodes.create(name, "kv", &[]));
    // The log is short, so that new peers receive a large state in a snapshot instead of generating it again.
    let quota = ((2 * megabytes + 100) * 1_000_000).to_string();
    let max_log_count = megabytes.div_ceil(2).max(100).to_string();
    nodes.create(LARGE, LEDGER, &["--quota", &quota, "--max-log-count", &max_log_count, "--kept-log-count", "10"]);
    runtime().block_on(async { Clients::connect(&nodes, &names).await.fill(megabytes).await });

    let variants = [Variant::Busy, Variant::Quiescent, Variant::CutOff].into_iter().cycle();
    let mut rounds = 0;
    for (run, variant) in (1..=variable("ROLLOUT_RUNS", 3)).zip(variants) {
        let begin = Instant::now();
        let before = rounds;
        let runtime = runtime();
        let clients = runtime.block_on(Clients::connect(&nodes, &names));
        runtime.block_on(clients.write(&mut rounds));

        // The runtime only runs inside `block_on`, so in the other variants no client can wake a cluster.
        thread::scope(|scope| {
            let rollout = scope.spawn(|| roll_out(&mut nodes, variant, max_recovery));
            while variant == Variant::Busy && !rollout.is_finished() {
                runtime.block_on(clients.write(&mut rounds));
            }
        });

        runtime.block_on(async { Clients::connect(&nodes, &names).await.check_writes(before..rounds).await });
        println!("rollout {run} ({variant:?}) took {:.0?}", begin.elapsed());
    }

    // Nothing is written twice, so whatever any rollout has lost is still missing.
    runtime().block_on(async {
        let clients = Clients::connect(&nodes, &names).await;
        clients.check_writes(0..rounds).await;
        clients.check_documents(megabytes).await;
    });
    for name in names.iter().map(String::as_str).chain([LARGE]) {
        nodes.until_equal(name);
    }
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect(name))
}

fn roll_out(nodes: &mut Nodes, variant: Variant, max_recovery: Duration) {
    until("the first node may stop", || passes(nodes, 0, "--may-stop"));
    if variant == Variant::Quiescent {
        let is_quiescent = |number| peers(nodes, number).iter().all(|peer| peer["asleep"] == true);
        until("all clusters are quiescent", || (0..NODES).all(is_quiescent));
    }

    let clusters = peers(nodes, 0).len();
    for number in 0..NODES {
        nodes.kill(number);
        std::fs::remove_dir_all(nodes.data(number)).unwrap();
        if variant == Variant::CutOff {
            start_cut_off(nodes, number);
        } else {
            start(nodes, number);
        }
        until_ready(nodes, number, max_recovery);
        assert!(peers(nodes, number).len() >= clusters, "{variant:?}: node {number} is ready without all its peers");
    }
}

fn start(nodes: &mut Nodes, number: usize) {
    let seeds: Vec<_> = (0..NODES).map(|seed| nodes.address(seed).as_str()).collect();
    let grace_ms = GRACE.as_millis();
    let settings = format!("seed_nodes = {seeds:?}\nready_grace_ms = {grace_ms}\nsnapshot_bytes_per_second = 0");
    nodes.start_node_with(number, &settings);

    // `provide_compiled` would overwrite files that the other nodes are using.
    let cache = |node| nodes.data(node).join("compiled");
    for file in cache((number + 1) % NODES).read_dir().into_iter().flatten().flatten() {
        // If this fails, the node compiles the component itself.
        let _ = std::fs::hard_link(file.path(), cache(number).join(file.file_name()));
    }
}

/// Starts a node while the others are paused. It cannot tell that from a partition, which would need root.
fn start_cut_off(nodes: &mut Nodes, number: usize) {
    let others = (0..NODES).filter(|other| *other != number);
    others.clone().for_each(|other| nodes.pause(other));
    start(nodes, number);

    let begin = Instant::now();
    while begin.elapsed() < CUT_OFF {
        assert!(!passes(nodes, number, "--ready"), "node {number} is ready although it has reached no other node");
        thread::sleep(POLL);
    }
    others.for_each(|other| nodes.resume(other));
}

fn until_ready(nodes: &Nodes, number: usize, limit: Duration) {
    let deadline = Instant::now() + limit;
    loop {
        let output = nodes.zraft(&["health", nodes.address(number).as_str(), "--ready"]);
        if output.status.success() {
            return;
        }
        assert!(Instant::now() < deadline, "node {number} does not become ready: {output:?}");
        thread::sleep(POLL);
    }
}

fn passes(nodes: &Nodes, number: usize, probe: &str) -> bool {
    nodes.zraft(&["health", nodes.address(number).as_str(), probe, "--timeout-ms", "2000"]).status.success()
}

/// Returns the status of each peer on a node.
fn peers(nodes: &Nodes, number: usize) -> Vec<Value> {
    let status = nodes.run_ok(&["status", "--json", nodes.address(number).as_str()]);
    serde_json::from_str::<Value>(&status).unwrap()["peers"].as_array().unwrap().clone()
}

/// A client of each cluster.
struct Clients {
    ledger: Service,
    kvs: Vec<Kv>,
}

impl Clients {
    async fn connect(nodes: &Nodes, names: &[String]) -> Self {
        let client = nodes.client();
        let options = SessionOptions { request_timeout: MAX_WORK, ..SessionOptions::default() };
        let session = |name: &str| LightSession::with_options(client.clone(), nodes.peers(name), options);
        let kvs = names.iter().map(|name| Kv::new(session(name))).collect();
        Self { ledger: Service::new(session(LARGE)).await.unwrap(), kvs }
    }

    /// Has the service generate and store incompressible documents.
    async fn fill(&self, megabytes: u64) {
        for megabyte in 0..megabytes {
            let arguments = json!([megabyte * DOCUMENTS_PER_MEGABYTE, DOCUMENTS_PER_MEGABYTE, DOCUMENT_BYTES]);
            self.ledger.call("archive", &arguments, Some(&format!("fill {megabyte}"))).await.unwrap();
        }
    }

    /// Compares every byte of every document.
    async fn check_documents(&self, megabytes: u64) {
        for number in 0..megabytes * DOCUMENTS_PER_MEGABYTE {
            let is_intact: bool = self.ledger.query_as("is-archived", (number, DOCUMENT_BYTES)).await.unwrap();
            assert!(is_intact, "document {number} is lost");
        }
    }

    /// Writes once to each cluster, and counts the round. Request IDs let the writes survive the death of a leader.
    async fn write(&self, rounds: &mut u64) {
        let key = rounds.to_string();
        self.ledger.call("book", &json!(["rounds", 1]), Some(&key)).await.unwrap();
        for kv in &self.kvs {
            let put = KvCommand::Put { key: key.clone().into(), value: Vec::new() };
            kv.session().write_once(&key, codec::encode(&put)).await.unwrap();
            tokio::time::sleep(PACE).await;
        }
        *rounds += 1;
    }

    async fn check_writes(&self, rounds: Range<u64>) {
        assert_eq!(self.ledger.query("balance", &json!(["rounds"])).await.unwrap(), rounds.end);
        for round in rounds {
            let entries = join_all(self.kvs.iter().map(|kv| kv.get(round.to_string()))).await;
            assert!(entries.iter().all(|entry| matches!(entry, Ok(Some(_)))), "round {round}: {entries:?}");
        }
    }
}
