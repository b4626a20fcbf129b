//! Compares two builds of zraft to evaluate a change. The speed of most machines varies over time, so both builds are
//! measured in each of many short rounds, and the results are medians of the ratios.

use std::time::Duration;

use zraft::load::Plan;

use super::{Clusters, clusters, us, warm_up_cluster, writes};
use crate::services::{self, LEDGER};
use crate::table::median;
use crate::zraft_nodes::{FIRST, Zraft};

const TURNS: usize = 24;
const DURATION: Duration = Duration::from_secs(1);
const WARM_UP: Duration = Duration::from_millis(200);

/// What the clients of a load do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Writes,
    SessionWrites,
    WritesToManyClusters,
    Reads,
    LedgerCalls,
}

const LOADS: [(&str, usize, Load); 9] = [
    ("writes, 1 client", 1, Load::Writes),
    ("writes, 64 clients", 64, Load::Writes),
    ("writes, 256 clients", 256, Load::Writes),
    ("writes, 256 sessions", 256, Load::SessionWrites),
    ("writes, 1,024 sessions", 1024, Load::SessionWrites),
    ("writes to 64 clusters", 256, Load::WritesToManyClusters),
    ("reads, 1 client", 1, Load::Reads),
    ("reads, 256 clients", 256, Load::Reads),
    ("calls of ledger, 256 clients", 256, Load::LedgerCalls),
];

/// Prints the ratios of the second build to the first, for the loads whose names contain `only`.
pub fn measure(builds: [&Zraft; 2], only: &str) {
    builds.into_iter().for_each(|zraft| warm_up_cluster(zraft, FIRST));
    for (name, clients, load) in LOADS.into_iter().filter(|(name, ..)| name.contains(only)) {
        let clusters = match load {
            Load::WritesToManyClusters => builds.map(clusters::create),
            Load::Writes | Load::SessionWrites | Load::Reads => builds.map(|zraft| vec![zraft.peers(FIRST)]),
            Load::LedgerCalls => builds.map(|zraft| {
                services::create(zraft, LEDGER);
                vec![zraft.peers(LEDGER)]
            }),
        };
        let [throughput, p99, cost] = compare(builds, clients, &clusters, load);
        println!("{name}: throughput times {throughput:.3}, p99 times {p99:.3}, CPU time per request times {cost:.3}");
    }
}

fn compare(builds: [&Zraft; 2], clients: usize, clusters: &[Clusters; 2], load: Load) -> [f64; 3] {
    let reads_percent = if load == Load::Reads { 100 } else { 0 };
    let has_sessions = load == Load::SessionWrites;
    let plan = Plan { warm_up: WARM_UP, reads_percent, ..writes(clients, DURATION) };
    let drive = |which: usize| {
        let (measured, cpu_time) = match load {
            Load::LedgerCalls => services::drive_and_time(builds[which], LEDGER, &plan),
            _ => builds[which].drive_and_time(clusters[which].clone(), has_sessions, &plan),
        };
        let latencies = measured.all();
        [measured.throughput(), us(latencies.percentile(99.0)), us(cpu_time) / latencies.count() as f64]
    };
    let turns: Vec<_> = (0..TURNS).map(|_| [0, 1].map(drive)).collect();
    [0, 1, 2].map(|of| median(turns.iter().map(|[first, second]| second[of] / first[of]).collect()))
}
