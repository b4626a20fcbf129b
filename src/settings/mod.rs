//! The settings of a cluster, which are the same on all its replicas. A cluster is created with [`Settings`]. A log
//! entry can later change any [`Setting`], and [`ClusterSettings`] holds the current values.

mod change;
mod target_name;

use serde::{Deserialize, Serialize};

pub use change::{ChangeError, ClusterSettings, ExtendedSettings, Setting};
pub use target_name::TargetName;

/// The settings that a cluster is created with, part of the machine's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The number of entries after which a new snapshot is due; 64 MiB of log have the same effect. The snapshot also
    /// waits for [`Settings::min_log_percent`].
    pub max_log_count: u64,
    /// A snapshot waits until the log since the last snapshot has reached this percentage of that snapshot's size, or 1
    /// GiB. The cost of a snapshot is proportional to the size of the state, so this bounds its amortized cost per
    /// write. A snapshot that compresses well counts as about a quarter of the backend's memory.
    pub min_log_percent: u64,
    /// The number of entries that stay in the log although a snapshot covers them, for slightly lagging followers. At
    /// most about 64 MiB of entries are kept.
    pub kept_log_count: u64,
    /// Maximum number of open sessions.
    pub max_sessions: u64,
    /// Maximum number of open sessions per client identity.
    pub max_sessions_per_identity: u64,
    /// Maximum number of unacknowledged replies per session.
    pub max_unacknowledged: u64,
    /// The budgets of calls into the component.
    pub budgets: Budgets,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            max_log_count: 100_000,
            min_log_percent: 200,
            kept_log_count: 1_000,
            max_sessions: 100_000,
            max_sessions_per_identity: 20_000,
            max_unacknowledged: 1_024,
            budgets: Budgets::default(),
        }
    }
}

impl Settings {
    /// Checks whether the settings are valid.
    ///
    /// # Errors
    /// [`SettingsError`] naming the setting that is out of bounds.
    pub fn check(&self) -> Result<(), SettingsError> {
        let budgets = &self.budgets;
        let out_of_bounds = |setting, least, most| Err(SettingsError { setting, least, most });
        let counts = [("max_log_count", self.max_log_count), ("max_unacknowledged", self.max_unacknowledged)];
        if let Some((setting, _)) = counts.into_iter().find(|(_, count)| *count == 0) {
            return out_of_bounds(setting, 1, u64::MAX);
        }
        if !(Budgets::MIN_MEMORY_BYTES..=Budgets::MAX_STATE_BYTES).contains(&budgets.memory_bytes) {
            return out_of_bounds("memory_bytes", Budgets::MIN_MEMORY_BYTES, Budgets::MAX_STATE_BYTES);
        }
        let fuels = [
            ("apply_fuel", budgets.apply_fuel),
            ("query_fuel", budgets.query_fuel),
            ("chunk_fuel", budgets.chunk_fuel),
        ];
        for (setting, fuel) in fuels {
            if !(Budgets::MIN_FUEL..=Budgets::MAX_FUEL).contains(&fuel) {
                return out_of_bounds(setting, Budgets::MIN_FUEL, Budgets::MAX_FUEL);
            }
        }
        Ok(())
    }
}

/// A setting is out of bounds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} must be between {least} and {most}")]
pub struct SettingsError {
    /// The setting's name.
    pub setting: &'static str,
    /// The smallest allowed value.
    pub least: u64,
    /// The largest allowed value.
    pub most: u64,
}

/// The budgets of one call into a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budgets {
    /// Fuel for each command of a batch, and for each end of a session.
    pub apply_fuel: u64,
    /// Fuel for a query.
    pub query_fuel: u64,
    /// Fuel for each chunk of a snapshot read or written, and for `init`.
    pub chunk_fuel: u64,
    /// Maximum size of an instance's linear memory, in bytes. For a service, the maximum size of its keys and values.
    pub memory_bytes: u64,
}

impl Budgets {
    /// The largest configurable linear memory, in bytes. WebAssembly's own limit of 4 GiB leaves four times as much for
    /// replicas that must replay what the leader applied.
    pub const MAX_MEMORY_BYTES: u64 = 1 << 30;
    /// The largest configurable state of a service, in bytes.
    pub const MAX_STATE_BYTES: u64 = 1 << 40;
    /// The smallest configurable linear memory, in bytes.
    pub const MIN_MEMORY_BYTES: u64 = 1 << 20;
    /// The smallest configurable fuel.
    pub const MIN_FUEL: u64 = 100_000;
    /// The largest configurable fuel. Multiplied by the largest batch size, it still fits in 64 bits.
    pub const MAX_FUEL: u64 = 1 << 40;

    /// Checks whether these budgets are valid for a backend. A backend keeps its state in linear memory, which has a
    /// lower limit than the state of a service.
    ///
    /// # Errors
    /// [`SettingsError`] naming the setting that is out of bounds.
    pub fn check_linear_memory(&self) -> Result<(), SettingsError> {
        let (least, most) = (Self::MIN_MEMORY_BYTES, Self::MAX_MEMORY_BYTES);
        let fits = (least..=most).contains(&self.memory_bytes);
        if fits { Ok(()) } else { Err(SettingsError { setting: "memory_bytes", least, most }) }
    }
}

impl Default for Budgets {
    fn default() -> Self {
        Self { apply_fuel: 1_000_000_000, query_fuel: 1_000_000_000, chunk_fuel: 10_000_000_000, memory_bytes: 1 << 30 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid_and_errors_name_the_setting() {
        assert_eq!(Settings::default().check(), Ok(()));
        let refused = |change: fn(&mut Settings)| {
            let mut settings = Settings::default();
            change(&mut settings);
            settings.check().unwrap_err().setting
        };
        assert_eq!(refused(|settings| settings.max_log_count = 0), "max_log_count");
        assert_eq!(refused(|settings| settings.max_unacknowledged = 0), "max_unacknowledged");
        assert_eq!(refused(|settings| settings.budgets.memory_bytes = Budgets::MAX_STATE_BYTES + 1), "memory_bytes");
        assert_eq!(refused(|settings| settings.budgets.memory_bytes = Budgets::MIN_MEMORY_BYTES - 1), "memory_bytes");
        assert_eq!(refused(|settings| settings.budgets.apply_fuel = 0), "apply_fuel");
        assert_eq!(refused(|settings| settings.budgets.query_fuel = u64::MAX), "query_fuel");
        assert_eq!(refused(|settings| settings.budgets.chunk_fuel = 1), "chunk_fuel");
    }

    #[test]
    fn only_services_may_have_more_state_than_linear_memory_holds() {
        let mut settings = Settings::default();
        assert_eq!(settings.budgets.check_linear_memory(), Ok(()));
        settings.budgets.memory_bytes = Budgets::MAX_MEMORY_BYTES + 1;
        assert_eq!(settings.check(), Ok(()));
        assert_eq!(settings.budgets.check_linear_memory().unwrap_err().most, Budgets::MAX_MEMORY_BYTES);
    }
}
