//! The priority and CPU time of threads.

use std::time::Duration;

/// Lowers the priority of the calling thread. Snapshots, canaries and uploads can occupy a CPU for seconds, and no
/// request waits for them.
#[cfg(target_os = "linux")]
pub(crate) fn lower_priority() {
    /// The thread gets a quarter of a contended CPU. At the lowest priority it would get 1%, so that a busy node would
    /// finish no snapshot, and its log would keep growing.
    const NICE_INCREMENT: i32 = 5;
    // On Linux, this affects only the calling thread.
    if let Err(error) = rustix::process::nice(NICE_INCREMENT) {
        tracing::warn!(%error, "cannot lower the priority of a background thread: it may slow down requests");
    }
}

/// Does nothing, because other systems would lower the priority of the whole process.
#[cfg(not(target_os = "linux"))]
pub(crate) fn lower_priority() {}

/// Returns the CPU time that the calling thread has used.
pub(super) fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
