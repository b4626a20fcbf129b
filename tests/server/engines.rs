//! Tests that a service's history outlasts a change to an engine which counts more fuel.
//!
//! Without `memfd_create`, wasmtime copies the first memory of each instance, and charges for that.

use std::fs;
use std::time::Duration;

use serde_json::json;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};
use zraft::{Cluster, ServiceApi, Updates};

use crate::archive::{json, start_with_target};
use crate::harness::{MAX_WORK, Nodes, until};
use crate::other_systems::with_refused_calls;
use crate::out_of_fuel::{open_worker, until_verdicts, worker};
use crate::service_state::snapshot;

/// Enough timers for several entries of the largest size.
const SEATS: u32 = 1_000;

/// The turns of the worker's loop in a call, which take several times the fuel of the dearer start.
const TURNS: &str = "2000";

#[test]
fn a_sale_after_a_burst_of_timers_is_replayed_on_a_dearer_engine() {
    let (mut nodes, target) = start_with_target(1);
    let peer = nodes.list("seats", &[0]);
    nodes.create("seats", "seats", &["--timers", "off"]);
    until_verdicts(&nodes, "seats");
    nodes.run_ok(&["archive", "on", &peer]);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);
    end_holds_at_once(&nodes);
    sell(&nodes);
    nodes.run_ok(&["archive", "status", "--wait", &peer]);

    // On a slow machine, a checkpoint leaves the restart little to replay. The archive's base precedes all timers.
    let replay = ["replay", &target, "--peer", "seats", "--at", "latest", "--query", "sold", "gig"];
    assert_eq!(with_refused_calls(|| nodes.run_ok(&replay)), SEATS.to_string());
    assert_sold_on_dearer_engine(&mut nodes);
}

#[test]
fn reaching_level_9_takes_a_checkpoint_after_the_calls_that_depend_on_their_engine() {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, "feature_level = 8");
    nodes.create("seats", "seats", &[]);
    nodes.run_ok(&["call", &nodes.list("seats", &[0]), "set-capacity", "gig", &SEATS.to_string()]);
    sell(&nodes);
    let sale = nodes.until_equal("seats")[0]["applied"].as_u64().unwrap();
    assert_eq!(snapshot(&nodes, 0), 0);

    assert!(nodes.terminate(0));
    nodes.start_node(0);
    until("a checkpoint covers the sale", || snapshot(&nodes, 0) >= sale);

    assert_sold_on_dearer_engine(&mut nodes);
}

#[test]
fn a_call_near_its_limit_outlasts_dearer_followers_and_then_dearer_leaders() {
    let mut nodes = Nodes::prepare(3);
    nodes.start_node(0);
    (1..3).for_each(|number| start_on_dearer_engine(&mut nodes, number));
    nodes.create("worker", &worker(&nodes, false), &[]);
    until_verdicts(&nodes, "worker");
    let peers = [0, 1, 2].map(|number| nodes.list("worker", &[number]));

    // The first call finds a limit between the counts of the two engines.
    nodes.run_ok(&["call", &peers[0], "work", TURNS]);
    nodes.until_equal("worker");
    let [cheap, dear] = [0, 1].map(|number| fuel_per_call(&nodes, "worker", number, "work"));
    assert!(dear > cheap + cheap / 20, "the engines count {cheap} and {dear}");
    nodes.run_ok(&["settings", &peers[0], "--apply-fuel", &cheap.midpoint(dear).to_string()]);

    until("the cheaper engine leads", || nodes.zraft(&["transfer", &peers[0], "--to", &peers[0]]).status.success());
    nodes.run_ok(&["call", &peers[0], "work", TURNS]);
    assert_done(&nodes, "2");

    // These watch through the restart. The next leader lacks the fuel for the second call, unless it retries it.
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (worker, live) = runtime.block_on(async {
        let worker = open_worker(&nodes).await;
        let mut live = worker.live::<u32>("done", ()).await.unwrap();
        assert_eq!(live.next().await.unwrap().unwrap(), 2);
        (worker, live)
    });
    let observers = [runtime.spawn(query_until_not(worker, 2)), runtime.spawn(follow_until_not(live, 2))];

    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| start_on_dearer_engine(&mut nodes, number));
    nodes.until_ready("worker", 0);
    until("a leader has retried it", || (0..3).any(|number| nodes.log(number).contains("a retry has passed")));
    assert_done(&nodes, "2");

    nodes.run_ok(&["call", &peers[0], "work", "0"]);
    for observer in observers {
        let seen = runtime.block_on(async { timeout(MAX_WORK, observer).await });
        assert_eq!(seen.expect("it sees the third call").unwrap(), 3);
    }
    assert_done(&nodes, "3");
}

