//! Processor time of background threads.

use std::time::Duration;

/// Gives the calling thread the lowest priority. Snapshots and canaries take a whole processor for seconds, and no
/// request waits for them.
#[cfg(target_os = "linux")]
pub(super) fn lower_priority() {
    const LOWEST_PRIORITY: i32 = 19;
    // On Linux, this sets the priority of the calling thread alone.
    if let Err(error) = rustix::process::setpriority_process(None, LOWEST_PRIORITY) {
        tracing::warn!(%error, "cannot lower the priority of a background thread: it may slow down requests");
    }
}

/// On other systems, the priority is that of the whole process.
#[cfg(not(target_os = "linux"))]
pub(super) fn lower_priority() {}

/// Returns the processor time that the calling thread has used.
pub(super) fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::try_from(time).unwrap_or_default()
}
