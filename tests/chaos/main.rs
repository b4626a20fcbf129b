//! Runs real nodes, injects network, disk, clock and process faults, and checks every answer that clients receive.
//!
//! ```text
//!     cargo test --test chaos -- --seconds 600            # all kinds of faults, with a random seed
//! cargo test --test chaos -- --seed 7 --only kill9,wipe
//!     cargo test --test chaos -- --distance-ms 300        # no faults; measures timings on a high-latency network
//! ```
//!
//! The harness needs root on Linux, `/dev/net/tun`, `ip`, `mkfs.ext4`, `strace` and libfaketime, so a plain
//! `cargo test` skips it. README.md describes the faults and the report.

mod admin;
mod archive;
mod background;
mod clients;
mod disk;
mod distance;
mod faults;
mod nemesis;
mod net;
mod nodes;
mod poison;
mod program;
mod run;
mod scratch;
mod verdict;
mod work;
mod world;

mod harness {
    zraft_test_support::define_product!();
}

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};
use zraft_test_support::chaos::plan::Kind;

/// Runs nodes under faults and checks the answers that clients receive. Exits with 0 only if no guarantee was violated
/// and every kind of fault had an effect.
#[derive(Debug, Parser)]
pub struct Options {
    /// The seed for faults and clients. Random by default.
    #[arg(long)]
    seed: Option<u64>,
    /// How long to inject faults, in seconds. The run is extended if some kind of fault has had no effect yet.
    #[arg(long, default_value_t = 180)]
    seconds: u64,
    /// Does not extend the run, and passes without the kinds of faults that have had no effect in that time.
    #[arg(long)]
    sample: bool,
    /// The number of nodes, without the three reserve nodes to which the fault `move` takes the clusters.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: u8,
    /// The zraft binary.
    #[arg(long, default_value = env!("CARGO_BIN_EXE_zraft"))]
    binary: PathBuf,
    /// The directory for the report, which must not exist. Defaults to a new one in `target/chaos`.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Injects only these kinds of faults.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Kind>,
    /// Runs the cluster `seats` on these components instead of the Rust builds, and upgrades it between them. They are
    /// ports of `guests/bundled/seats`, such as the examples of the SDKs.
    #[arg(long, value_name = "FILE", value_delimiter = ',')]
    seats: Vec<PathBuf>,
    /// The average pause between two bursts of writes that overload the cluster `accounts`.
    #[arg(long, value_name = "MS", default_value_t = work::accounts::BURST_PAUSE_MS)]
    burst_pause_ms: u64,
    /// Enables this planted bug on all nodes. The binary must be built with the `planted` feature.
    #[arg(long)]
    planted: Option<String>,
    /// Injects no faults. Instead, delays each packet by this many milliseconds and measures elections, requests and
    /// connection setup.
    #[arg(long, value_name = "MS")]
    distance_ms: Option<u64>,
    /// Injects no faults. Instead, places three nodes in distant regions and measures requests and snapshot transfers.
    #[arg(long, conflicts_with = "distance_ms")]
    regions: bool,
    /// Only checks the `history.jsonl` of an earlier run.
    #[arg(long, value_name = "FILE")]
    check: Option<PathBuf>,
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Some(history) = &options.check {
        return exit_code(run::check_again(history));
    }
    let seed = options.seed.unwrap_or_else(rand::random);
    println!("seed {seed}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let tasks = tokio::task::LocalSet::new();
    let outcome = tasks.block_on(&runtime, async {
        tokio::select! {
            outcome = run(&options, seed) => outcome,
            error = interruption() => Err(error),
        }
    });
    // The tasks own the nodes and namespaces, so dropping them cleans those up.
    drop(tasks);
    exit_code(outcome)
}

async fn run(options: &Options, seed: u64) -> Result<bool, String> {
    match options.distance_ms {
        Some(distance_ms) => distance::measure(options, Duration::from_millis(distance_ms), seed).await.map(|()| true),
        None if options.regions => distance::measure_regions(options, seed).await.map(|()| true),
        None => run::run(options, seed).await,
    }
}

fn exit_code(outcome: Result<bool, String>) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("no verdict: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Waits for SIGINT or SIGTERM.
async fn interruption() -> String {
    let signals = signal(SignalKind::interrupt()).and_then(|first| Ok((first, signal(SignalKind::terminate())?)));
    match signals {
        Ok((mut interrupt, mut terminate)) => {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            "interrupted".to_owned()
        }
        Err(error) => format!("cannot wait for signals: {error}"),
    }
}
