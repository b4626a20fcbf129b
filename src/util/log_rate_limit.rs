//! Limits the rate of similar log lines, so that misbehaving clients or peers cannot fill the disk.

/// Maximum number of lines per key in each [`PERIOD_MS`]. Further lines are only counted.
const MAX_LINES: u32 = 10;
/// The length of a period, in milliseconds.
const PERIOD_MS: u64 = 10_000;
/// Maximum number of keys with their own limit. All further keys share one limit.
const MAX_KEYS: usize = 64;

/// Limits the log lines of each key. A key identifies the sender and the kind of event.
///
/// - At most ten lines with the same key pass within ten seconds, counted from the first.
/// - Memory use is bounded, however many keys there are.
/// - The number of suppressed lines is reported with the next line that passes.
#[derive(Clone, Debug)]
pub(crate) struct LogRateLimit<K> {
    windows: Vec<(K, Window)>,
    /// The shared limit of all further keys.
    overflow: Window,
}

#[derive(Clone, Copy, Debug, Default)]
struct Window {
    started_ms: u64,
    lines: u32,
    suppressed: u64,
}

impl<K> Default for LogRateLimit<K> {
    fn default() -> Self {
        Self { windows: Vec::new(), overflow: Window::default() }
    }
}

impl<K: PartialEq> LogRateLimit<K> {
    /// If a line may be written now, returns how many lines were suppressed since the last one; otherwise returns
    /// `None`. Tolerates a clock that goes backwards.
    pub(crate) fn admit(&mut self, key: K, now_ms: u64) -> Option<u64> {
        if let Some((_, window)) = self.windows.iter_mut().find(|(other, _)| *other == key) {
            return window.admit(now_ms);
        }
        if self.windows.len() >= MAX_KEYS {
            let expired = self.windows.extract_if(.., |(_, window)| window.is_over(now_ms));
            self.overflow.suppressed += expired.map(|(_, window)| window.suppressed).sum::<u64>();
        }
        if self.windows.len() >= MAX_KEYS {
            return self.overflow.admit(now_ms);
        }
        self.windows.push((key, Window { started_ms: now_ms, lines: 1, suppressed: 0 }));
        Some(0)
    }
}

impl Window {
    fn admit(&mut self, now_ms: u64) -> Option<u64> {
        if self.is_over(now_ms) {
            self.started_ms = now_ms;
            self.lines = 0;
        }
        if self.lines >= MAX_LINES {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }

    fn is_over(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.started_ms) >= PERIOD_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_the_limit_are_suppressed_and_counted() {
        let mut limit = LogRateLimit::default();
        let passed =
            |limit: &mut LogRateLimit<_>, key, at| (0..1000).filter(|_| limit.admit(key, at).is_some()).count();
        assert_eq!(passed(&mut limit, "a", 1), MAX_LINES as usize);
        assert_eq!(passed(&mut limit, "b", 2), MAX_LINES as usize, "each key has its own limit");
        assert_eq!(limit.admit("a", PERIOD_MS), None, "the period is not over");
        assert_eq!(limit.admit("a", PERIOD_MS + 1), Some(1000 - u64::from(MAX_LINES) + 1));
        assert_eq!(limit.admit("a", PERIOD_MS + 1), Some(0), "suppressed lines are reported once");
        assert_eq!(limit.admit("b", 0), None);
    }

    #[test]
    fn a_clock_that_goes_back_does_not_suppress_lines_forever() {
        let mut limit = LogRateLimit::default();
        while limit.admit("a", 100 * PERIOD_MS).is_some() {}
        assert_eq!(limit.admit("a", 0), Some(1));
    }

    #[test]
    fn lines_and_memory_are_bounded_for_any_number_of_keys() {
        let mut limit = LogRateLimit::default();
        let lines = (0..100_000_u64).filter(|key| limit.admit(*key, 1).is_some()).count();
        assert_eq!(lines, MAX_KEYS + MAX_LINES as usize);
        assert_eq!(limit.windows.len(), MAX_KEYS);
        assert_eq!(limit.admit(200_000, PERIOD_MS + 1), Some(0), "expired keys are removed");
        assert_eq!(limit.windows.len(), 1);
    }
}
