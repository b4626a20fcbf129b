//! Nothing waits for a task that has ended with its runtime.

use std::time::Duration;

use tokio::time::timeout;

use super::network::Link;
use super::testbed::{GENEROUS_TIMEOUT, simulate};
use crate::client::SessionFailure;

fn on_another_runtime<T>(limit: Duration, work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async { timeout(limit, work).await.expect("it hangs") })
}

#[test]
fn a_lease_is_lost_at_once_and_cannot_be_released() {
    let lease = simulate(Link::FAST, 0, async |testbed| testbed.locks().acquire("door").await.unwrap());

    assert!(!lease.is_held(), "nothing renews it");
    on_another_runtime(Duration::ZERO, lease.lost());
    assert_eq!(on_another_runtime(Duration::ZERO, lease.release()), Err(SessionFailure::Dropped));
}

#[test]
fn a_live_query_fails() {
    let mut live = simulate(Link::FAST, 0, async |testbed| {
        let mut live = testbed.live(0).await;
        live.next().await.unwrap();
        live
    });

    let error = on_another_runtime(2 * GENEROUS_TIMEOUT, live.next()).unwrap_err().to_string();
    assert!(error.contains("the tokio runtime in which it was created has ended"), "{error}");
}
