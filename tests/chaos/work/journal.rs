//! HTTP clients of the service in `journal.wit`. This module makes calls with idempotency keys, and `socket` uses
//! sessions.
//!
//! Each list belongs to one client, which appends increasing values. The lists therefore show whether calls ran once
//! and in order.

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use serde_json::{Value, json};
use zraft::client::Service;
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::component;
use super::worker::Worker;

/// The name of the service's cluster.
pub const CLUSTER: &str = "journal";

/// The length at which a client moves on to a new list.
pub const MAX_LENGTH: u64 = 100;

pub const PACE: Duration = Duration::from_millis(100);

/// Maximum number of attempts before a call's outcome counts as unknown. All attempts finish before the cluster forgets
/// the key.
const MAX_ATTEMPTS: usize = 20;

/// Returns two builds of the service that encode the arguments and result of `append` differently.
pub fn components() -> Result<(Bytes, Bytes), Box<dyn std::error::Error>> {
    let (wit, wat) = (include_str!("journal.wit"), include_str!("journal.wat"));
    let signed = wit.replace("value: u64) -> u64", "value: s64) -> s64");
    Ok((component::service(wit, wat)?, component::service(&signed, wat)?))
}

/// Appends values using an `Idempotency-Key`. Some calls are retried later and must return their original answer.
pub async fn call_with_keys(mut worker: Worker) {
    let (mut list, mut earlier) = (worker.list(), None);
    while !worker.is_stopped() {
        let (value, called_ns) = (worker.value(), worker.now_ns());
        let outcome = append(&mut worker, list, value).await;
        worker.record_since(called_ns, Call::Append { list, value }, outcome.clone());
        if let Some((list, value, first)) = earlier.take_if(|_| worker.rng.random_ratio(1, 20)) {
            let called_ns = worker.now_ns();
            let again = append(&mut worker, list, value).await;
            if again != first && !matches!(again, Outcome::Unknown(_)) {
                let why = format!("the call got {first:?} at first, and then {again:?}");
                worker.record_since(called_ns, Call::Append { list, value }, Outcome::Ok(Answer::Broken(why)));
            }
        }
        let Outcome::Ok(Answer::Length(length)) = outcome else {
            // A call with an unknown outcome might still run after later calls. It also means that a long time has
            // passed.
            (list, earlier) = (worker.list(), None);
            continue;
        };
        earlier.get_or_insert((list, value, outcome));
        if length >= MAX_LENGTH {
            list = worker.list();
        }
        worker.pause(PACE).await;
    }
}

/// Retries a call on random nodes until it gets an answer.
async fn append(worker: &mut Worker, list: u32, value: u64) -> Outcome {
    let mut trouble = String::new();
    for _ in 0..MAX_ATTEMPTS {
        trouble = match worker.endpoint(CLUSTER).call("append", &json!([list, value]), value).await {
            Ok((200, length)) => return length_of(&length),
            // No other call uses this key, so a conflict is a bug.
            Ok((409, problem)) if problem.to_string().contains("request ID") => {
                return Outcome::Ok(Answer::Broken(problem.to_string()));
            }
            Ok((_, problem)) => problem.to_string(),
            Err(error) => error,
        };
        tokio::time::sleep(PACE).await;
    }
    Outcome::Unknown(trouble)
}

/// Converts the result of `append` to an outcome.
pub fn length_of(result: &Value) -> Outcome {
    Outcome::Ok(result.as_u64().map_or_else(|| Answer::Broken(format!("{result} is no length")), Answer::Length))
}

/// Reads all lists.
pub async fn read_all(mut worker: Worker) {
    let Some(service) = connect(&worker).await else { return };
    for list in 0..worker.list() {
        let act = || async {
            let read = service.query_as("read", (list,)).await;
            read.map_or_else(|error| Outcome::Failed(error.to_string()), |all| Outcome::Ok(Answer::List(all)))
        };
        if worker.record_until_ok(Call::ReadList { list }, act).await.is_none() {
            return;
        }
    }
}

async fn connect(worker: &Worker) -> Option<Service> {
    for _ in 0..MAX_ATTEMPTS {
        if let Ok(service) = Service::new(worker.light(CLUSTER)).await {
            return Some(service);
        }
        tokio::time::sleep(PACE).await;
    }
    None
}
