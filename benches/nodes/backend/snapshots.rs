//! Compares the snapshots of a large backend with those of an earlier binary.

use std::fmt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use zraft_test_support::accounts::ACCOUNTS;
use zraft_test_support::judge::{judge, median};
use zraft_test_support::usage::Process;

use super::client::Call;
use super::cluster::{Accounts, NODES};
use super::{ROUNDS, longest, own_binary};

/// Each node can spoil two rounds with its trials.
const MAX_ROUNDS: usize = ROUNDS + 2 * NODES;
/// One restart can take twice as long as the next.
const RESTARTS: usize = 7;
const TRIAL_THREAD: &str = "zraft-trial";
/// A trial of a large state takes seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The figures of one binary. Times are in seconds, and sizes in MiB.
#[derive(Debug)]
struct Costs {
    snapshot_cpu: f64,
    longest_write: f64,
    restart: f64,
    peak_memory: f64,
    disk: f64,
}

/// The figures of one snapshot at each peer, in the same units.
struct Round {
    cpu: f64,
    longest_write: f64,
    peak_memory: f64,
    has_trial: bool,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cpu, longest_write, peak_memory, has_trial } = self;
        let kind = if *has_trial { "snapshots and a trial" } else { "snapshots" };
        write!(f, "{kind}: {cpu:.1} s of CPU time, a write of {longest_write:.3} s, {peak_memory:.0} MiB")
    }
}

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, earlier: &str, state_mib: u64) -> bool {
    let before = costs(&dir.join("earlier"), earlier, state_mib);
    let now = costs(&dir.join("nodes"), &own_binary(), state_mib);
    println!("earlier: {before:.3?}\nnow:     {now:.3?}");

    let ratios = [
        ("CPU time of a snapshot", now.snapshot_cpu / before.snapshot_cpu, 0.5),
        ("longest write beside it", now.longest_write / before.longest_write, 1.0),
        // Both binaries take equally long to start, to elect a leader, and to get fresh memory from the kernel.
        ("time from a restart to an answer", now.restart / before.restart, 0.75),
        ("peak memory", now.peak_memory / before.peak_memory, 1.0),
        ("disk space", now.disk / before.disk, 1.5),
    ];
    ratios.into_iter().fold(true, |holds, (what, ratio, most)| {
        judge(&format!("{what} / the earlier binary's: at most {most}"), ratio, "", ratio <= most) && holds
    })
}

fn costs(dir: &Path, binary: &str, state_mib: u64) -> Costs {
    let mut accounts = Accounts::fill(dir, binary, ACCOUNTS, state_mib);
    accounts.writes_during(|| accounts.take_snapshots());

    // A background trial is not part of a snapshot, and falls into a round by chance.
    let all_rounds = (0..MAX_ROUNDS).map(|_| round(&accounts)).inspect(|round| println!("{round}"));
    let rounds: Vec<_> = all_rounds.filter(|round| !round.has_trial).take(ROUNDS).collect();
    assert_eq!(rounds.len(), ROUNDS, "trials ran in too many rounds");
    let disk_bytes = accounts.disk_bytes();

    let restarts = [(); RESTARTS].map(|()| {
        accounts.kill();
        let begun = Instant::now();
        accounts.start();
        accounts.connect().call(Call::Read);
        let seconds = begun.elapsed().as_secs_f64();
        accounts.until_at_rest();
        seconds
    });

    println!("restarts: {restarts:.3?} s");

    Costs {
        snapshot_cpu: median(rounds.iter().map(|round| round.cpu).collect()),
        longest_write: median(rounds.iter().map(|round| round.longest_write).collect()),
        restart: median(restarts.into()),
        peak_memory: rounds.iter().map(|round| round.peak_memory).fold(0.0, f64::max),
        disk: mib(disk_bytes),
    }
}

fn round(accounts: &Accounts) -> Round {
    let processes: Vec<_> = accounts.processes().collect();
    let cpu_time = || processes.iter().copied().map(Process::time).sum::<Duration>();
    let is_in_trial = || processes.iter().any(|process| !process.time_of(TRIAL_THREAD).is_zero());
    processes.iter().copied().for_each(Process::reset_peak_memory);
    let before = cpu_time();

    let (writes, has_trial) = thread::scope(|scope| {
        let (running, ended) = mpsc::channel::<()>();
        let watcher = scope.spawn(move || {
            let mut has_trial = false;
            while ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                has_trial |= is_in_trial();
            }
            has_trial
        });
        let writes = accounts.writes_during(|| accounts.take_snapshots());
        drop(running);
        (writes, watcher.join().unwrap())
    });

    Round {
        cpu: (cpu_time() - before).as_secs_f64(),
        longest_write: longest(&writes),
        peak_memory: mib(processes.iter().copied().map(Process::peak_memory).max().unwrap()),
        has_trial,
    }
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
