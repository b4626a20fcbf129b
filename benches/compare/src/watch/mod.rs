//! Compares the delivery of events: a stream of the backend `ticker`, and etcd's watch of a prefix.
//!
//! Both get the same keys, values, writers and connections. `run` has the method, `consumer` the checks, and `systems`
//! the clients.

mod consumer;
mod run;
mod systems;

use std::path::Path;

use crate::etcd::Etcd;
use crate::period::median_of;
use crate::processes::RunDir;
use crate::table::{against_target, short, with_commas};
use crate::zraft_nodes::Zraft;
use crate::{Arguments, NODES, ticker};
use run::{Load, Outcome, measure};

const CLUSTER: &str = "ticker";

/// The names of the peers, by their ranks.
const PEERS: [&str; NODES] = ["the leader", "follower 1", "follower 2"];

const CONSUMERS: usize = 1000;
/// The candidate numbers of their connections, which divide evenly among the nodes.
const CONNECTIONS: [usize; 3] = [3, 12, 48];

/// The writes per second at which latencies are compared. At full speed, they are mostly the time in the backlog.
const STEADY_RATE: u32 = 50;

/// The highest p50 at that rate, as a multiple of etcd's at the same kind of peer.
const MUST: f64 = 2.0;
const GOAL: f64 = 1.0;

const HEAD: &str = "| load | system | connections | deliveries per second | nodes' µs | clients' µs | p99 in ms \
                    | p50 in ms, leader first | times etcd |\n|---|---|--:|--:|--:|--:|--:|--:|---|";

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start_nodes(run_dir, binary, |_, _| String::new());
    zraft.create(CLUSTER, ticker::FILE);
    let systems = Systems { zraft, etcd: arguments.etcd(run_dir) };

    let period = arguments.period();
    let lone = Load { consumers: 1, connections: 1, first_rank: 0, rate: Some(STEADY_RATE), duration: period / 2 };
    let many = Load { consumers: CONSUMERS, connections: NODES, duration: period, ..lone };
    let mut loads = Vec::new();
    for (first_rank, peer) in PEERS.into_iter().enumerate() {
        loads.push((format!("{STEADY_RATE} a second, 1 consumer at {peer}"), Load { first_rank, ..lone }));
    }
    loads.push((format!("{STEADY_RATE} a second, {CONSUMERS} consumers"), many));
    loads.push((format!("full speed, {CONSUMERS} consumers"), Load { rate: None, ..many }));

    let warm_up = Load { rate: None, ..lone };
    systems.measure(&warm_up, 1);

    println!("{HEAD}");
    for (name, mut load) in loads.into_iter().filter(|(name, _)| arguments.selects(name)) {
        if let Some(etcd) = &systems.etcd
            && load.consumers > 1
            && !arguments.quick
        {
            load.connections = best_connections(etcd, load);
        }
        systems.measure(&load, arguments.runs()).print(&name, &load);
    }
    println!();
}

/// Both systems use the number of connections with which etcd has the lowest latency or, at full speed, the highest rate.
fn best_connections(etcd: &Etcd, load: Load) -> usize {
    let tried = CONNECTIONS.map(|connections| {
        let outcome = measure(etcd, &Load { connections, duration: load.duration / 2, ..load });
        let time = if load.rate.is_some() { outcome.p50_ms.iter().sum() } else { 1.0 / outcome.deliveries_per_second };
        (time, connections)
    });
    let (_, best) = tried.into_iter().min_by(|(one, _), (other, _)| one.total_cmp(other)).expect("there are trials");
    best
}

struct Systems {
    zraft: Zraft,
    etcd: Option<Etcd>,
}

impl Systems {
    fn measure(&self, load: &Load, count: usize) -> Runs {
        let mut runs = Runs::default();
        for _ in 0..count {
            runs.zraft.push(measure(&self.zraft, load));
            runs.etcd.extend(self.etcd.as_ref().map(|etcd| measure(etcd, load)));
        }
        runs
    }
}

#[derive(Default)]
struct Runs {
    zraft: Vec<Outcome>,
    etcd: Vec<Outcome>,
}

impl Runs {
    fn print(&self, name: &str, load: &Load) {
        let ratios = if self.etcd.is_empty() { String::new() } else { self.ratios(load) };
        println!("| {name} | zraft | {} | {} | {ratios} |", load.connections, cells(&self.zraft));
        if !self.etcd.is_empty() {
            println!("| | etcd | {} | {} | |", load.connections, cells(&self.etcd));
        }
    }

    fn ratios(&self, load: &Load) -> String {
        if load.rate.is_none() {
            return format!("deliveries {:.2}", deliveries(&self.zraft) / deliveries(&self.etcd));
        }
        let ratios = p50s(&self.zraft).zip(p50s(&self.etcd)).map(|(own, other)| own / other);
        let worst = ratios.fold(0.0, f64::max);
        format!("worst p50 {}", against_target(worst, worst <= MUST, &format!("must ≤ {MUST}, goal < {GOAL}")))
    }
}

/// Formats the medians of a system's runs.
fn cells(runs: &[Outcome]) -> String {
    let cells = [
        with_commas(deliveries(runs)),
        short(median_of(runs, |run| run.cost.nodes_us)),
        short(median_of(runs, |run| run.cost.clients_us)),
        short(median_of(runs, |run| run.p99_ms)),
        p50s(runs).map(short).collect::<Vec<_>>().join(", "),
    ];
    cells.join(" | ")
}

fn deliveries(runs: &[Outcome]) -> f64 {
    median_of(runs, |run| run.deliveries_per_second)
}

fn p50s(runs: &[Outcome]) -> impl Iterator<Item = f64> {
    (0..runs[0].p50_ms.len()).map(|peer| median_of(runs, |run| run.p50_ms[peer]))
}
