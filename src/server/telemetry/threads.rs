//! How busy the threads are that limit a node: those whose work cannot be spread over more cores, and the I/O threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::transport::Runtimes;

/// The time for which a thread has worked. It never decreases. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyTime(Arc<AtomicU64>);

impl BusyTime {
    pub(crate) fn raise_to(&self, total: Duration) {
        self.0.fetch_max(u64::try_from(total.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }
}

/// The threads of a node.
pub(crate) struct Threads {
    pub(crate) runtimes: Runtimes,
    pub(crate) event_loop: BusyTime,
    pub(crate) log_writer: BusyTime,
}

impl Threads {
    /// Returns the label and the busy time of each thread. Must be called on the event loop's runtime.
    pub(crate) fn busy_times(&self) -> Vec<(&'static str, Duration)> {
        let Runtimes { network, handshakes: pool, .. } = &self.runtimes;
        let mut times = vec![("event_loop", self.event_loop.get()), ("log_writer", self.log_writer.get())];
        times.push(("io", mean_busy_time(pool)));
        times.extend((network.id() != Handle::current().id()).then(|| ("network", mean_busy_time(network))));
        times
    }
}

fn mean_busy_time(runtime: &Handle) -> Duration {
    let metrics = runtime.metrics();
    let total: Duration = (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum();
    total.div_f64(metrics.num_workers() as f64)
}
