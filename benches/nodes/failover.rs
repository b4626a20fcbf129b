//! Measures how long a cluster accepts no writes after its leader's node is frozen, killed, or stopped with SIGTERM.
//! Also checks that full load alone causes no elections. `handles` does the same for all single faults.

mod faults;
mod handles;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use zraft::client::{Client, Kv, KvCommand, LightSession};
use zraft::codec;
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::PeerId;
use zraft_test_support::judge::{judge, median};

pub use faults::enter_namespace;

use crate::harness::{Nodes, runtime, until};
use crate::load::start_with_defaults;

const NODES: usize = 3;
pub const ROUNDS: usize = 11;
/// The number of writes started per second, whether or not earlier ones have finished.
const RATE: u32 = 100;
/// The number of writes before the leader is lost, and after it.
const WRITES_BEFORE: u64 = 100;
const WRITES_AFTER: u64 = 30;

/// The duration of the full-load phase. Followers take this long to adapt their timeout to the leader's heartbeats.
const LOAD_SECONDS: u64 = 60;
/// The number of clients in the full-load phase.
const CLIENTS: usize = 64;

/// Targets in milliseconds.
const MOST_AFTER_FREEZE: f64 = 800.0;
const MOST_AFTER_KILL: f64 = 150.0;
const WORST_AFTER_KILL: f64 = 500.0;
const MOST_AFTER_STOP: f64 = 200.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met. `filter` selects rows of `handles`.
pub fn measure(dir: &Path, count: usize, filter: Option<&str>) -> bool {
    let mut nodes = Nodes::prepare(NODES);
    nodes.keep_data_in(dir);
    (0..NODES).for_each(|number| start_with_defaults(&mut nodes, number));
    println!("{NODES} nodes with default settings, {RATE} calls a second are begun, {count} rounds each\n");
    if let Some(filter) = filter {
        return handles::measure(&mut nodes, count, filter);
    }

    measure_light_session(&mut nodes, count) & handles::measure(&mut nodes, count, "")
}

fn measure_light_session(nodes: &mut Nodes, count: usize) -> bool {
    nodes.create("kv", "kv", &[]);
    let mut held = has_no_elections_under_load(nodes);

    let writer = Writer::start(nodes, true);
    let resume = |nodes: &mut Nodes, leader| nodes.resume(leader);
    let frozen = rounds(nodes, &writer, count, "frozen", |nodes, leader| nodes.pause(leader), resume);
    println!("frozen: {} writes done, {} failed or unknown\n", writer.done(), writer.failed());
    let median_ms = median(frozen);
    held &= judge(
        "median from SIGSTOP of the leader to the next write: at most 800 ms",
        median_ms,
        " ms",
        median_ms <= MOST_AFTER_FREEZE,
    );
    let lost = writer.failed() as f64;
    held &= judge("writes with request IDs lost meanwhile: none", lost, "", lost == 0.0);
    drop(writer);

    let writer = Writer::start(nodes, false);
    let killed = rounds(nodes, &writer, count, "kill -9", |nodes, leader| nodes.kill(leader), start_with_defaults);
    // The result of writes that were sent to the killed node is unknown.
    println!("kill -9: {} writes done, {} failed or unknown\n", writer.done(), writer.failed());
    let median_ms = median(killed.clone());
    held &= judge(
        "median from kill -9 of the leader to the next write: at most 150 ms",
        median_ms,
        " ms",
        median_ms <= MOST_AFTER_KILL,
    );
    let worst = killed.into_iter().fold(0.0, f64::max);
    held &= judge("the worst of these: at most 500 ms", worst, " ms", worst <= WORST_AFTER_KILL);
    drop(writer);

    let writer = Writer::start(nodes, false);
    let terminate = |nodes: &mut Nodes, leader| assert!(nodes.terminate(leader), "it ends well");
    let stopped = rounds(nodes, &writer, count, "stopped", terminate, start_with_defaults);
    println!("stopped: {} writes done, {} failed or unknown\n", writer.done(), writer.failed());
    let longest = stopped.into_iter().fold(0.0, f64::max);
    held &= judge(
        "longest gap between two writes when the leader's node is stopped: at most 200 ms",
        longest,
        " ms",
        longest <= MOST_AFTER_STOP,
    );
    let lost = writer.failed() as f64;
    held &= judge("writes lost meanwhile: none", lost, "", lost == 0.0);
    held
}

