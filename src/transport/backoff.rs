//! Exponential backoff with jitter, for links and clients.

use std::time::Duration;

/// Maximum number of times that a pause is doubled.
const MAX_DOUBLINGS: u32 = 10;

/// The pauses between attempts. They double from `min` up to `max`. Each is then shortened at random by up to half, so that
/// callers that have failed together do not retry together.
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    pauses: u32,
}

impl Backoff {
    /// If the bounds contradict each other, `max` applies.
    pub(crate) const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, pauses: 0 }
    }

    /// Pauses that do not grow, for a caller that must notice a new leader at once.
    pub(crate) const fn constant(pause: Duration) -> Self {
        Self::new(pause, pause)
    }

    /// Returns the next pause, and doubles the one after it.
    pub(crate) fn next_pause(&mut self) -> Duration {
        let pause = self.pause_after(self.pauses);
        self.pauses = self.pauses.saturating_add(1);
        pause
    }

    /// Returns the pause after this many doublings, for a caller that counts its failures itself.
    pub(crate) fn pause_after(&self, doublings: u32) -> Duration {
        let pause = self.min.saturating_mul(1 << doublings.min(MAX_DOUBLINGS)).min(self.max);
        // Without randomness there is no jitter, which works too.
        let random = getrandom::u32().unwrap_or(0);
        pause - (pause / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
    }

    /// Whether there has been a pause since the start, or the last reset.
    pub(crate) fn has_paused(&self) -> bool {
        self.pauses > 0
    }

    /// Continues with the shortest pause.
    pub(crate) fn reset(&mut self) {
        self.pauses = 0;
    }

    /// Continues with the longest pause.
    pub(crate) fn saturate(&mut self) {
        self.pauses = MAX_DOUBLINGS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_millis(50);
    const MAX: Duration = Duration::from_secs(1);

    #[track_caller]
    fn assert_jittered(pause: Duration, full: Duration) {
        assert!((full / 2..=full).contains(&pause), "{pause:?} of {full:?}");
    }

    #[test]
    fn pauses_double_within_their_bounds() {
        let mut backoff = Backoff::new(MIN, MAX);
        for full_ms in [50, 100, 200, 400, 800, 1000, 1000] {
            assert_jittered(backoff.next_pause(), Duration::from_millis(full_ms));
            assert!(backoff.has_paused());
        }

        backoff.reset();
        assert!(!backoff.has_paused());
        assert_jittered(backoff.next_pause(), MIN);
        backoff.saturate();
        assert_jittered(backoff.next_pause(), MAX);

        assert_jittered(Backoff::new(Duration::MAX, MIN).pause_after(u32::MAX), MIN);
    }

    #[test]
    fn jitter_spreads_pauses_and_keeps_at_least_half() {
        let mut pauses: Vec<_> = (0..100).map(|_| Backoff::new(MAX, MAX).next_pause()).collect();
        pauses.sort();
        assert_jittered(pauses[0], MAX);
        assert_jittered(pauses[99], MAX);
        assert!(pauses[99] - pauses[0] > MAX / 4);
    }
}
