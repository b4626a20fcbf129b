//! The backoff of a deadline that a backend has failed to handle. `deadline` explains why.

/// The first backoff, in log time.
const FIRST_WAIT_MS: u64 = 10_000;

/// The maximum backoff.
const MAX_WAIT_MS: u64 = 3_600_000;

/// How often in a row a backend is called at once although it has shown no progress. One without keys cannot show any
/// while many of its timers have the same deadline.
const MAX_SILENT_PORTIONS: u32 = 1_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Postponed {
    pub(super) until_ms: u64,
    wait_ms: u64,
    silent_portions: u32,
}

impl Postponed {
    pub(super) fn again(self, now_ms: u64) -> Self {
        let wait_ms = (2 * self.wait_ms).clamp(FIRST_WAIT_MS, MAX_WAIT_MS);
        Self { until_ms: now_ms.saturating_add(wait_ms), wait_ms, ..self }
    }

    /// After a call that has returned, and might have done a portion of its work without saying so.
    pub(super) fn after_silent_portion(self, now_ms: u64) -> Self {
        if self.silent_portions < MAX_SILENT_PORTIONS {
            return Self { silent_portions: self.silent_portions + 1, ..self };
        }
        self.again(now_ms)
    }
}
