//! Detects a link that holds its sender back: data waits for the congestion window all the time, and yet little arrives.
//!
//! A sender that waits for its disk, for a rate limit or for a slow reader does not fill that window.

use std::time::{Duration, Instant};

/// How long data must wait without a break.
const PERIOD: Duration = Duration::from_secs(3);

/// A longer time without acknowledgements is an outage or a paused process, and says nothing about the link's rate.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A link that carries this much is busy, not slow.
const FAST_BYTES_PER_SECOND: f64 = 1e6;

/// How long a measurement is reported, so that a warning does not vanish between two large entries.
const REPORTED_FOR: Duration = Duration::from_secs(10);

/// What a connection carried while its link held it back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SlowLink {
    pub(crate) bytes_per_second: f64,
    pub(crate) loss_percent: f64,
    measured_at: Instant,
}

/// Measures the periods in which a connection's congestion window is full.
#[derive(Clone)]
pub(super) struct SaturationMeter {
    period_start: Instant,
    acknowledged_at: Instant,
    acknowledged_bytes: u64,
    lost_bytes: u64,
    /// The result of the last complete period.
    slow_link: Option<SlowLink>,
}

impl SaturationMeter {
    pub(super) fn new(now: Instant) -> Self {
        Self { period_start: now, acknowledged_at: now, acknowledged_bytes: 0, lost_bytes: 0, slow_link: None }
    }

    /// Counts an acknowledged packet. `is_app_limited` means that no data waits for the congestion window.
    pub(super) fn acknowledged(&mut self, now: Instant, bytes: u64, is_app_limited: bool) {
        if is_app_limited || now - self.acknowledged_at > MAX_PAUSE {
            *self = Self { slow_link: self.slow_link, ..Self::new(now) };
            return;
        }

        self.acknowledged_at = now;
        self.acknowledged_bytes += bytes;
        if now - self.period_start >= PERIOD {
            *self = Self { slow_link: self.judge_period(now), ..Self::new(now) };
        }
    }

    pub(super) fn lost(&mut self, bytes: u64) {
        self.lost_bytes += bytes;
    }

    pub(super) fn slow_link(&self, now: Instant) -> Option<SlowLink> {
        self.slow_link.filter(|link| now - link.measured_at < REPORTED_FOR)
    }

    fn judge_period(&self, now: Instant) -> Option<SlowLink> {
        let bytes_per_second = self.acknowledged_bytes as f64 / (now - self.period_start).as_secs_f64();
        let loss_percent = 100.0 * self.lost_bytes as f64 / (self.acknowledged_bytes + self.lost_bytes) as f64;
        let link = SlowLink { bytes_per_second, loss_percent, measured_at: now };
        (bytes_per_second < FAST_BYTES_PER_SECOND).then_some(link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a link counts as slow after 4 s in which `bytes` were acknowledged at each interval.
    fn is_slow(interval_ms: usize, bytes: u64, is_app_limited: bool) -> bool {
        let start = Instant::now();
        let mut meter = SaturationMeter::new(start);
        for elapsed_ms in (0..=4000).step_by(interval_ms) {
            meter.acknowledged(start + Duration::from_millis(elapsed_ms), bytes, is_app_limited);
        }
        meter.slow_link(start + Duration::from_secs(4)).is_some()
    }

    #[test]
    fn a_link_is_slow_only_if_data_waits_and_trickles() {
        assert!(is_slow(10, 1200, false));
        assert!(!is_slow(10, 1200, true), "the sender has little to send");
        assert!(!is_slow(1, 1200, false), "the link is busy");
        assert!(!is_slow(2000, 1200, false), "the receiver pauses");
    }
}
