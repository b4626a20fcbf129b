//! Compares the nodes of two builds of zraft, to judge a change. The client library is the same for both.

use std::path::Path;
use std::time::Duration;

use zraft::load::Plan;
use zraft_test_support::judge::judge;

use super::pairs::{self, Ratios};
use crate::comparison::System as _;
use crate::period::{Kind, Period};
use crate::processes::RunDir;
use crate::services::{LEDGER, LEDGER_FILE, Ledger};
use crate::zraft_nodes::{KV, Zraft};
use crate::{Arguments, CLIENTS_A_CONNECTION, WARM_UP, http};

/// The period of loads that cause snapshots, which come every few seconds.
const LONG: Duration = Duration::from_secs(4);
/// The period of reads, and of a single client, whose writes in all pairs are too few for a snapshot.
const SHORT: Duration = Duration::from_secs(1);

/// How much the nodes' CPU time for a request to `kv` may rise.
const MAX_COST: f64 = 1.05;
/// How much faster than those of version 0.3.0 the calls of a service must be.
const MIN_SPEEDUP: f64 = 1.1;

#[derive(Clone, Copy)]
enum Subject {
    Kv,
    Ledger,
    Http,
}

/// Prints the ratios of `binary` to `other`.
pub fn measure(arguments: &Arguments, binary: &Path, other: &Path) {
    let run_dirs = [RunDir::new(), RunDir::new()];
    let builds = [start(arguments, &run_dirs[0], other), start(arguments, &run_dirs[1], binary)];

    let plan = |kind: Kind, clients, period| kind.plan(clients, arguments.shorten(period));
    let loads = [
        ("writes, 256 shared", Subject::Kv, plan(Kind::Writes, 256, LONG)),
        ("reads, 256 shared", Subject::Kv, plan(Kind::Reads, 256, SHORT)),
        ("writes, 1 client", Subject::Kv, plan(Kind::Writes, 1, SHORT)),
        ("reads, 1 client", Subject::Kv, plan(Kind::Reads, 1, SHORT)),
        ("calls of ledger", Subject::Ledger, plan(Kind::Writes, 256, LONG)),
        ("calls over HTTP", Subject::Http, plan(Kind::Writes, http::CLIENTS, LONG)),
    ];
    for (name, subject, plan) in loads.into_iter().filter(|(name, ..)| arguments.selects(name)) {
        let prepared = builds.each_ref().map(|zraft| subject.prepare(zraft));
        subject.judge(&pairs::compare(arguments, name, &plan, |which, plan| prepared[which](plan)));
    }
}

fn start(arguments: &Arguments, run_dir: &RunDir, binary: &Path) -> Zraft {
    let zraft = Zraft::start_nodes(run_dir, binary, http::settings);
    zraft.create(KV, "kv");
    // Reads must find values, even if no writes are selected.
    zraft.measure(&Kind::Writes.plan(256, arguments.shorten(WARM_UP)), 1);
    zraft
}

impl Subject {
    /// Creates the cluster, and returns a function that runs a load on it.
    fn prepare(self, zraft: &Zraft) -> Box<dyn Fn(&Plan) -> Period + '_> {
        let connections = |plan: &Plan| plan.clients.div_ceil(CLIENTS_A_CONNECTION);
        match self {
            Self::Kv => Box::new(move |plan| zraft.measure(plan, connections(plan))),
            Self::Ledger => {
                let ledger = Ledger::create(zraft, LEDGER, LEDGER_FILE);
                Box::new(move |plan| ledger.measure(plan, connections(plan)))
            }
            Self::Http => {
                let seats = http::Seats::create(zraft);
                Box::new(move |plan| seats.measure(plan, plan.clients))
            }
        }
    }

    fn judge(self, &Ratios { per_second, nodes_time }: &Ratios) {
        match self {
            Self::Kv => {
                let target = format!("the nodes' CPU time must be at most {MAX_COST} times the other's");
                judge(&target, nodes_time, "", nodes_time <= MAX_COST);
            }
            Self::Ledger | Self::Http => {
                let target = format!("beside version 0.3.0, the rate must be at least {MIN_SPEEDUP} times the other's");
                judge(&target, per_second, "", per_second >= MIN_SPEEDUP);
            }
        }
    }
}
