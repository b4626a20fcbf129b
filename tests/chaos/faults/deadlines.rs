//! Time-related faults in a service: mass expiry of rows, and failing timers. The `expiry` workload runs concurrently.

use rand::RngExt as _;
use serde_json::json;
use zraft::client::Service;
use zraft::protocol::TimerInfo;

use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;
use crate::work::expiry::CLUSTER;

/// More rows than a single log entry deletes.
const ROWS: u64 = 15_000;
/// The size of a row's key and value.
const ROW_BYTES: u64 = 20;
/// More timers than the workload has at any one time.
const TIMERS: usize = 12;
/// The attempts after 0, 1 and 3 seconds fail, and the one after 7 seconds succeeds.
const FAILING_MS: u64 = 6_500;
/// The delay before the first retry of a timer. It doubles with each attempt.
const FIRST_RETRY_MS: u64 = 1_000;

impl FaultContext<'_> {
    /// Makes many rows expire at the same instant. The service must delete them on its own.
    pub(super) async fn mass_expiry(mut self) -> FaultResult {
        let admin = &self.world.admin;
        let service = admin.service(CLUSTER).await?;
        let before = until_some("the size of the state is known", async || admin.usage(CLUSTER).await).await?;
        // The request ID keeps retries from piling up behind a slow call.
        let (arguments, id) =
            (json!([ROWS, self.duration.as_millis() as u64]), self.random.random::<u64>().to_string());
        let put = async || service.call("put-rows", &arguments, Some(&id)).await.ok()?.result.as_u64();
        let end_ms = until_some(&format!("{ROWS} rows are written"), put).await?;
        let are_deleted = async || {
            let now_ms = now_ms(&service).await.filter(|now_ms| *now_ms >= end_ms)?;
            let usage = admin.usage(CLUSTER).await?;
            (usage.state_bytes < before.state_bytes + ROWS * ROW_BYTES).then_some(now_ms - end_ms)
        };
        let late_ms = until_some(&format!("the rows that end at {end_ms} are deleted"), are_deleted).await?;
        let proof = format!("{ROWS} rows ended at the same moment, and were deleted within {late_ms} ms");
        AppliedFault::of(admin.members(CLUSTER).await?, proof)
    }

    /// Makes timers fail for a while. They must be listed, counted, and retried with backoff until each has run once.
    pub(super) async fn failing_timers(mut self) -> FaultResult {
        let admin = &self.world.admin;
        let service = admin.service(CLUSTER).await?;
        let names: [_; TIMERS] = std::array::from_fn(|_| format!("fault-{}", self.random.random::<u64>()));
        for name in &names {
            if service.call("set-timer", &json!([name, FAILING_MS]), None).await.is_err() {
                return Ok(None);
            }
        }
        let runs = async |name: &String| service.query_as::<u64>("runs", (name,)).await.ok().filter(|runs| *runs > 0);
        // Other faults can hide the failures until the timers have succeeded.
        let observe = async || {
            if runs(&names[0]).await.is_some() {
                return Some(false);
            }
            let (timers, usage) = (admin.failing_timers(CLUSTER).await?, admin.usage(CLUSTER).await?);
            let now_ms = now_ms(&service).await?;
            let listed = timers.iter().filter(|timer| names.contains(&timer.name) && has_backed_off(timer, now_ms));
            (listed.count() == TIMERS && usage.failing_timers >= TIMERS as u64).then_some(true)
        };
        let is_seen = until_some("the failing timers are listed or have run", observe).await?;
        for name in &names {
            let count = until_some(&format!("timer {name} has run"), async || runs(name).await).await?;
            if count > 1 {
                return Err(format!("timer {name} took effect {count} times"));
            }
        }
        let proof =
            format!("{TIMERS} timers failed, were listed, counted and retried with growing pauses, and ran once");
        AppliedFault::of(admin.members(CLUSTER).await?, if is_seen { proof } else { String::new() })
    }
}

/// Returns the service's current time.
async fn now_ms(service: &Service) -> Option<u64> {
    service.query_as("first-end", json!([])).await.ok().map(|(now_ms, _): (u64, Option<u64>)| now_ms)
}

/// Returns whether a timer has failed repeatedly with a doubling delay. An upgrade cuts the delay short.
fn has_backed_off(timer: &TimerInfo, now_ms: u64) -> bool {
    let Some(failure) = timer.failure.as_ref().filter(|failure| (2..=3).contains(&failure.attempts)) else {
        return false;
    };
    let pause_ms = FIRST_RETRY_MS << (failure.attempts - 1);
    let all_pauses_ms = 2 * pause_ms - FIRST_RETRY_MS;
    (failure.since_ms + all_pauses_ms..=now_ms + pause_ms).contains(&timer.at_ms)
}
