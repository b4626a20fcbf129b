//! The results of a load run.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

/// The latencies and failures of a period.
#[derive(Clone, Debug, Default)]
pub struct Measurement {
    /// The length of the period.
    pub elapsed: Duration,
    /// The latencies of successful writes.
    pub writes: Latencies,
    /// The latencies of successful reads.
    pub reads: Latencies,
    /// The number of failed requests, by reason. After 16 different reasons, further ones are counted together.
    pub failures: BTreeMap<String, u64>,
}

impl Measurement {
    /// Maximum number of reasons that are counted separately. Further ones count as [`Measurement::OTHERS`].
    const MAX_REASONS: usize = 16;
    const OTHERS: &str = "other reasons";

    /// Successful requests per second.
    #[must_use]
    pub fn throughput(&self) -> f64 {
        self.all().count() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The latencies of reads and writes together.
    #[must_use]
    pub fn all(&self) -> Latencies {
        let mut all = self.writes.clone();
        all.add(&self.reads);
        all
    }

    /// The number of failed requests.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.failures.values().sum()
    }

    pub(super) fn fail(&mut self, reason: &str, count: u64) {
        let is_known = self.failures.len() < Self::MAX_REASONS || self.failures.contains_key(reason);
        let reason = if is_known { reason } else { Self::OTHERS };
        *self.failures.entry(reason.to_owned()).or_default() += count;
    }

    /// Adds another measurement, including its `elapsed`.
    pub(super) fn add(&mut self, other: &Self) {
        self.elapsed += other.elapsed;
        self.writes.add(&other.writes);
        self.reads.add(&other.reads);
        other.failures.iter().for_each(|(reason, count)| self.fail(reason, *count));
    }
}

/// A histogram of latencies.
#[derive(Clone, Debug)]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        // Three significant digits over the whole range take about 20 KiB.
        Self(Histogram::new_with_bounds(1, Self::MAX_US, 3).expect("the bounds are valid"))
    }
}

impl Latencies {
    /// The longest recorded latency, a minute. Longer ones count as this.
    const MAX_US: u64 = 60_000_000;

    pub(super) fn record(&mut self, latency: Duration) {
        let us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.0.saturating_record(us);
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.0.add(&other.0).expect("all histograms have the same bounds");
    }

    /// The number of requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency that this percentage of the requests did not exceed.
    #[must_use]
    pub fn percentile(&self, percent: f64) -> Duration {
        Duration::from_micros(self.0.value_at_percentile(percent))
    }

    /// The mean latency.
    #[must_use]
    pub fn mean(&self) -> Duration {
        Duration::from_secs_f64(self.0.mean() / 1e6)
    }

    /// The longest latency.
    #[must_use]
    pub fn max(&self) -> Duration {
        Duration::from_micros(self.0.max())
    }
}
