//! Benchmarks real nodes: three processes of the zraft binary on this machine, and a client.
//!
//! ```text
//! cargo bench --bench nodes -- state         # snapshots of 1 MB, 100 MB and a full kv under load; ten minutes
//! cargo bench --bench nodes -- state 100     # of 100 MB
//! cargo bench --bench nodes -- transfer      # sending a snapshot of a full kv, versus plain TCP; five minutes
//! cargo bench --bench nodes -- transfer 100  # of 100 MB
//! cargo bench --bench nodes -- neighbours    # writes beside clusters with hostile components; three minutes
//! cargo bench --bench nodes -- queries       # requests beside long queries of the same cluster; two minutes
//! cargo bench --bench nodes -- overload      # writes at 2, 5 and 10 times the capacity; two minutes
//! cargo bench --bench nodes -- hostile       # writes beside hostile clients; five minutes
//! cargo bench --bench nodes -- hostile unread  # one kind: garbage, forged, reconnects, unfinished or unread
//! cargo bench --bench nodes -- native        # writes with kv as a component and natively; two minutes
//! cargo bench --bench nodes -- failover      # time without writes after losing the leader; seven minutes
//! cargo bench --bench nodes -- failover 3600 # with an hour of full load first, which must cause no election
//! cargo bench --bench nodes -- new-client    # the first write of a client that starts as the leader dies; a minute
//! cargo bench --bench nodes -- idle          # 1, 100 and 1,000 unused clusters; ten minutes
//! cargo bench --bench nodes -- start         # a node's start with a full kv and a long log; four minutes
//! cargo bench --bench nodes -- start 100     # with 100 MB
//! cargo bench --bench nodes -- backup        # a backup of a full kv under load, versus a file copy; three minutes
//! cargo bench --bench nodes -- backup 100    # of 100 MB
//! cargo bench --bench nodes -- full          # requests to a full kv, and its restart; two minutes
//! cargo bench --bench nodes -- scrape        # /metrics of a node with 1,000 clusters; three minutes
//! cargo bench --bench nodes -- streams       # 10,000 event streams; three minutes; needs `ulimit -Hn` of 16,000
//! cargo bench --bench nodes -- streams tls   # one scenario: plain, tls or broadcast
//! cargo bench --bench nodes -- service       # a service with 20 GB of state: memory and restarts; five minutes
//! cargo bench --bench nodes -- service 2     # with 2 GB
//! cargo bench --bench nodes -- rows          # 1,000,000 rows: a new index under load, export, import; three minutes
//! cargo bench --bench nodes -- rows 50000    # with 50,000 rows
//! cargo bench --bench nodes -- described     # calls of a service with a description, versus without; two minutes
//! cargo bench --bench nodes -- archive       # writes of kv and ledger with an archive, versus without; seven minutes
//! cargo bench --bench nodes -- history       # bisect and replay --with over 1,000,000 entries; five minutes
//! ```
//!
//! Data goes to a new directory under `target/` or `ZRAFT_BENCH_DIR`, which must be on a real disk. A full kv (740 MB)
//! takes up to 12 GB of memory and 15 GB of disk. The nodes and the client share this machine's CPUs, and the nodes
//! write their snapshots at the same time. Other load on the machine distorts the results.
//!
//! The exit code is 1 if a target is missed.

mod archive;
mod backup;
mod described;
mod failover;
mod full;
mod history;
mod hostile;
mod idle;
mod in_place;
mod large;
mod load;
mod long_queries;
#[path = "../common/native.rs"]
mod native;
mod neighbours;
mod new_client;
mod overload;
mod rows;
mod scrape;
mod service_state;
mod start;
mod state;
mod streams;
mod transfer;

mod harness {
    pub use zraft_test_support::components::bulky;
    pub use zraft_test_support::waiting::{MAX_WAIT, runtime, until};

    zraft_test_support::define_nodes!();
}

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use tempfile::TempDir;

/// The same allocator as in the zraft binary, since `in_place` runs nodes inside this program.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: cargo bench --bench nodes -- state [MB] | transfer [MB] | neighbours | queries | overload | hostile [KIND] | failover [SECONDS] | new-client | native | idle | start [MB] | backup [MB] | full | scrape | streams [SCENARIO] | service [GB] | rows [COUNT] | described | archive | history";

fn main() -> ExitCode {
    // Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| argument != "--bench").collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let held = match arguments.as_slice() {
        ["state"] => state::measure(data_dir().path(), &state::MEGABYTES),
        ["state", megabytes] => state::measure(data_dir().path(), &[megabytes.parse().expect(USAGE)]),
        ["transfer"] => transfer::measure(data_dir().path(), large::FULL_MEGABYTES),
        ["transfer", megabytes] => transfer::measure(data_dir().path(), megabytes.parse().expect(USAGE)),
        ["neighbours"] => neighbours::measure(data_dir().path()),
        ["queries"] => long_queries::measure(data_dir().path()),
        ["overload"] => overload::measure(data_dir().path()),
        ["hostile"] => hostile::measure(data_dir().path(), ""),
        ["hostile", kind] => hostile::measure(data_dir().path(), kind),
        ["idle"] => idle::measure(data_dir().path()),
        ["failover"] => failover::measure(data_dir().path(), failover::LOAD_SECONDS),
        ["failover", seconds] => failover::measure(data_dir().path(), seconds.parse().expect(USAGE)),
        ["new-client"] => new_client::measure(data_dir().path()),
        ["start"] => start::measure(data_dir().path(), large::FULL_MEGABYTES),
        ["start", megabytes] => start::measure(data_dir().path(), megabytes.parse().expect(USAGE)),
        ["backup"] => backup::measure(data_dir().path(), large::FULL_MEGABYTES),
        ["backup", megabytes] => backup::measure(data_dir().path(), megabytes.parse().expect(USAGE)),
        ["full"] => full::measure(data_dir().path()),
        ["scrape"] => scrape::measure(data_dir().path()),
        ["streams"] => streams::measure(data_dir().path(), ""),
        ["streams", scenario] => streams::measure(data_dir().path(), scenario),
        ["service"] => service_state::measure(data_dir().path(), service_state::GIGABYTES),
        ["service", gigabytes] => service_state::measure(data_dir().path(), gigabytes.parse().expect(USAGE)),
        ["rows"] => rows::measure(data_dir().path(), rows::ROWS),
        ["rows", count] => rows::measure(data_dir().path(), count.parse().expect(USAGE)),
        ["described"] => described::measure(data_dir().path()),
        ["archive"] => archive::measure(data_dir().path()),
        ["history"] => history::measure(data_dir().path()),
        ["native"] => in_place::measure(data_dir().path()),
        [in_place::NODE, kind, .., config] => in_place::serve(kind, Path::new(config)),
        // A plain `cargo bench` also runs this program, and should not spend half an hour on it.
        [] => {
            println!("{USAGE}");
            true
        }
        _ => panic!("{USAGE}, not {arguments:?}"),
    };
    if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn data_dir() -> TempDir {
    let above = std::env::var_os("ZRAFT_BENCH_DIR").unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into());
    std::fs::create_dir_all(&above).unwrap();
    TempDir::with_prefix_in("nodes-", PathBuf::from(above)).unwrap()
}
