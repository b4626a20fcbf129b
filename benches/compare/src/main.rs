//! Compares zraft with ra, etcd and ZooKeeper. It runs three nodes of each on this machine, with fsync enabled, under
//! the same loads. `benches/README.md` has the commands, what they need, and the method.

mod backend;
mod chart;
mod comparison;
mod etcd;
mod http;
mod own;
mod period;
mod processes;
mod ra;
mod services;
mod systems;
mod table;
mod ticker;
mod watch;
mod zookeeper;
mod zraft_nodes;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use etcd::Etcd;
use processes::RunDir;

/// The warm-up of new nodes, in which nearly all keys get a value.
const WARM_UP: Duration = Duration::from_secs(4);
/// The longest period or warm-up with `--quick`.
const QUICK: Duration = Duration::from_secs(2);

const NODES: usize = 3;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 128;
/// The number of clients per connection when zraft is compared with itself.
const CLIENTS_A_CONNECTION: usize = 64;

/// Compares zraft with ra, etcd and ZooKeeper.
#[derive(Parser)]
struct Arguments {
    /// What to compare.
    #[arg(value_enum, default_values = ["backend", "systems", "services", "http", "watch"])]
    subjects: Vec<Subject>,
    /// The parts of `backend` to run.
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["peers", "sizes", "slow-commands", "sandbox"])]
    parts: Vec<backend::Part>,
    /// The number of periods of each load on each system. Results are medians.
    #[arg(long, default_value = "3")]
    runs: NonZeroUsize,
    /// The length of those periods.
    #[arg(long, default_value = "4", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Measure once and briefly. This is unfair to ZooKeeper, whose JVM needs its whole warm-up.
    #[arg(long)]
    quick: bool,
    /// Run only the loads whose names contain one of these.
    #[arg(long, num_args = 1.., value_name = "NAME")]
    only: Vec<String>,
    /// Skip these systems and languages.
    #[arg(long, value_delimiter = ',', value_parser = ["ra", "etcd", "zookeeper", "typescript", "python"])]
    without: Vec<String>,
    /// Measure zraft alone instead.
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with = "subjects")]
    own: Vec<own::Section>,
    /// The zraft binary [default: build it with `--profile dist`]
    #[arg(long)]
    zraft: Option<PathBuf>,
    /// Compare with another zraft binary instead, to judge a change.
    #[arg(long, conflicts_with_all = ["subjects", "own"])]
    beside: Option<PathBuf>,
    /// With `backend`, also draw the throughput beside ra and etcd to this SVG file.
    #[arg(long)]
    chart: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Subject {
    /// A user's serde backend through `zraft::connect`: beside ra and etcd, with large states and with slow commands.
    Backend,
    /// Writes and linearizable reads of the `kv` backend, etcd and ZooKeeper.
    Systems,
    /// Calls of a service in Rust, TypeScript and Python, and puts to etcd.
    Services,
    /// Calls over HTTP, and etcd's JSON gateway.
    Http,
    /// Events, and etcd's watch.
    Watch,
}

fn main() {
    let arguments = Arguments::parse();
    let binary = arguments.zraft.clone().unwrap_or_else(zraft_nodes::build);
    if let Some(other) = &arguments.beside {
        return own::builds::measure(&arguments, &binary, other);
    }
    if !arguments.own.is_empty() {
        return arguments.own.iter().for_each(|section| section.measure(&arguments, &binary));
    }

    // Each subject starts its own nodes, and deletes their files before the next one begins.
    for subject in &arguments.subjects {
        match subject {
            Subject::Backend => backend::compare(&arguments, &binary),
            Subject::Systems => systems::compare(&arguments, &RunDir::new(), &binary),
            Subject::Services => services::compare(&arguments, &RunDir::new(), &binary),
            Subject::Http => http::compare(&arguments, &RunDir::new(), &binary),
            Subject::Watch => watch::compare(&arguments, &RunDir::new(), &binary),
        }
    }
}

impl Arguments {
    fn runs(&self) -> usize {
        if self.quick { 1 } else { self.runs.get() }
    }

    fn period(&self) -> Duration {
        self.shorten(Duration::from_secs(self.seconds))
    }

    fn shorten(&self, duration: Duration) -> Duration {
        if self.quick { duration.min(QUICK) } else { duration }
    }

    fn selects(&self, load: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| load.contains(part))
    }

    fn etcd(&self, run_dir: &RunDir) -> Option<Etcd> {
        if self.leaves_out("etcd") { None } else { Etcd::start(run_dir) }
    }

    fn leaves_out(&self, name: &str) -> bool {
        self.without.iter().any(|without| without == name)
    }
}
