//! Tests the store against power cuts. The log, snapshots and components all live on a simulated disk, and a seed
//! determines the whole run. To run any range of seeds (32,000 seeds give a million power cuts):
//!
//! ```text
//! CUTS_FROM=0 CUTS_SEEDS=32000 \
//!     cargo test --release --no-default-features --features store --test core power_cuts -- --nocapture
//! ```
//!
//! After each cut, the test opens the store and compares it with a model. Acknowledged commit batches must be present,
//! and a batch that was in progress must be either fully present or absent, across all peers. The snapshot that a peer
//! refers to must be complete, and no stale files may remain. The run prints a count of each event. A whole run fails if
//! one in [`MUST_OCCUR`] never occurred. A failure prints its seed.

mod damage;
mod model;
mod node;
mod reclaim;
mod story;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use node::Node;
pub use node::options;

use crate::sample::Seeds;
use crate::sim::faults::Counts;

const SEEDS: Seeds = Seeds { name: "CUTS", sample: 10, whole: 200 };
/// The number of times the node is started per seed.
const STARTS: u64 = 40;
/// The number of seeds between progress reports.
const REPORT_EVERY: u64 = 1000;

/// Events that every sufficiently long run must include.
const MUST_OCCUR: [&str; 35] = [
    "commit batch in doubt: kept",
    "commit batch in doubt: lost",
    "killed",
    "cut at a write of a file",
    "cut at a write of the log",
    "cut at the creation of a file",
    "cut at the creation of a folder",
    "cut at the removal of a file",
    "cut at the removal of a folder",
    "cut at the renaming of a file",
    "cut at the resizing of the log",
    "cut at the sync of a file",
    "cut at the sync of a folder",
    "cut at the sync of the log",
    "cut between two changes",
    "cut while closing",
    "cut while committing",
    "cut while committing when a purge is due",
    "cut while creating a peer",
    "cut while idle",
    "cut while keeping a component",
    "cut while opening",
    "cut while opening again",
    "cut while opening for the third time",
    "cut while receiving a snapshot",
    "cut while referring to a snapshot",
    "cut while removing a component",
    "cut while removing a peer",
    "cut while removing old snapshots",
    "cut while writing a snapshot",
    "power cut",
    "snapshot received again after a failed sync",
    "snapshot received in several parts",
    "snapshots left over",
    "stopped by a failed sync",
];

fn run(seed: u64) -> Counts {
    let mut node = Node::new(seed);
    run_node(&mut node);
    node.counts
}

/// Starts and stops the node many times, then opens its store once more.
fn run_node(node: &mut Node) {
    (0..STARTS).for_each(|_| node.run_process());
    while node.open().is_none() {
        node.cut();
    }
}

/// A store that trusts the page cache after a failed sync loses data. The simulated power cuts must detect that.
#[test]
fn a_store_that_trusts_the_page_cache_is_detected() {
    const MOST_CUTS: u64 = 1_000;
    let mut cuts = 0;
    let is_found = (0..).any(|seed| {
        let mut node = Node::new(seed);
        node.disk.keep_cache();
        let result = catch_unwind(AssertUnwindSafe(|| run_node(&mut node)));
        cuts += node.counts.of("power cut");
        result.is_err() || cuts > MOST_CUTS
    });
    println!("{cuts} power cuts");
    assert!(is_found && cuts <= MOST_CUTS, "nothing was lost in {cuts} power cuts");
}

#[test]
fn power_cuts() {
    let (start, mut counts) = (Instant::now(), Counts::default());
    for (done, seed) in (1_u64..).zip(SEEDS.range()) {
        match catch_unwind(AssertUnwindSafe(|| run(seed))) {
            Ok(found) => counts.add(&found),
            Err(panic) => {
                eprintln!(
                    "\nthe store failed with seed {seed}; to repeat it:\nCUTS_FROM={seed} CUTS_SEEDS=1 \
                     cargo test --no-default-features --features store --test core power_cuts -- --nocapture\n"
                );
                std::panic::resume_unwind(panic);
            }
        }
        if done == SEEDS.count() || done.is_multiple_of(REPORT_EVERY) {
            let cuts = counts.of("power cut");
            let rate = cuts as f64 / start.elapsed().as_secs_f64();
            println!("{done} seeds, {cuts} power cuts, {rate:.0} a second; next: CUTS_FROM={}", seed + 1);
        }
    }
    println!("{counts}");
    SEEDS.check_coverage(MUST_OCCUR.into_iter().filter(|what| counts.of(what) == 0));
}
