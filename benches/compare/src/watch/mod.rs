//! Compares the delivery of events to many consumers: a stream of the backend `ticker`, and etcd's watch of a prefix.
//!
//! Both get the same keys, values, writers and numbers of connections. `run` has the method, `consumer` the checks, and
//! `systems` the clients.

mod consumer;
mod run;
mod systems;

use std::path::Path;
use std::time::Duration;

use crate::comparison::QUICK_DURATION;
use crate::processes::RunDir;
use crate::table::{median, short, with_commas};
use crate::zraft_nodes::Zraft;
use crate::{Arguments, DURATION, ticker};
use run::{Load, Outcome, measure};

const NODES: usize = 3;
const CLUSTER: &str = "ticker";

/// The candidate numbers of the consumers' connections, which divide evenly among the nodes. Both systems use the one
/// that suits etcd best.
const CONNECTIONS: [usize; 3] = [3, 12, 48];
const TRIAL: Duration = Duration::from_secs(2);

/// The writes per second of the second load. At full speed, the latency is mostly that of the backlog.
const STEADY_RATE: u32 = 50;

/// The multiple of etcd's deliveries per second that zraft should reach at full speed.
const TARGET: f64 = 2.0;

const HEAD: &str = "| load | system | deliveries per second | writes per second | p50 in ms | p99 in ms | times etcd (target) |\n\
                    |---|---|--:|--:|--:|--:|--:|";

/// Runs the comparison, prints the results, and returns the table.
pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) -> String {
    let zraft = Zraft::start_nodes(run_dir, binary, NODES, |_, _| String::new());
    zraft.create(CLUSTER, ticker::FILE);
    let etcd = arguments.etcd(run_dir);
    let (consumers, writers) = (arguments.consumers.get(), arguments.writers.get());

    // The trials also warm up both systems.
    let trials = CONNECTIONS.map(|connections| {
        let trial = Load { consumers, connections, writers, rate: None, duration: TRIAL };
        let own = measure(&zraft, &trial).deliveries_per_second;
        let other = etcd.as_ref().map(|etcd| measure(etcd, &trial).deliveries_per_second);
        let shown = other.map(|other| format!(", etcd {}", with_commas(other))).unwrap_or_default();
        println!("trial with {connections} connections: zraft {}{shown} deliveries per second", with_commas(own));
        (other.unwrap_or(own), trial)
    });
    let (_, best) = trials.into_iter().max_by(|(one, _), (other, _)| one.total_cmp(other)).expect("there are trials");
    println!("\n{consumers} consumers on {} connections, {writers} writers on one\n\n{HEAD}", best.connections);

    let (runs, duration) = if arguments.quick { (1, QUICK_DURATION) } else { (arguments.runs.get(), DURATION) };
    let loads = [("full speed".to_owned(), None), (format!("{STEADY_RATE} writes per second"), Some(STEADY_RATE))];
    let mut table = format!("{HEAD}\n");
    for (name, rate) in loads.into_iter().filter(|(name, _)| name.contains(&arguments.only)) {
        let load = Load { rate, duration, ..best };
        let (mut own, mut other) = (Vec::new(), Vec::new());
        for _ in 0..runs {
            own.push(measure(&zraft, &load));
            other.extend(etcd.as_ref().map(|etcd| measure(etcd, &load)));
        }

        let ratio = if rate.is_none() && etcd.is_some() { ratio(&own, &other) } else { String::new() };
        let mut rows = format!("| {name} | zraft | {} | {ratio} |\n", figures(&own));
        if let Some(etcd) = &etcd {
            rows += &format!("| | etcd {} | {} | |\n", etcd.version, figures(&other));
        }
        print!("{rows}");
        table += &rows;
    }
    println!();
    table
}

/// Formats the medians of a system's runs as cells.
fn figures(runs: &[Outcome]) -> String {
    let of = |figure: fn(&Outcome) -> f64| median(runs.iter().map(figure).collect());
    let rates = [of(|run| run.deliveries_per_second), of(|run| run.writes_per_second)].map(with_commas);
    let latencies = [of(|run| run.p50_ms), of(|run| run.p99_ms)].map(short);
    [rates, latencies].concat().join(" | ")
}

/// Formats the median of the rounds' ratios, in bold if it misses the target.
fn ratio(own: &[Outcome], other: &[Outcome]) -> String {
    let ratios = own.iter().zip(other).map(|(own, other)| own.deliveries_per_second / other.deliveries_per_second);
    let ratio = median(ratios.collect());
    if ratio >= TARGET { format!("{ratio:.2} (≥ {TARGET})") } else { format!("**{ratio:.2}** (≥ {TARGET})") }
}
