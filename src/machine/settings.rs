//! Changes to a cluster's settings. Each takes effect at its entry, and leaves all other settings unchanged.
//!
//! A service just receives its new budgets. A backend with linear memory moves to a new instance, as in an upgrade to
//! the same component, unless the change only raises fuel. There are two reasons:
//!
//! - A backend can read its memory budget once and cache it. Replicas whose instances started before and after the
//!   change would then diverge.
//! - The move proves that the state can be written and restored within the lower budgets. Otherwise the cluster could
//!   take no more snapshots.
//!
//! The memory use of the new instance can differ between replicas, so only the leader's first run of the entry checks
//! it against a lowered budget. If the state does not fit, that is a fault, and the leader's verdict makes all replicas
//! skip the entry (`replica::apply_control`).

use crate::machine::postponed::Postponed;
use crate::machine::upgrade::refusal_as_value;
use crate::machine::{
    Budget, ComponentSource, Fault, GuestFault, Instance, Instantiate as _, Machine, Moment, Outcome,
};
use crate::settings::{Budgets, ClusterSettings, Setting};

impl Machine {
    /// The settings as of the last entry applied.
    #[must_use]
    pub fn settings(&self) -> ClusterSettings {
        ClusterSettings { base: self.genesis.settings, extended: self.extended }
    }

    /// Applies all of these changes, or none.
    ///
    /// # Errors
    /// [`Fault`]: the machine is dead.
    pub(super) fn change_settings(
        &mut self,
        at: Moment,
        changes: Vec<Setting>,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<Outcome, Fault> {
        let settings = match self.settings().with(&changes) {
            Ok(settings) => settings,
            Err(error) => return Ok(Outcome::SettingsNotChanged(error.to_string())),
        };

        let budgets = settings.base.budgets;
        if self.memory().is_none() || only_raises_fuel(&self.genesis.settings.budgets, &budgets) {
            self.instance.set_budgets(budgets);
        } else if let Err(reason) = self.restart_backend(at, budgets, budget, components)? {
            return Ok(Outcome::SettingsNotChanged(reason));
        }

        self.genesis.settings = settings.base;
        self.extended = settings.extended;
        // Postponed work might succeed within the new budgets.
        self.postponed = Postponed::default();
        Ok(Outcome::SettingsChanged(changes))
    }

    /// Moves the state to a new instance with these budgets. Returns the reason if the current instance is kept.
    pub(super) fn restart_backend(
        &mut self,
        at: Moment,
        budgets: Budgets,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<Result<(), String>, Fault> {
        debug_assert!(self.service().is_none(), "only a backend moves to a new instance");
        if let Err(error) = budgets.check_linear_memory() {
            return Ok(Err(format!("{error} for a backend, which keeps its state in linear memory")));
        }

        let before = self.genesis.settings.budgets;
        let factory = self.factory_for_entry(self.genesis.component, budgets, budget, components)?;
        // Nodes run the same check before they restore a backup.
        if let Err(reason) = refusal_as_value(factory.new_instance(&self.genesis.config))? {
            return Ok(Err(format!("the backend refuses to start with these budgets: {reason}")));
        }

        let saved = self.save_backend(components);
        // The current instance writes its state with the new fuel budget, but keeps its memory budget.
        self.instance.set_budgets(Budgets { memory_bytes: before.memory_bytes.max(budgets.memory_bytes), ..budgets });
        let mut backend = match self.hand_over(at, &factory, None, budget)? {
            Ok(Instance::Backend(backend)) => backend,
            Ok(Instance::Service(_)) => return Err(Fault::Host("the component is no longer a backend".to_owned())),
            Err(reason) => {
                self.instance.set_budgets(before);
                let reason = format!("the backend refuses to restore its own state: {reason}");
                return self.undo_hand_over(saved, &reason).map(|()| Err(reason));
            }
        };

        // Every restore makes this call, so the new fuel must be enough for it.
        backend.version()?;
        let used_bytes = backend.memory().map_or(0, |memory| memory.used_bytes);
        let is_lowered = budgets.memory_bytes < before.memory_bytes;
        if is_lowered && budget == Budget::Configured && used_bytes > budgets.memory_bytes {
            let message = format!("its state takes {used_bytes} bytes of memory and may have {}", budgets.memory_bytes);
            return Err(Fault::Guest { kind: GuestFault::OutOfMemory, message });
        }

        backend.set_budgets(budgets);
        backend.set_budget(budget);
        backend.set_level(self.level);
        self.instance = Instance::Backend(backend);
        self.set_disturbed(false);
        Ok(Ok(()))
    }
}

/// Whether the memory stays the same, and no fuel is lowered. Any other change moves a backend to a new instance.
pub(crate) fn only_raises_fuel(before: &Budgets, after: &Budgets) -> bool {
    after.memory_bytes == before.memory_bytes
        && after.apply_fuel >= before.apply_fuel
        && after.query_fuel >= before.query_fuel
        && after.chunk_fuel >= before.chunk_fuel
}
