//! All settings of a running cluster, and changes to them.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Settings, SettingsError, TargetName};
use crate::feature_level::FeatureLevel;

/// All settings of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The settings that the request to create a cluster carries.
    pub base: Settings,
    /// The other settings. A new cluster has their defaults.
    pub extended: ExtendedSettings,
}

/// The settings that [`Settings`] lacks, because its fields and its encoding are fixed. Logs and snapshots store them
/// as a list of [`Setting`]s and clients receive them as JSON, so a later version can add fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExtendedSettings {
    /// How long the cluster remembers a request ID and its reply, in milliseconds of log time. IDs are forgotten sooner
    /// if there are too many.
    pub request_id_ttl_ms: u64,
    /// Whether the cluster runs ephemeral calls, whose data is deleted with their session.
    pub ephemeral_calls: bool,
    /// Whether timers run. Otherwise they wait. Below feature level 7, so does the deletion of expired rows.
    pub timers: bool,
    /// Where the cluster keeps its archive, if it has one. The configuration of each node maps the name to a location.
    pub archive_target: Option<TargetName>,
    /// How far back the archive must reach, in milliseconds of log time.
    pub archive_retention_ms: u64,
    /// How long new entries wait for their upload to the archive, in milliseconds. A longer interval costs fewer
    /// requests, and loses more writes in a disaster. Changing it needs feature level 7.
    pub archive_interval_ms: u64,
    /// How long events are kept at least, in milliseconds of log time, unless there are too many. Changing it needs
    /// feature level 7.
    pub event_retention_ms: u64,
    /// How many bytes of events all streams keep together. A backend keeps at most
    /// [`MAX_BACKEND_EVENT_BYTES`](Self::MAX_BACKEND_EVENT_BYTES). Changing it needs feature level 7.
    pub event_retention_bytes: u64,
    /// Whether a restore has turned the archive off, and nobody has set [`archive_target`](Self::archive_target) since,
    /// not even to `None`. The leader warns meanwhile.
    pub archive_undecided: bool,
}

impl ExtendedSettings {
    /// The default of [`request_id_ttl_ms`](Self::request_id_ttl_ms): ten minutes.
    pub const DEFAULT_REQUEST_ID_TTL_MS: u64 = 600_000;
    /// The minimum request ID lifetime: two minutes. Clients rely on it when they retry a write.
    pub const MIN_REQUEST_ID_TTL_MS: u64 = 120_000;
    /// The maximum request ID lifetime: one day.
    pub const MAX_REQUEST_ID_TTL_MS: u64 = 86_400_000;
    /// The default of [`archive_retention_ms`](Self::archive_retention_ms): a week.
    pub const DEFAULT_ARCHIVE_RETENTION_MS: u64 = 7 * 86_400_000;
    /// The minimum retention of an archive: ten seconds.
    pub const MIN_ARCHIVE_RETENTION_MS: u64 = 10_000;
    /// The maximum retention of an archive: about a century.
    pub const MAX_ARCHIVE_RETENTION_MS: u64 = 36_500 * 86_400_000;
    /// The default of [`archive_interval_ms`](Self::archive_interval_ms): two seconds.
    pub const DEFAULT_ARCHIVE_INTERVAL_MS: u64 = 2_000;
    /// The minimum interval of an archive: a second.
    pub const MIN_ARCHIVE_INTERVAL_MS: u64 = 1_000;
    /// The maximum interval of an archive: five minutes.
    pub const MAX_ARCHIVE_INTERVAL_MS: u64 = 300_000;
    /// The default of [`event_retention_ms`](Self::event_retention_ms): a week.
    pub const DEFAULT_EVENT_RETENTION_MS: u64 = 7 * 86_400_000;
    /// The minimum retention of events: a second.
    pub const MIN_EVENT_RETENTION_MS: u64 = 1_000;
    /// The maximum retention of events: about a century.
    pub const MAX_EVENT_RETENTION_MS: u64 = 36_500 * 86_400_000;
    /// The default of [`event_retention_bytes`](Self::event_retention_bytes).
    pub const DEFAULT_EVENT_RETENTION_BYTES: u64 = 256 << 20;
    /// The minimum of [`event_retention_bytes`](Self::event_retention_bytes).
    pub const MIN_EVENT_RETENTION_BYTES: u64 = 64 << 10;
    /// The maximum of [`event_retention_bytes`](Self::event_retention_bytes).
    pub const MAX_EVENT_RETENTION_BYTES: u64 = 1 << 40;
    /// How many bytes of events a backend keeps at most. They are in its memory, and in each of its snapshots.
    pub const MAX_BACKEND_EVENT_BYTES: u64 = 8 << 20;

