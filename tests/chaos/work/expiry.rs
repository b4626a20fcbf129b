//! A client of the service in `expiry.wit`. It writes and queries expiring rows, and sets timers that fail at first.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use serde_json::json;
use tokio::time::Instant;
use zraft_test_support::chaos::check::expiry::RUN_WITHIN_NS;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::outcome::{of_read, of_write};
use super::seats::{Nodes, unless_broken};
use super::worker::Worker;

/// The name of the service's cluster.
pub const CLUSTER: &str = "expiry";

/// The pace is fast because rows are deleted soon after they expire.
const PACE: Duration = Duration::from_millis(40);
const MAX_ROWS: u32 = 20;
const MAX_LIFE_MS: u64 = 2_000;
/// With this limit, a timer succeeds on its second or third attempt.
const MAX_FAILING_MS: u64 = 2_500;

/// Builds the service.
pub fn component() -> Result<Bytes, Box<dyn std::error::Error>> {
    super::component::service(include_str!("expiry.wit"), include_str!("expiry.wat"))
}

/// Runs until the end of the run, then waits for the pending timers.
pub async fn run(mut worker: Worker) {
    let Some(nodes) = Nodes::connect_to(&mut worker, CLUSTER).await else { return };
    let mut timers = VecDeque::new();
    while !worker.is_stopped() {
        match worker.rng.random_range(0..20) {
            0 => timers.extend(set_timer(&mut worker, &nodes).await),
            1..4 => count_runs(&mut worker, &nodes, &mut timers).await,
            4..7 => put_rows(&mut worker, &nodes).await,
            choice => first_end(&mut worker, &nodes, choice < 13).await,
        }
        worker.pause(PACE).await;
    }
    let deadline = Instant::now() + Duration::from_nanos(RUN_WITHIN_NS) + Duration::from_secs(5);
    while !timers.is_empty() && Instant::now() < deadline {
        count_runs(&mut worker, &nodes, &mut timers).await;
        tokio::time::sleep(PACE).await;
    }
}

async fn put_rows(worker: &mut Worker, nodes: &Nodes) {
    let (count, life_ms) = (worker.rng.random_range(1..=MAX_ROWS), worker.rng.random_range(1..=MAX_LIFE_MS));
    let service = nodes.any(worker);
    let act = async {
        let put = service.call_as("put-rows", (count, life_ms)).await;
        of_write(put.map(|end_ms| Answer::End { end_ms }).or_else(unless_broken))
    };
    worker.record(Call::PutRows { count }, act).await;
}

async fn first_end(worker: &mut Worker, nodes: &Nodes, is_query: bool) {
    let service = nodes.any(worker);
    let act = async {
        let seen = if is_query {
            service.query_as("first-end", json!([])).await
        } else {
            service.call_as("first-end", json!([])).await
        };
        of_read(seen.map(|(now_ms, end_ms)| Answer::FirstEnd { now_ms, end_ms }).or_else(unless_broken))
    };
    worker.record(Call::FirstEnd { is_query }, act).await;
}

/// Sets a timer. Returns its ID if it was definitely set.
async fn set_timer(worker: &mut Worker, nodes: &Nodes) -> Option<u64> {
    let (timer, failing_ms) = (worker.value(), worker.rng.random_range(0..=MAX_FAILING_MS));
    let service = nodes.any(worker);
    let act = async {
        let set = service.call("set-timer", &json!([timer.to_string(), failing_ms]), None).await;
        of_write(set.map(|_| Answer::Done).or_else(unless_broken))
    };
    (worker.record(Call::SetTimer { timer }, act).await == Outcome::Ok(Answer::Done)).then_some(timer)
}

/// Queries the oldest timer and stops tracking it if it has run.
async fn count_runs(worker: &mut Worker, nodes: &Nodes, timers: &mut VecDeque<u64>) {
    let Some(&timer) = timers.front() else { return };
    let service = nodes.any(worker);
    let act = async {
        let runs = service.query_as("runs", (timer.to_string(),)).await;
        of_read(runs.map(Answer::Count).or_else(unless_broken))
    };
    if let Outcome::Ok(Answer::Count(1..)) = worker.record(Call::CountRuns { timer }, act).await {
        timers.pop_front();
    }
}
