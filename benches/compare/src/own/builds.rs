//! Compares the nodes of two builds of zraft, to judge a change. The client library is the same for both.

use std::path::Path;
use std::time::Duration;

use zraft::load::Plan;
use zraft_test_support::judge::judge;

use super::pairs;
use crate::backend::cluster::Accounts;
use crate::comparison::System as _;
use crate::period::{Kind, Period};
use crate::processes::RunDir;
use crate::services::{LEDGER, LEDGER_FILE, Ledger};
use crate::zraft_nodes::{KV, Zraft};
use crate::{Arguments, CLIENTS_A_CONNECTION, KEYS, WARM_UP, http};

/// The period of loads that cause snapshots, which come every few seconds.
const LONG: Duration = Duration::from_secs(4);
/// The period of reads, and of a single client, whose writes in all pairs are too few for a snapshot.
const SHORT: Duration = Duration::from_secs(1);

/// How much the nodes' CPU time for a request may rise.
const MAX_COST: f64 = 1.05;

#[derive(Clone, Copy)]
enum Subject {
    /// The serde backend, with this many accounts.
    Accounts(u64),
    Kv,
    /// `kv`, with a connection for each client.
    SeparateKv,
    Ledger,
    Http,
}

/// Prints the ratios of `binary` to `other`.
pub fn measure(arguments: &Arguments, binary: &Path, other: &Path) {
    let run_dirs = [RunDir::new(), RunDir::new()];
    let builds = [start(arguments, &run_dirs[0], other), start(arguments, &run_dirs[1], binary)];

    let plan = |kind: Kind, clients, period| kind.plan(clients, arguments.shorten(period));
    let loads = [
        ("transfers", Subject::Accounts(100_000), plan(Kind::Writes, 256, LONG)),
        ("balances", Subject::Accounts(KEYS), plan(Kind::Reads, 256, SHORT)),
        ("writes, 256 shared", Subject::Kv, plan(Kind::Writes, 256, LONG)),
        ("reads, 256 shared", Subject::Kv, plan(Kind::Reads, 256, SHORT)),
        ("writes, 256 separate", Subject::SeparateKv, plan(Kind::Writes, 256, LONG)),
        ("reads, 256 separate", Subject::SeparateKv, plan(Kind::Reads, 256, SHORT)),
        ("writes, 1 client", Subject::Kv, plan(Kind::Writes, 1, SHORT)),
        ("reads, 1 client", Subject::Kv, plan(Kind::Reads, 1, SHORT)),
        ("calls of ledger", Subject::Ledger, plan(Kind::Writes, 256, LONG)),
        ("calls over HTTP", Subject::Http, plan(Kind::Writes, http::CLIENTS, LONG)),
    ];
    for (name, subject, plan) in loads.into_iter().filter(|(name, ..)| arguments.selects(name)) {
        let prepared = builds.each_ref().map(|zraft| subject.prepare(zraft));
        let cost = pairs::compare(arguments, name, &plan, |which, plan| prepared[which](plan)).nodes_time;
        let target = format!("the nodes' CPU time must be at most {MAX_COST} times the other's");
        judge(&target, cost, "", cost <= MAX_COST);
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
            Self::Accounts(count) => {
                let accounts = Accounts::create(zraft, count);
                Box::new(move |plan| accounts.measure(plan, connections(plan)))
            }
            Self::Kv => Box::new(move |plan| zraft.measure(plan, connections(plan))),
            Self::SeparateKv => Box::new(move |plan| zraft.measure(plan, plan.clients)),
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
}
