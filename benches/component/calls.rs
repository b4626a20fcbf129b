//! Measures the cost of commands and queries in a component, compared with the same code running natively.

use std::time::{Duration, Instant};

use zraft::client::{KvCommand, KvQuery};
use zraft::codec;
use zraft::machine::{Backend, BackendCommand, BackendFactory, Moment};
use zraft::wasm::WasmFactory;
use zraft_test_support::judge::{judge, median};

use super::native::NativeFactory;

/// The number of rounds for each side, and the duration of a round.
const TURNS: usize = 25;
const TURN: Duration = Duration::from_millis(20);

const BATCHES: [usize; 4] = [1, 16, 128, 1024];
const VALUE_BYTES: usize = 64;

/// With few keys, all data fits in the CPU caches and the calls into the component dominate. With many keys, memory
/// access dominates.
const KEYS: [usize; 2] = [1_000, 100_000];

/// The number of commands and queries that are prepared in advance and reused.
const PREPARED: usize = 1 << 14;

/// The number of commands per call while filling a state.
const FILLED_A_CALL: usize = 1024;

/// Maximum cost of a command in a component, as a multiple of its native cost.
const MOST_OF_NATIVE: f64 = 2.5;
/// The number of keys and the batch size to which the target applies.
const JUDGED: (usize, usize) = (1_000, 128);

/// Runs the benchmark, prints the table, and returns whether the target is met.
pub fn measure(component: &WasmFactory) -> bool {
    println!(
        "Puts of {VALUE_BYTES} bytes and gets, in ns each; medians of {TURNS} turns of {} ms.\n",
        TURN.as_millis()
    );
    println!("   keys  call          | native  component | component/native");
    let mut judged = None;
    for keys in KEYS {
        let mut sides =
            [NativeFactory.init(Moment::default(), b"").unwrap(), component.init(Moment::default(), b"").unwrap()];
        let (commands, queries) = (commands(keys, VALUE_BYTES), queries(keys));
        for side in &mut sides {
            fill(side.as_mut(), keys, VALUE_BYTES);
        }
        for batch in BATCHES {
            let ratio = puts(keys, batch, &commands, &mut sides);
            if (keys, batch) == JUDGED {
                judged = Some(ratio);
            }
        }
        line(keys, "get", &mut sides, |side, number| {
            side.query(Moment::default(), &queries[number % PREPARED]).unwrap();
            1
        });
    }
    println!();
    let ratio = judged.expect("it is in the table");
    let target = format!("puts by {} a call, {} keys: at most {MOST_OF_NATIVE} times native", JUDGED.1, JUDGED.0);
    judge(&target, ratio, "", ratio <= MOST_OF_NATIVE)
}

/// Measures puts in batches of `batch` and prints one row of the table.
pub fn puts(keys: usize, batch: usize, commands: &[BackendCommand], sides: &mut [Box<dyn Backend>; 2]) -> f64 {
    line(keys, &format!("put, {batch:>4} a call"), sides, |side, number| {
        let at = (number * batch) % PREPARED;
        side.apply(&commands[at..at + batch]).unwrap();
        batch
    })
}

/// Measures and prints one row of the table. Returns the median of the per-round ratios, since the machine's speed is
/// roughly constant within a round.
fn line(
    keys: usize,
    name: &str,
    sides: &mut [Box<dyn Backend>; 2],
    call: impl Fn(&mut dyn Backend, usize) -> usize,
) -> f64 {
    let turns: Vec<[f64; 2]> =
        (0..TURNS).map(|_| sides.each_mut().map(|side| nanoseconds(|number| call(side.as_mut(), number)))).collect();
    let of = |side: usize| median(turns.iter().map(|turn| turn[side]).collect());
    let ratio = median(turns.iter().map(|[native, component]| component / native).collect());
    println!("{keys:>7}  {name:<14}| {:>6.0}  {:>9.0} | {ratio:>16.2}", of(0), of(1));
    ratio
}

/// Repeats a call for one round and returns the time per command. `call` returns how many commands it ran.
fn nanoseconds(mut call: impl FnMut(usize) -> usize) -> f64 {
    let (started, mut calls, mut done) = (Instant::now(), 0, 0);
    while started.elapsed() < TURN {
        done += call(calls);
        calls += 1;
    }
    started.elapsed().as_nanos() as f64 / done as f64
}

/// Puts all keys into a state.
pub fn fill(side: &mut dyn Backend, keys: usize, value_bytes: usize) {
    for begin in (0..keys).step_by(FILLED_A_CALL) {
        let some: Vec<_> =
            (begin..keys.min(begin + FILLED_A_CALL)).map(|number| put(number, number, value_bytes)).collect();
        side.apply(&some).unwrap();
    }
}

/// Generates puts of scattered keys.
pub fn commands(keys: usize, value_bytes: usize) -> Vec<BackendCommand> {
    scattered(keys).enumerate().map(|(index, key)| put(index, key, value_bytes)).collect()
}

fn queries(keys: usize) -> Vec<Vec<u8>> {
    scattered(keys).map(|number| codec::encode(&KvQuery::Get { key: key(number) })).collect()
}

fn put(index: usize, number: usize, value_bytes: usize) -> BackendCommand {
    let command = KvCommand::Put { key: key(number), value: vec![b'v'; value_bytes] };
    let at = Moment { index: index as u64 + 1, time_ms: 0 };
    BackendCommand { at, session: None, caller: None, data: codec::encode(&command).into() }
}

fn key(number: usize) -> Vec<u8> {
    format!("key {number:08}").into_bytes()
}

/// Generates numbers below `keys`, scattered so that the CPU cannot prefetch them. They are the same in every run.
fn scattered(keys: usize) -> impl Iterator<Item = usize> {
    let mut state = 1u64;
    std::iter::repeat_with(move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % keys
    })
    .take(PREPARED)
}
