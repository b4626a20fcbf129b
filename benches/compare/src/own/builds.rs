//! Compares two builds of zraft to evaluate a change. The speed of most machines varies over time, so both builds are
//! measured in each of many short rounds, and the results are medians of the ratios.

use std::time::Duration;

use zraft::load::Plan;

use super::{Clusters, clusters, us, warm_up_cluster, writes};
use crate::table::median;
use crate::zraft_nodes::{FIRST, Zraft};

const TURNS: usize = 24;
const DURATION: Duration = Duration::from_secs(1);
const WARM_UP: Duration = Duration::from_millis(200);

/// How the clients of a load write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writers {
    Light,
    Sessions,
    OfManyClusters,
}

const LOADS: [(&str, usize, Writers); 6] = [
    ("writes, 1 client", 1, Writers::Light),
    ("writes, 64 clients", 64, Writers::Light),
    ("writes, 256 clients", 256, Writers::Light),
    ("writes, 256 sessions", 256, Writers::Sessions),
    ("writes, 1,024 sessions", 1024, Writers::Sessions),
    ("writes to 64 clusters", 256, Writers::OfManyClusters),
];

/// Prints the ratios of the second build to the first, for the loads whose names contain `only`.
pub fn measure(builds: [&Zraft; 2], only: &str) {
    builds.into_iter().for_each(|zraft| warm_up_cluster(zraft, FIRST));
    for (name, clients, writers) in LOADS.into_iter().filter(|(name, ..)| name.contains(only)) {
        let clusters = match writers {
            Writers::OfManyClusters => builds.map(clusters::create),
            Writers::Light | Writers::Sessions => builds.map(|zraft| vec![zraft.peers(FIRST)]),
        };
        let [throughput, p99, cost] = compare(builds, clients, &clusters, writers == Writers::Sessions);
        println!(
            "{name}: throughput times {throughput:.3}, p99 times {p99:.3}, processor time for each times {cost:.3}"
        );
    }
}

fn compare(builds: [&Zraft; 2], clients: usize, clusters: &[Clusters; 2], has_sessions: bool) -> [f64; 3] {
    let plan = Plan { warm_up: WARM_UP, ..writes(clients, DURATION) };
    let drive = |which: usize| {
        let (measured, cpu_time) = builds[which].drive_and_time(clusters[which].clone(), has_sessions, &plan);
        [measured.throughput(), us(measured.writes.percentile(99.0)), us(cpu_time) / measured.writes.count() as f64]
    };
    let turns: Vec<_> = (0..TURNS).map(|_| [0, 1].map(drive)).collect();
    [0, 1, 2].map(|of| median(turns.iter().map(|[first, second]| second[of] / first[of]).collect()))
}
