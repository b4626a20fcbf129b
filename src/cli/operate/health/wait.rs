//! `zraft health --wait`: retries a check until it passes.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use crate::cli::common::output::{Failure, complain};
use crate::cli::common::units::exact_time;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Even the last attempt gets this long, so that it can tell why the check fails.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// After this time, a terminal shows what the command waits for. The cause might be a wrong address or directory.
const NOTE_AFTER: Duration = Duration::from_secs(5);

/// Calls `attempt` with the time that is left, until it succeeds. Returns the last failure after `limit_ms`.
pub(super) fn retry(limit_ms: u64, attempt: impl Fn(Duration) -> Result<(), Failure>) -> Result<(), Failure> {
    let started = Instant::now();
    let time_left = || Duration::from_millis(limit_ms).saturating_sub(started.elapsed());
    let mut needs_note = std::io::stderr().is_terminal();

    while let Err(failure) = attempt(time_left().max(MIN_ATTEMPT_TIMEOUT)) {
        if time_left().is_zero() {
            return Err(failure.with_advice(&format!("gave up waiting after {}", exact_time(limit_ms))));
        }
        if needs_note && started.elapsed() >= NOTE_AFTER {
            complain(format_args!("note: waiting for up to {}: {failure}", exact_time(limit_ms)));
            needs_note = false;
        }
        std::thread::sleep(RETRY_PAUSE.min(time_left()));
    }
    Ok(())
}
