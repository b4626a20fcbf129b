//! Benchmarks real nodes: three processes of the zraft binary on this machine, and a client.
//! `benches/README.md` lists the scenarios, and what they need.

mod backend;
mod backup;
mod failover;
mod fuel;
mod history;
mod idle;
mod large;
mod load;
mod new_client;
mod overload;
mod rows;
mod scrape;
mod service_state;
mod session_end;
mod start;

mod harness {
    pub use zraft_test_support::waiting::{MAX_WAIT, runtime, until};

    zraft_test_support::define_nodes!();
}

use std::path::PathBuf;
use std::process::ExitCode;

use tempfile::TempDir;

const USAGE: &str = "usage: cargo bench --bench nodes -- failover [ROUNDS [ROW]] | new-client | idle | large [MB] \
                     | overload [light,write,watch [MS]] | backend [MIB [EARLIER_BINARY]] | snapshots EARLIER_BINARY \
                     | followers | session-end | service [GB] | rows [COUNT] | history [ENTRIES] | fuel EARLIER_BINARY";

fn main() -> ExitCode {
    // Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if arguments.first() == Some(&"failover") {
        failover::enter_namespace();
    }
    let held = match arguments.as_slice() {
        ["failover"] => failover::measure(data_dir().path(), failover::ROUNDS, None),
        ["failover", rounds] => failover::measure(data_dir().path(), rounds.parse().expect(USAGE), None),
        ["failover", rounds, row] => failover::measure(data_dir().path(), rounds.parse().expect(USAGE), Some(row)),
        ["new-client"] => new_client::measure(data_dir().path()),
        ["overload"] => overload::measure(data_dir().path(), &overload::Call::ALL, &overload::COSTS_MS),
        ["overload", names] => overload::measure(data_dir().path(), &calls(names), &overload::COSTS_MS),
        ["overload", names, ms] => overload::measure(data_dir().path(), &calls(names), &[ms.parse().expect(USAGE)]),
        ["snapshots", earlier] => backend::snapshots::measure(data_dir().path(), earlier, backend::STATE_MIB),
        ["backend"] => backend::measure(data_dir().path(), backend::STATE_MIB, None),
        ["backend", mib] => backend::measure(data_dir().path(), mib.parse().expect(USAGE), None),
        ["backend", mib, earlier] => backend::measure(data_dir().path(), mib.parse().expect(USAGE), Some(earlier)),
        ["followers"] => backend::followers::measure(data_dir().path()),
        ["fuel", earlier] => fuel::measure(data_dir().path(), earlier),
        ["session-end"] => session_end::measure(data_dir().path()),
        ["idle"] => idle::measure(data_dir().path()),
        ["large"] => large::measure(data_dir().path(), large::FULL_MEGABYTES),
        ["large", megabytes] => large::measure(data_dir().path(), megabytes.parse().expect(USAGE)),
        ["service"] => service_state::measure(data_dir().path(), service_state::GIGABYTES),
        ["service", gigabytes] => service_state::measure(data_dir().path(), gigabytes.parse().expect(USAGE)),
        ["rows"] => rows::measure(data_dir().path(), rows::ROWS),
        ["rows", rows] => rows::measure(data_dir().path(), rows.parse().expect(USAGE)),
        ["history"] => history::measure(data_dir().path(), history::ENTRIES),
        ["history", entries] => history::measure(data_dir().path(), entries.parse().expect(USAGE)),
        // A plain `cargo bench` also runs this program, and should not spend minutes on it.
        [] => {
            println!("{USAGE}");
            true
        }
        _ => panic!("{USAGE}, not {arguments:?}"),
    };
    if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn calls(names: &str) -> Vec<overload::Call> {
    names.split(',').map(|name| overload::Call::named(name).expect(USAGE)).collect()
}

fn data_dir() -> TempDir {
    let above = std::env::var_os("ZRAFT_BENCH_DIR").unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into());
    std::fs::create_dir_all(&above).unwrap();
    TempDir::with_prefix_in("nodes-", PathBuf::from(above)).unwrap()
}
