//! Timelines: after a restore or a forced recovery, a state continues without its predecessor's last entries.
//!
//! What those entries have issued is unknown, but it is bounded: no index or ID is ever ahead of the clock of IDs by more
//! than a margin. A new timeline begins at that bound. The bound depends only on the time, so margins do not add up, and
//! a later timeline begins above an earlier one, whichever backups they come from.
//!
//! A log that is ahead has issued the IDs of its own time, so they bound the new timeline too, even if its time is set
//! back. IDs then rise one by one until the clock reaches them.

use std::ops::Range;

use crate::feature_level::FeatureLevel;
use crate::machine::hand_over::describe_failure;
use crate::machine::postponed::Postponed;
use crate::machine::{Budget, ComponentSource, Fault, Instance, Machine, Outcome, Seed};
use crate::service::{IDS_PER_MS, MAX_ID, first_id_at};
use crate::settings::Setting;
use crate::types::Index;

/// How far the clock of a restore may be behind that of the original cluster.
const MARGIN_MS: u64 = 3_600_000;

/// A log that is further ahead of the clock than this has had a wrong clock, and not just a skewed one.
pub const FAR_AHEAD_MS: u64 = 60_000;

/// The times that a clock can really show: from 2025 to 2089. An earlier one has not been set, and a later one would use
/// up the IDs, which end in 2097.
pub const PLAUSIBLE_MS: Range<u64> = 1_735_689_600_000..3_786_912_000_000;

impl Machine {
    /// Raises the index and the IDs above all that the cluster can have issued by `now_ms`, and replaces its seed, if it
    /// has one. The state was the cluster's latest at `known_ms`.
    ///
    /// No session can be resumed afterwards, since the lost entries may have run its commands, or ended it and passed its
    /// locks on. It stays open until it expires, which gives its client the time to notice. Cursors end, and nothing
    /// is sent to endpoints until an operator allows it.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    pub fn begin_timeline(&mut self, known_ms: u64, now_ms: u64, seed: Seed) -> Result<(), Fault> {
        let ahead = issued_while_ahead(self.time_ms, known_ms, now_ms);
        let index = issued_at_most(self.applied.index.0, known_ms, now_ms).max(ahead);
        assert!(index >= self.applied.index.0, "the index never decreases");
        self.applied.index = Index(index);
        // With the old time, a restore of this very state would count the backup's age again.
        self.time_ms = self.time_ms.max(now_ms);
        self.seed = self.seed.and(Some(seed));
        self.instance.set_seed(self.seed);
        self.sessions.revoke_all();
        self.leave_timeline(&seed.derive(b"timeline"))?;

        // IDs follow the index, unless an import has put them ahead of it.
        if let Some(service) = self.service_mut() {
            let last_id = issued_at_most(service.view().last_id()?, known_ms, now_ms);
            if last_id > index {
                service.set_last_id(last_id.min(MAX_ID))?;
            }
        }
        Ok(())
    }

    /// Sets the time back to `now_ms`, for a state that becomes a new cluster. Its index must already be above what was
    /// [issued while it was ahead](issued_while_ahead).
    ///
    /// A service's timers, expiries and requests keep the time that they have left. Events and request IDs are retained as
    /// if they were no newer than `now_ms`. The host cannot change the deadlines of a backend.
    ///
    /// # Errors
    /// [`Fault::Host`] if the state cannot be read. The machine must then be dropped.
    pub fn set_time_back(&mut self, now_ms: u64) -> Result<(), Fault> {
        let lead_ms = self.time_ms.saturating_sub(now_ms);
        self.time_ms -= lead_ms;
        self.postponed = Postponed::default();
        self.request_ids.limit_times(now_ms);

        let mut service = match &mut self.instance {
            Instance::Service(service) => Some(&mut **service),
            Instance::Backend(_) => None,
        };
        self.outside.events.limit_times(now_ms, service.as_deref_mut())?;
        service.map_or(Ok(()), |service| service.rewind(lead_ms))
    }

    /// Whether a service can take no more IDs, because they stay above the index and above each other.
    ///
    /// # Errors
    /// [`Fault::Host`] if the state cannot be read.
    pub fn has_used_up_ids(&self) -> Result<bool, Fault> {
        let Some(service) = self.service() else { return Ok(false) };
        Ok(service.view().last_id()?.max(self.applied.index.0) >= MAX_ID)
    }

    /// Changes settings without an entry, for a state that becomes a new cluster.
    ///
    /// # Errors
    /// Why the state cannot have these settings. The machine must then be dropped.
    pub fn override_settings(
        &mut self,
        changes: Vec<Setting>,
        components: &mut dyn ComponentSource,
    ) -> Result<(), String> {
        if changes.is_empty() {
            return Ok(());
        }
        self.level = self.level.max(FeatureLevel::SETTINGS);
        self.instance.set_level(self.level);
        if let Some(setting) = changes.iter().find(|setting| setting.level() > self.level) {
            let name = setting.name();
            return Err(format!("{name} needs a higher feature level than the backup has: set it after the restore"));
        }
        match self.change_settings(self.moment(), changes, Budget::Configured, components) {
            Ok(Outcome::SettingsNotChanged(reason)) => Err(reason),
            Ok(_) => Ok(()),
            Err(fault) => Err(describe_failure(fault)),
        }
    }
}

/// The highest index or ID that a cluster can have issued by `now_ms`, if it had reached `known` at `known_ms`.
#[must_use]
pub fn issued_at_most(known: u64, known_ms: u64, now_ms: u64) -> u64 {
    // This matters only if `known` is beyond the margin, as after an import of large IDs.
    let extrapolated = known.saturating_add(first_id_at(now_ms).saturating_sub(first_id_at(known_ms)));
    let bound = first_id_at(now_ms).saturating_add(MARGIN_MS * IDS_PER_MS);
    // An absurd clock must leave room for further entries.
    extrapolated.max(bound).min(u64::MAX / 4).max(known)
}

/// The highest ID that a log which is far ahead can have issued by `now_ms`, or zero for any other log. Its time was
/// `time_ms` when the clock showed `known_ms`.
#[must_use]
pub fn issued_while_ahead(time_ms: u64, known_ms: u64, now_ms: u64) -> u64 {
    // Calls got no ID at such a time, so the state's last one is exact.
    if first_id_at(time_ms) > MAX_ID {
        return 0;
    }

    let was_ahead = PLAUSIBLE_MS.contains(&known_ms) && time_ms.saturating_sub(known_ms) > FAR_AHEAD_MS;
    let reached_ms = if was_ahead { time_ms.saturating_add(now_ms.saturating_sub(known_ms)) } else { time_ms };
    if reached_ms.saturating_sub(now_ms) > FAR_AHEAD_MS { issued_at_most(0, reached_ms, reached_ms) } else { 0 }
}
