//! Compares the snapshots of a large backend with those of an earlier binary.

use std::path::Path;
use std::time::{Duration, Instant};

use zraft_test_support::accounts::ACCOUNTS;
use zraft_test_support::judge::{judge, median};
use zraft_test_support::usage::Process;

use super::client::Call;
use super::cluster::Accounts;
use super::{ROUNDS, longest, own_binary};

/// The figures of one binary. Times are in seconds, and sizes in MiB.
#[derive(Debug)]
struct Costs {
    snapshot_cpu: f64,
    longest_write: f64,
    restart: f64,
    peak_memory: f64,
    disk: f64,
}

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, earlier: &str, state_mib: u64) -> bool {
    let before = costs(&dir.join("earlier"), earlier, state_mib);
    let now = costs(&dir.join("nodes"), &own_binary(), state_mib);
    println!("earlier: {before:.3?}\nnow:     {now:.3?}");

    let ratios = [
        ("CPU time of a snapshot", now.snapshot_cpu / before.snapshot_cpu, 0.5),
        ("longest write beside it", now.longest_write / before.longest_write, 1.0),
        ("time from a restart to an answer", now.restart / before.restart, 0.5),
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
    accounts.processes().for_each(Process::reset_peak_memory);

    let (mut cpu_times, mut writes) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let cpu_time = || accounts.processes().map(Process::time).sum::<Duration>();
        let before = cpu_time();
        writes.push(longest(&accounts.writes_during(|| accounts.take_snapshots())));
        cpu_times.push((cpu_time() - before).as_secs_f64());
    }
    let peak_bytes = accounts.processes().map(Process::peak_memory).max().unwrap();
    let disk_bytes = accounts.disk_bytes();

    let restarts = [(); ROUNDS].map(|()| {
        accounts.kill();
        let begun = Instant::now();
        accounts.start();
        accounts.connect().call(Call::Read);
        let seconds = begun.elapsed().as_secs_f64();
        accounts.until_at_rest();
        seconds
    });

    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    Costs {
        snapshot_cpu: median(cpu_times),
        longest_write: median(writes),
        restart: median(restarts.into()),
        peak_memory: mib(peak_bytes),
        disk: mib(disk_bytes),
    }
}
