//! Measures a service with a state far larger than its cache: how much memory the node uses, and how soon it
//! serves again after `kill -9`. There is only one node, since each would need disk space for the whole state.

use std::path::Path;
use std::time::Instant;

use tokio::task::JoinSet;
use zraft::client::{LightSession, Service};
use zraft_test_support::judge::judge;
use zraft_test_support::usage::Process;

use crate::harness::{Nodes, runtime};
use crate::load::patient;

pub const GIGABYTES: u64 = 4;

const NAME: &str = "ledger";
const LEDGER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/ledger.wasm");

const DOCUMENT_BYTES: u64 = 4_000;
const DOCUMENTS_PER_CALL: u64 = 250;
const WRITERS: u64 = 4;
/// The number of documents, sampled from the whole state, that are read back after each restart.
const SAMPLES: u64 = 2_000;

const MOST_SECONDS: f64 = 5.0;
const MOST_GIBIBYTES: f64 = 2.0;

/// Runs the benchmark at half and at full size, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, gigabytes: u64) -> bool {
    let mut nodes = Nodes::prepare(1);
    nodes.keep_data_in(dir);
    nodes.start_node(0);
    nodes.create(NAME, LEDGER, &["--memory-bytes", &(2 * gigabytes * 1_000_000_000).to_string()]);
    let half = gigabytes * 1_000_000_000 / DOCUMENT_BYTES / 2;
    let (runtime, mut peak_bytes, mut slowest) = (runtime(), 0, 0.0_f64);
    for first in [0, half] {
        let (end, begun) = (first + half, Instant::now());
        runtime.block_on(fill(&nodes, first, end));
        let rate = (half * DOCUMENT_BYTES) as f64 / 1e6 / begun.elapsed().as_secs_f64();
        peak_bytes = peak_bytes.max(Process(nodes.process_id(0)).peak_memory());
        // Kill the node in the middle of a checkpoint, with further changes pending.
        nodes.kill(0);
        let begun = Instant::now();
        nodes.start_node(0);
        runtime.block_on(check(&nodes, [end - 1]));
        let seconds = begun.elapsed().as_secs_f64();
        runtime.block_on(check(&nodes, (0..SAMPLES).map(|sample| sample * end / SAMPLES)));
        let size = (end * DOCUMENT_BYTES) as f64 / 1e9;
        println!("{size:.1} GB: written at {rate:.0} MB/s, and served {seconds:.2} s after a restart");
        slowest = slowest.max(seconds);
    }
    let peak = peak_bytes.max(Process(nodes.process_id(0)).peak_memory()) as f64 / f64::from(1 << 30);
    let is_small = judge("memory of the node: at most 2 GiB", peak, " GiB", peak <= MOST_GIBIBYTES);
    judge("from a node's start to its answer to a query: at most 5 s", slowest, " s", slowest <= MOST_SECONDS)
        && is_small
}

async fn ledger(nodes: &Nodes) -> Service {
    Service::new(LightSession::with_options(nodes.client(), nodes.peers(NAME), patient())).await.unwrap()
}

async fn fill(nodes: &Nodes, first: u64, end: u64) {
    let (ledger, mut writers) = (ledger(nodes).await, JoinSet::new());
    for writer in 0..WRITERS {
        let ledger = ledger.clone();
        let numbers = (first + writer * DOCUMENTS_PER_CALL..end).step_by((WRITERS * DOCUMENTS_PER_CALL) as usize);
        writers.spawn(async move {
            for number in numbers {
                ledger.call_as::<()>("archive", (number, DOCUMENTS_PER_CALL, DOCUMENT_BYTES)).await.unwrap();
            }
        });
    }
    writers.join_all().await;
}

async fn check(nodes: &Nodes, numbers: impl IntoIterator<Item = u64>) {
    let ledger = ledger(nodes).await;
    for number in numbers {
        let is_there: bool = ledger.query_as("is-archived", (number, DOCUMENT_BYTES)).await.unwrap();
        assert!(is_there, "document {number} is lost");
    }
}