    /// The settings that differ from their defaults.
    pub(crate) fn changes(self) -> Vec<Setting> {
        let pairs = self.list().into_iter().zip(Self::default().list());
        let changed = pairs.filter(|(own, default)| own != default).map(|(own, _)| own);
        changed.chain(self.archive_undecided.then_some(Setting::ArchiveUndecided(true))).collect()
    }

    fn list(self) -> [Setting; 8] {
        [
            Setting::RequestIdTtlMs(self.request_id_ttl_ms),
            Setting::EphemeralCalls(self.ephemeral_calls),
            Setting::Timers(self.timers),
            Setting::ArchiveTarget(self.archive_target),
            Setting::ArchiveRetentionMs(self.archive_retention_ms),
            Setting::ArchiveIntervalMs(self.archive_interval_ms),
            Setting::EventRetentionMs(self.event_retention_ms),
            Setting::EventRetentionBytes(self.event_retention_bytes),
        ]
    }
}

impl Default for ExtendedSettings {
    fn default() -> Self {
        Self {
            request_id_ttl_ms: Self::DEFAULT_REQUEST_ID_TTL_MS,
            ephemeral_calls: true,
            timers: true,
            archive_target: None,
            archive_retention_ms: Self::DEFAULT_ARCHIVE_RETENTION_MS,
            archive_interval_ms: Self::DEFAULT_ARCHIVE_INTERVAL_MS,
            event_retention_ms: Self::DEFAULT_EVENT_RETENTION_MS,
            event_retention_bytes: Self::DEFAULT_EVENT_RETENTION_BYTES,
            archive_undecided: false,
        }
    }
}

/// One setting with its value. Only add variants at the end: logs and snapshots contain them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Setting {
    /// [`Budgets::memory_bytes`](super::Budgets::memory_bytes): the quota of a service, or the memory of a backend.
    MemoryBytes(u64),
    /// [`Budgets::apply_fuel`](super::Budgets::apply_fuel).
    ApplyFuel(u64),
    /// [`Budgets::query_fuel`](super::Budgets::query_fuel).
    QueryFuel(u64),
    /// [`Budgets::chunk_fuel`](super::Budgets::chunk_fuel).
    ChunkFuel(u64),
    /// [`Settings::max_log_count`].
    MaxLogCount(u64),
    /// [`Settings::min_log_percent`].
    MinLogPercent(u64),
    /// [`Settings::kept_log_count`].
    KeptLogCount(u64),
    /// [`Settings::max_sessions`].
    MaxSessions(u64),
    /// [`Settings::max_sessions_per_identity`].
    MaxSessionsPerIdentity(u64),
    /// [`Settings::max_unacknowledged`].
    MaxUnacknowledged(u64),
    /// [`ExtendedSettings::request_id_ttl_ms`].
    RequestIdTtlMs(u64),
    /// [`ExtendedSettings::ephemeral_calls`].
    EphemeralCalls(bool),
    /// [`ExtendedSettings::timers`].
    Timers(bool),
    /// [`ExtendedSettings::archive_target`].
    ArchiveTarget(Option<TargetName>),
    /// [`ExtendedSettings::archive_retention_ms`].
    ArchiveRetentionMs(u64),
    /// [`ExtendedSettings::archive_interval_ms`].
    ArchiveIntervalMs(u64),
    /// [`ExtendedSettings::event_retention_ms`].
    EventRetentionMs(u64),
    /// [`ExtendedSettings::event_retention_bytes`].
    EventRetentionBytes(u64),
    /// [`ExtendedSettings::archive_undecided`].
    ArchiveUndecided(bool),
}

