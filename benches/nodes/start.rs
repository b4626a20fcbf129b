//! Measures the time from a node's start until it answers a read, with a large state and a long log after its snapshot.

use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use zraft::client::KvQuery;
use zraft::codec;
use zraft::protocol::{Reply, Request};
use zraft_test_support::judge::{judge, median};

use crate::harness::MAX_WAIT;
use crate::large::Large;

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
pub fn measure(runtime: &Runtime, large: &mut Large) -> bool {
    let mut found = Vec::new();
    for _ in 0..ROUNDS {
        runtime.block_on(lengthen_log(large));
        large.nodes.kill(NODE);
        let begun = Instant::now();
        large.nodes.start_node(NODE);
        let up = begun.elapsed().as_secs_f64();
        runtime.block_on(read(large));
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

/// Reads a key from the restarted node. A session would fail over to the others.
async fn read(large: &Large) {
    let client = large.nodes.client();
    let peer = &large.peers[NODE];
    let request = codec::encode(&KvQuery::Get { key: "key 00000000".into() }).into();
    let query = Request::Query { peer: peer.name().to_owned(), request, timeout_ms: ATTEMPT.as_millis() as u64 };

    let begun = Instant::now();
    loop {
        let answer = client.call(peer.node(), &query, ATTEMPT).await;
        if matches!(answer, Ok(Reply::Answered { reply: Ok(_) })) {
            return;
        }
        assert!(begun.elapsed() < MAX_WAIT, "the node does not answer: {answer:?}");
        tokio::time::sleep(LOOK).await;
    }
}
