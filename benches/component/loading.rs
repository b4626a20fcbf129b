//! Measures the time to compile a component, to load it from the cache, and to instantiate it.

use std::time::{Duration, Instant};

use zraft::machine::{BackendFactory as _, Moment};
use zraft::wasm::Wasm;
use zraft_test_support::judge::{judge, median};

use super::{KV, factory};

const TURNS: usize = 9;

/// Instantiation and loading are too fast to time individually, so they are timed in batches of these sizes.
const INSTANCES: u32 = 1000;
const LOADS: u32 = 10;

/// Maximum time of a load from the cache, as a fraction of the compile time.
const MOST_OF_COMPILE: f64 = 0.02;

struct Turn {
    compile: Duration,
    load: Duration,
    instantiate: Duration,
}

/// Runs the benchmark, prints the table, and returns whether the target is met.
pub fn measure() -> bool {
    let turns: Vec<Turn> = (0..TURNS).map(|_| turn()).collect();
    let in_us = |part: fn(&Turn) -> Duration| median(turns.iter().map(|turn| part(turn).as_secs_f64() * 1e6).collect());
    println!("\nkv.wasm, {} KiB, in us; medians of {TURNS} turns.\n", KV.len() >> 10);
    println!("compile, cold            {:>9.0}", in_us(|turn| turn.compile));
    println!("load from the cache      {:>9.0}", in_us(|turn| turn.load));
    println!("instantiate, init, drop  {:>9.1}\n", in_us(|turn| turn.instantiate));
    let ratio = median(turns.iter().map(|turn| turn.load.as_secs_f64() / turn.compile.as_secs_f64()).collect());
    let target = format!("a load from the cache: under {:.0}% of compiling", MOST_OF_COMPILE * 1e2);
    judge(&target, ratio * 1e2, "%", ratio < MOST_OF_COMPILE)
}

fn turn() -> Turn {
    let cache = tempfile::tempdir().unwrap();
    let wasm = Wasm::in_process(cache.path()).unwrap();
    let compile = time(|| drop(wasm.compile(KV).unwrap()));
    // Use a new engine, as after a restart.
    let wasm = Wasm::in_process(cache.path()).unwrap();
    let load = time(|| (0..LOADS).for_each(|_| drop(wasm.compile(KV).unwrap()))) / LOADS;
    let factory = factory(&wasm);
    let start = || drop(factory.init(Moment::default(), b"").unwrap());
    let instantiate = time(|| (0..INSTANCES).for_each(|_| start())) / INSTANCES;
    Turn { compile, load, instantiate }
}

fn time(run: impl FnOnce()) -> Duration {
    let started = Instant::now();
    run();
    started.elapsed()
}
