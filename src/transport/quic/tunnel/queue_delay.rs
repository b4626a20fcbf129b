//! Keeps the queues along a tunnel short.
//!
//! TCP loses nothing, so QUIC would speed up until it has filled every buffer on the way, and those of `ssh` hold
//! megabytes. On a slow link, a backup would then delay the keepalives of sessions by many seconds. So the receiver
//! measures how long datagrams have waited, and drops a few while that is too long, as CoDel does (RFC 8289).

use std::time::Duration;

use tokio::time::Instant;

use super::frames::Datagram;

/// A datagram is late if it takes this much longer than the fastest one. Clients suspect a node after 250 ms.
const TOLERATED_DELAY: Duration = Duration::from_millis(100);

/// Of so many late datagrams in a row, one is dropped.
const LATE_PER_DROP: u32 = 16;

/// Smaller datagrams are not part of a large transfer, and are never dropped.
const MIN_DROPPED_BYTES: usize = 1000;

/// The rates of the two clocks may differ by this fraction.
const MAX_CLOCK_DRIFT: f64 = 0.001;

pub(super) struct QueueDelay {
    epoch: Instant,
    /// The shortest transit so far, in seconds. It includes the unknown offset between the clocks.
    fastest_s: f64,
    late: u32,
}

impl QueueDelay {
    pub(super) fn new() -> Self {
        Self { epoch: Instant::now(), fastest_s: f64::INFINITY, late: 0 }
    }

    /// Records that a datagram has arrived, and returns whether to pass it on.
    pub(super) fn admit(&mut self, datagram: &Datagram, now: Instant) -> bool {
        // Slowing this clock down makes sure that drift never looks like a growing queue.
        let now_s = (now - self.epoch).as_secs_f64() * (1.0 - MAX_CLOCK_DRIFT);
        let transit_s = now_s - datagram.queued_at.as_secs_f64();
        self.fastest_s = self.fastest_s.min(transit_s);

        if transit_s - self.fastest_s <= TOLERATED_DELAY.as_secs_f64() {
            self.late = 0;
            return true;
        }
        if datagram.payload.len() < MIN_DROPPED_BYTES {
            return true;
        }
        self.late = (self.late + 1) % LATE_PER_DROP;
        self.late != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 161 datagrams, ten seconds apart, and counts the dropped ones.
    fn dropped(size_bytes: usize, transit_ms: fn(u64) -> u64) -> usize {
        let mut delay = QueueDelay::new();
        let mut count = 0;
        for number in 0..=160 {
            let queued_at = Duration::from_secs(10 * number);
            let datagram = Datagram { node: ([0; 4], 1).into(), queued_at, payload: vec![0; size_bytes].into() };
            let arrival = delay.epoch + queued_at + Duration::from_millis(transit_ms(number));
            count += usize::from(!delay.admit(&datagram, arrival));
        }
        count
    }

    #[test]
    fn only_large_datagrams_in_a_standing_queue_are_dropped() {
        assert_eq!(dropped(1200, |number| 200 * number), 10);
        assert_eq!(dropped(100, |number| 200 * number), 0);
        assert_eq!(dropped(1200, |_| 900), 0, "a long link");
        assert_eq!(dropped(1200, |number| 5 * number), 0, "a drifting clock");
        assert_eq!(dropped(1200, |number| 200 * (number % 8)), 0, "short bursts");
    }
}
