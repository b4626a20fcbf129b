//! Compares zraft with etcd and ZooKeeper. It runs three nodes of each on this machine, with fsync enabled, under the
//! same load generator.
//!
//! ```text
//! cargo run --release --manifest-path benches/compare/Cargo.toml              # the next five; 50 minutes
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- systems   # writes and reads; 20 minutes
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- services  # functions, kv and etcd; ten minutes
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- languages # TypeScript and Python; ten minutes
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- http      # HTTP and etcd's gateway; 3 minutes
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- watch     # events and etcd's watch; 3 minutes
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- --quick   # one short run of each
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- --own sessions,lone,clusters,growth,memory
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- --own threads,connections,users,cold
//! cargo run --release --manifest-path benches/compare/Cargo.toml -- --own events,stalled
//! ```
//!
//! Each system is driven in the way that suits it best: at its leader, after a warm-up, and where clients share
//! connections, through the number that a trial found fastest. etcd must be in `PATH`, and ZooKeeper must be where Debian's `zookeeper`
//! package installs it. Missing systems are skipped. Building the etcd client requires `protoc` and its include files.
//!
//! Data goes to a new directory under `target/`, which must be on a real disk. Other load on the machine distorts the
//! results. `--own` compares zraft with itself (see [`own::Section`]), and `--beside` compares two builds of zraft.

mod chart;
mod comparison;
mod etcd;
mod http;
mod languages;
mod own;
mod processes;
mod services;
mod table;
mod ticker;
mod watch;
mod zookeeper;
mod zraft_nodes;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use comparison::{Comparison, Kind, Scenario, System, Target};
use etcd::Etcd;
use processes::RunDir;
use zookeeper::ZooKeeper;
use zraft_nodes::Zraft;

const DURATION: Duration = Duration::from_secs(5);
const WARM_UP: Duration = Duration::from_secs(1);

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 128;
/// The number of clients per connection when zraft is compared with itself.
const CLIENTS_A_CONNECTION: usize = 64;

/// The candidate numbers of connections. Each system uses the one that suits it best.
const CONNECTIONS: [usize; 3] = [1, 8, 16];

/// The targets with a connection for each client.
const SEPARATE_TARGETS: [Target; 2] =
    [Target::new(etcd::NAME, 4.0).at_lower_p99(), Target::new(zookeeper::NAME, 1.7).at_lower_p99()];

