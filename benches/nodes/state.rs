//! Measures the cost of a large state: memory use, and snapshots under load.

use std::path::Path;
use std::time::{Duration, Instant};

use zraft::client::{Client, KvQuery, LightSession};
use zraft::codec;
use zraft::types::PeerId;
use zraft_test_support::judge::judge;
use zraft_test_support::usage::Process;

use crate::harness::{Nodes, runtime};
use crate::large::{self, FULL_MEGABYTES, VALUE_BYTES};
use crate::load::{self, Latencies, Puts};

/// Sizes of the state to measure, counting keys and values.
pub const MEGABYTES: [usize; 3] = [1, 100, FULL_MEGABYTES];

const NODES: usize = 3;
const NAME: &str = "kv";

/// The writes per second while latencies are measured.
const RATE: u32 = 500;
/// How long writes are measured without a snapshot. A single disk stall must be less than 1% of this.
const WITHOUT: Duration = Duration::from_secs(40);
/// That time is made of periods, since a small state has snapshots more often.
const PERIOD: Duration = Duration::from_secs(5);
/// The measurement during snapshots ends after this many writes, or after `MOST_SNAPSHOTS` snapshots.
const ENOUGH_WRITES: usize = 1000;
const MOST_SNAPSHOTS: usize = 5;

/// Maximum factor by which the p99 write latency may grow.
const MOST_OF_QUIET: f64 = 2.0;
/// Minimum size at which the target is checked. With a smaller state, too few writes happen during a snapshot.
const JUDGED_FROM_MEGABYTES: usize = FULL_MEGABYTES;

/// A node counts as idle after this long without background work.
const QUIET: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(10);

/// The names of the threads that run the component: for commands and queries, and for snapshots.
const WASM_WORKERS: &str = "zraft-guest";
const SNAPSHOT_THREAD: &str = "zraft-snapshot";

/// Runs the benchmark, prints the results, and returns whether the target is met.
pub fn measure(root: &Path, megabytes: &[usize]) -> bool {
    println!(
        "{NODES} nodes, values of {VALUE_BYTES} bytes, {RATE} writes a second where they are timed. \
         Memory and CPU time are those of the node with the highest figure."
    );
    let mut held = true;
    for megabytes in megabytes {
        for isolation in ["separate", "shared"] {
            println!("\n{megabytes} MB, isolation = \"{isolation}\"");
            let dir = root.join(format!("{megabytes}-{isolation}"));
            held &= runtime().block_on(async { Scenario::begin(&dir, *megabytes, isolation).run().await });
            std::fs::remove_dir_all(dir).unwrap();
        }
    }
    held
}

struct Scenario {
    nodes: Nodes,
    processes: Vec<Process>,
    client: Client,
    puts: Puts,
    megabytes: usize,
    entries: usize,
    is_separate: bool,
}

impl Scenario {
    fn begin(dir: &Path, megabytes: usize, isolation: &str) -> Self {
        let mut nodes = Nodes::prepare(NODES);
        nodes.keep_data_in(dir);
        (0..NODES).for_each(|number| nodes.start_node_with(number, &format!("isolation = \"{isolation}\"")));
        let processes = (0..NODES).map(|number| Process(nodes.process_id(number))).collect();
        let entries = large::entries(megabytes);
        let client = nodes.client();
        let puts = Puts::new(load::kv(&nodes, NAME), entries, VALUE_BYTES);
        Self { nodes, processes, client, puts, megabytes, entries, is_separate: isolation == "separate" }
    }

    async fn run(self) -> bool {
        large::create(&self.nodes, &self.client, NAME).await;
        let begun = Instant::now();
        self.puts.at_full_speed(self.until(|| self.puts.begun() >= self.entries)).await;
        println!("loaded by {} writes in {:.1} s", self.puts.begun(), begun.elapsed().as_secs_f64());
        self.until_quiet().await;
        println!("memory, idle                  {:>8.0} MiB", self.max_of_nodes(|node| mebibytes(node.memory())));
        self.query_each().await;
        println!("memory, once it was queried   {:>8.0} MiB", self.max_of_nodes(|node| mebibytes(node.memory())));

        let (without, cost) = self.without_snapshot().await;
        print_latencies("without a snapshot", &without);
        println!("CPU time of components        {:>8.1} us a write", cost.as_secs_f64() * 1e6);
        if self.is_separate { self.in_background(&without).await } else { self.in_between().await }
    }

    /// Sends a query to every replica, so that each has both its instances.
    async fn query_each(&self) {
        for peer in self.nodes.peers(NAME) {
            let query = codec::encode(&KvQuery::Get { key: b"key 00000000".to_vec() });
            LightSession::with_options(self.client.clone(), vec![peer], load::patient()).query(query).await.unwrap();
        }
    }

