//! A client of the service in `tests/guests/courier`. It emits events and sends requests, and reads their outcomes.

mod orders;

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt as _;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};
use zraft::client::{ClusterAdmin, Service, ServiceError, Start};
use zraft::protocol::OutboundChange;
use zraft_test_support::chaos::check::requests::HANDLED_WITHIN_NS;
use zraft_test_support::chaos::history::{Answer, Call, Outcome, RequestOutcome};

use super::consumer::Stream;
use super::mock::{ENDPOINT, Mock, PUSH_PATH};
use super::outcome::{of_read, of_write};
use super::seats::{Nodes, unless_broken};
use super::worker::Worker;

/// The name of the service's cluster.
pub const CLUSTER: &str = "courier";

pub const NOTES: Stream = Stream {
    cluster: CLUSTER,
    name: "notes",
    id: |note| serde_json::from_slice::<serde_json::Value>(note).ok()?["id"].as_u64(),
};

const PACE: Duration = Duration::from_millis(200);
const ADMIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of events per call.
const MAX_EVENTS: u64 = 3;
/// Most requests have a deadline that a fault or a few failed attempts can pass.
const SHORT_TIMEOUTS_MS: std::ops::Range<u64> = 1_000..5_000;
/// The others must get their response, whichever faults happen meanwhile.
const LONG_TIMEOUT_MS: u64 = 3_600_000;
/// Maximum number of outcomes per query.
const PAGE: usize = 200;

#[derive(Deserialize)]
struct OutcomeRow {
    status: Option<u16>,
    body: String,
    runs: u32,
}

/// Pushes the stream to the mock endpoint.
pub async fn add_push(admin: &ClusterAdmin) -> Result<(), String> {
    let [name, stream, endpoint, path] = ["mock", NOTES.name, ENDPOINT, PUSH_PATH].map(str::to_owned);
    let push = OutboundChange::AddPush { name, stream, endpoint, path, start: Start::Oldest };
    admin.change_outbound(push, ADMIN_TIMEOUT).await.map_err(|error| error.to_string())?
}

/// Runs until the end of the run, then waits for the requests and the push, and reads all outcomes.
pub async fn run([mut worker, second]: [Worker; 2], admin: ClusterAdmin, mock: Mock) {
    let Some(nodes) = Nodes::connect_to(&mut worker, CLUSTER).await else { return };
    let (last_event, ()) = tokio::join!(emit_and_send(&mut worker, &nodes), orders::run(second, &admin));

    // The cluster also knows the requests of calls whose outcome is unknown.
    let deadline = Instant::now() + Duration::from_nanos(HANDLED_WITHIN_NS);
    while Instant::now() < deadline {
        match admin.outbound(0, ADMIN_TIMEOUT).await {
            // A pause whose outcome was unknown can take effect late.
            Ok(status) if status.is_paused => drop(admin.change_outbound(OutboundChange::Resume, ADMIN_TIMEOUT).await),
            Ok(status) if status.pending == 0 && mock.has_accepted(last_event) => break,
            _ => {}
        }
        sleep(PACE).await;
    }
    let service = nodes.any(&mut worker);
    worker
        .record_until_ok(Call::ReadOutcomes, || async { of_read(read_all(service).await.or_else(unless_broken)) })
        .await;
    let never_sent = || async { of_read(orders::never_sent(service).await.or_else(unless_broken)) };
    worker.record_until_ok(Call::ReadNeverSent, never_sent).await;
}

/// Makes calls until the end of the run. Returns the ID of the last acknowledged event.
async fn emit_and_send(worker: &mut Worker, nodes: &Nodes) -> u64 {
    let (mut pending, mut last_event) = (BTreeSet::new(), 0);
    while !worker.is_stopped() {
        let (call, service) = (choose(worker, !pending.is_empty()), nodes.any(worker));
        if call == Call::PollOutcomes {
            worker.record(call, async { of_read(poll(service, &mut pending).await.or_else(unless_broken)) }).await;
        } else if let Outcome::Ok(_) = worker.record(call, async { of_write(write(service, call).await) }).await {
            match call {
                Call::Emit { first, count } => last_event = first + count - 1,
                Call::Ship { id, .. } => last_event = id,
                _ => {}
            }
            if let Call::Ship { id, .. } | Call::Mail { id, .. } = call {
                pending.insert(id);
            }
        }
        worker.pause(PACE).await;
    }
    last_event
}

/// Returns an ID for a request, or for the first event of a call.
fn next_id(worker: &Worker) -> u64 {
    worker.value() * MAX_EVENTS
}

fn choose(worker: &mut Worker, may_poll: bool) -> Call {
    let (id, timeout_ms) = (next_id(worker), worker.rng.random_range(SHORT_TIMEOUTS_MS));
    match worker.rng.random_range(0..if may_poll { 20 } else { 16 }) {
        0..6 => Call::Emit { first: id, count: worker.rng.random_range(1..=MAX_EVENTS) },
        6..10 => Call::Ship { id, timeout_ms },
        10..12 => Call::Ship { id, timeout_ms: LONG_TIMEOUT_MS },
        12..14 => Call::Mail { id, timeout_ms },
        14..16 => Call::Fail { id },
        _ => Call::PollOutcomes,
    }
}

async fn write(service: &Service, call: Call) -> Result<Answer, ServiceError> {
    let (function, arguments) = match call {
        Call::Emit { first, count } => ("note-many", json!([first, count, 8])),
        Call::Ship { id, timeout_ms } => ("ship", json!([id, "/parcels", timeout_ms])),
        Call::Mail { id, timeout_ms } => ("mail", json!([id, "/letters", timeout_ms])),
        Call::Fail { id } => ("fail", json!([id])),
        call => panic!("{call:?} is no command of the service"),
    };
    match (service.call(function, &arguments, None).await, call) {
        (Err(ServiceError::Returned(_)), Call::Fail { .. }) => Ok(Answer::Done),
        (called, _) => called.map(|called| Answer::Index(called.index.0)).or_else(unless_broken),
    }
}

/// Returns the outcomes that pending requests have got, and stops tracking those.
async fn poll(service: &Service, pending: &mut BTreeSet<u64>) -> Result<Answer, ServiceError> {
    let mut outcomes = page(service, pending.first().map_or(0, |first| first - 1)).await?;
    outcomes.retain(|outcome| pending.remove(&outcome.id));
    Ok(Answer::Outcomes(outcomes))
}

async fn read_all(service: &Service) -> Result<Answer, ServiceError> {
    let mut all = Vec::<RequestOutcome>::new();
    loop {
        let outcomes = page(service, all.last().map_or(0, |last| last.id)).await?;
        if outcomes.is_empty() {
            return Ok(Answer::Outcomes(all));
        }
        all.extend(outcomes);
    }
}

async fn page(service: &Service, after: u64) -> Result<Vec<RequestOutcome>, ServiceError> {
    let rows: Vec<(u64, OutcomeRow)> = service.query_as("outcomes", json!([after, PAGE])).await?;
    Ok(rows
        .into_iter()
        .map(|(id, OutcomeRow { status, body, runs })| RequestOutcome { id, status, body, runs })
        .collect())
}
