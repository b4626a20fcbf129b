//! Measures what an archive costs: a cluster with one and a cluster without, in alternating rounds. Each has its own nodes,
//! since the log that one keeps would slow down the other. The target is a directory on the nodes' disk.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use zraft::client::{Kv, LightSession, Service};
use zraft_test_support::judge::{judge, median};
use zraft_test_support::usage::Process;

use crate::harness::{Nodes, runtime};
use crate::load::{Latencies, patient};

pub const LEDGER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/ledger-described.wasm");
pub const CLIENTS: u64 = 256;

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 128;
/// For each of the two clusters as the one with the archive.
const ROUNDS: usize = 9;
/// Not measured: the other cluster finishes its uploads and checkpoints meanwhile.
const WARM_UP: Duration = Duration::from_secs(1);
const ROUND: Duration = Duration::from_secs(4);

const MIN_RATE: f64 = 0.95;
const MAX_P99: f64 = 2.0;

/// The writes of a load.
#[derive(Clone)]
pub enum Writes {
    /// Puts of values that cannot be compressed.
    Kv(Arc<Kv>),
    Ledger(Service),
}

impl Writes {
    pub async fn to(nodes: &Nodes, name: &str, component: &str) -> Self {
        let session = LightSession::with_options(nodes.client(), nodes.peers(name), patient());
        if component == LEDGER {
            Self::Ledger(Service::new(session).await.unwrap())
        } else {
            Self::Kv(Kv::new(session).into())
        }
    }

    pub async fn write(&self, number: u64) {
        let key = format!("account {}", number % KEYS);
        match self {
            Self::Kv(kv) => {
                let word = |at: u64| twox_hash::XxHash3_64::oneshot_with_seed(number, &at.to_le_bytes()).to_le_bytes();
                kv.put(key, (0..).flat_map(word).take(VALUE_BYTES).collect::<Vec<_>>()).await.unwrap();
            }
            Self::Ledger(ledger) => _ = ledger.call_as::<i64>("book", (key, 1)).await.unwrap(),
        }
    }
}

/// Starts three nodes with a target, and returns its path too.
pub fn start(dir: &Path) -> (Nodes, String) {
    let (mut nodes, target) = (Nodes::prepare(3), dir.join("vault").display().to_string());
    nodes.keep_data_in(dir);
    std::fs::create_dir(&target).unwrap();
    let threads = std::thread::available_parallelism().unwrap();
    let settings = format!("guest_threads = {threads}\narchive_targets.vault = \"{target}\"");
    (0..3).for_each(|number| nodes.start_node_with(number, &settings));
    (nodes, target)
}

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path) -> bool {
    let sets = ["first", "second"].map(|name| {
        std::fs::create_dir(dir.join(name)).unwrap();
        start(&dir.join(name)).0
    });
    let held = [("kv", "kv"), ("ledger", LEDGER)].map(|(name, component)| {
        let run = |set: usize, words: &[&str]| {
            drop(sets[set].run_ok(&[words, &[&sets[set].peers(name)[0].to_string()]].concat()))
        };
        sets.iter().for_each(|nodes| nodes.create(name, component, &[]));
        // Two clusters are never quite alike, so each has the archive for half of the time.
        let [one, other] = [0, 1].map(|archived| {
            run(archived, &["archive", "on"]);
            let ratios = compare([&sets[1 - archived], &sets[archived]], name, component);
            run(archived, &["archive", "off"]);
            ratios
        });
        (0..2).for_each(|set| run(set, &["delete", "--yes"]));
        let [rate, p99, cpu] = [0, 1, 2].map(|kind| (one[kind] * other[kind]).sqrt());
        println!("{name}: CPU time of the nodes per write, with an archive versus without: {cpu:.3}");
        judge(&format!("{name}: writes per second, with versus without: at least 0.95"), rate, "", rate >= MIN_RATE)
            & judge(&format!("{name}: p99, with versus without: at most 2"), p99, "", p99 <= MAX_P99)
    });
    held == [true; 2]
}

/// Returns the medians of the ratios of each result of a [`round`], for the second cluster versus the first.
fn compare(sets: [&Nodes; 2], name: &str, component: &str) -> [f64; 3] {
    let mut ratios = [(); 3].map(|()| Vec::new());
    for number in 0..ROUNDS {
        let mut results = [[0.0; 3]; 2];
        for which in [number % 2, 1 - number % 2] {
            results[which] = runtime().block_on(round(sets[which], name, component));
        }
        let [[rate, p99, _], [archived_rate, archived_p99, _]] = results;
        println!("{name}: {archived_rate:.0}/s and p99 {archived_p99:.1} ms, versus {rate:.0}/s and {p99:.1} ms");
        ratios.iter_mut().enumerate().for_each(|(kind, ratios)| ratios.push(results[1][kind] / results[0][kind]));
    }
    ratios.map(median)
}

/// Returns the writes per second, their p99 in milliseconds, and the nodes' CPU seconds per write.
async fn round(nodes: &Nodes, name: &str, component: &str) -> [f64; 3] {
    let (writes, begin) = (Writes::to(nodes, name, component).await, Instant::now() + WARM_UP);
    let client = |writes: Writes, first: u64| async move {
        let mut latencies = Latencies::default();
        for number in (first..).step_by(CLIENTS as usize) {
            let sent = Instant::now();
            if sent > begin + ROUND {
                break;
            }
            writes.write(number).await;
            if sent > begin {
                latencies.add(sent.elapsed());
            }
        }
        latencies
    };
    let clients: JoinSet<_> = (0..CLIENTS).map(|first| client(writes.clone(), first)).collect();
    let cpu = || (0..3).map(|number| Process(nodes.process_id(number)).time()).sum::<Duration>();
    tokio::time::sleep_until(begin.into()).await;
    let (cpu_before, mut all) = (cpu(), Latencies::default());
    clients.join_all().await.into_iter().for_each(|latencies| all.extend(latencies));
    let count = all.count() as f64;
    [count / ROUND.as_secs_f64(), all.percentile(99), (cpu() - cpu_before).as_secs_f64() / count]
}