/// Compares zraft with etcd and ZooKeeper.
#[derive(Parser)]
struct Arguments {
    /// What to compare.
    #[arg(value_enum, default_values = ["systems", "services", "languages", "http", "watch"])]
    subjects: Vec<Subject>,
    /// The number of runs of each scenario. Results are medians.
    #[arg(long, default_value = "5")]
    runs: NonZeroUsize,
    /// Run each scenario only once, and for a shorter time.
    #[arg(long)]
    quick: bool,
    /// Run only scenarios whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
    /// With `watch`, the number of consumers.
    #[arg(long, default_value = "1000")]
    consumers: NonZeroUsize,
    /// With `watch`, the number of writers.
    #[arg(long, default_value = "64")]
    writers: NonZeroUsize,
    /// Skip these systems: etcd, zookeeper.
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Compare zraft with itself instead.
    #[arg(long, value_enum, value_delimiter = ',')]
    own: Vec<own::Section>,
    /// The zraft binary [default: build it with `--profile dist`]
    #[arg(long)]
    zraft: Option<PathBuf>,
    /// Compare with another zraft binary instead, to evaluate a change.
    #[arg(long)]
    beside: Option<PathBuf>,
    /// Also write the tables to this file as Markdown. With `--own memory`, write a chart instead.
    #[arg(long)]
    out: Option<PathBuf>,
    /// With `systems`, also draw the throughput to this SVG file.
    #[arg(long)]
    chart: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Subject {
    /// Writes and linearizable reads of zraft, etcd and ZooKeeper.
    Systems,
    /// Service calls compared with the kv backend and etcd, and queries on one CPU and on all CPUs.
    Services,
    /// One service in TypeScript and in Python, compared with Rust and with etcd.
    Languages,
    /// Calls over HTTP, and etcd's JSON gateway.
    Http,
    /// Events for many consumers, and etcd's watch.
    Watch,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let binary = arguments.zraft.clone().unwrap_or_else(zraft_nodes::build);
    if !arguments.own.is_empty() {
        let (beside, out) = (arguments.beside.as_deref(), arguments.out.as_deref());
        arguments.own.iter().for_each(|section| section.measure(&binary, beside, out));
        return ExitCode::SUCCESS;
    }
    if let Some(other) = &arguments.beside {
        let (run_dir, other_run_dir) = (RunDir::new(), RunDir::new());
        let builds =
            [(&other_run_dir, other), (&run_dir, &binary)].map(|(run_dir, binary)| Zraft::start(run_dir, binary));
        own::builds::measure(builds.each_ref(), &arguments.only);
        return ExitCode::SUCCESS;
    }
    // Each subject starts its own nodes, and deletes their files before the next one begins.
    let compare = |subject: &Subject| match subject {
        Subject::Systems => arguments.compare_systems(&RunDir::new(), &binary),
        Subject::Services => services::compare(&arguments, &RunDir::new(), &binary),
        Subject::Languages => languages::compare(&arguments, &RunDir::new(), &binary),
        Subject::Http => http::compare(&arguments, &RunDir::new(), &binary),
        Subject::Watch => watch::compare(&arguments, &RunDir::new(), &binary),
    };
    let tables = arguments.subjects.iter().map(compare).collect::<Vec<_>>().join("\n");
    if let Some(out) = &arguments.out
        && let Err(error) = std::fs::write(out, tables)
    {
        eprintln!("cannot write {}: {error}", out.display());
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

impl Arguments {
    fn compare_systems(&self, run_dir: &RunDir, binary: &Path) -> String {
        let zraft = Zraft::start(run_dir, binary);
        let etcd = self.etcd(run_dir);
        let zookeeper = if self.leaves_out("zookeeper") { None } else { ZooKeeper::start(run_dir) };
        let mut systems: Vec<&dyn System> = vec![&zraft];
        systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
        systems.extend(zookeeper.as_ref().map(|zookeeper| zookeeper as &dyn System));
        let comparison = self.comparison(systems, &CONNECTIONS);
        let table = comparison.run(&scenarios());
        if let Some(path) = &self.chart
            && let Err(error) = chart::draw(path, &table)
        {
            eprintln!("cannot draw {}: {error}", path.display());
        }
        table.markdown()
    }

    fn comparison<'a>(&'a self, systems: Vec<&'a dyn System>, connections: &'a [usize]) -> Comparison<'a> {
        Comparison { systems, connections, runs: self.runs.get(), is_quick: self.quick, only: &self.only }
    }

    fn etcd(&self, run_dir: &RunDir) -> Option<Etcd> {
        if self.leaves_out("etcd") { None } else { Etcd::start(run_dir) }
    }

    fn leaves_out(&self, name: &str) -> bool {
        self.without.iter().any(|without| without == name)
    }
}

/// Returns write and read scenarios: with shared connections, and then with one for each client.
fn scenarios() -> Vec<Scenario> {
    let kinds = [Kind::Writes, Kind::Reads];
    let separate = |kind| [256, 2000].map(|clients| Scenario::separate(kind, clients, SEPARATE_TARGETS.to_vec()));
    let shared = |kind| [1, 16, 64, 256, 1024].map(|clients| Scenario::shared(kind, clients, targets(kind, clients)));
    kinds.into_iter().flat_map(shared).chain(kinds.into_iter().flat_map(separate)).collect()
}

fn targets(kind: Kind, clients: usize) -> Vec<Target> {
    let [etcd, zookeeper] = match (kind, clients) {
        (Kind::Writes, 1) => [Some(1.7), None],
        (Kind::Writes, 64..) => [Some(6.0), Some(4.0)],
        (Kind::Reads, 64..) => [Some(6.0), Some(5.0)],
        _ => [None, None],
    };
    let target = |to, least: Option<f64>| least.map(|least| Target::new(to, least));
    target(etcd::NAME, etcd).into_iter().chain(target(zookeeper::NAME, zookeeper)).collect()
}
