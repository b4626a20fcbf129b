//! Congestion control between nodes: Cubic, which also considers the queueing delay.
//!
//! Cubic alone takes loss as the only sign of congestion, which fails in two ways:
//!
//! - On a narrow link it overflows the router's queue. A stream's priority does not count there, so heartbeats are
//!   delayed and lost until the leader is deposed. Here the window grows more slowly as a queue builds up, and then not
//!   at all. Delay does not shrink it for good, since the cause can also be other traffic or a busy receiver.
//! - On a long link, a little random loss keeps the window tiny. Here a small share of losses is ignored while there
//!   is no queue.
//!
//! quinn's BBR also tolerates loss, but floods a narrow link. As of quinn-proto 0.11.19, it starts with 200 packets, its
//! estimate of the bandwidth never falls, its window has no bound during startup, and the pacer ignores its rate.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic};
use quinn_proto::RttEstimator;

use super::saturation::SaturationMeter;

/// The queueing delay at which the window stops growing. It must be well above QUIC's ACK delay of 25 ms.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(50);

/// A shorter delay does not count as a queue.
const MIN_QUEUE_DELAY: Duration = Duration::from_millis(25);

/// A queue that lasts this long could be a longer route instead. The sender then drains it, and measures the base
/// round-trip time anew, like BBR in its ProbeRTT state.
const BASE_RTT_LIFETIME: Duration = Duration::from_secs(10);

/// To drain the queue, the window is divided by this for a few round trips.
const DRAIN_DIVISOR: u64 = 4;
const DRAIN_ROUND_TRIPS: u32 = 3;

/// On shorter paths every loss counts. Their queues are too short to measure, and Cubic recovers quickly.
const LONG_PATH_RTT: Duration = Duration::from_millis(20);

/// The share of bytes whose loss can be ignored. This bounds the loss that a sender causes at a router with a short
/// queue.
const TOLERATED_LOSS_PERCENT: u64 = 3;

/// Random losses come in clusters, so this many bytes can be lost beyond that share.
const TOLERATED_BURST_BYTES: u64 = 8 << 10;

/// Creates a [`DelayAwareCubic`] for each path.
pub(super) struct DelayAwareCubicFactory;

impl ControllerFactory for DelayAwareCubicFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(DelayAwareCubic {
            cubic: Cubic::new(Arc::default(), now, mtu),
            mtu,
            base_rtt: Duration::MAX,
            base_rtt_seen_at: now,
            draining_until: None,
            growth_resumes_at: now,
            growth_credit: 0.0,
            is_loss_random: false,
            loss_allowance_bytes: TOLERATED_BURST_BYTES,
            meter: SaturationMeter::new(now),
            acknowledged_packets: 0,
        })
    }
}

/// Decides which acknowledgements and losses Cubic gets to see.
#[derive(Clone)]
pub(super) struct DelayAwareCubic {
    cubic: Cubic,
    mtu: u16,
    /// The round-trip time without a queue.
    base_rtt: Duration,
    base_rtt_seen_at: Instant,
    draining_until: Option<Instant>,
    /// A drained queue is no sign of spare capacity, so the window does not grow until it has had time to refill.
    growth_resumes_at: Instant,
    /// Each acknowledgement adds up to 1, and each that is passed to Cubic takes 1.
    growth_credit: f64,
    /// Whether the path is long and has no queue, so that a loss is probably not due to congestion.
    is_loss_random: bool,
    /// How many lost bytes can still be ignored.
    loss_allowance_bytes: u64,
    pub(super) meter: SaturationMeter,
    pub(super) acknowledged_packets: u64,
}

impl DelayAwareCubic {
    /// Updates the base round-trip time, and returns how long an acknowledged packet has spent in queues.
    fn measure_queue(&mut self, now: Instant, round_trip: Duration) -> Duration {
        self.draining_until = self.draining_until.filter(|until| now < *until);
        if now - self.base_rtt_seen_at >= BASE_RTT_LIFETIME {
            self.draining_until = Some(now + DRAIN_ROUND_TRIPS * round_trip);
            self.growth_resumes_at = now + 2 * DRAIN_ROUND_TRIPS * round_trip;
            self.base_rtt = round_trip;
        }

        self.base_rtt = self.base_rtt.min(round_trip);
        let queue_delay = round_trip - self.base_rtt;
        if queue_delay < MIN_QUEUE_DELAY {
            self.base_rtt_seen_at = now;
        }
        queue_delay
    }

    /// The share of acknowledgements that may grow the window.
    fn growth_share(&self, now: Instant, queue_delay: Duration) -> f64 {
        if now < self.growth_resumes_at {
            return 0.0;
        }
        // Other traffic that keeps the queue full must not starve this connection.
        if self.window() < self.initial_window() {
            return 1.0;
        }
        MAX_QUEUE_DELAY.saturating_sub(queue_delay).div_duration_f64(MAX_QUEUE_DELAY)
    }
}

impl Controller for DelayAwareCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.meter.acknowledged(now, bytes, app_limited);
        self.acknowledged_packets += 1;

        // The base round-trip time would not do here: it can include a queue that other traffic keeps full.
        self.is_loss_random = rtt.min() >= LONG_PATH_RTT && rtt.get() < rtt.min() + MIN_QUEUE_DELAY;
        let max_allowance_bytes = TOLERATED_BURST_BYTES + tolerated_bytes(self.window());
        self.loss_allowance_bytes = max_allowance_bytes.min(self.loss_allowance_bytes + tolerated_bytes(bytes));

        let queue_delay = self.measure_queue(now, now - sent);
        self.growth_credit += self.growth_share(now, queue_delay);
        if self.growth_credit >= 1.0 {
            self.growth_credit -= 1.0;
            self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.meter.lost(lost_bytes);

        // An event without lost bytes is a router's explicit notification (ECN).
        let is_congestion = is_persistent || lost_bytes == 0 || !self.is_loss_random;
        if is_congestion || lost_bytes > self.loss_allowance_bytes {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
        }
        self.loss_allowance_bytes = self.loss_allowance_bytes.saturating_sub(lost_bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        let window = self.cubic.window();
        match self.draining_until {
            // A window of less than two packets could stop the connection.
            Some(_) => (window / DRAIN_DIVISOR).max(2 * u64::from(self.mtu)),
            None => window,
        }
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

fn tolerated_bytes(sent_bytes: u64) -> u64 {
    sent_bytes * TOLERATED_LOSS_PERCENT / 100
}
