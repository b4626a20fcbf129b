//! Increments that run exactly once, regardless of node and connection failures. Clients wait for each answer as long
//! as the session is alive. One of the two counters is in state that only exact snapshots keep.

use std::time::Duration;

use rand::RngExt as _;
use tokio::sync::watch;
use zraft::client::{LightSession, PendingWrite, Session, SessionFailure};
use zraft_test_support::chaos::history::{Answer, Call, Outcome};

use super::outcome::{of_read, of_write};
use super::worker::Worker;

const TIMEOUT: Duration = Duration::from_secs(10);
const PACE: Duration = Duration::from_millis(200);
/// Maximum number of requests per session.
const MAX_REQUESTS: u32 = 300;
/// How long a client waits for an answer. The answer arrives as soon as the client can reach the cluster.
pub const MAX_WAIT: Duration = Duration::from_secs(90);

/// How soon a follower must have the last count, once the faults and the writes are over.
const TOLD_WITHIN: Duration = Duration::from_secs(30);

/// A backend whose replies begin with a count.
pub struct Counter {
    pub cluster: &'static str,
    increment: &'static [u8],
    query: &'static [u8],
}

pub const BUNDLED: Counter = Counter { cluster: "counter", increment: b"1", query: b"null" };

/// `tests/guests/hidden`. The rest of each reply shows its other hidden state, which the hash chain then covers.
/// Its query watches no key.
pub const HIDDEN: Counter = Counter { cluster: "hidden", increment: b"use", query: b"uses" };

pub async fn run(mut worker: Worker, counter: Counter) {
    let light = worker.light(counter.cluster);
    while let Some((session, _)) = worker.session(counter.cluster, TIMEOUT).await {
        for _ in 0..MAX_REQUESTS {
            let outcome = if worker.rng.random_ratio(4, 5) {
                let add = async { of_write(increment(&session, &counter).await) };
                worker.record(Call::Increment, add).await
            } else {
                worker.record(Call::ReadCounter, read(&light, &counter)).await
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

async fn increment(session: &Session, counter: &Counter) -> Result<Answer, SessionFailure> {
    let pending = session.submit(counter.increment).await?;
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
    let first_word = reply.split(|byte| *byte == b' ').next().unwrap_or_default();
    Answer::Count(serde_json::from_slice(first_word).unwrap_or(0))
}

async fn read(session: &LightSession, counter: &Counter) -> Outcome {
    of_read(session.query(counter.query).await.map(|reply| count(&reply)))
}

/// Follows the count. Each answer is recorded as a read, so the checker finds one that goes back.
pub async fn follow(mut worker: Worker, counter: Counter) {
    let (light, quiet) = (worker.light(counter.cluster), worker.until_quiet());
    let (sender, mut told) = watch::channel(0);
    let caught_up = async {
        quiet.await;
        let last = loop {
            match read(&light, &counter).await {
                Outcome::Ok(Answer::Count(last)) => break last,
                _ => tokio::time::sleep(PACE).await,
            }
        };
        tokio::time::timeout(TOLD_WITHIN, told.wait_for(|told| *told >= last)).await.is_ok()
    };
    let has_caught_up = tokio::select! {
        has_caught_up = caught_up => has_caught_up,
        () = record_answers(&mut worker, &counter, &sender) => unreachable!("it follows for ever"),
    };

    // What the follower still shows is then a stale read.
    if !has_caught_up {
        let shown = Answer::Count(*told.borrow());
        worker.record(Call::ReadCounter, async { Outcome::Ok(shown) }).await;
    }
}

async fn record_answers(worker: &mut Worker, counter: &Counter, told: &watch::Sender<u64>) {
    loop {
        tokio::time::sleep(PACE).await;
        let Ok((session, _)) = worker.try_session(counter.cluster, TIMEOUT).await else { continue };
        let mut follow = session.follow(counter.query);
        loop {
            let called_ns = worker.now_ns();
            match follow.next().await.map(|answer| count(&answer.value)) {
                Ok(answer @ Answer::Count(count)) => {
                    worker.record_since(called_ns, Call::ReadCounter, Outcome::Ok(answer));
                    told.send_replace(count);
                }
                Err(SessionFailure::Ended(_)) => break,
                _ => tokio::time::sleep(PACE).await,
            }
        }
    }
}

pub async fn read_all(mut worker: Worker, counter: Counter) {
    let light = worker.light(counter.cluster);
    worker.record_until_ok(Call::ReadCounter, || read(&light, &counter)).await;
}
