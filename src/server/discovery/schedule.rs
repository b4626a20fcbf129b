//! Decides when the next survey begins. One runs at a time, and each costs every node some work.

/// The pause between two surveys while the node's readiness depends on them, in milliseconds.
pub(super) const URGENT_PAUSE_MS: u64 = 500;

/// The pause between two surveys that only keep hints up to date, in milliseconds.
pub(super) const ROUTINE_PAUSE_MS: u64 = 4_000;

/// All times are in milliseconds since the node started.
#[derive(Default)]
pub(super) struct SurveySchedule {
    /// When the running survey began.
    began_ms: Option<u64>,
    /// When the last survey ended or was skipped.
    ended_ms: Option<u64>,
}

impl SurveySchedule {
    /// Whether an urgent survey could begin.
    pub(super) fn allows_urgent(&self, now_ms: u64) -> bool {
        self.has_paused(URGENT_PAUSE_MS, now_ms)
    }

    /// Whether any survey could begin.
    pub(super) fn allows_routine(&self, now_ms: u64) -> bool {
        self.has_paused(ROUTINE_PAUSE_MS, now_ms)
    }

    /// Whether no survey has ended or was skipped yet.
    pub(super) fn is_first(&self) -> bool {
        self.ended_ms.is_none()
    }

    pub(super) fn begin(&mut self, now_ms: u64) {
        assert!(self.allows_urgent(now_ms), "a pause separates two surveys");
        self.began_ms = Some(now_ms);
    }

    /// Begins another pause, since there is nothing to ask.
    pub(super) fn skip(&mut self, now_ms: u64) {
        assert!(self.allows_routine(now_ms), "only a routine survey is skipped");
        self.ended_ms = Some(now_ms);
    }

    /// Returns when the survey began.
    pub(super) fn end(&mut self, now_ms: u64) -> u64 {
        self.ended_ms = Some(now_ms);
        self.began_ms.take().expect("a survey ends once")
    }

    fn has_paused(&self, pause_ms: u64, now_ms: u64) -> bool {
        self.began_ms.is_none() && now_ms >= self.ended_ms.unwrap_or(0) + pause_ms
    }
}
