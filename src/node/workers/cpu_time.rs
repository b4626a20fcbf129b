//! The priority and CPU time of threads.

use std::time::Duration;

/// Gives the calling thread the lowest priority. Snapshots and canaries occupy a CPU for seconds, and no request waits
/// for them.
#[cfg(target_os = "linux")]
pub(super) fn lower_priority() {
    const LOWEST_PRIORITY: i32 = 19;
    // On Linux, this affects only the calling thread.
    if let Err(error) = rustix::process::setpriority_process(None, LOWEST_PRIORITY) {
        tracing::warn!(%error, "cannot lower the priority of a background thread: it may slow down requests");
    }
}

/// Does nothing, because other systems would lower the priority of the whole process.
#[cfg(not(target_os = "linux"))]
pub(super) fn lower_priority() {}

/// Returns the CPU time that the calling thread has used.
pub(super) fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
