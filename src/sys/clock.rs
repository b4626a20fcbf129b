//! The system clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the system time in milliseconds since the Unix epoch.
pub(crate) fn wall_clock_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn to_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("a duration since 1970 fits 64 bits of milliseconds")
}
