//! Measures what holds up the writes to an ordinary backend with a large state, and how much memory its nodes need.

mod client;
mod cluster;
pub mod followers;
pub mod snapshots;

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use zraft_test_support::accounts::{ACCOUNTS, ACCOUNTS_0_4_0, next_build};
use zraft_test_support::judge::{judge, median};
use zraft_test_support::usage::Process;

use crate::load::own_binary;
use client::Call;
use cluster::Accounts;

pub const STATE_MIB: u64 = 300;

const MAX_WRITE_SECONDS: f64 = 0.5;
const ROUNDS: usize = 3;
const BASELINE_TIME: Duration = Duration::from_secs(2);
const PANICKING_TIME: Duration = Duration::from_secs(8);

/// Runs the benchmark, prints the results, and returns whether the targets are met. `earlier` is the binary of 0.4.0.
pub fn measure(dir: &Path, state_mib: u64, earlier: Option<&str>) -> bool {
    let earlier_pauses = earlier.map(|binary| {
        let accounts = Accounts::fill(&dir.join("earlier"), binary, ACCOUNTS_0_4_0, state_mib);
        accounts.writes_during(|| accounts.take_snapshots());
        panic_pauses(&accounts)
    });

    let build = std::env::var_os("ZRAFT_BENCH_ACCOUNTS").map_or(ACCOUNTS.to_vec(), |path| std::fs::read(path).unwrap());
    let mut accounts = Accounts::fill(&dir.join("nodes"), &own_binary(), &build, state_mib);
    let mut holds = measure_stalls(&accounts, dir);
    holds &= measure_memory(&accounts, "queries, a snapshot and a backup");

    let first_term = accounts.term();
    let pauses = panic_pauses(&accounts);
    if let Some(earlier) = earlier_pauses {
        println!(
            "pause of a single panic / the earlier binary's change of leader: {:.2}",
            pauses.single / earlier.single
        );
        let ratio = pauses.in_a_row / earlier.in_a_row;
        holds &= judge("pause of a rebuild / the earlier binary's: at most 0.25", ratio, "", ratio <= 0.25);
    }
    holds &= measure_rates(&accounts);
    let elections = accounts.term() - first_term;
    holds &= judge("elections during the panics: none", elections as f64, "", elections == 0);
    holds &= measure_memory(&accounts, "panics");

    accounts.restart();
    accounts.connect().call(Call::Read);
    holds &= measure_stall(&accounts, "a snapshot after a restart", || accounts.take_snapshots());
    holds &= measure_memory(&accounts, "a restart and a snapshot");

    holds &= measure_upgrade(&accounts, &next_build(&build));
    measure_memory(&accounts, "an upgrade") && holds
}

fn measure_stalls(accounts: &Accounts, dir: &Path) -> bool {
    let client = accounts.connect();
    let mut holds = measure_stall(accounts, "nothing else", || ());
    holds &= measure_stall(accounts, "the first query", || client.call(Call::Read));
    holds &= measure_stall(accounts, "a slow query", || client.call(Call::SlowRead));
    holds &= measure_stall(accounts, "a panicking query and the next one", || {
        client.call(Call::PanickingRead);
        client.call(Call::Read);
    });
    holds &= measure_stall(accounts, "a snapshot", || accounts.take_snapshots());
    measure_stall(accounts, "a backup", || accounts.run("backup", &[dir.join("backup").to_str().unwrap()])) && holds
}

fn measure_stall(accounts: &Accounts, what: &str, action: impl FnOnce()) -> bool {
    let seconds = longest(&accounts.writes_during(action));
    judge(&format!("longest write during {what}: at most 0.5 s"), seconds, " s", seconds <= MAX_WRITE_SECONDS)
}

/// For how many seconds panics in commands hold up another client's write.
#[derive(Clone, Copy)]
struct PanicPauses {
    single: f64,
    /// Version 0.4.0 hides the rebuild after one panic behind a new leader. That ends when each peer has had one.
    in_a_row: f64,
}

fn panic_pauses(accounts: &Accounts) -> PanicPauses {
    let pause = |count: usize| {
        let client = accounts.connect();
        longest(&accounts.writes_during(|| (0..count).for_each(|_| client.call(Call::PanickingWrite))))
    };
    let [single, in_a_row] = [1, cluster::NODES].map(|count| {
        let pauses = [count; ROUNDS].map(pause);
        println!("longest writes beside {count} panicking commands: {pauses:.3?} s");
        median(pauses.to_vec())
    });
    PanicPauses { single, in_a_row }
}

fn measure_rates(accounts: &Accounts) -> bool {
    const CALLS: [Call; 2] = [Call::Write, Call::Read];

    let (client, other) = (accounts.connect(), accounts.connect());
    let rates = |time: Duration| {
        let loads = CALLS.map(|call| client.repeat(call));
        sleep(time);
        let rates = loads.each_ref().map(|load| load.count() as f64 / time.as_secs_f64());
        (rates, loads)
    };
    client.call(Call::Read);
    let (alone, _) = rates(BASELINE_TIME);

    let mut holds = true;
    for panic in [Call::PanickingWrite, Call::PanickingRead] {
        let panics = other.repeat(panic);
        let (beside, loads) = rates(PANICKING_TIME);
        // The panics end first, since they might starve the other calls.
        println!("{} {panic}", panics.finish().len());
        drop(loads);

        for ((call, alone), beside) in CALLS.into_iter().zip(alone).zip(beside) {
            let target = format!("rate of {call} beside them / {alone:.0} a second: at least a third");
            holds &= judge(&target, beside / alone, "", 3.0 * beside >= alone);
        }
        accounts.writes_during(|| client.call(Call::Read));
    }
    holds
}

fn measure_upgrade(accounts: &Accounts, build: &[u8]) -> bool {
    let client = accounts.connect();
    let mut writes = accounts.writes_during(|| {
        accounts.deploy("upgrade", build, &[]);
        // An instance for queries can repeat the upgrade, once it has fallen behind or gets a query.
        sleep(BASELINE_TIME);
        client.call(Call::Read);
    });
    writes.sort_by(|a, b| b.total_cmp(a));
    println!("longest writes during an upgrade: {:.3?} s", &writes[..writes.len().min(3)]);

    // A repeated upgrade would pause writes for as long again. Shorter pauses depend on the disk: all nodes share it, and
    // their syncs can wait for the scratch files of trials.
    let ratio = writes[1] / writes[0];
    judge("the second longest / the longest: at most 0.5", ratio, "", ratio <= 0.5)
}

/// Judges the largest node, now and at its peak since the last call.
fn measure_memory(accounts: &Accounts, what: &str) -> bool {
    let ratio = |bytes: fn(Process) -> u64| {
        accounts.processes().map(bytes).max().unwrap() as f64 / accounts.state_bytes() as f64
    };
    let rest = ratio(Process::memory);
    let peak = ratio(Process::peak_memory);
    accounts.processes().for_each(Process::reset_peak_memory);

    let holds = judge(&format!("memory / state, at rest after {what}: at most 3.5"), rest, "", rest <= 3.5);
    judge("memory / state, at its peak: at most 5.2", peak, "", peak <= 5.2) && holds
}

fn longest(seconds: &[f64]) -> f64 {
    seconds.iter().copied().fold(0.0, f64::max)
}
