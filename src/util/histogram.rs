//! A latency histogram. Any thread can record a latency, at the cost of two atomic additions.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The upper bounds of the buckets, in microseconds. An extra bucket counts longer latencies.
pub const BOUNDS_US: [u64; 16] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000, 10_000_000,
];

const BUCKETS: usize = BOUNDS_US.len() + 1;

/// Latencies since the process was started.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

/// The content of a [`Histogram`] at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistogramCounts {
    /// The number of latencies in each bucket.
    pub buckets: [u64; BUCKETS],
    /// The sum of all latencies, in microseconds.
    pub sum_us: u64,
}

impl Histogram {
    /// Counts a latency.
    pub fn observe(&self, latency: Duration) {
        let latency_us = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_US.partition_point(|bound_us| *bound_us < latency_us);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(latency_us, Ordering::Relaxed);
    }

    /// Returns the current counts.
    #[must_use]
    pub fn counts(&self) -> HistogramCounts {
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        HistogramCounts { buckets: std::array::from_fn(|at| load(&self.buckets[at])), sum_us: load(&self.sum_us) }
    }
}

impl HistogramCounts {
    /// The total number of latencies.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the counts that were added since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let buckets = std::array::from_fn(|at| self.buckets[at].wrapping_sub(earlier.buckets[at]));
        Self { buckets, sum_us: self.sum_us.wrapping_sub(earlier.sum_us) }
    }

    /// Returns the quantile `share` (0 to 1) in milliseconds, or `None` if the histogram is empty. The value is
    /// interpolated within its bucket, and capped at the last bound.
    #[must_use]
    pub fn quantile_ms(&self, share: f64) -> Option<f64> {
        let count = self.count();
        if count == 0 {
            return None;
        }
        let rank = share * count as f64;
        let (mut before, mut lower_us) = (0, 0);
        for (in_bucket, upper_us) in self.buckets.iter().zip(BOUNDS_US) {
            if *in_bucket > 0 && (before + in_bucket) as f64 >= rank {
                let part = (rank - before as f64) / *in_bucket as f64;
                return Some((lower_us as f64 + part * (upper_us - lower_us) as f64) / 1000.0);
            }
            (before, lower_us) = (before + in_bucket, upper_us);
        }
        Some(lower_us as f64 / 1000.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_is_counted_in_the_first_bucket_whose_bound_it_does_not_exceed() {
        let histogram = Histogram::default();
        for latency_us in [0, 100, 101, 10_000_000, 10_000_001, u64::MAX / 2] {
            histogram.observe(Duration::from_micros(latency_us));
        }
        let counts = histogram.counts();
        assert_eq!((counts.buckets[0], counts.buckets[1]), (2, 1));
        assert_eq!((counts.buckets[BUCKETS - 2], counts.buckets[BUCKETS - 1]), (1, 2));
        assert_eq!(counts.count(), 6);
    }

    #[test]
    fn quantiles_can_be_computed_for_an_interval() {
        let histogram = Histogram::default();
        assert_eq!(histogram.counts().quantile_ms(0.5), None);
        (0..100).for_each(|_| histogram.observe(Duration::from_secs(60)));
        assert_eq!(histogram.counts().quantile_ms(0.5), Some(10_000.0), "more than the last bound is not known");
        let before = histogram.counts();
        (0..90).for_each(|_| histogram.observe(Duration::from_micros(600)));
        (0..10).for_each(|_| histogram.observe(Duration::from_millis(7)));
        let since = histogram.counts().since(&before);
        assert_eq!((since.count(), since.sum_us), (100, 90 * 600 + 10 * 7_000));
        assert_eq!((since.quantile_ms(0.45), since.quantile_ms(0.95)), (Some(0.75), Some(7.5)));
    }
}