/// Writes as fast as possible, and returns whether the cluster has kept its leader.
fn has_no_elections_under_load(nodes: &Nodes) -> bool {
    let term = || {
        let statuses = nodes.peers("kv").into_iter().filter_map(|peer| nodes.status(&peer));
        statuses.filter_map(|status| status["term"].as_u64()).max().expect("a node answers")
    };
    nodes.leader("kv");
    let before = term();
    let written: usize = runtime().block_on(async {
        let (kv, until) = (Arc::new(nodes.kv("kv")), Instant::now() + Duration::from_secs(LOAD_SECONDS));
        let write = |client: usize| {
            let kv = Arc::clone(&kv);
            async move {
                let mut written = 0;
                while Instant::now() < until {
                    written += usize::from(kv.put(format!("key {client}"), [0; 100]).await.is_ok());
                }
                written
            }
        };
        (0..CLIENTS).map(write).collect::<JoinSet<_>>().join_all().await.into_iter().sum()
    });
    println!("full load: {written} writes in {LOAD_SECONDS} s");
    let elections = (term() - before) as f64;
    judge("elections under full load: none", elections, "", elections == 0.0)
}

/// In each round, stops or freezes the leader's node and brings it back. Returns each round's longest time without a
/// write, in milliseconds.
fn rounds(
    nodes: &mut Nodes,
    writer: &Writer,
    count: usize,
    name: &str,
    end: impl Fn(&mut Nodes, usize),
    bring_back: impl Fn(&mut Nodes, usize),
) -> Vec<f64> {
    let mut gaps = Vec::new();
    for round in 0..count {
        let leader = nodes.leader("kv");
        writer.until_written(WRITES_BEFORE);
        let at = Instant::now();
        end(nodes, leader);
        writer.until_written(WRITES_AFTER);
        gaps.push(writer.longest_gap_since(at).as_secs_f64() * 1e3);
        println!("{name} {:>2}: {:>8.0} ms", round + 1, gaps[round]);
        bring_back(nodes, leader);
        until_caught_up(nodes, "kv");
    }
    let worst = gaps.iter().copied().fold(0.0, f64::max);
    println!("{name}: median {:.0} ms, worst {worst:.0} ms", median(gaps.clone()));
    gaps
}

/// Waits until all peers have a leader, and none is far behind.
fn until_caught_up(nodes: &Nodes, name: &str) {
    until("the node has caught up", || {
        let applied =
            |peer: &PeerId| nodes.status(peer).filter(|status| !status["leader"].is_null())?["applied"].as_u64();
        let all: Option<Vec<_>> = nodes.peers(name).iter().map(applied).collect();
        all.is_some_and(|all| all.iter().max().unwrap() - all.iter().min().unwrap() < u64::from(RATE))
    });
}

/// A client on a dedicated thread that starts writes at a steady rate until it is dropped.
struct Writer {
    results: Arc<Results>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Results {
    is_over: AtomicBool,
    /// The times at which writes were answered.
    done: Mutex<Vec<Instant>>,
    failed: AtomicU64,
}

impl Writer {
    /// Starts the client. If `has_ids` is set, writes carry request IDs, so the client retries those that a leader has
    /// not answered.
    fn start(nodes: &Nodes, has_ids: bool) -> Self {
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "admin")).unwrap();
        let (results, peers) = (Arc::new(Results::default()), nodes.peers("kv"));
        let shared = Arc::clone(&results);
        let thread = std::thread::spawn(move || {
            runtime().block_on(async {
                let kv = Arc::new(Kv::new(LightSession::new(Client::new(credentials).unwrap(), peers)));
                let mut pace = interval(Duration::from_secs(1) / RATE);
                pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
                let (mut writing, mut next) = (JoinSet::new(), 0_u64);
                while !shared.is_over.load(Ordering::Relaxed) {
                    pace.tick().await;
                    let (kv, results) = (Arc::clone(&kv), Arc::clone(&shared));
                    next += 1;
                    let id = has_ids.then(|| format!("write {next}"));
                    writing.spawn(async move {
                        if put(&kv, id).await {
                            results.done.lock().unwrap().push(Instant::now());
                        } else {
                            results.failed.fetch_add(1, Ordering::Relaxed);
                        }
                    });
                    while writing.try_join_next().is_some() {}
                }
                writing.join_all().await;
            });
        });
        Self { results, thread: Some(thread) }
    }

    fn done(&self) -> usize {
        self.results.done.lock().unwrap().len()
    }

    fn failed(&self) -> u64 {
        self.results.failed.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are answered.
    fn until_written(&self, more: u64) {
        let target = self.done() + more as usize;
        until("writes are answered", || self.done() >= target);
    }

    /// Returns the longest time without an answer since `at`.
    fn longest_gap_since(&self, at: Instant) -> Duration {
        let done = self.results.done.lock().unwrap();
        let after: Vec<_> = std::iter::once(at).chain(done.iter().copied().filter(|done| *done > at)).collect();
        after.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }
}

async fn put(kv: &Kv, id: Option<String>) -> bool {
    let Some(id) = id else { return kv.put("key", "value").await.is_ok() };
    let command = codec::encode(&KvCommand::Put { key: "key".into(), value: "value".into() });
    kv.session().write_once(&id, command).await.is_ok()
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.results.is_over.store(true, Ordering::Relaxed);
        // If the thread panicked, the panic has already been printed.
        self.thread.take().map(JoinHandle::join);
    }
}
