//! The priority of background threads.

use crate::sys::process::lower_thread_priority;

/// The thread gets a quarter of a contended CPU. At the lowest priority it would get 1%, so that a busy node would
/// finish no snapshot, and its log would keep growing.
const NICE_INCREMENT: i32 = 5;

/// Lowers the priority of the calling thread, on systems that can. Snapshots, canaries and uploads can occupy a CPU for
/// seconds, and no request waits for them.
pub(crate) fn lower_priority() {
    if let Err(error) = lower_thread_priority(NICE_INCREMENT) {
        tracing::warn!(%error, "cannot lower the priority of a background thread: it may slow down requests");
    }
}
