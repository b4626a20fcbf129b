//! How long the machine has slept. `Instant` stands still meanwhile on Linux and macOS, but not on Windows.

use std::time::Duration;

/// Returns the time that the machine has slept since it booted, or slightly less.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) fn time_asleep() -> Duration {
    read(libc::CLOCK_BOOTTIME).saturating_sub(read(libc::CLOCK_MONOTONIC))
}

#[cfg(target_os = "macos")]
pub(crate) fn time_asleep() -> Duration {
    read(libc::CLOCK_MONOTONIC_RAW).saturating_sub(read(libc::CLOCK_UPTIME_RAW))
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_os = "macos")))]
pub(crate) fn time_asleep() -> Duration {
    Duration::ZERO
}

/// Returns zero if the system lacks the clock.
#[cfg(any(target_os = "linux", target_os = "android", target_os = "macos"))]
#[allow(unsafe_code)]
fn read(clock: libc::clockid_t) -> Duration {
    // rustix has a safe wrapper, which the client would have to compile for this call alone.
    // SAFETY: a `timespec` consists of integers, for which zero is valid. The call only writes to it.
    let time = unsafe {
        let mut time: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(clock, &raw mut time);
        time
    };
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}
