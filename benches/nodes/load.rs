//! Write loads, either at a steady rate or as fast as possible.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, LocalSet};
use zraft::client::{Kv, LightSession, SessionOptions};

use crate::harness::{MAX_WAIT, Nodes};

/// The number of concurrent writes at full speed.
const WRITERS: usize = 32;

/// Returns options with long timeouts, so that no request fails because a node is slow.
pub fn patient() -> SessionOptions {
    let long = 4 * MAX_WAIT;
    SessionOptions { request_timeout: long, attempt_timeout: long, ..SessionOptions::default() }
}

/// The binary whose nodes are measured.
pub fn own_binary() -> String {
    std::env::var("ZRAFT_BENCH_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_zraft").to_owned())
}

/// Starts a node with the default number of wasm workers. The test harness would give it only one.
pub fn start_with_defaults(nodes: &mut Nodes, number: usize) {
    start_with_binary(nodes, number, &own_binary());
}

/// Like [`start_with_defaults`], with any build of zraft.
pub fn start_with_binary(nodes: &mut Nodes, number: usize, binary: &str) {
    let in_place_of_own_binary = ["sh", "-c", r#"shift; exec "$0" "$@""#, binary];
    let settings = format!("guest_threads = {}", std::thread::available_parallelism().unwrap());
    nodes.start_node_under(&in_place_of_own_binary, number, &settings);
}

/// Creates a key-value client with long timeouts.
pub fn kv(nodes: &Nodes, name: &str) -> Kv {
    Kv::new(LightSession::with_options(nodes.client(), nodes.peers(name), patient()))
}

/// The latencies of writes.
#[derive(Default)]
pub struct Latencies(Vec<Duration>);

impl Latencies {
    /// Returns a percentile, in milliseconds.
    pub fn percentile(&self, percent: usize) -> f64 {
        let mut all = self.0.clone();
        all.sort_unstable();
        let at = (all.len() * percent).div_ceil(100).max(1) - 1;
        all[at].as_secs_f64() * 1e3
    }
}

impl fmt::Display for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [half, most, all] = [50, 99, 100].map(|percent| self.percentile(percent));
        write!(f, "{half:>8.2} ms p50 {most:>8.2} ms p99 {all:>8.2} ms at most, of {}", self.0.len())
    }
}

/// A load that puts values of one size to a number of keys in turn.
#[derive(Clone)]
pub struct Puts {
    kv: Rc<Kv>,
    keys: usize,
    value: Rc<[u8]>,
    next: Rc<Cell<usize>>,
}

impl Puts {
    pub fn new(kv: Kv, keys: usize, value_bytes: usize) -> Self {
        // Some disks compress data, so the value must not be compressible.
        let value = (0..value_bytes).map(|at| (at.wrapping_mul(2_654_435_761) >> 7) as u8).collect();
        Self { kv: Rc::new(kv), keys, value, next: Rc::default() }
    }

    /// Returns the number of puts started so far.
    pub fn begun(&self) -> usize {
        self.next.get()
    }

    async fn put(&self) {
        let number = self.next.replace(self.next.get() + 1) % self.keys;
        self.kv.put(format!("key {number:08}"), self.value.to_vec()).await.expect("a write comes through in time");
    }

    /// Writes as fast as possible until `until` completes.
    pub async fn at_full_speed(&self, until: impl Future<Output = ()>) -> Latencies {
        let (local, latencies, is_over) =
            (LocalSet::new(), Rc::new(RefCell::new(Latencies::default())), Rc::new(Cell::new(false)));
        let mut writers = JoinSet::new();
        for _ in 0..WRITERS {
            let (puts, latencies, is_over) = (self.clone(), Rc::clone(&latencies), Rc::clone(&is_over));
            let write = async move {
                while !is_over.get() {
                    let begun = Instant::now();
                    puts.put().await;
                    latencies.borrow_mut().0.push(begun.elapsed());
                }
            };
            writers.spawn_local_on(write, &local);
        }
        local
            .run_until(async {
                tokio::select! { () = until => {}, failed = writers.join_next() => panic!("a writer ended: {failed:?}") }
                is_over.set(true);
                writers.join_all().await;
            })
            .await;
        latencies.take()
    }
}

/// Starts writes at a steady rate until `until` completes, whether or not earlier ones have finished. Each write is
/// timed from when it was due.
pub async fn at_rate(
    per_second: u32,
    write: impl AsyncFn() + Clone + 'static,
    until: impl Future<Output = ()>,
) -> Latencies {
    let step = Duration::from_secs(1) / per_second;
    let (local, latencies) = (LocalSet::new(), Rc::new(RefCell::new(Latencies::default())));
    let recorded = Rc::clone(&latencies);
    let writing = async move {
        let mut due = Instant::now();
        loop {
            due += step;
            tokio::time::sleep_until(due.into()).await;
            let (write, recorded) = (write.clone(), Rc::clone(&recorded));
            tokio::task::spawn_local(async move {
                write().await;
                recorded.borrow_mut().0.push(due.elapsed());
            });
        }
    };
    local
        .run_until(async {
            tokio::select! { () = until => {}, () = writing => {} }
        })
        .await;
    local.await;
    latencies.take()
}
