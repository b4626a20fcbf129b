//! Forwards the store's reports to the event loop.

use std::time::{Duration, Instant};

use crate::server::node::messages::event::LocalEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::telemetry::threads::BusyTime;
use crate::store::{Completion, DurableSink, StoreError};
use crate::sys::clock::thread_cpu_time;

/// How often the writer's CPU time is read at most. That takes a system call.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// Called on the store's writer thread.
#[derive(Clone)]
pub(super) struct StoreEvents {
    events: LoopHandle,
    busy_time: BusyTime,
    measure_at: Instant,
}

impl StoreEvents {
    pub(super) fn new(events: LoopHandle, busy_time: BusyTime) -> Self {
        Self { events, busy_time, measure_at: Instant::now() }
    }
}

impl DurableSink for StoreEvents {
    fn durable(&mut self, completions: Vec<Completion>) {
        // The event loop takes events until the store is closed; later reports are not needed.
        let _ = self.events.blocking_send(LocalEvent::Durable(completions));

        let now = Instant::now();
        if now >= self.measure_at {
            self.measure_at = now + MEASURE_INTERVAL;
            self.busy_time.raise_to(thread_cpu_time());
        }
    }

    fn failed(&mut self, error: StoreError) {
        let _ = self.events.blocking_send(LocalEvent::StoreFailed(error));
    }
}