    /// Measures writes while no snapshot is being taken. Returns their latencies and the wasm workers' CPU time per
    /// write.
    async fn without_snapshot(&self) -> (Latencies, Duration) {
        let (mut all, mut measured, mut cost) = (Latencies::default(), Duration::ZERO, Duration::ZERO);
        while measured < WITHOUT {
            self.until_quiet().await;
            let (before, busy, used) = (self.snapshots().await, self.snapshot_time(), self.worker_time());
            let latencies = self.puts.at_rate(RATE, tokio::time::sleep(PERIOD)).await;
            if self.snapshots().await == before && self.snapshot_time() == busy {
                all.extend(latencies);
                measured += PERIOD;
                cost += self.worker_time() - used;
            }
        }
        let cost = cost / all.count() as u32;
        (all, cost)
    }

    /// Measures snapshots that a background instance writes.
    async fn in_background(&self, without: &Latencies) -> bool {
        let (mut during, mut made, mut peak, mut took) = (Latencies::default(), 0, 0.0f64, Duration::ZERO);
        let cost = self.snapshot_time();
        while made < MOST_SNAPSHOTS && during.count() < ENOUGH_WRITES {
            self.until_quiet().await;
            self.processes.iter().for_each(|process| process.forget_peak());
            let (before, busy) = (self.snapshots().await, self.snapshot_time());
            self.puts.at_full_speed(self.until(|| self.snapshot_time() > busy)).await;
            let begun = Instant::now();
            during.extend(self.puts.at_rate(RATE, self.until_all_have_later(&before)).await);
            took += begun.elapsed();
            made += 1;
            peak = peak.max(self.max_of_nodes(|node| mebibytes(node.peak_memory())));
        }
        print_latencies("during a snapshot", &during);
        let cost = (self.snapshot_time() - cost) / made as u32;
        println!("a snapshot takes              {:>8.2} s", took.as_secs_f64() / made as f64);
        println!("CPU time of a snapshot        {:>8.2} s", cost.as_secs_f64());
        println!("memory, at most meanwhile     {:>8.0} MiB", peak);
        let ratio = during.percentile(99) / without.percentile(99);
        if self.megabytes < JUDGED_FROM_MEGABYTES {
            println!("p99 is {ratio:.2} times that without");
            return true;
        }
        judge("p99 of writes during a snapshot, of that without: at most 2", ratio, "", ratio <= MOST_OF_QUIET)
    }

    /// Measures snapshots that the applying instance writes, while the cluster's writes wait.
    async fn in_between(&self) -> bool {
        self.until_quiet().await;
        self.processes.iter().for_each(|process| process.forget_peak());
        let before = self.snapshots().await;
        let during = self.puts.at_full_speed(self.until_all_have_later(&before)).await;
        println!("writes wait for a snapshot    {:>8.2} s", during.percentile(100) / 1e3);
        println!("memory, at most meanwhile     {:>8.0} MiB", self.max_of_nodes(|node| mebibytes(node.peak_memory())));
        true
    }

    async fn until(&self, holds: impl Fn() -> bool) {
        while !holds() {
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn until_all_have_later(&self, before: &[u64]) {
        while self.snapshots().await.iter().zip(before).any(|(now, before)| now <= before) {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Waits until all replicas have converged, no snapshot is being written, and the system has flushed its page
    /// cache.
    async fn until_quiet(&self) {
        let (mut last, mut since) = (self.activity().await, Instant::now());
        while since.elapsed() < QUIET {
            tokio::time::sleep(QUIET / 20).await;
            let now = self.activity().await;
            if now != last {
                (last, since) = (now, Instant::now());
            }
        }
        let written = std::process::Command::new("sync").status();
        assert!(written.is_ok_and(|status| status.success()), "sync");
    }

    /// Returns counters that change while a node is busy.
    async fn activity(&self) -> (Vec<u64>, Duration, u64) {
        let busy = self.processes.iter().map(|node| node.time_of(WASM_WORKERS).as_millis() as u64).sum();
        (self.snapshots().await, self.snapshot_time(), busy)
    }

    /// Returns the index of each replica's snapshot.
    async fn snapshots(&self) -> Vec<u64> {
        let mut snapshots = Vec::new();
        for peer in self.nodes.peers(NAME) {
            snapshots.push(snapshot_of(&self.client, &peer).await);
        }
        snapshots
    }

    /// Returns the CPU time of the snapshot threads.
    fn snapshot_time(&self) -> Duration {
        Duration::from_secs_f64(self.max_of_nodes(|node| node.time_of(SNAPSHOT_THREAD).as_secs_f64()))
    }

    /// Returns the CPU time of the wasm workers.
    fn worker_time(&self) -> Duration {
        Duration::from_secs_f64(self.max_of_nodes(|node| node.time_of(WASM_WORKERS).as_secs_f64()))
    }

    fn max_of_nodes(&self, of: impl Fn(Process) -> f64) -> f64 {
        self.processes.iter().map(|process| of(*process)).fold(0.0, f64::max)
    }
}

/// Returns the index of a replica's snapshot.
async fn snapshot_of(client: &Client, peer: &PeerId) -> u64 {
    large::status_of(client, peer).await.snapshot.0
}

fn print_latencies(when: &str, latencies: &Latencies) {
    println!("writes {when:<23}{latencies}");
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
