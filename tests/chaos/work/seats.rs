//! Clients of a service that holds and sells seats. Each call has a request ID and is retried on other nodes until its
//! outcome is known.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use tokio::time::Instant;
use zraft::client::{Service, ServiceError};
use zraft_test_support::chaos::check::seats::{CAPACITY, ENDED_WITHIN_NS};
use zraft_test_support::chaos::history::{Answer, Call, Outcome, Seats};

use super::counter::MAX_WAIT;
use super::outcome::{of_read, of_write};
use super::worker::Worker;

const PACE: Duration = Duration::from_millis(300);
/// Maximum number of seats per ticket.
const MAX_SEATS: u32 = 3;
/// The approximate lifetime of a ticket.
const HOLD: Duration = Duration::from_secs(30);

/// One client of a service for each node.
pub struct Nodes(Vec<Service>);

/// A ticket that the client wants to confirm.
struct Ticket {
    id: u64,
    at: Instant,
}

impl Nodes {
    /// Connects to `seats`.
    pub async fn connect(worker: &mut Worker) -> Option<Self> {
        Self::connect_to(worker, "seats").await
    }

    /// Fetches the service's interface and connects. Returns `None` if that has not succeeded by the end of the run.
    pub async fn connect_to(worker: &mut Worker, cluster: &str) -> Option<Self> {
        loop {
            if let Ok(service) = Service::new(worker.light(cluster)).await {
                let interface = service.interface();
                let on_node = |node| Service::with_interface(worker.light_on(cluster, node), Arc::clone(&interface));
                return Some(Self((0..worker.nodes()).map(on_node).collect()));
            }
            if worker.is_stopped() {
                return None;
            }
            worker.pause(PACE).await;
        }
    }

    /// Returns the client for a random node.
    pub fn any(&self, worker: &mut Worker) -> &Service {
        self.0.choose(&mut worker.rng).expect("there is a node")
    }
}

/// Returns the name of an event.
pub fn name(event: u32) -> String {
    format!("event-{event}")
}

/// Holds seats and confirms most tickets. When an event is sold out, the client moves on to the next one.
pub async fn trade(mut worker: Worker) {
    let Some(nodes) = Nodes::connect(&mut worker).await else { return };
    let (mut first, mut tickets) = (0, Vec::<Ticket>::new());
    while !worker.is_stopped() {
        worker.rest().await;
        let event = first + worker.rng.random_range(0..2);
        let due = tickets.iter().position(|ticket| ticket.at <= Instant::now());
        if let Some(due) = due {
            confirm(&mut worker, &nodes, tickets.swap_remove(due).id).await;
        } else if worker.rng.random_ratio(3, 5) {
            let (request, seats) = (worker.value(), worker.rng.random_range(1..=MAX_SEATS));
            let call = Call::Hold { request, event, seats };
            if let Some(Answer::Ticket { id, .. }) = call_once(&mut worker, &nodes, call).await {
                let wait = match worker.rng.random_range(0..8) {
                    // Never confirm this ticket.
                    0..2 => None,
                    // Confirm it at around the time it expires.
                    2 => Some(HOLD.mul_f32(worker.rng.random_range(0.9..1.1))),
                    _ => Some(HOLD.mul_f32(worker.rng.random_range(0.0..0.1))),
                };
                tickets.extend(wait.map(|wait| Ticket { id, at: Instant::now() + wait }));
            }
        } else {
            let sold = count(&mut worker, &nodes, event, Seats::Sold).await;
            count(&mut worker, &nodes, event, Seats::Free).await;
            first += u32::from(event == first && sold == Some(CAPACITY));
        }
        worker.pause(PACE).await;
    }
}

/// Confirms a ticket, and sometimes tries to confirm it again with a new request ID.
async fn confirm(worker: &mut Worker, nodes: &Nodes, ticket: u64) {
    for _ in 0..worker.rng.random_range(1..=2) {
        let request = worker.value();
        call_once(worker, nodes, Call::Confirm { request, ticket }).await;
    }
}

