//! Measures the CPU time that a request takes on each thread of the leader. One second divided by the highest figure of
//! a serial thread estimates the ceiling of a node that has enough cores.

use std::path::Path;
use std::time::Duration;

use zraft::load::{self, Phase, Plan, Service};
use zraft_test_support::launch::ChildProcess;

use crate::comparison::System as _;
use crate::http::{self, SEATS, Seats};
use crate::period::{Kind, median_of, us};
use crate::processes::RunDir;
use crate::zraft_nodes::{KV, Zraft};
use crate::{Arguments, WARM_UP};

const CLIENTS: usize = 256;
const SHARED_CONNECTIONS: usize = 4;
const PERIOD: Duration = Duration::from_secs(2);

/// The threads that are shown, by the start of their names. Only the I/O threads share their work.
const THREADS: [&str; 6] = ["zraft-node", "zraft-network", "zraft-http", "store-writer", "zraft-guest", "zraft-io"];

type Costs = [f64; THREADS.len()];

pub fn measure(arguments: &Arguments, binary: &Path) {
    let run_dir = RunDir::new();
    let zraft =
        Zraft::start_nodes(&run_dir, binary, |address, certs| http::settings(address, certs) + "io_threads = 8");
    zraft.create(KV, "kv");
    let seats = Seats::create(&zraft);
    zraft.measure(&Kind::Writes.plan(CLIENTS, arguments.shorten(WARM_UP)), SHARED_CONNECTIONS);

    println!("| µs per request | {} |\n|---|{}", THREADS.join(" | "), "--:|".repeat(THREADS.len()));
    for connections in [SHARED_CONNECTIONS, CLIENTS] {
        for kind in [Kind::Writes, Kind::Reads] {
            print_row(arguments, &format!("{}, {connections} connections", kind.name()), || {
                costs(zraft.leading_node(KV), &zraft.kv(connections), &kind.plan(CLIENTS, PERIOD))
            });
        }
    }
    print_row(arguments, &format!("calls over HTTP, {CLIENTS} connections"), || {
        costs(zraft.leading_node(SEATS), &seats.server(), &Kind::Writes.plan(CLIENTS, PERIOD))
    });
}

fn print_row(arguments: &Arguments, name: &str, measure: impl Fn() -> Costs) {
    if !arguments.selects(name) {
        return;
    }
    let runs: Vec<_> = (0..arguments.runs()).map(|_| measure()).collect();
    let cells: Vec<_> = (0..THREADS.len()).map(|at| format!("{:.1}", median_of(&runs, |costs| costs[at]))).collect();
    println!("| {name} | {} |", cells.join(" | "));
}

fn costs(node: &ChildProcess, target: &impl Service, plan: &Plan) -> Costs {
    let mut before = [Duration::ZERO; THREADS.len()];
    let mut after = before;
    let note = |phase, _: &_| {
        let times = if phase == Phase::WarmUp { &mut before } else { &mut after };
        *times = THREADS.map(|name| node.usage().time_of(name));
    };
    let requests = load::run(target, plan, note).expect("zraft can be driven").all().count();
    std::array::from_fn(|thread| us(after[thread].saturating_sub(before[thread])) / requests as f64)
}
