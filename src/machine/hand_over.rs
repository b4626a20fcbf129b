//! Hand-overs: a backend's state moves through its own `snapshot` and `restore` to a fresh instance, at one entry on all
//! replicas. Upgrades and changes of budgets do that too. [`Command::HandOver`] does nothing else, and so sheds what the
//! old instance holds besides the state: deleted data in freed memory, leaks, and generators with an old seed.
//!
//! Writing the state changes the memory of the old instance, which stays if the new one refuses the state. An exact
//! machine must then be as it was before, on every replica, whether or not its node has room for a copy. So it reports
//! the refusal as a fault: the leader rebuilds its machine, and its verdict keeps the other replicas from trying at all.

use std::sync::LazyLock;

use crate::machine::settings::only_raises_fuel;
use crate::machine::{BackendImage, Budget, Command, ComponentSource, Fault, Instance, Machine, Moment, Outcome};
use crate::protocol::{BackendFault, CommandError};
use crate::raft::{Entry, Payload};

impl Machine {
    /// A hand-over can take this many times the backend's memory, for the new instance and the buffers of both. With
    /// less to spare, no image may compete with it.
    pub(crate) const HAND_OVER_COPIES: u64 = 5;

    /// Whether an entry would move a backend's state to a new instance, if it came next.
    #[must_use]
    pub fn hands_over(&self, entry: &Entry) -> bool {
        // The first byte of a command names its kind, so that others need not be decoded.
        static TAGS: LazyLock<[u8; 2]> = LazyLock::new(|| {
            let commands = [Command::ChangeSettings { by: None, changes: Vec::new() }, Command::HandOver { by: None }];
            commands.map(|command| command.encode()[0])
        });

        match &entry.payload {
            Payload::Upgrade(upgrade) => upgrade.from == self.genesis.component,
            Payload::Data(data) if data.first().is_some_and(|tag| TAGS.contains(tag)) => match Command::decode(data) {
                Ok(Command::ChangeSettings { changes, .. }) => {
                    let before = &self.genesis.settings.budgets;
                    self.settings().with(&changes).is_ok_and(|after| !only_raises_fuel(before, &after.base.budgets))
                }
                command => command.is_ok(),
            },
            _ => false,
        }
    }

    /// Whether the backend's instance might hold a generator that it has seeded from the cluster's random numbers.
    #[must_use]
    pub fn has_drawn_random(&self) -> bool {
        matches!(&self.instance, Instance::Backend(backend) if backend.has_drawn_random())
    }

    /// Hands the state over without an entry, for a state that becomes a new cluster.
    ///
    /// # Errors
    /// Why that has failed. The machine must then be dropped.
    pub fn hand_over_now(&mut self, components: &mut dyn ComponentSource) -> Result<(), String> {
        let restarted = self.restart_backend(self.moment(), self.genesis.settings.budgets, Budget::Relaxed, components);
        restarted.map_err(describe_failure)?
    }

    /// Applies [`Command::HandOver`].
    pub(super) fn hand_over_to_own_build(
        &mut self,
        at: Moment,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<Outcome, Fault> {
        let refused = |reason| Outcome::Written(Err(CommandError::Refused(reason)));
        if self.service().is_some() {
            return Ok(refused("the cluster runs a service, whose instances keep nothing between calls".to_owned()));
        }
        let restarted = self.restart_backend(at, self.genesis.settings.budgets, budget, components)?;
        Ok(restarted.map_or_else(refused, |()| Outcome::HandedOver))
    }

    /// Copies a backend that is not exact before it writes its state. That can take its memory far beyond the budget,
    /// and linear memory never shrinks.
    pub(super) fn save_backend(&mut self, components: &dyn ComponentSource) -> Option<Box<dyn BackendImage>> {
        let size_bytes = self.memory()?.used_bytes;
        let is_wanted = !self.is_exact() && components.has_spare_room(Self::HAND_OVER_COPIES * size_bytes);
        if is_wanted { self.instance.image(None) } else { None }
    }

    /// Undoes what writing its state has done to an instance, after the new one has refused that state.
    ///
    /// # Errors
    /// For an exact machine, the fault that stands for the refusal.
    pub(super) fn undo_hand_over(&mut self, saved: Option<Box<dyn BackendImage>>, reason: &str) -> Result<(), Fault> {
        if self.is_exact() {
            let BackendFault { kind, message } = BackendFault::of_refused_hand_over(reason);
            return Err(Fault::Guest { kind, message });
        }
        if let Some(Ok(backend)) = saved.map(|image| image.load()) {
            self.instance = Instance::Backend(backend);
        }
        Ok(())
    }
}

/// Why a hand-over without an entry has failed, or was refused.
pub(super) fn describe_failure(fault: Fault) -> String {
    let Fault::Guest { kind, message } = fault else { return fault.to_string() };
    let fault = BackendFault { kind, message };
    fault.hand_over_refusal().map_or_else(|| fault.to_string(), str::to_owned)
}
