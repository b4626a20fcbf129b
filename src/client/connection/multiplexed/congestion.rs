//! Estimates whether a new frame on the multiplexed stream would wait behind much buffered data.
//!
//! QUIC can buffer megabytes of a stream in each direction, and does not report how much is buffered. So while data
//! flows, the client now and then sends a *probe*: an empty frame that the node sends back. The probe waits in the same
//! buffers as any request and its answer, so its round trip shows the delay.

use std::time::Duration;

use tokio::time::Instant;

/// The next probe is sent only after the connection has carried this many more bytes, so light traffic causes few
/// probes.
const BYTES_PER_PROBE: u64 = 32 << 10;

/// Minimum interval between two reads of the connection's byte counters, since each read locks the connection.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Measures the round trips of probes. At most one probe is unanswered at a time.
#[derive(Default)]
pub(super) struct Congestion {
    checked_at: Option<Instant>,
    /// How many bytes the connection had carried in total when the last probe was sent.
    carried_bytes: u64,
    unanswered: Option<Probe>,
    last: Option<RoundTrip>,
}

struct Probe {
    number: u64,
    sent_at: Instant,
}

struct RoundTrip {
    duration: Duration,
    ended_at: Instant,
}

impl Congestion {
    /// Returns whether a probe is due. If so, records the probe as sent, and the caller must then send it: an empty
    /// frame with this `number`. `carried_bytes` returns how many bytes the connection has carried in total.
    pub(super) fn begin_probe(&mut self, number: u64, now: Instant, carried_bytes: impl FnOnce() -> u64) -> bool {
        if self.unanswered.is_some() || self.checked_at.is_some_and(|at| now < at + CHECK_INTERVAL) {
            return false;
        }
        self.checked_at = Some(now);

        let carried_bytes = carried_bytes();
        if carried_bytes < self.carried_bytes + BYTES_PER_PROBE {
            return false;
        }
        self.carried_bytes = carried_bytes;
        self.unanswered = Some(Probe { number, sent_at: now });
        true
    }

    /// Called with the `number` of each incoming frame that belongs to no request and no session. If the frame answers
    /// the current probe, records the probe's round trip.
    pub(super) fn received(&mut self, number: u64, now: Instant) {
        if let Some(probe) = self.unanswered.take_if(|probe| probe.number == number) {
            self.last = Some(RoundTrip { duration: now - probe.sent_at, ended_at: now });
        }
    }

    /// Whether the stream is congested: a probe's round trip takes longer than `limit`. True in two cases:
    ///
    /// - The current probe has been unanswered for longer than `limit`.
    /// - The last answered probe took longer than `limit`, and returned recently. Data that was queued behind that
    ///   probe is probably still in transit, so a probe that took 3 s signals congestion for another 3 s.
    pub(super) fn exceeds(&self, limit: Duration, now: Instant) -> bool {
        let is_overdue = self.unanswered.as_ref().is_some_and(|probe| now > probe.sent_at + limit);
        is_overdue
            || self.last.as_ref().is_some_and(|last| last.duration > limit && now < last.ended_at + last.duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_much_data_causes_a_probe_and_one_at_a_time() {
        let start = Instant::now();
        let mut congestion = Congestion::default();
        assert!(!congestion.begin_probe(1, start, || BYTES_PER_PROBE - 1));
        assert!(!congestion.begin_probe(1, start, || unreachable!("it has just looked")));
        assert!(congestion.begin_probe(1, start + SECOND, || BYTES_PER_PROBE));
        assert!(!congestion.begin_probe(2, start + 2 * SECOND, || u64::MAX));

        congestion.received(1, start + 2 * SECOND);
        assert!(!congestion.begin_probe(2, start + 2 * SECOND, || BYTES_PER_PROBE + 1));
    }

    #[test]
    fn a_stream_is_congested_from_an_overdue_probe_until_its_queue_has_drained() {
        let start = Instant::now();
        let is_congested = |congestion: &Congestion, seconds| congestion.exceeds(SECOND, start + seconds * SECOND);
        let mut congestion = Congestion::default();
        assert!(congestion.begin_probe(1, start, || BYTES_PER_PROBE));
        assert!(!is_congested(&congestion, 1) && is_congested(&congestion, 2));

        congestion.received(7, start + SECOND);
        congestion.received(1, start + 3 * SECOND);
        assert!(is_congested(&congestion, 5) && !is_congested(&congestion, 6));
    }
}