impl Setting {
    /// The name of the setting's field.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::MemoryBytes(_) => "memory_bytes",
            Self::ApplyFuel(_) => "apply_fuel",
            Self::QueryFuel(_) => "query_fuel",
            Self::ChunkFuel(_) => "chunk_fuel",
            Self::MaxLogCount(_) => "max_log_count",
            Self::MinLogPercent(_) => "min_log_percent",
            Self::KeptLogCount(_) => "kept_log_count",
            Self::MaxSessions(_) => "max_sessions",
            Self::MaxSessionsPerIdentity(_) => "max_sessions_per_identity",
            Self::MaxUnacknowledged(_) => "max_unacknowledged",
            Self::RequestIdTtlMs(_) => "request_id_ttl_ms",
            Self::EphemeralCalls(_) => "ephemeral_calls",
            Self::Timers(_) => "timers",
            Self::ArchiveTarget(_) => "archive_target",
            Self::ArchiveRetentionMs(_) => "archive_retention_ms",
            Self::ArchiveIntervalMs(_) => "archive_interval_ms",
            Self::EventRetentionMs(_) => "event_retention_ms",
            Self::EventRetentionBytes(_) => "event_retention_bytes",
            Self::ArchiveUndecided(_) => "archive_undecided",
        }
    }

    /// Whether it limits the calls of the component.
    pub(crate) fn is_budget(self) -> bool {
        matches!(self, Self::MemoryBytes(_) | Self::ApplyFuel(_) | Self::QueryFuel(_) | Self::ChunkFuel(_))
    }

    /// The feature level from which a running cluster can change the setting.
    #[must_use]
    pub fn level(self) -> FeatureLevel {
        match self {
            Self::ArchiveIntervalMs(_) => FeatureLevel::ARCHIVE_INTERVAL,
            Self::EventRetentionMs(_) | Self::EventRetentionBytes(_) => FeatureLevel::EVENTS,
            Self::ArchiveUndecided(_) => FeatureLevel::UNDECIDED_ARCHIVES,
            _ => FeatureLevel::SETTINGS,
        }
    }

    /// The value, written as in JSON.
    pub(crate) fn value(self) -> String {
        match self {
            Self::MemoryBytes(number)
            | Self::ApplyFuel(number)
            | Self::QueryFuel(number)
            | Self::ChunkFuel(number)
            | Self::MaxLogCount(number)
            | Self::MinLogPercent(number)
            | Self::KeptLogCount(number)
            | Self::MaxSessions(number)
            | Self::MaxSessionsPerIdentity(number)
            | Self::MaxUnacknowledged(number)
            | Self::RequestIdTtlMs(number)
            | Self::ArchiveRetentionMs(number)
            | Self::ArchiveIntervalMs(number)
            | Self::EventRetentionMs(number)
            | Self::EventRetentionBytes(number) => number.to_string(),
            Self::EphemeralCalls(is_on) | Self::Timers(is_on) | Self::ArchiveUndecided(is_on) => is_on.to_string(),
            Self::ArchiveTarget(name) => name.map_or("null".to_owned(), |name| format!("\"{name}\"")),
        }
    }
}

/// Formats the setting as `name=value`.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name(), self.value())
    }
}

