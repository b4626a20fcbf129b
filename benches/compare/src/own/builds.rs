//! Compares the nodes of two builds of zraft, to judge a change. The client library is the same for both.

use std::path::Path;
use std::time::{Duration, Instant};

use zraft::load::Plan;
use zraft_test_support::judge::judge;

use super::pairs;
use crate::backend::cluster::Accounts;
use crate::backend::enums::EnumAccounts;
use crate::backend::sizes;
use crate::comparison::System as _;
use crate::period::{Kind, Period};
use crate::processes::{MAX_WAIT, RunDir};
use crate::services::{LEDGER, LEDGER_FILE, Ledger};
use crate::zraft_nodes::{KV, Zraft};
use crate::{Arguments, CLIENTS_A_CONNECTION, KEYS, WARM_UP, http};

/// The period of loads that cause snapshots, which come every few seconds.
const LONG: Duration = Duration::from_secs(4);
/// The period of reads, and of a single client, whose writes in all pairs are too few for a snapshot.
const SHORT: Duration = Duration::from_secs(1);

/// Nodes are at rest once they together use at most `REST_CPU_TIME` within `REST_TIME`.
const REST_TIME: Duration = Duration::from_millis(200);
const REST_CPU_TIME: Duration = Duration::from_millis(20);

const ACCOUNTS: u64 = 100_000;

const LARGE_STATE: &str = "large state";

/// How much the nodes' CPU time for a request may rise.
const MAX_COST: f64 = 1.05;

#[derive(Clone, Copy)]
enum Subject {
    /// The serde backend, with this many accounts.
    Accounts(u64),
    /// The same, as it was written for version 0.5.0.
    Enums(u64),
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
    let (transfers, balances) = (plan(Kind::Writes, 256, LONG), plan(Kind::Reads, 256, SHORT));
    let loads = [
        ("typed transfers", [Subject::Accounts(ACCOUNTS); 2], transfers.clone()),
        ("typed balances", [Subject::Accounts(KEYS); 2], balances.clone()),
        ("enum transfers", [Subject::Enums(ACCOUNTS); 2], transfers.clone()),
        ("enum balances", [Subject::Enums(KEYS); 2], balances),
        ("rewritten transfers", [Subject::Enums(ACCOUNTS), Subject::Accounts(ACCOUNTS)], transfers),
        ("writes, 256 shared", [Subject::Kv; 2], plan(Kind::Writes, 256, LONG)),
        ("reads, 256 shared", [Subject::Kv; 2], plan(Kind::Reads, 256, SHORT)),
        ("writes, 256 separate", [Subject::SeparateKv; 2], plan(Kind::Writes, 256, LONG)),
        ("reads, 256 separate", [Subject::SeparateKv; 2], plan(Kind::Reads, 256, SHORT)),
        ("writes, 1 client", [Subject::Kv; 2], plan(Kind::Writes, 1, SHORT)),
        ("reads, 1 client", [Subject::Kv; 2], plan(Kind::Reads, 1, SHORT)),
        ("calls of ledger", [Subject::Ledger; 2], plan(Kind::Writes, 256, LONG)),
        ("calls over HTTP", [Subject::Http; 2], plan(Kind::Writes, http::CLIENTS, LONG)),
    ];
    for (name, subjects, plan) in loads.into_iter().filter(|(name, ..)| arguments.selects(name)) {
        let prepared = [0, 1].map(|which| subjects[which].prepare(&builds[which]));
        let measure = |which: usize, plan: &Plan| with_deferred_work(&builds[which], plan, prepared[which](plan));
        let cost = pairs::compare(arguments, name, &plan, measure).nodes_time;
        let target = format!("the nodes' CPU time must be at most {MAX_COST} times the other's");
        judge(&target, cost, "", cost <= MAX_COST);
    }

    // This comes last, because the nodes keep its memory.
    if arguments.selects(LARGE_STATE) {
        sizes::compare_builds(arguments, LARGE_STATE, &builds);
    }
}

/// Waits until the nodes are at rest after a period, and charges it for that work. Snapshots have a low priority, so much
/// of their work would otherwise count for neither build, and slow down the other one.
fn with_deferred_work(zraft: &Zraft, plan: &Plan, mut period: Period) -> Period {
    let cpu_time = || zraft.nodes().iter().map(|node| node.usage().time()).sum::<Duration>();
    let (began, at_end) = (Instant::now(), cpu_time());
    let mut latest = at_end;
    while began.elapsed() < MAX_WAIT {
        std::thread::sleep(REST_TIME);
        let now = cpu_time();
        if now - latest <= REST_CPU_TIME {
            break;
        }
        latest = now;
    }

    let requests = period.per_second * plan.duration.as_secs_f64();
    period.cost.nodes_us += (latest - at_end).as_secs_f64() * 1e6 / requests;
    period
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
            Self::Enums(count) => {
                let accounts = EnumAccounts::create(zraft, count);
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
