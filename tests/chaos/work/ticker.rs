//! A client of the backend in `tests/guests/ticker`. Its commands emit events, and some are refused or crash afterwards.

use std::time::Duration;

use rand::RngExt as _;
use zraft::client::SessionError;
use zraft::protocol::RequestError;
use zraft_test_support::chaos::history::{Answer, Call};

use super::consumer::Stream;
use super::outcome::of_write;
use super::worker::Worker;

/// The name of the backend's cluster.
pub const CLUSTER: &str = "ticker";

pub const TICKS: Stream = Stream {
    cluster: CLUSTER,
    name: "ticks",
    id: |tick| Some(u64::from_be_bytes(tick.strip_prefix(KEY)?.try_into().ok()?)),
};

/// Some faults wait for a snapshot, so the cluster must not be much quieter than the others.
const PACE: Duration = Duration::from_millis(120);
/// All commands write this key, so that only the events grow.
const KEY: &[u8] = b"only key";
/// The actions of the backend.
const EMIT: u8 = 1;
const EMIT_AND_REFUSE: u8 = 2;
const KEEP_AND_REFUSE: u8 = 6;
/// The backend's reason for those refusals.
const REFUSAL: &str = "refused after an event";

pub async fn run(mut worker: Worker) {
    let session = worker.light(CLUSTER);
    while !worker.is_stopped() {
        let id = worker.value();
        let (call, action) = match worker.rng.random_range(0..30) {
            // This ends the instance, so earlier commands run again.
            0 => (Call::Fail { id }, EMIT_AND_REFUSE),
            1..5 => (Call::Emit { first: id, count: 1 }, KEEP_AND_REFUSE),
            _ => (Call::Emit { first: id, count: 1 }, EMIT),
        };
        let act = async {
            of_write(match session.write([&[action], KEY, &id.to_be_bytes()].concat()).await {
                Err(SessionError::Failed(RequestError::Skipped { .. })) if action == EMIT_AND_REFUSE => {
                    Ok(Answer::Done)
                }
                Err(SessionError::Refused(why)) if action == KEEP_AND_REFUSE && why == REFUSAL => Ok(Answer::Done),
                Err(SessionError::Refused(why)) => Ok(Answer::Broken(why)),
                written => written.map(|written| Answer::Index(written.index.0)),
            })
        };
        worker.record(call, act).await;
        worker.pause(PACE).await;
    }
}
