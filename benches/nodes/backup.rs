//! Measures a backup of a large state: its duration compared with copying its file, and its effect on write latency.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use zraft_test_support::judge::{judge, median};

use crate::harness::runtime;
use crate::large::Large;
use crate::load::{Latencies, Puts};

const ROUNDS: usize = 3;
const WITHOUT: Duration = Duration::from_secs(20);
const LIMITED_RATE: &str = "32MiB";

const MOST_OF_COPY: f64 = 1.5;
const MOST_OF_QUIET: f64 = 2.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, megabytes: usize) -> bool {
    runtime().block_on(async {
        let large = Large::load(&dir.join("nodes"), megabytes).await;
        large.until_quiet().await;
        let puts = large.small_puts();
        let quiet = puts.at_full_speed(tokio::time::sleep(WITHOUT)).await;
        println!("writes at full speed:  {quiet}");

        let (backup, copy) = (dir.join("backup"), dir.join("copy"));
        let (mut ratios, mut during) = (Vec::new(), Latencies::default());
        let back_up = async |rate: &'static str| {
            let (certs, peer, to) = (large.nodes.certs(), large.peers[1].to_string(), backup.clone());
            let made = timed(&puts, move || {
                let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_zraft"));
                command.args(["backup", "--max-rate", rate, &peer]).arg(&to).env("ZRAFT_CERTS", certs);
                let made = command.output().unwrap();
                assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
            });
            made.await
        };
        let (seconds, limited) = back_up(LIMITED_RATE).await;
        println!("a backup at {LIMITED_RATE}/s:   {seconds:.2} s,  writes {limited}");
        for _ in 0..ROUNDS {
            // Like the copy, the backup should not have to replace an existing file.
            fs::remove_file(&backup).unwrap();
            let (seconds, latencies) = back_up("0").await;
            let (from, to) = (backup.clone(), copy.clone());
            let copied = timed(&puts, move || {
                fs::copy(from, &to).unwrap();
                File::open(to).unwrap().sync_all().unwrap();
            });
            let (copy_seconds, beside_copy) = copied.await;
            let size = fs::metadata(&backup).unwrap().len() / 1_000_000;
            println!("a backup of {size} MB: {seconds:.2} s,  writes {latencies}");
            println!("a copy of the file:    {copy_seconds:.2} s,  writes {beside_copy}");
            ratios.push(seconds / copy_seconds);
            during.extend(latencies);
            fs::remove_file(&copy).unwrap();
        }
        let ratio = median(ratios);
        let is_fast = judge("time of a backup / of copying it: at most 1.5", ratio, "", ratio <= MOST_OF_COPY);
        let are_gentle = [("at full speed", during), ("with the rate limit", limited)].map(|(how, latencies)| {
            let slower = latencies.percentile(99) / quiet.percentile(99);
            judge(
                &format!("p99 of writes during a backup {how} / without: at most 2"),
                slower,
                "",
                slower <= MOST_OF_QUIET,
            )
        });
        is_fast && are_gentle == [true; 2]
    })
}

/// Runs `work` on a separate thread while writes continue. Returns its duration in seconds and the write latencies.
async fn timed(puts: &Puts, work: impl FnOnce() + Send + 'static) -> (f64, Latencies) {
    let mut seconds = 0.0;
    let working = async {
        let begun = Instant::now();
        tokio::task::spawn_blocking(work).await.unwrap();
        seconds = begun.elapsed().as_secs_f64();
    };
    let latencies = puts.at_full_speed(working).await;
    (seconds, latencies)
}
