//! Timeouts, polling, and a runtime to block on.

use std::time::{Duration, Instant};

/// Timeout after which tests consider an operation broken.
pub const MAX_WAIT: Duration = Duration::from_secs(30);
/// Timeout for whatever needs seconds of CPU time: compilations and snapshots, which yield to the other tests, and
/// polling, which spawns processes. On a slow and busy machine, one compilation takes 20 s.
pub const MAX_WORK: Duration = Duration::from_secs(180);
/// The bounds of the polling interval, which grows with the wait. Some checks spawn a process, which costs 25 ms of CPU
/// time, and so delays what the test is waiting for.
const MIN_POLL: Duration = Duration::from_millis(50);
const MAX_POLL: Duration = Duration::from_millis(500);

/// Waits until a condition holds. `what` describes it in the panic message.
pub fn until(what: &str, holds: impl Fn() -> bool) {
    until_some(what, || holds().then_some(()));
}

/// Polls `find` until it returns a value.
pub fn until_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(begin.elapsed() < MAX_WORK, "gave up waiting until {what}");
        std::thread::sleep((begin.elapsed() / 4).clamp(MIN_POLL, MAX_POLL));
    }
}

/// Creates a runtime for clients.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}
