//! Clients of the service in `journal.wit`, over HTTP: calls with keys here, and sessions in `socket`.
//!
//! Each list belongs to one client, whose values grow. So the lists show whether calls ran once and in order.

use std::time::Duration;

use bytes::Bytes;
use rand::Rng as _;
use serde_json::{Value, json};
use zraft::client::Service;

use super::component;
use super::worker::Worker;
use crate::history::{Answer, Call, Outcome};

/// The name of the service's cluster.
pub const CLUSTER: &str = "journal";

/// The length at which a client leaves a list.
pub const MAX_LENGTH: u64 = 100;

pub const PACE: Duration = Duration::from_millis(100);

/// How often a call is sent until its outcome counts as unknown. That takes less than the cluster remembers its key.
const MAX_ATTEMPTS: usize = 20;

/// Two builds of the service. They encode the arguments and the result of `append` differently.
pub fn components() -> Result<(Bytes, Bytes), Box<dyn std::error::Error>> {
    let (wit, wat) = (include_str!("journal.wit"), include_str!("journal.wat"));
    let signed = wit.replace("value: u64) -> u64", "value: s64) -> s64");
    Ok((component::service(wit, wat)?, component::service(&signed, wat)?))
}

/// Appends by calls with an `Idempotency-Key`. Some are repeated later, and must get their first answer.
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
            // A call with an unknown outcome may still run, after later ones. It also shows that much time has passed.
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

/// Repeats a call at any node until it has an answer.
async fn append(worker: &mut Worker, list: u32, value: u64) -> Outcome {
    let mut trouble = String::new();
    for _ in 0..MAX_ATTEMPTS {
        trouble = match worker.endpoint(CLUSTER).call("append", &json!([list, value]), value).await {
            Ok((200, length)) => return length_of(&length),
            // No other call has this key.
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

/// What the result of `append` means.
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
