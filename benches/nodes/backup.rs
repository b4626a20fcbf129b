//! Measures a backup of a large state under full load: its duration, and its effect on the latency of writes.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use zraft_test_support::judge::judge;

use crate::large::Large;
use crate::load::Latencies;

const WITHOUT: Duration = Duration::from_secs(5);
const LIMITED_RATE: &str = "32MiB";

const MAX_SLOWDOWN: f64 = 2.0;

/// Runs the benchmark, prints the results, and returns whether the target is met.
pub async fn measure(large: &Large, dir: &Path) -> bool {
    let quiet = large.small_puts().at_full_speed(tokio::time::sleep(WITHOUT)).await;
    println!("without a backup, writes {quiet}");
    let limited = back_up(large, dir, LIMITED_RATE).await;
    back_up(large, dir, "0").await;

    let slowdown = limited.percentile(99) / quiet.percentile(99);
    judge(
        "p99 of writes during a backup with a rate limit / without: at most 2",
        slowdown,
        "",
        slowdown <= MAX_SLOWDOWN,
    )
}

/// Returns the latencies of the writes meanwhile.
async fn back_up(large: &Large, dir: &Path, rate: &str) -> Latencies {
    let file = dir.join(format!("backup-{rate}"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
    command.args(["backup", "--max-rate", rate, &large.peers[1].to_string()]).arg(&file);
    command.env("ZRAFT_CERTS", large.nodes.certs());
    let backing_up = async {
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };

    let begun = Instant::now();
    let latencies = large.small_puts().at_full_speed(backing_up).await;
    let seconds = begun.elapsed().as_secs_f64();
    let megabytes = file.metadata().unwrap().len() / 1_000_000;
    println!("a backup of {megabytes} MB with --max-rate {rate}: {seconds:.2} s, writes {latencies}");
    latencies
}
