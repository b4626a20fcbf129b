//! Increments that run exactly once, regardless of node and connection failures. Clients wait for each answer as long
//! as the session is alive.

use std::time::Duration;

use rand::Rng as _;
use zraft::client::{Api, Json, LightSession, PendingWrite, Session, SessionError, SessionFailure, Typed};
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::outcome::{of_read, of_write};
use super::worker::Worker;

const TIMEOUT: Duration = Duration::from_secs(10);
const PACE: Duration = Duration::from_millis(200);
/// Maximum number of requests per session.
const MAX_REQUESTS: u32 = 300;
/// How long a client waits for an answer. The answer arrives as soon as the client can reach the cluster.
pub const MAX_WAIT: Duration = Duration::from_secs(90);

enum Counter {}

impl Api for Counter {
    type Codec = Json;
    type Command = i64;
    type Query = ();
    type Reply = i64;
}

pub async fn run(mut worker: Worker) {
    let counter = Typed::<Counter, _>::new(worker.light("counter"));
    while let Some((session, _)) = worker.session("counter", TIMEOUT).await {
        for _ in 0..MAX_REQUESTS {
            let outcome = if worker.rng.random_ratio(4, 5) {
                let add = async { of_write(increment(&session).await) };
                worker.record(Call::Increment, add).await
            } else {
                worker.record(Call::ReadCounter, read(&counter)).await
            };
            // After an unknown outcome the session might still retry the write, so continue with a new session.
            let is_over = session.is_suspended() || matches!(outcome, Outcome::Unknown(_));
            if is_over || worker.is_stopped() {
                break;
            }
            worker.pause(PACE).await;
        }
        let _ = session.close().await;
    }
}

async fn increment(session: &Session) -> Result<Answer, SessionFailure> {
    let pending = session.submit(b"1".as_slice()).await?;
    let written = answered(pending).await?;
    Ok(count(&written.reply))
}

/// Waits for the answer to a write that the session has accepted.
pub async fn answered(pending: PendingWrite) -> Result<zraft::client::Written, SessionFailure> {
    let unanswered = |_| Err(SessionFailure::Unanswered { after: MAX_WAIT, trouble: None });
    tokio::time::timeout(MAX_WAIT, pending).await.unwrap_or_else(unanswered)
}

/// Parses the count in a reply. An invalid reply is mapped to 0, which no increment returns.
fn count(reply: &[u8]) -> Answer {
    Answer::Count(serde_json::from_slice(reply).unwrap_or(0))
}

async fn read(counter: &Typed<Counter, LightSession>) -> Outcome {
    let read: Result<_, SessionError> = counter.session().query(b"null".as_slice()).await;
    of_read(read.map(|reply| count(&reply)))
}

pub async fn read_all(mut worker: Worker) {
    let counter = Typed::<Counter, _>::new(worker.light("counter"));
    worker.record_until_ok(Call::ReadCounter, || read(&counter)).await;
}
