//! Measures the store on a real disk through its public API, so the figures include its queue and its threads.
//!
//! ```text
//! cargo bench --bench store            # commits, compared with one row for each entry and with the raw disk; a minute
//! cargo bench --bench store -- open    # time and memory to open a log of 1 GB after kill -9
//! cargo bench --bench store -- verify  # what checksums add to a read of a service's state
//! ```
//!
//! The data goes into a new directory under `target/`, or under `ZRAFT_BENCH_DIR`. It must be on a real disk, because a
//! sync costs nothing on tmpfs. It takes up to 5 GB and is removed at the end. Other load on the machine disturbs the
//! figures but hardly affects the targets, which are medians of ratios between consecutive measurements.
//!
//! The exit code is 1 when a target is missed.

mod commits;
mod reopen;
mod subjects;
mod verification;

use std::path::PathBuf;
use std::process::ExitCode;

use tempfile::TempDir;

fn main() -> ExitCode {
    // Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let held = match arguments.as_slice() {
        [] => commits::measure(data_dir().path()),
        ["open"] => reopen::measure(data_dir().path()),
        ["verify"] => verification::measure(data_dir().path()),
        [child @ ("write" | "reopen"), dir, shape] => reopen::child(child, dir.as_ref(), shape.parse().unwrap()),
        _ => panic!("usage: cargo bench --bench store [-- open | verify], not {arguments:?}"),
    };
    if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn data_dir() -> TempDir {
    let above = std::env::var_os("ZRAFT_BENCH_DIR").unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into());
    std::fs::create_dir_all(&above).unwrap();
    TempDir::with_prefix_in("store-", PathBuf::from(above)).unwrap()
}
