//! Sessions that each join their own event. The service removes a session from its event when the session ends.

use std::time::Duration;

use rand::RngExt as _;
use serde_json::json;
use tokio::time::Instant;
use zraft::client::{Prepared, ServiceError, Session, SessionFailure};
use zraft_test_support::chaos::check::ephemeral::GONE_WITHIN_NS;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::counter::answered;
use super::ephemeral;
use super::outcome::{of_read, of_write};
use super::seats::{Nodes, name};
use super::worker::Worker;

const TIMEOUT: Duration = Duration::from_secs(5);
const PACE: Duration = Duration::from_millis(300);
/// Maximum number of calls that a session makes after joining.
const MAX_CALLS: u32 = 30;

/// Opens sessions one after another.
pub async fn run(mut worker: Worker) {
    let Some(nodes) = Nodes::connect(&mut worker).await else { return };
    // Events whose sessions have ended or are about to.
    let mut left = Vec::new();
    while let Some((session, notices)) = worker.session("seats", TIMEOUT).await {
        let reporter = worker.reporter(&session);
        let follow = tokio::spawn(reporter.clone().follow(notices, |_| {}));
        let event = worker.key();
        let is_served = use_session(&mut worker, &nodes, &session, event).await;
        ephemeral::end(&mut worker, session, &reporter, is_served).await;
        follow.await.expect("notices are recorded without a panic");
        left.push(event);
        count_all(&mut worker, &nodes, &mut left).await;
    }
    let deadline = Instant::now() + Duration::from_nanos(GONE_WITHIN_NS) + Duration::from_secs(5);
    while !left.is_empty() && Instant::now() < deadline {
        count_all(&mut worker, &nodes, &mut left).await;
        tokio::time::sleep(PACE).await;
    }
}

/// Joins the event, then keeps calling to prove that the session is alive. Returns false if it might have ended.
async fn use_session(worker: &mut Worker, nodes: &Nodes, session: &Session, event: u32) -> bool {
    let id = session.id().0;
    let arguments = json!([name(event)]);
    let service = nodes.any(worker);
    let calls = (service.prepare("here", &arguments), service.prepare("free", &arguments));
    let (Ok(here), Ok(free)) = calls else { panic!("the service has lost a function") };
    let act = async { of_write(call(session, &here).await) };
    if !matches!(worker.record(Call::Here { session: id, event }, act).await, Outcome::Ok(_)) {
        return false;
    }
    for _ in 0..worker.rng.random_range(1..=MAX_CALLS) {
        if worker.is_stopped() {
            return true;
        }
        worker.rest().await;
        worker.pause(PACE).await;
        count(worker, nodes, event).await;
        let act = async { of_write(call(session, &free).await) };
        if !matches!(worker.record(Call::Live { session: id }, act).await, Outcome::Ok(_)) {
            return false;
        }
    }
    true
}

/// Calls a function as a command of the session.
async fn call(session: &Session, call: &Prepared) -> Result<Answer, SessionFailure> {
    let written = answered(session.submit(call.data.clone()).await?).await?;
    match call.read(&written.reply) {
        Ok(_) => Ok(Answer::Done),
        Err(ServiceError::Returned(why)) => Err(SessionFailure::Refused(why.to_string())),
        Err(error) => Ok(Answer::Broken(error.to_string())),
    }
}

/// Counts the sessions that are present at an event.
async fn count(worker: &mut Worker, nodes: &Nodes, event: u32) -> Option<u64> {
    let service = nodes.any(worker);
    let act = async {
        let present = service.query("present", &json!([name(event)])).await;
        of_read(present.map(|count| Answer::Count(count.as_u64().unwrap_or(u64::MAX))))
    };
    match worker.record(Call::CountPresent { event }, act).await {
        Outcome::Ok(Answer::Count(count)) => Some(count),
        _ => None,
    }
}

/// Counts each event's sessions and retains only the events that still have one.
async fn count_all(worker: &mut Worker, nodes: &Nodes, events: &mut Vec<u32>) {
    for event in std::mem::take(events) {
        if count(worker, nodes, event).await != Some(0) {
            events.push(event);
        }
    }
}
