//! The priority of background threads.

use crate::sys::process::lower_thread_priority;
use crate::wasm::GUEST_THREAD_STACK_BYTES;

/// The thread gets a quarter of a contended CPU. At the lowest priority it would get 1%, so that a busy node would
/// finish no snapshot, and its log would keep growing.
const NICE_INCREMENT: i32 = 5;

/// Runs components on a new thread of low priority.
pub(super) fn spawn_background(name: &str, work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let thread = std::thread::Builder::new().name(name.to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
    let run = || {
        lower_priority();
        work();
    };
    thread.spawn(run).map(drop)
}

/// Lowers the priority of the calling thread, on systems that can. Snapshots, canaries and uploads can occupy a CPU for
/// seconds, and no request waits for them.
pub(crate) fn lower_priority() {
    if let Err(error) = lower_thread_priority(NICE_INCREMENT) {
        tracing::warn!(%error, "cannot lower the priority of a background thread: it may slow down requests");
    }
}
