//! Measures requests to a kv cluster that is filled to its memory budget, and a restart of all its nodes.

use std::path::Path;
use std::time::{Duration, Instant};

use zraft::client::Kv;
use zraft_test_support::judge::judge;

use crate::harness::runtime;
use crate::large::{FULL_MEGABYTES, Large, VALUE_BYTES};
use crate::load;

const NODES: usize = 3;
const ROUNDS: usize = 500;

const MOST_MS: f64 = 100.0;
const MOST_SECONDS: f64 = 10.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path) -> bool {
    let runtime = runtime();
    let (mut large, longest) = runtime.block_on(async {
        let large = Large::load(dir, FULL_MEGABYTES).await;
        let kv = load::kv(&large.nodes, "kv");
        fill(&kv).await;
        let mut longest = Duration::ZERO;
        for round in 0..ROUNDS {
            let begun = Instant::now();
            one_of_each(&kv, round).await;
            longest = longest.max(begun.elapsed());
        }
        (large, longest)
    });
    let is_quick = judge(
        "the longest of a read, a delete, a put in its place and a refused put, together: at most 100 ms",
        longest.as_secs_f64() * 1e3,
        " ms",
        longest.as_secs_f64() * 1e3 <= MOST_MS,
    );

    (0..NODES).for_each(|number| large.nodes.kill(number));
    let begun = Instant::now();
    (0..NODES).for_each(|number| large.nodes.start_node(number));
    runtime.block_on(async { one_of_each(&load::kv(&large.nodes, "kv"), ROUNDS).await });
    let seconds = begun.elapsed().as_secs_f64();
    judge("from the restart of all nodes to their answers: at most 10 s", seconds, " s", seconds <= MOST_SECONDS)
        && is_quick
}

/// Puts new keys until there is no room.
async fn fill(kv: &Kv) {
    let mut number = 0;
    while kv.put(format!("more {number}"), vec![b'x'; VALUE_BYTES]).await.is_ok() {
        number += 1;
    }
}

async fn one_of_each(kv: &Kv, number: usize) {
    let key = format!("key {number:08}");
    let value = kv.get(key.as_str()).await.unwrap().expect("the state is there").value;
    let refused = kv.put(format!("too much {number}"), value.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("full"), "{refused}");
    kv.delete(key.as_str()).await.unwrap();
    kv.put(key, value).await.unwrap();
}
