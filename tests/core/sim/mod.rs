//! Simulates random clusters of the Raft core under random faults, and checks Raft's invariants after every step. A
//! seed determines the whole run. To run any range of seeds:
//!
//! ```text
//! SIM_FROM=0 SIM_SEEDS=100000 SIM_STEPS=10000 \
//!     cargo test --release --no-default-features --test core simulation -- --nocapture
//! ```
//!
//! With the `store` feature, every tenth seed runs its peers on the real store over simulated disks, and most crashes
//! are power cuts.
//!
//! The run prints a count of each event. A whole run fails if one in `MUST_OCCUR` never occurred. A violated invariant
//! prints its seed, and `SIM_TRACE=1` prints all events of that seed.

pub mod faults;
mod neighbours;
mod promises;
mod rollbacks;
#[cfg(feature = "store")]
mod store;
mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use world::Sim;

use crate::sample::{Seeds, number};
use crate::sim::faults::{Counts, MUST_OCCUR};

const SEEDS: Seeds = Seeds { name: "SIM", sample: 10, whole: 200 };
const STEPS: u64 = 2000;
/// The number of seeds between progress reports.
const REPORT_EVERY: u64 = 1000;

/// The result of one seed.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    trace: u64,
    committed: u64,
    counts: Counts,
}

fn run(seed: u64, steps: u64, print: bool) -> Outcome {
    let mut sim = Sim::new(seed, print);
    (0..steps).for_each(|_| sim.step());
    sim.check_liveness();
    Outcome { trace: sim.trace.digest, committed: sim.promises.committed(), counts: sim.counts }
}

#[test]
fn simulation() {
    let steps = number("SIM_STEPS", STEPS);
    let print = number("SIM_TRACE", 0) > 0;
    let (start, mut counts, mut committed) = (Instant::now(), Counts::default(), 0);
    for (done, seed) in (1_u64..).zip(SEEDS.range()) {
        match catch_unwind(AssertUnwindSafe(|| run(seed, steps, print))) {
            Ok(outcome) => {
                committed += outcome.committed;
                counts.add(&outcome.counts);
            }
            Err(panic) => {
                eprintln!(
                    "\nseed {seed} broke an invariant; to trace it:\nSIM_TRACE=1 SIM_FROM={seed} SIM_SEEDS=1 \
                     SIM_STEPS={steps} cargo test --no-default-features --test core simulation -- --nocapture\n"
                );
                std::panic::resume_unwind(panic);
            }
        }
        if done == SEEDS.count() || done.is_multiple_of(REPORT_EVERY) {
            let rate = done as f64 / start.elapsed().as_secs_f64();
            println!("{done} seeds of {steps} steps, {rate:.1} a second; next: SIM_FROM={}", seed + 1);
        }
    }
    println!("{committed} entries committed\n{counts}");
    let store_crash = cfg!(feature = "store").then_some("crash of a real store");
    SEEDS.check_coverage(MUST_OCCUR.into_iter().chain(store_crash).filter(|what| counts.of(what) == 0));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in SEEDS.range().take(SEEDS.count().div_ceil(2) as usize) {
        assert_eq!(run(seed, 300, false), run(seed, 300, false), "seed {seed}");
    }
}
