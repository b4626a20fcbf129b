//! Measures the CPU time that a request takes on each thread of the leader. One second divided by the highest figure of
//! a serial thread estimates the ceiling of a node that has enough cores.

use std::path::Path;
use std::time::Duration;

use zraft::load::{self, Phase, Plan, Service};
use zraft_test_support::launch::ChildProcess;

use crate::backend::cluster::Accounts;
use crate::comparison::System as _;
use crate::http::{self, SEATS, Seats};
use crate::period::{Kind, median_of, us};
use crate::processes::RunDir;
use crate::zraft_nodes::{KV, Zraft};
use crate::{Arguments, WARM_UP};

const CLIENTS: usize = 256;
const SHARED_CONNECTIONS: usize = 4;
/// Long enough for several snapshots.
const WRITE_PERIOD: Duration = Duration::from_secs(12);
const READ_PERIOD: Duration = Duration::from_secs(2);
const ACCOUNTS: u64 = 100_000;

/// The threads that are shown, by the start of their names. Only the I/O threads share their work.
const THREADS: [&str; 7] =
    ["zraft-node", "zraft-network", "zraft-http", "store-writer", "zraft-guest", "zraft-snapshot", "zraft-io"];

/// The figures of [`THREADS`], followed by that of the whole process.
type Costs = [f64; THREADS.len() + 1];

pub fn measure(arguments: &Arguments, binary: &Path) {
    let run_dir = RunDir::new();
    let zraft =
        Zraft::start_nodes(&run_dir, binary, |address, certs| http::settings(address, certs) + "io_threads = 8");
    zraft.create(KV, "kv");
    let seats = Seats::create(&zraft);
    let accounts = Accounts::create(&zraft, ACCOUNTS);
    zraft.measure(&Kind::Writes.plan(CLIENTS, arguments.shorten(WARM_UP)), SHARED_CONNECTIONS);

    let plan = |kind: Kind| {
        kind.plan(CLIENTS, arguments.shorten(if kind == Kind::Writes { WRITE_PERIOD } else { READ_PERIOD }))
    };

    println!("| µs per request | {} | all |\n|---|{}", THREADS.join(" | "), "--:|".repeat(THREADS.len() + 1));
    for kind in [Kind::Writes, Kind::Reads] {
        print_row(arguments, &format!("{} of a serde backend, {SHARED_CONNECTIONS} connections", kind.name()), || {
            let plan = Plan { keys: ACCOUNTS, ..plan(kind) };
            costs(zraft.leading_node(&accounts.name), &accounts.service(ACCOUNTS, SHARED_CONNECTIONS), &plan)
        });
    }
    for connections in [SHARED_CONNECTIONS, CLIENTS] {
        for kind in [Kind::Writes, Kind::Reads] {
            print_row(arguments, &format!("{} of kv, {connections} connections", kind.name()), || {
                costs(zraft.leading_node(KV), &zraft.kv(connections), &plan(kind))
            });
        }
    }
    print_row(arguments, &format!("calls over HTTP, {CLIENTS} connections"), || {
        costs(zraft.leading_node(SEATS), &seats.server(), &plan(Kind::Writes))
    });
}

fn print_row(arguments: &Arguments, name: &str, measure: impl Fn() -> Costs) {
    if !arguments.selects(name) {
        return;
    }
    let runs: Vec<_> = (0..arguments.runs()).map(|_| measure()).collect();
    let cells: Vec<_> = (0..=THREADS.len()).map(|at| format!("{:.1}", median_of(&runs, |costs| costs[at]))).collect();
    println!("| {name} | {} |", cells.join(" | "));
}

fn costs(node: &ChildProcess, target: &impl Service, plan: &Plan) -> Costs {
    let process = node.usage();
    let mut before = [Duration::ZERO; THREADS.len() + 1];
    let mut after = before;
    let note = |phase, _: &_| {
        let times = if phase == Phase::WarmUp { &mut before } else { &mut after };
        *times = std::array::from_fn(|at| THREADS.get(at).map_or_else(|| process.time(), |name| process.time_of(name)));
    };
    let requests = load::run(target, plan, note).expect("zraft can be driven").all().count();
    std::array::from_fn(|thread| us(after[thread].saturating_sub(before[thread])) / requests as f64)
}
