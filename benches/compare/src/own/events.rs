//! Measures what one event for each command costs, in a backend and in a service. Nobody follows the streams.
//!
//! The commands with and without events go to two clusters on the same nodes, so that only one of them has events in its
//! snapshots.

use std::path::Path;
use std::time::Duration;

use zraft::load::Plan;
use zraft_test_support::judge::judge;

use super::pairs;
use crate::comparison::System as _;
use crate::period::{Kind, Period};
use crate::processes::RunDir;
use crate::services::Ledger;
use crate::ticker::{self, Action, Ticker};
use crate::zraft_nodes::Zraft;
use crate::{Arguments, CLIENTS_A_CONNECTION};

const QUIET_LEDGER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/ledger-described.wasm");
const LEDGER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/components/ledger-events.wasm");

const CLIENTS: usize = 256;
const PERIOD: Duration = Duration::from_secs(1);

const MIN_RATIO: f64 = 0.85;

pub fn measure(arguments: &Arguments, binary: &Path) {
    let run_dir = RunDir::new();
    let zraft = &Zraft::start_nodes(&run_dir, binary, |_, _| String::new());

    let tickers = [("quiet-ticker", Action::Put), ("ticker", Action::PutAndEmit)].map(|(cluster, action)| {
        zraft.create(cluster, ticker::FILE);
        Ticker { zraft, cluster, action }
    });
    compare(arguments, "puts of a backend", |which, plan| Period::measure(zraft.nodes(), &tickers[which], plan));

    let ledgers =
        [Ledger::create(zraft, "quiet-ledger", QUIET_LEDGER_FILE), Ledger::create(zraft, "ledger", LEDGER_FILE)];
    let connections = CLIENTS.div_ceil(CLIENTS_A_CONNECTION);
    compare(arguments, "calls of ledger", |which, plan| ledgers[which].measure(plan, connections));
}

fn compare(arguments: &Arguments, name: &str, measure: impl Fn(usize, &Plan) -> Period) {
    let name = format!("{name}, from no events to one each");
    let ratio = pairs::compare(arguments, &name, &Kind::Writes.plan(CLIENTS, PERIOD), measure).per_second;
    judge(&format!("the rate with events is at least {MIN_RATIO} times that without"), ratio, "", ratio >= MIN_RATIO);
}