fn start_on_dearer_engine(nodes: &mut Nodes, number: usize) {
    with_refused_calls(|| nodes.start_node(number));
}

/// Holds all seats, and lets the holds end at once. The timers must be off.
fn end_holds_at_once(nodes: &Nodes) {
    // Holds that come from calls would last half a minute.
    let mut lines =
        vec![json!({ "table": "events", "key": "gig", "row": { "capacity": SEATS, "held": SEATS, "sold": 0 } })];
    for id in 1..=SEATS {
        lines.push(json!({ "table": "holds", "key": id, "row": { "event": "gig", "seats": 1, "until_ms": 1 } }));
        lines.push(json!({ "timer": format!("hold/{id}"), "at_ms": 1, "data": id }));
    }
    let file = nodes.folder().join("holds.jsonl");
    fs::write(&file, lines.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")).unwrap();

    let peer = nodes.list("seats", &[0]);
    let seats = SEATS.to_string();
    nodes.run_ok(&["data", "import", &peer, file.to_str().unwrap()]);
    nodes.run_ok(&["settings", &peer, "--timers", "on"]);
    until("all holds have ended", || nodes.run_ok(&["query", &peer, "free", "gig"]) == seats);
}

fn sell(nodes: &Nodes) {
    let (peer, seats) = (nodes.list("seats", &[0]), SEATS.to_string());
    let ticket = json(&nodes.run_ok(&["call", &peer, "hold", "gig", &seats]));
    nodes.run_ok(&["call", &peer, "confirm", &ticket["id"].to_string()]);
}

/// Restarts a single node after the sale.
fn assert_sold_on_dearer_engine(nodes: &mut Nodes) {
    let fuel_of_query = |nodes: &Nodes| {
        let sold = nodes.run_ok(&["query", &nodes.list("seats", &[0]), "sold", "gig", "--timeout-ms", "60000"]);
        assert_eq!(sold, SEATS.to_string());
        fuel_per_call(nodes, "seats", 0, "sold")
    };
    let cheap = fuel_of_query(nodes);

    assert!(nodes.terminate(0));
    start_on_dearer_engine(nodes, 0);
    let dear = fuel_of_query(nodes);
    assert!(dear > 2 * cheap, "the engines count {cheap} and {dear}");
    assert!(!nodes.log(0).contains("quarantine"));
}

/// Asserts that each of three peers has this count, and that none has been in quarantine.
fn assert_done(nodes: &Nodes, count: &str) {
    nodes.until_equal("worker");
    for number in 0..3 {
        assert_eq!(nodes.run_ok(&["query", &nodes.list("worker", &[number]), "done"]), count);
        assert!(!nodes.log(number).contains("quarantine"), "node {number}");
    }
}

fn fuel_per_call(nodes: &Nodes, name: &str, number: usize, function: &str) -> u64 {
    let status = nodes.status_of(&nodes.peers(name)[number]);
    let usage = status["functions"].as_array().unwrap().iter().find(|usage| usage["function"] == function).unwrap();
    usage["fuel"].as_u64().unwrap() / usage["calls"].as_u64().unwrap()
}

/// Returns the first other answer of `done`. Queries can fail while the nodes are down.
async fn query_until_not(worker: Cluster<ServiceApi>, known: u32) -> u32 {
    const PACE: Duration = Duration::from_millis(50);
    loop {
        match worker.query::<u32>("done", ()).await {
            Ok(done) if done != known => return done,
            Ok(_) | Err(_) => sleep(PACE).await,
        }
    }
}

async fn follow_until_not(mut live: Updates<u32>, known: u32) -> u32 {
    loop {
        let done = live.next().await.expect("the live query continues").unwrap();
        if done != known {
            return done;
        }
    }
}