/// Makes a call and retries it on other nodes until the outcome is known. Sometimes retries once more after that.
async fn call_once(worker: &mut Worker, nodes: &Nodes, call: Call) -> Option<Answer> {
    let deadline = Instant::now() + MAX_WAIT;
    let mut may_have_run = false;
    loop {
        let service = nodes.any(worker);
        match worker.record(call, async { of_write(run(service, call).await) }).await {
            Outcome::Ok(answer) => {
                if worker.rng.random_ratio(1, 8) {
                    let service = nodes.any(worker);
                    worker.record(call, async { of_write(run(service, call).await) }).await;
                }
                return Some(answer);
            }
            // A definite failure says nothing about earlier attempts.
            Outcome::Failed(_) if !may_have_run => return None,
            Outcome::Failed(_) => {}
            Outcome::Unknown(_) => may_have_run = true,
        }
        if Instant::now() > deadline {
            return None;
        }
        tokio::time::sleep(PACE).await;
    }
}

async fn run(service: &Service, call: Call) -> Result<Answer, ServiceError> {
    let (function, arguments, request) = match call {
        Call::Hold { request, event, seats } => ("hold", json!([name(event), seats]), request),
        Call::Confirm { request, ticket } => ("confirm", json!([ticket]), request),
        call => panic!("{call:?} is no command of the service"),
    };
    let called = service.call(function, &arguments, Some(&request.to_string())).await;
    match (called, call) {
        (Ok(called), Call::Hold { .. }) => {
            let ticket = (called.result["id"].as_u64(), called.result["until-ms"].as_u64());
            Ok(match ticket {
                (Some(id), Some(until_ms)) => Answer::Ticket { id, index: called.index.0, until_ms },
                _ => Answer::Broken(format!("entry {} has made the ticket {}", called.index, called.result)),
            })
        }
        (Ok(called), _) => Ok(Answer::Index(called.index.0)),
        (Err(ServiceError::Returned(why)), Call::Hold { .. }) => Ok(too_few(&why)),
        (Err(ServiceError::Returned(_)), _) => Ok(Answer::NotHeld),
        (Err(error), _) => unless_broken(error),
    }
}

/// Parses an answer such as `97 seats are free`.
fn too_few(why: &Value) -> Answer {
    let free = why.as_str().and_then(|why| why.strip_suffix(" seats are free")?.parse().ok());
    free.map_or_else(|| Answer::Broken(why.to_string()), |free| Answer::TooFew { free })
}

/// Converts errors that indicate a broken service to `Answer::Broken`, which the checker reports.
pub fn unless_broken(error: ServiceError) -> Result<Answer, ServiceError> {
    match error {
        ServiceError::Refused(_) | ServiceError::RequestIdReused | ServiceError::Malformed(_) => {
            Ok(Answer::Broken(error.to_string()))
        }
        error => Err(error),
    }
}

/// Counts the seats of an event with a query.
pub async fn count(worker: &mut Worker, nodes: &Nodes, event: u32, seats: Seats) -> Option<u64> {
    let service = nodes.any(worker);
    let act = async {
        let counted = service.query(function(seats), &json!([name(event)])).await;
        of_read(counted.map(|count| Answer::Count(count.as_u64().unwrap_or(u64::MAX))).or_else(unless_broken))
    };
    match worker.record(Call::CountSeats { event, seats }, act).await {
        Outcome::Ok(Answer::Count(count)) => Some(count),
        _ => None,
    }
}

/// Returns the name of the function that counts these seats.
pub fn function(seats: Seats) -> &'static str {
    match seats {
        Seats::Free => "free",
        Seats::Sold => "sold",
    }
}

/// Counts the seats of all events until none are held or the deadline for that has passed.
pub async fn read_all(mut worker: Worker) {
    let Some(nodes) = Nodes::connect(&mut worker).await else { return };
    let deadline = Instant::now() + Duration::from_nanos(ENDED_WITHIN_NS) + Duration::from_secs(5);
    let (mut event, mut last) = (0, None);
    while last.is_none_or(|last| event <= last) {
        let free = count(&mut worker, &nodes, event, Seats::Free).await;
        let sold = count(&mut worker, &nodes, event, Seats::Sold).await;
        let is_settled = free.zip(sold).is_some_and(|(free, sold)| free + sold == CAPACITY);
        if !is_settled && Instant::now() < deadline {
            tokio::time::sleep(PACE).await;
            continue;
        }
        // Clients also use the event after the first one that is not sold out.
        if last.is_none() && sold != Some(CAPACITY) {
            last = Some(event + 1);
        }
        event += 1;
    }
}
