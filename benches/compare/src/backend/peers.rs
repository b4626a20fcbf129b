//! Compares transfers and balances with the same state machine in ra, and with transactions in etcd.

use std::path::Path;

use super::cluster::Accounts;
use super::transactions::Transactions;
use crate::comparison::{self, Scenario, System};
use crate::period::Kind;
use crate::processes::RunDir;
use crate::ra::{self, Ra};
use crate::table::Target;
use crate::zraft_nodes::Zraft;
use crate::{Arguments, KEYS, chart};

const WRITE_TARGETS: [Target; 1] = [Target { to: ra::NAME, must: None, goal: 5.0 }];
const SINGLE_READ_TARGETS: [Target; 1] = [Target { to: ra::NAME, must: None, goal: 1.2 }];

const CONTENDED_ACCOUNTS: u64 = 100;

pub fn compare(arguments: &Arguments, run_dir: &RunDir, binary: &Path) {
    let zraft = Zraft::start_nodes(run_dir, binary, |_, _| String::new());
    let accounts = Accounts::create(&zraft, KEYS);
    let ra = if arguments.leaves_out(ra::NAME) { None } else { Ra::start(run_dir) };
    let etcd = arguments.etcd(run_dir).map(Transactions::open_accounts);

    let mut systems: Vec<&dyn System> = vec![&accounts];
    systems.extend(ra.as_ref().map(|ra| ra as &dyn System));
    systems.extend(etcd.as_ref().map(|etcd| etcd as &dyn System));
    let rows = comparison::run(arguments, &systems, &scenarios());

    if let Some(path) = &arguments.chart {
        chart::draw(path, &rows).unwrap_or_else(|error| panic!("cannot draw {}: {error}", path.display()));
    }
}

/// Under contention, optimistic transactions do best with few clients, so that load has two numbers of them.
fn scenarios() -> [Scenario; 6] {
    [
        Scenario::shared(Kind::Writes, 1, &[]),
        Scenario::shared(Kind::Writes, 256, &WRITE_TARGETS),
        Scenario::shared(Kind::Writes, 16, &[]).with_keys(CONTENDED_ACCOUNTS),
        Scenario::shared(Kind::Writes, 256, &[]).with_keys(CONTENDED_ACCOUNTS),
        Scenario::shared(Kind::Reads, 1, &SINGLE_READ_TARGETS),
        Scenario::shared(Kind::Reads, 256, &[]),
    ]
}
