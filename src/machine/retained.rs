//! The copies of a component's data that the host keeps in the state, which an erasure reports.

use crate::feature_level::FeatureLevel;
use crate::machine::Machine;
use crate::protocol::Retained;

impl Machine {
    /// What the state holds besides the component's own data. What had expired at `expired_ms` counts as garbage.
    #[must_use]
    pub fn retained(&self, expired_ms: u64) -> Retained {
        let events = &self.outside.events;
        let has_old_events = events.has_outdated(expired_ms.saturating_sub(self.extended.event_retention_ms));
        let housekeeping_ms = self.service().and_then(|service| service.housekeeping_deadline_ms(self.time_ms));
        let ttl_ms = self.extended.request_id_ttl_ms;

        Retained {
            streams: events.retained(),
            replies: self.request_ids.len() as u64,
            replies_expire_ms: self.request_ids.newest_ms().map(|time_ms| time_ms.saturating_add(ttl_ms)),
            sessions: self.sessions.count_with_replies() as u64,
            timers: self.service().map_or(0, |service| service.usage().timers),
            has_garbage: has_old_events || housekeeping_ms.is_some_and(|due_ms| due_ms <= expired_ms),
        }
    }

    /// Without this, expired replies would stay until the next write with a request ID, which might never come.
    pub(super) fn forget_expired_replies(&mut self, now_ms: u64) {
        if self.level >= FeatureLevel::EXPIRING_REPLIES {
            self.request_ids.forget_expired(self.extended.request_id_ttl_ms, now_ms);
        }
    }
}
