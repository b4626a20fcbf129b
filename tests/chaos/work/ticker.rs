//! A client of the backend in `tests/guests/ticker`. Its commands emit events, and some crash afterwards.

use std::time::Duration;

use rand::Rng as _;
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
/// One of this many commands is refused after its event. That ends the instance, so earlier commands run again.
const CRASH_ONE_IN: u32 = 30;

pub async fn run(mut worker: Worker) {
    let session = worker.light(CLUSTER);
    while !worker.is_stopped() {
        let (id, fails) = (worker.value(), worker.rng.random_ratio(1, CRASH_ONE_IN));
        let (call, action) =
            if fails { (Call::Fail { id }, EMIT_AND_REFUSE) } else { (Call::Emit { first: id, count: 1 }, EMIT) };
        let act = async {
            of_write(match session.write([&[action], KEY, &id.to_be_bytes()].concat()).await {
                Err(SessionError::Failed(RequestError::Skipped { .. })) if fails => Ok(Answer::Done),
                Err(SessionError::Refused(why)) => Ok(Answer::Broken(why)),
                written => written.map(|written| Answer::Index(written.index.0)),
            })
        };
        worker.record(call, act).await;
        worker.pause(PACE).await;
    }
}
