//! A node's recent load and events, for the console.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::MissedTickBehavior;

use crate::server::telemetry::latencies::{Latencies, LatencyCounts};
use crate::sys::clock::wall_clock_ms;
use crate::util::text::shorten;

/// The interval that a [`LoadSample`] covers.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Number of samples to keep: ten minutes' worth.
const MAX_SAMPLES: usize = 120;

/// Number of events to keep.
const MAX_EVENTS: usize = 256;

/// Maximum size of an event's text, in bytes. Some events quote a component.
const MAX_TEXT_BYTES: usize = 1024;

/// The node's load during one interval, across all its clusters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoadSample {
    /// The end of the interval, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    /// Completed client writes per second, including those of sessions.
    pub(crate) writes_per_second: f64,
    pub(crate) queries_per_second: f64,
    /// Latencies in milliseconds; `None` if there was nothing to measure.
    pub(crate) write_p50_ms: Option<f64>,
    pub(crate) write_p99_ms: Option<f64>,
    pub(crate) query_p50_ms: Option<f64>,
    pub(crate) query_p99_ms: Option<f64>,
    pub(crate) fsync_p99_ms: Option<f64>,
}

/// An event of interest to an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecentEvent {
    /// In milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    pub(crate) severity: Severity,
    /// The name of the cluster's peer on this node; `None` if the event concerns the node itself.
    pub(crate) cluster: Option<String>,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Info,
    Warning,
    Error,
}

/// The recent load samples and events. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Recent(Arc<Shared>);

#[derive(Default)]
struct Shared {
    load: Mutex<VecDeque<LoadSample>>,
    events: Mutex<VecDeque<RecentEvent>>,
}

impl Recent {
    /// The load, oldest first.
    pub(crate) fn load(&self) -> Vec<LoadSample> {
        lock(&self.0.load).iter().cloned().collect()
    }

    /// The events, oldest first.
    pub(crate) fn events(&self) -> Vec<RecentEvent> {
        lock(&self.0.events).iter().cloned().collect()
    }

    /// Records an event of the node, or of its peer in `cluster`.
    pub(crate) fn add(&self, severity: Severity, cluster: Option<&str>, text: impl Into<String>) {
        let text: String = text.into();
        let text = shorten(&text, MAX_TEXT_BYTES).to_owned();
        let event = RecentEvent { at_ms: wall_clock_ms(), severity, cluster: cluster.map(str::to_owned), text };
        push(&mut lock(&self.0.events), event, MAX_EVENTS);
    }

    /// Samples the load until the node stops.
    pub(crate) async fn sample(self, latencies: Latencies) {
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last = (ticks.tick().await, latencies.counts());
        loop {
            let now = (ticks.tick().await, latencies.counts());
            let sample = LoadSample::between(&last.1, &now.1, now.0 - last.0, wall_clock_ms());
            push(&mut lock(&self.0.load), sample, MAX_SAMPLES);
            last = now;
        }
    }
}

impl LoadSample {
    fn between(earlier: &LatencyCounts, now: &LatencyCounts, elapsed: Duration, at_ms: u64) -> Self {
        let (writes, queries) = (now.writes.since(&earlier.writes), now.queries.since(&earlier.queries));
        let per_second = |count: u64| count as f64 / elapsed.as_secs_f64().max(f64::EPSILON);
        Self {
            at_ms,
            writes_per_second: per_second(writes.count()),
            queries_per_second: per_second(queries.count()),
            write_p50_ms: writes.quantile_ms(0.5),
            write_p99_ms: writes.quantile_ms(0.99),
            query_p50_ms: queries.quantile_ms(0.5),
            query_p99_ms: queries.quantile_ms(0.99),
            fsync_p99_ms: now.syncs.since(&earlier.syncs).quantile_ms(0.99),
        }
    }
}

/// Appends an item, and drops the oldest if the queue is full.
fn push<T>(kept: &mut VecDeque<T>, item: T, capacity: usize) {
    if kept.len() >= capacity {
        kept.pop_front();
    }
    kept.push_back(item);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Each change is a single step, so a panic cannot leave it half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::telemetry::latencies::Counted;

    #[test]
    fn a_sample_has_the_rates_and_latencies_of_its_time() {
        let latencies = Latencies::new(Arc::default(), Arc::default());
        latencies.ended(Counted::Write, 5_000_000, Ok(()));
        let earlier = latencies.counts();
        (0..50).for_each(|_| latencies.ended(Counted::Write, 1_000, Ok(())));
        let sample = LoadSample::between(&earlier, &latencies.counts(), Duration::from_secs(5), 7);
        assert_eq!((sample.at_ms, sample.writes_per_second, sample.queries_per_second), (7, 10.0, 0.0));
        assert!(sample.write_p99_ms.is_some_and(|p99_ms| p99_ms <= 1.0), "{sample:?}");
        assert_eq!((sample.query_p50_ms, sample.fsync_p99_ms), (None, None));
    }

    #[test]
    fn only_the_latest_events_are_kept_and_long_ones_are_truncated() {
        let recent = Recent::default();
        (0..=MAX_EVENTS).for_each(|number| recent.add(Severity::Info, Some("kv"), number.to_string()));
        let events = recent.events();
        assert_eq!((events.len(), events[0].text.as_str()), (MAX_EVENTS, "1"));
        recent.add(Severity::Error, None, "ä".repeat(MAX_TEXT_BYTES));
        assert_eq!(recent.events().last().unwrap().text.len(), MAX_TEXT_BYTES);
    }
}
