//! Measures the CPU time that a request takes on each thread of the leader. One second divided by the highest figure of
//! a serial thread estimates the ceiling of a node that has enough cores.

use std::path::Path;
use std::time::Duration;

use zraft::load::{self, Phase, Plan, Service};
use zraft_test_support::launch::ChildProcess;

use super::{us, warm_up_cluster, writes};
use crate::DURATION;
use crate::http;
use crate::processes::RunDir;
use crate::services::{self, SEATS};
use crate::table::median;
use crate::zraft_nodes::{FIRST, Zraft};

const NODES: usize = 3;
const CLIENTS: usize = 256;
const SHARED_CONNECTIONS: usize = 4;
const TURNS: usize = 3;

/// The threads that are shown, by the start of their names. Only the I/O threads share their work.
const THREADS: [&str; 6] = ["zraft-node", "zraft-network", "zraft-http", "store-writer", "zraft-guest", "zraft-io"];

type Costs = [f64; THREADS.len()];

/// Prints a table for this build with eight I/O threads, and for another build with its defaults.
pub fn measure(binary: &Path, beside: Option<&Path>) {
    let builds = [("8 I/O threads", binary, "io_threads = 8"), ("the other build", beside.unwrap_or(binary), "")];
    let builds = &builds[..1 + usize::from(beside.is_some())];
    let run_dirs: Vec<_> = builds.iter().map(|_| RunDir::new()).collect();
    let start = |((_, binary, settings), run_dir): (&(_, &Path, &str), _)| start(run_dir, binary, settings);
    let started: Vec<_> = builds.iter().zip(&run_dirs).map(start).collect();

    println!("| µs per request | nodes | {} |\n|---|---|{}", THREADS.join(" | "), "--:|".repeat(THREADS.len()));
    let print = |name: &str, run: &dyn Fn(&Zraft) -> Costs| {
        let turns: Vec<Vec<Costs>> = (0..TURNS).map(|_| started.iter().map(run).collect()).collect();
        for (build, (label, ..)) in builds.iter().enumerate() {
            let of_thread = |thread: usize| median(turns.iter().map(|turn| turn[build][thread]).collect());
            let costs: Vec<_> = (0..THREADS.len()).map(|thread| format!("{:.1}", of_thread(thread))).collect();
            println!("| {name} | {label} | {} |", costs.join(" | "));
        }
    };
    for (kind, reads_percent) in [("writes", 0), ("reads", 100)] {
        let plan = Plan { reads_percent, ..writes(CLIENTS, DURATION) };
        for connections in [SHARED_CONNECTIONS, CLIENTS] {
            let run = |zraft: &Zraft| costs(zraft.leading_node(FIRST), &zraft.first_cluster(connections), &plan);
            print(&format!("{kind}, {connections} connections"), &run);
        }
        print(&format!("{kind} over HTTP, {CLIENTS} connections"), &|zraft| {
            let server = http::Cluster { zraft, name: SEATS, tokens: &[zraft.token("bench")] }.server();
            costs(zraft.leading_node(SEATS), &server, &plan)
        });
    }
}

fn start(run_dir: &RunDir, binary: &Path, settings: &str) -> Zraft {
    let zraft = Zraft::start_nodes(run_dir, binary, NODES, |address, certs| http::settings(address, certs) + settings);
    zraft.create(FIRST, "kv");
    services::create(&zraft, SEATS);
    warm_up_cluster(&zraft, FIRST);
    zraft
}

fn costs(node: &ChildProcess, target: &impl Service, plan: &Plan) -> Costs {
    let (mut before, mut after) = ([Duration::ZERO; THREADS.len()], [Duration::ZERO; THREADS.len()]);
    let note = |phase, _: &_| {
        let times = if phase == Phase::WarmUp { &mut before } else { &mut after };
        *times = THREADS.map(|name| node.usage().time_of(name));
    };
    let requests = load::run(target, plan, note).expect("zraft can be driven").all().count();
    std::array::from_fn(|thread| us(after[thread].saturating_sub(before[thread])) / requests as f64)
}
