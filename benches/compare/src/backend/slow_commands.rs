//! Compares the default isolation with `shared`, where each command runs exactly once on each node. The commands take
//! 0.1 ms, and the reads among them almost nothing.

use std::path::Path;

use zraft::load::Plan;
use zraft_test_support::judge::judge;

use super::READS_PERCENT;
use super::cluster::{Accounts, SLOW_ROUNDS};
use crate::comparison::System as _;
use crate::period::{Kind, Period, median_of, ms};
use crate::processes::RunDir;
use crate::table::{short, with_commas};
use crate::zraft_nodes::{SHARED_ISOLATION, Zraft};
use crate::{Arguments, KEYS, NODES};

const CLIENTS: usize = 64;
/// A snapshot is due after 5 s of commands, so these periods span several.
const PERIOD_FACTOR: u32 = 4;
const ISOLATIONS: [(&str, &str); 2] = [("separate", ""), ("shared", SHARED_ISOLATION)];

/// The targets for one node.
const MAX_COST: f64 = 1.66;
const MAX_READ_LATENCY: f64 = 2.0;

#[derive(Clone, Copy)]
struct Figures {
    period: Period,
    write_p50_ms: f64,
    read_p50_ms: f64,
}

pub fn compare(arguments: &Arguments, binary: &Path) {
    println!("| nodes | isolation | per second | nodes' µs | p50 of writes in ms | of reads |");
    println!("|--:|---|--:|--:|--:|--:|");
    let [separate, shared] = measure(arguments, binary, 1);
    measure(arguments, binary, NODES);

    println!();
    let cost = separate.period.cost.nodes_us / shared.period.cost.nodes_us;
    judge(&format!("one node takes at most {MAX_COST} times the CPU time of `shared`"), cost, "", cost <= MAX_COST);
    let latency = separate.read_p50_ms / separate.write_p50_ms;
    let target = format!("its reads take at most {MAX_READ_LATENCY} times as long as its writes");
    judge(&target, latency, "", latency <= MAX_READ_LATENCY);
    println!();
}

/// Prints and returns the medians of each isolation.
fn measure(arguments: &Arguments, binary: &Path, count: usize) -> [Figures; 2] {
    let run_dirs = [RunDir::new(), RunDir::new()];
    let nodes = [0, 1].map(|at| Zraft::start(&run_dirs[at], binary, count, |_, _| ISOLATIONS[at].1.to_owned()));
    let clusters = nodes.each_ref().map(|zraft| Accounts::create(zraft, KEYS).with_rounds(SLOW_ROUNDS));
    let plan = Plan { reads_percent: READS_PERCENT, ..Kind::Writes.plan(CLIENTS, arguments.period() * PERIOD_FACTOR) };

    // The first round is the warm-up.
    let mut periods = [Vec::new(), Vec::new()];
    for round in 0..=arguments.runs() {
        for at in [round % 2, 1 - round % 2] {
            periods[at].push(measure_period(&clusters[at], &plan));
        }
    }

    [0, 1].map(|at| {
        let figures @ Figures { period, write_p50_ms, read_p50_ms } = medians(&periods[at][1..]);
        assert_eq!(period.failed, 0, "requests have failed");
        let cells = [period.cost.nodes_us, write_p50_ms, read_p50_ms].map(short).join(" | ");
        println!("| {count} | {} | {} | {cells} |", ISOLATIONS[at].0, with_commas(period.per_second));
        figures
    })
}

fn measure_period(cluster: &Accounts, plan: &Plan) -> Figures {
    let (period, measured) = Period::measure_in_detail(cluster.nodes(), &cluster.service(plan.keys, 1), plan);
    let [write_p50_ms, read_p50_ms] = [measured.writes, measured.reads].map(|all| ms(all.percentile(50.0)));
    Figures { period, write_p50_ms, read_p50_ms }
}

fn medians(all: &[Figures]) -> Figures {
    Figures {
        period: Period::median(&all.iter().map(|figures| figures.period).collect::<Vec<_>>()),
        write_p50_ms: median_of(all, |figures| figures.write_p50_ms),
        read_p50_ms: median_of(all, |figures| figures.read_p50_ms),
    }
}
