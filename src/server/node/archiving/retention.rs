//! Delays a shorter retention, and says what it will delete. Any client can change the setting, and not all of them ask
//! first.

use std::ops::Range;
use std::time::Duration;

use chrono::{DateTime, SecondsFormat};
use tokio::time::Instant;

use crate::archive::BaseName;

/// The delay is as long as the new retention, up to this.
const MAX_RETENTION_DELAY_MS: u64 = 600_000;

/// The retention as one archiver applies it.
#[derive(Default)]
pub(super) struct Retention {
    pub(super) effective_ms: u64,
    setting_ms: u64,
    /// When the setting takes effect, if it is shorter.
    pub(super) shortens_at: Option<Instant>,
    /// Whether [`begin`](Self::begin) was called.
    pub(super) has_begun: bool,
}

impl Retention {
    /// Follows the cluster's setting. Returns whether anything has changed.
    pub(super) fn update(&mut self, setting_ms: u64, now: Instant) -> bool {
        let is_new = std::mem::replace(&mut self.setting_ms, setting_ms) != setting_ms;
        if is_new {
            self.shortens_at = (setting_ms < self.effective_ms).then(|| now + self.delay());
        }
        let has_ended = self.shortens_at.take_if(|at| *at <= now).is_some();
        if self.shortens_at.is_none() {
            self.effective_ms = setting_ms;
        }
        is_new || has_ended
    }

    /// Reports whether the inherited archive has moments that would expire at once. The previous archiver has kept them,
    /// so the retention was probably shortened just before it stopped, or while the archive was off.
    pub(super) fn begin(&mut self, has_backlog: bool, now: Instant) {
        self.has_begun = true;
        if has_backlog {
            self.effective_ms = u64::MAX;
            self.shortens_at = Some(now + self.delay());
        }
    }

    fn delay(&self) -> Duration {
        Duration::from_millis(self.setting_ms.min(MAX_RETENTION_DELAY_MS))
    }

    /// Says which moments are about to be deleted, if any.
    pub(super) fn warning(&self, bases: &[BaseName], wall_ms: u64) -> Option<String> {
        let left_ms = self.shortens_at?.saturating_duration_since(Instant::now()).as_millis() as u64;
        let moments = moments_outside(bases, wall_ms, self.setting_ms)?;
        let [from, to, deadline] = [moments.start, moments.end, wall_ms + left_ms].map(|time_ms| {
            let time = DateTime::from_timestamp_millis(time_ms.cast_signed()).unwrap_or_default();
            time.to_rfc3339_opts(SecondsFormat::Secs, true)
        });
        Some(format!(
            "its retention will delete the moments from {from} to {to}, starting at {deadline}; raise it now to keep them"
        ))
    }
}

/// The times that an archive with these bases covers, and a retention does not.
pub(super) fn moments_outside(bases: &[BaseName], now_ms: u64, retention_ms: u64) -> Option<Range<u64>> {
    Some(bases.first()?.time_ms..now_ms.saturating_sub(retention_ms)).filter(|moments| !moments.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Place;

    #[test]
    fn a_shorter_retention_is_announced_and_can_be_taken_back() {
        const DAY_MS: u64 = 86_400_000;
        let bases = [BaseName { place: Place::default(), time_ms: 0, made_ms: 0 }];
        let start = Instant::now();
        let mut retention = Retention::default();
        let mut set = |days, minute: u64| {
            retention.update(days * DAY_MS, start + Duration::from_secs(60 * minute));
            (retention.effective_ms / DAY_MS, retention.warning(&bases, 20 * DAY_MS))
        };

        assert_eq!(set(30, 0), (30, None));
        assert_eq!(set(25, 1), (30, None), "nothing is that old");
        let (days, warning) = set(2, 2);
        assert!(days == 30 && warning.unwrap().contains("from 1970-01-01T00:00:00Z to 1970-01-19T00:00:00Z"));
        assert_eq!(set(30, 3), (30, None));
        assert_eq!([set(2, 20).0, set(2, 29).0], [30, 30]);
        assert_eq!(set(2, 30), (2, None));
    }
}