/// Why a change of settings is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// A value is out of bounds.
    #[error(transparent)]
    OutOfBounds(#[from] SettingsError),
    /// The change has two values for this setting.
    #[error("{0} is given twice")]
    Twice(&'static str),
}

impl ClusterSettings {
    /// Returns these settings with `changes` applied. The bounds of each setting are independent of the others, so a
    /// change that is valid for the defaults is valid for all settings.
    ///
    /// # Errors
    /// [`ChangeError`] naming the invalid setting.
    pub fn with(mut self, changes: &[Setting]) -> Result<Self, ChangeError> {
        let mut names = BTreeSet::new();
        if let Some(twice) = changes.iter().find(|setting| !names.insert(setting.name())) {
            return Err(ChangeError::Twice(twice.name()));
        }
        changes.iter().for_each(|setting| self.set(*setting));
        self.check()?;
        Ok(self)
    }

    /// Every setting that an operator chooses, with its value.
    #[must_use]
    pub fn list(&self) -> Vec<Setting> {
        let Self { base, extended } = self;
        let of_base = [
            Setting::MemoryBytes(base.budgets.memory_bytes),
            Setting::ApplyFuel(base.budgets.apply_fuel),
            Setting::QueryFuel(base.budgets.query_fuel),
            Setting::ChunkFuel(base.budgets.chunk_fuel),
            Setting::MaxLogCount(base.max_log_count),
            Setting::MinLogPercent(base.min_log_percent),
            Setting::KeptLogCount(base.kept_log_count),
            Setting::MaxSessions(base.max_sessions),
            Setting::MaxSessionsPerIdentity(base.max_sessions_per_identity),
            Setting::MaxUnacknowledged(base.max_unacknowledged),
        ];
        of_base.into_iter().chain(extended.list()).collect()
    }

    /// Changes one setting without checking its bounds.
    pub(crate) fn set(&mut self, setting: Setting) {
        let Self { base, extended } = self;
        match setting {
            Setting::MemoryBytes(bytes) => base.budgets.memory_bytes = bytes,
            Setting::ApplyFuel(fuel) => base.budgets.apply_fuel = fuel,
            Setting::QueryFuel(fuel) => base.budgets.query_fuel = fuel,
            Setting::ChunkFuel(fuel) => base.budgets.chunk_fuel = fuel,
            Setting::MaxLogCount(count) => base.max_log_count = count,
            Setting::MinLogPercent(percent) => base.min_log_percent = percent,
            Setting::KeptLogCount(count) => base.kept_log_count = count,
            Setting::MaxSessions(count) => base.max_sessions = count,
            Setting::MaxSessionsPerIdentity(count) => base.max_sessions_per_identity = count,
            Setting::MaxUnacknowledged(count) => base.max_unacknowledged = count,
            Setting::RequestIdTtlMs(ms) => extended.request_id_ttl_ms = ms,
            Setting::EphemeralCalls(is_on) => extended.ephemeral_calls = is_on,
            Setting::Timers(is_on) => extended.timers = is_on,
            Setting::ArchiveTarget(name) => {
                extended.archive_target = name;
                extended.archive_undecided = false;
            }
            Setting::ArchiveUndecided(is_undecided) => extended.archive_undecided = is_undecided,
            Setting::ArchiveRetentionMs(ms) => extended.archive_retention_ms = ms,
            Setting::ArchiveIntervalMs(ms) => extended.archive_interval_ms = ms,
            Setting::EventRetentionMs(ms) => extended.event_retention_ms = ms,
            Setting::EventRetentionBytes(bytes) => extended.event_retention_bytes = bytes,
        }
    }

    /// Checks the bounds of all settings.
    pub(crate) fn check(&self) -> Result<(), SettingsError> {
        use ExtendedSettings as Extended;
        self.base.check()?;
        let Extended { request_id_ttl_ms, archive_retention_ms, archive_interval_ms, .. } = self.extended;
        let Extended { event_retention_ms, event_retention_bytes, .. } = self.extended;
        for (setting, value, least, most) in [
            ("request_id_ttl_ms", request_id_ttl_ms, Extended::MIN_REQUEST_ID_TTL_MS, Extended::MAX_REQUEST_ID_TTL_MS),
            (
                "archive_retention_ms",
                archive_retention_ms,
                Extended::MIN_ARCHIVE_RETENTION_MS,
                Extended::MAX_ARCHIVE_RETENTION_MS,
            ),
            (
                "archive_interval_ms",
                archive_interval_ms,
                Extended::MIN_ARCHIVE_INTERVAL_MS,
                Extended::MAX_ARCHIVE_INTERVAL_MS,
            ),
            (
                "event_retention_ms",
                event_retention_ms,
                Extended::MIN_EVENT_RETENTION_MS,
                Extended::MAX_EVENT_RETENTION_MS,
            ),
            (
                "event_retention_bytes",
                event_retention_bytes,
                Extended::MIN_EVENT_RETENTION_BYTES,
                Extended::MAX_EVENT_RETENTION_BYTES,
            ),
        ] {
            if !(least..=most).contains(&value) {
                return Err(SettingsError { setting, least, most });
            }
        }
        Ok(())
    }
}

/// Completes the settings of a new cluster with the defaults of the extended settings.
impl From<Settings> for ClusterSettings {
    fn from(base: Settings) -> Self {
        Self { base, extended: ExtendedSettings::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_setting_changes_its_own_field() {
        let changes = [
            Setting::MemoryBytes(2 << 20),
            Setting::ApplyFuel(200_001),
            Setting::QueryFuel(200_002),
            Setting::ChunkFuel(200_003),
            Setting::MaxLogCount(4),
            Setting::MinLogPercent(5),
            Setting::KeptLogCount(6),
            Setting::MaxSessions(7),
            Setting::MaxSessionsPerIdentity(8),
            Setting::MaxUnacknowledged(9),
            Setting::RequestIdTtlMs(200_010),
            Setting::EphemeralCalls(false),
            Setting::Timers(false),
            Setting::ArchiveTarget(Some("vault".parse().unwrap())),
            Setting::ArchiveRetentionMs(200_011),
            Setting::ArchiveIntervalMs(200_012),
            Setting::EventRetentionMs(200_013),
            Setting::EventRetentionBytes(200_014),
        ];
        let default = ClusterSettings::default();
        assert_eq!(default.with(&changes).unwrap().list(), changes);
        for change in changes {
            let changed = default.with(&[change]).unwrap().list();
            let differing: Vec<_> = changed.into_iter().filter(|setting| !default.list().contains(setting)).collect();
            assert_eq!(differing, [change]);
        }
        assert_eq!(default.extended.changes(), []);
        assert_eq!(default.with(&changes).unwrap().extended.changes(), changes[10..]);
    }

    #[test]
    fn an_invalid_change_names_its_setting() {
        let refusal = |changes: &[Setting]| ClusterSettings::default().with(changes).unwrap_err().to_string();
        assert_eq!(refusal(&[Setting::MaxSessions(1), Setting::MaxSessions(2)]), "max_sessions is given twice");
        assert!(refusal(&[Setting::ApplyFuel(1)]).starts_with("apply_fuel must be between"));
        for ms in [119_999, 86_400_001] {
            assert_eq!(
                refusal(&[Setting::RequestIdTtlMs(ms)]),
                "request_id_ttl_ms must be between 120000 and 86400000"
            );
        }
    }
}
