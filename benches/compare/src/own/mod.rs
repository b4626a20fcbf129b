//! Compares zraft with itself: the cost of a write under different conditions.

pub mod builds;
mod clusters;
mod cold;
mod connections;
mod events;
mod growth;
mod lone;
mod memory;
mod sessions;
mod stalled;
mod threads;
mod users;

use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use zraft::load::{Measurement, Plan};
use zraft::types::PeerId;

use crate::processes::RunDir;
use crate::table::median;
use crate::zraft_nodes::Zraft;
use crate::{DURATION, KEYS, VALUE_BYTES, WARM_UP};

/// The number of rounds in a comparison. Results are medians.
const TURNS: usize = 5;

/// How long to warm up a cluster before the measurement, since its first snapshots cost more than later ones.
const USE_BEFORE: Duration = Duration::from_secs(15);

/// The peers of each cluster under load.
type Clusters = Vec<Vec<PeerId>>;

/// A comparison.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Section {
    /// Writes through sessions, which run exactly once, compared with writes through light sessions.
    Sessions,
    /// The write latency of a single client, compared with its lower bound of one commit and two round trips.
    Lone,
    /// Writes to 64 clusters, compared with writes to one.
    Clusters,
    /// Writes to a cluster with a long log, with idle sessions, and with idle triggers, compared with an empty one.
    Growth,
    /// Memory under full load, for ten minutes.
    Memory,
    /// The CPU time of a request on each thread of the leader, with eight I/O threads. Takes `--beside`.
    Threads,
    /// 10,000 sessions with a connection each: their cost when idle, and a killed leader. Needs `ulimit -n 20000`.
    Connections,
    /// Queries over HTTP by 20,000 users, compared with 1,000.
    Users,
    /// Random updates of 4 million rows that are not in the page cache. Takes `--beside`.
    Cold,
    /// Commands that emit one event each, compared with the same commands without it.
    Events,
    /// The memory of a node while a consumer of events has stopped reading.
    Stalled,
}

impl Section {
    pub fn measure(self, binary: &Path, beside: Option<&Path>, out: Option<&Path>) {
        let run_dir = RunDir::new();
        let start = || Zraft::start(&run_dir, binary);
        match self {
            Self::Sessions => sessions::measure(&start()),
            Self::Lone => lone::measure(&start(), &run_dir),
            Self::Clusters => clusters::measure(&start()),
            Self::Growth => growth::measure(&start()),
            Self::Memory => memory::measure(&start(), out),
            Self::Threads => threads::measure(binary, beside),
            Self::Connections => connections::measure(binary),
            Self::Users => users::measure(binary),
            Self::Cold => cold::measure(binary, beside),
            Self::Events => events::measure(&start()),
            Self::Stalled => stalled::measure(binary),
        }
    }
}

/// Returns a closed-loop write load: each client sends its next write as soon as it gets an answer.
fn writes(clients: usize, duration: Duration) -> Plan {
    Plan {
        clients,
        threads: 1,
        duration,
        warm_up: WARM_UP,
        rate: None,
        reads_percent: 0,
        keys: KEYS,
        value_bytes: VALUE_BYTES,
        seed: 0,
    }
}

/// Runs a load on clusters through light sessions.
fn drive(zraft: &Zraft, clusters: Clusters, plan: &Plan) -> Measurement {
    zraft.drive(clusters, false, plan)
}

/// Warms up a cluster by writing to it for a while.
fn warm_up_cluster(zraft: &Zraft, name: &str) {
    drive(zraft, vec![zraft.peers(name)], &writes(256, USE_BEFORE));
}

/// The result of a comparison.
struct Compared {
    /// The median writes per second of each load.
    first: f64,
    second: f64,
    /// The median of the per-round ratios of second to first, since the machine's speed varies between rounds.
    ratio: f64,
}

/// Measures two loads alternately.
fn compare(
    clients: usize,
    mut first: impl FnMut(&Plan) -> Measurement,
    mut second: impl FnMut(&Plan) -> Measurement,
) -> Compared {
    let plan = writes(clients, DURATION);
    let turns: Vec<_> = (0..TURNS).map(|_| [first(&plan).throughput(), second(&plan).throughput()]).collect();
    let [first, second] = [0, 1].map(|which| median(turns.iter().map(|turn| turn[which]).collect()));
    Compared { first, second, ratio: median(turns.iter().map(|[first, second]| second / first).collect()) }
}

fn us(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}
