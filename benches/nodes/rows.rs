//! Measures a large table: how long calls wait while an upgrade adds an index and the leader is killed, and whether an
//! export and an import give the same rows.

use std::cell::Cell;
use std::path::Path;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde_json::json;
use zraft::client::{LightSession, Service};
use zraft_test_support::judge::judge;
use zraft_test_support::usage::Process;

use crate::harness::{Nodes, runtime, until};
use crate::load::{Latencies, at_rate, start_with_defaults};

pub const ROWS: u64 = 200_000;

const CATALOG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/catalog.wasm");
const GROUPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/catalog-grouped.wasm");
const QUOTA: [&str; 2] = ["--quota", "10000000000"];

/// The catalog puts item N into group N % 1,000.
const GROUPS: u64 = 1_000;
const ROWS_PER_CALL: u64 = 2_000;
const CALLS_PER_SECOND: u32 = 200;

/// Counting a group reads a thousandth of the table. After every call, that alone would overload the nodes.
const CALLS_PER_COUNT: u64 = 20;

/// The leader is killed after this many pieces of the index.
const PIECES_BEFORE_KILL: u64 = 10;

const MAX_WAIT_MS: f64 = 1_000.0;

/// Runs the benchmark, prints the results, and returns whether the targets are met.
pub fn measure(dir: &Path, rows: u64) -> bool {
    let mut nodes = Nodes::prepare(3);
    nodes.keep_data_in(dir);
    (0..3).for_each(|number| start_with_defaults(&mut nodes, number));
    nodes.create("items", CATALOG, &QUOTA);
    runtime().block_on(async {
        let service = catalog(&nodes, "items").await;
        for first in (0..rows).step_by(ROWS_PER_CALL as usize) {
            service.call_as::<()>("fill", (first, ROWS_PER_CALL.min(rows - first))).await.unwrap();
        }
    });
    let is_quick = add_index(&mut nodes, rows);
    copy(&nodes, dir, rows) && is_quick
}

async fn catalog(nodes: &Nodes, name: &str) -> Service {
    Service::new(LightSession::new(nodes.client(), nodes.peers(name))).await.unwrap()
}

fn add_index(nodes: &mut Nodes, rows: u64) -> bool {
    nodes.provide_compiled(&std::fs::read(GROUPED).unwrap());
    let leader = nodes.leader("items");
    let follower = nodes.peers("items")[(leader + 1) % 3].clone();
    let runtime = runtime();
    let service = runtime.block_on(catalog(nodes, "items"));
    let latencies = std::thread::scope(|scope| {
        let upgrade = scope.spawn(|| {
            let begun = Instant::now();
            let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
            command.args(["upgrade", &follower.to_string(), "--service", GROUPED]).env("ZRAFT_CERTS", nodes.certs());
            let size = |nodes: &Nodes| nodes.status(&follower).and_then(|it| it["memory_bytes"].as_u64()).unwrap_or(0);
            let (before, mut child) = (size(nodes), command.stdout(Stdio::null()).spawn().unwrap());
            // An entry of the index has more than 20 bytes, and a piece has 2,000 entries.
            until("the index is being filled", || size(nodes) > before + PIECES_BEFORE_KILL * 2_000 * 20);
            assert!(child.try_wait().unwrap().is_none(), "the upgrade was over before the kill: use more rows");
            nodes.kill(leader);
            assert!(child.wait().unwrap().success());
            println!("added the index to {rows} rows in {:.1} s", begun.elapsed().as_secs_f64());
        });
        runtime.block_on(load(service, rows, async {
            while !upgrade.is_finished() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            // The calls after the switch count too.
            tokio::time::sleep(Duration::from_secs(2)).await;
        }))
    });
    start_with_defaults(nodes, leader);
    nodes.until_equal("items");
    println!("a write and a query meanwhile: {latencies}");
    let longest = latencies.percentile(100);
    judge("longest wait of a call, with the election: at most 1 s", longest, " ms", longest <= MAX_WAIT_MS)
}

/// Rewrites rows, and checks that the index is either absent or complete.
async fn load(service: Service, rows: u64, until: impl Future<Output = ()>) -> Latencies {
    let (number, has_seen_index) = (Rc::new(Cell::new(0_u64)), Rc::new(Cell::new(false)));
    let seen = Rc::clone(&has_seen_index);
    let call = async move || {
        let number = number.replace(number.get() + 1);
        let (id, request_id) = (number.wrapping_mul(2_654_435_761) % rows, format!("put {number}"));
        let item = json!({ "name": format!("Item {id}"), "group": id % GROUPS, "price": number });
        service.call("put", &json!([id, item]), Some(&request_id)).await.unwrap();
        let stored = service.query("get", &json!([id])).await.unwrap();
        assert_eq!(stored["group"], id % GROUPS);
        if number.is_multiple_of(CALLS_PER_COUNT)
            && let Some(count) = service.query_as::<Option<u64>>("by-group", (id % GROUPS,)).await.unwrap()
        {
            assert_eq!(count, (rows - id % GROUPS).div_ceil(GROUPS), "group {} is incomplete", id % GROUPS);
            seen.set(true);
        }
    };
    let latencies = at_rate(CALLS_PER_SECOND, call, until).await;
    assert!(has_seen_index.get(), "no query has seen the index");
    latencies
}

fn copy(nodes: &Nodes, dir: &Path, rows: u64) -> bool {
    nodes.create("copy", GROUPED, &QUOTA);
    let [original, copy] = ["items", "copy"].map(|name| nodes.peers(name)[0].to_string());
    let [first, second] = ["first.jsonl", "second.jsonl"].map(|name| dir.join(name).to_str().unwrap().to_owned());
    for [verb, peer, file] in [["export", &original, &first], ["import", &copy, &first], ["export", &copy, &second]] {
        let (begun, mut peak_bytes) = (Instant::now(), 0);
        let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
        let mut child = command.args(["data", verb, peer, file]).env("ZRAFT_CERTS", nodes.certs()).spawn().unwrap();
        let status = loop {
            peak_bytes = peak_bytes.max(Process(child.id()).peak_memory_unless_ended().unwrap_or(0));
            std::thread::sleep(Duration::from_millis(100));
            if let Some(status) = child.try_wait().unwrap() {
                break status;
            }
        };
        assert!(status.success());
        println!("{verb}: {:.1} s, in {} MiB of memory", begun.elapsed().as_secs_f64(), peak_bytes >> 20);
    }
    runtime().block_on(async {
        let service = catalog(nodes, "copy").await;
        let count: Option<u64> = service.query_as("by-group", (0,)).await.unwrap();
        let named: Vec<u64> = service.query_as("by-name", (format!("Item {}", rows - 1),)).await.unwrap();
        assert_eq!((count, named), (Some(rows.div_ceil(GROUPS)), vec![rows - 1]), "the copy's indexes differ");
    });
    let [first, second] = [first, second].map(|file| std::fs::read_to_string(file).unwrap());
    let count = second.lines().count() as u64;
    judge("rows after an export and an import: all, and the same", count as f64, "", count == rows && first == second)
}
