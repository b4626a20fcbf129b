//! The backoff of a deadline that a backend has failed to handle. `deadline` explains why.

/// The first backoff, in log time.
const FIRST_WAIT_MS: u64 = 10_000;

/// The maximum backoff.
const MAX_WAIT_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Postponed {
    pub(super) until_ms: u64,
    wait_ms: u64,
}

impl Postponed {
    pub(super) fn again(self, now_ms: u64) -> Self {
        let wait_ms = (2 * self.wait_ms).clamp(FIRST_WAIT_MS, MAX_WAIT_MS);
        Self { until_ms: now_ms.saturating_add(wait_ms), wait_ms }
    }
}
