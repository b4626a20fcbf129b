//! Measures random updates of a service whose state is not in the page cache, as if it were much larger than the memory.
//! There is one node, and its database is evicted five times a second.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use serde_json::json;
use zraft::client::Service;
use zraft::load::{self, LoadClient, Plan};
use zraft_test_support::judge::judge;
use zraft_test_support::waiting::runtime;

use super::{TURNS, writes};
use crate::DURATION;
use crate::processes::RunDir;
use crate::services::{LEDGER, LEDGER_FILE, services};
use crate::table::median;
use crate::zraft_nodes::Zraft;

const ROWS: u64 = 4_000_000;
const ROW_BYTES: u32 = 200;
const ROWS_PER_CALL: usize = 20_000;

const CLIENTS: usize = 512;
const CONNECTIONS: usize = 4;
const EVICTION_INTERVAL: Duration = Duration::from_millis(200);

/// A node is idle once it uses less than a tenth of a CPU over this time.
const IDLE_CHECK: Duration = Duration::from_millis(500);

const MIN_RATIO: f64 = 2.0;

/// Prints the rate of this build, and its ratio to that of another build.
pub fn measure(binary: &Path, beside: Option<&Path>) {
    let ledgers: Vec<_> = [binary].into_iter().chain(beside).map(Ledger::fill).collect();
    let turn = |seed| {
        let plan = Plan { keys: ROWS, seed, ..writes(CLIENTS, DURATION) };
        let rates: Vec<_> = ledgers.iter().map(|ledger| ledger.updates_per_second(&plan)).collect();
        println!("cold updates per second: {rates:.0?}");
        rates
    };
    let turns: Vec<_> = (0..TURNS).map(|number| turn((number * CLIENTS) as u64)).collect();

    println!("median: {:.0}", median(turns.iter().map(|turn| turn[0]).collect()));
    if beside.is_some() {
        let ratio = median(turns.iter().map(|turn| turn[0] / turn[1]).collect());
        judge(
            &format!("this build / the other: at least {MIN_RATIO} for version 0.2.0"),
            ratio,
            "",
            ratio >= MIN_RATIO,
        );
    }
}

struct Ledger {
    zraft: Zraft,
    run_dir: RunDir,
}

impl Ledger {
    fn fill(binary: &Path) -> Self {
        let run_dir = RunDir::new();
        let zraft = Zraft::start_nodes(&run_dir, binary, 1, |_, _| String::new());
        zraft.create_with(LEDGER, LEDGER_FILE, &["--quota", "10GiB"]);
        runtime().block_on(async {
            let service = services(&zraft, LEDGER, 1, 1).await.expect("the service answers").remove(0);
            for first in (0..ROWS).step_by(ROWS_PER_CALL) {
                service.call("archive", &json!([first, ROWS_PER_CALL, ROW_BYTES]), None).await.expect("there is room");
            }
        });
        let ledger = Self { zraft, run_dir };
        ledger.wait_until_idle();
        ledger
    }

    fn updates_per_second(&self, plan: &Plan) -> f64 {
        let (done, is_done) = channel::<()>();
        let measured = std::thread::scope(|scope| {
            scope.spawn(move || {
                while is_done.recv_timeout(EVICTION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    self.evict();
                }
            });
            self.evict();
            let measured = load::run(self, plan, |_, _| {});
            drop(done);
            measured.expect("the service can be driven")
        });
        self.wait_until_idle();
        measured.throughput()
    }

    fn evict(&self) {
        let mut find = Command::new("find");
        find.arg(self.run_dir.path()).args(["-name", "state.redb", "-exec"]);
        let evicted = find.args(["dd", "if={}", "iflag=nocache", "count=0", "status=none", ";"]).status();
        assert!(evicted.is_ok_and(|status| status.success()), "this needs GNU's find and dd");
    }

    /// A checkpoint that is still being written would slow down the other build.
    fn wait_until_idle(&self) {
        let node = self.zraft.leading_node(LEDGER).usage();
        loop {
            let before = node.time();
            std::thread::sleep(IDLE_CHECK);
            if node.time() - before < IDLE_CHECK / 10 {
                return;
            }
        }
    }
}

impl load::Service for Ledger {
    type Client = Updater;

    async fn connect(&self, _thread: usize, count: usize) -> Result<Vec<Updater>, String> {
        Ok(services(&self.zraft, LEDGER, CONNECTIONS, count).await?.into_iter().map(Updater).collect())
    }
}

struct Updater(Service);

impl LoadClient for Updater {
    async fn write(&mut self, key: u64, _value: &[u8]) -> Result<(), String> {
        self.0.call("archive", &json!([key, 1, ROW_BYTES]), None).await.map(drop).map_err(|error| error.to_string())
    }

    async fn read(&mut self, key: u64) -> Result<(), String> {
        self.0.query("is-archived", &json!([key, ROW_BYTES])).await.map(drop).map_err(|error| error.to_string())
    }
}
