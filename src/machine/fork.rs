//! Machines that leave their cluster's history: to try another component, or to become a new cluster.

use bytes::Bytes;

use crate::feature_level::FeatureLevel;
use crate::machine::instance::Instance;
use crate::machine::postponed::Postponed;
use crate::machine::upgrade::{argument_for, refusal_as_value};
use crate::machine::{Budget, ComponentSource, Factory, Fault, Machine, Stream};
use crate::service::Service;
use crate::types::{Digest, Index};

impl Machine {
    /// Returns a second machine with this one's state, as an upgrade to `component` would leave it, or the reason why
    /// the component refuses the state. For a service whose tables stay the same, no row is copied. A backend
    /// writes its state within `budget`.
    ///
    /// # Errors
    /// [`Fault`]: this machine might be dead.
    pub fn fork(
        &mut self,
        component: Digest,
        migration: Option<Bytes>,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<Result<Self, String>, Fault> {
        let factory = components.factory(component, self.genesis.settings.budgets)?;
        let at = self.moment();
        let migration = migration.unwrap_or_default();
        let forked = match (&self.instance, &factory) {
            (Instance::Service(previous), Factory::Service(factory)) => {
                refusal_as_value(factory.fork(at, previous, &migration).map(Instance::from))
            }
            _ => {
                self.undisturbed(|old| old.hand_over(at, &factory, Some(argument_for(&factory, migration)), budget))?
            }
        };
        let mut instance = match forked? {
            Ok(instance) => instance,
            Err(reason) => return Ok(Err(reason)),
        };

        let backend_version = instance.version()?;
        instance.set_level(self.level);
        let mut fork = self.with_instance(instance);
        fork.outside.upgrade(at, &self.instance, &fork.instance, self.level)?;
        fork.genesis.component = component;
        fork.backend_version = backend_version;
        fork.postponed = Postponed::default();
        fork.update_exactness();
        Ok(Ok(fork))
    }

    /// The service, for tracing what its entries write.
    pub fn service_mut(&mut self) -> Option<&mut Service> {
        match &mut self.instance {
            Instance::Backend(_) => None,
            Instance::Service(service) => Some(service),
        }
    }

    /// The streams that the component declares.
    #[must_use]
    pub fn declared_streams(&self) -> &[Stream] {
        self.instance.streams()
    }

    /// Prepares the state for a new cluster that might run beside the original. Its entries follow `after`, which must
    /// not be before the last one applied. It has no archive, and its timers are off. The new cluster's nodes can
    /// read the snapshots of the level `supported`.
    pub fn detach(&mut self, after: Index, supported: FeatureLevel) {
        self.applied.index = self.applied.index.max(after);
        let had_archive = self.extended.archive_target.is_some() || self.extended.archive_undecided;
        self.extended.archive_undecided = had_archive && supported >= FeatureLevel::UNDECIDED_ARCHIVES;
        self.extended.archive_target = None;
        self.extended.timers = false;
        self.level = self.level.max(FeatureLevel::ARCHIVES);
        self.instance.set_level(self.level);
    }

    /// Returns a function that undoes a following [`detach`](Self::detach), so that the original's entries apply again.
    #[cfg(feature = "server")]
    pub(crate) fn reattachment(&self) -> impl FnOnce(&mut Self) + use<> {
        let Self { applied, extended, level, .. } = *self;
        move |machine| {
            machine.applied = applied;
            machine.extended = extended;
            machine.level = level;
            machine.instance.set_level(level);
        }
    }
}
