//! Measures the time from a node's start until it answers a read, with a large state and a long log after its snapshot.

use std::path::Path;
use std::time::{Duration, Instant};

use zraft::client::{Kv, LightSession, SessionOptions};
use zraft_test_support::judge::{judge, median};

use crate::harness::runtime;
use crate::large::Large;
use crate::load;

/// The number of entries after the last snapshot.
const ENTRIES: u64 = 100_000;
/// The node that is killed and restarted.
const NODE: usize = 2;
const ROUNDS: usize = 3;
const LOOK: Duration = Duration::from_millis(50);
/// How long the client waits for an answer before it retries.
const ATTEMPT: Duration = Duration::from_millis(100);

const MOST_SECONDS: f64 = 5.0;

/// Runs the benchmark, prints the results, and returns whether the target is met.
pub fn measure(dir: &Path, megabytes: usize) -> bool {
    let runtime = runtime();
    let mut large = runtime.block_on(Large::load(dir, megabytes));
    let mut found = Vec::new();
    for _ in 0..ROUNDS {
        runtime.block_on(lengthen_log(&large));
        large.nodes.kill(NODE);
        let begun = Instant::now();
        large.nodes.start_node(NODE);
        let up = begun.elapsed().as_secs_f64();
        runtime.block_on(read(&large));
        let seconds = begun.elapsed().as_secs_f64();
        println!("it answers as a node after {up:.2} s, and a read after {seconds:.2} s");
        found.push(seconds);
        runtime.block_on(large.until_quiet());
    }
    let seconds = median(found);
    judge("from a node's start to its answer to a read: at most 5 s", seconds, " s", seconds <= MOST_SECONDS)
}

/// Writes small values until the node's log has `ENTRIES` entries after its snapshot. The caller must kill the node
/// immediately, because an idle cluster takes another snapshot.
async fn lengthen_log(large: &Large) {
    let is_long = async {
        while behind_snapshot(large).await < ENTRIES {
            tokio::time::sleep(LOOK).await;
        }
    };
    large.small_puts().at_full_speed(is_long).await;
    println!("{} entries are behind the last snapshot", behind_snapshot(large).await);
}

async fn behind_snapshot(large: &Large) -> u64 {
    let status = large.status(NODE).await;
    status.last.0 - status.snapshot.0
}

/// Reads a key from the restarted node only.
async fn read(large: &Large) {
    let options = SessionOptions { attempt_timeout: ATTEMPT, ..load::patient() };
    let session = LightSession::with_options(large.nodes.client(), vec![large.peers[NODE].clone()], options);
    let value = Kv::new(session).get("key 00000000").await.expect("the node answers in time");
    assert!(value.is_some(), "the state is there");
}
