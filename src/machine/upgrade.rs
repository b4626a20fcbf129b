//! Upgrades: an instance of another component takes over the state, at one entry of the log. A service takes the state
//! as it is. A backend restores it from the chunks that the previous instance writes.
//!
//! Whether the new component accepts the state depends only on the state, so all replicas agree. A refusal is an
//! outcome (but see `hand_over`), and a fault is handled like that of any command (`replica::apply_control`). In both
//! cases the current component stays.
//!
//! `restore` gets the usual budget for restores, ten times the fuel and four times the memory, even on the leader: it
//! runs on a fresh instance with the same chunks everywhere. Other replicas still get a margin of fuel, since their engine
//! might count more. Reading the old state depends on the instance's history, so that gets headroom (`wasm::budget`).
//!
//! Nothing records which component ran an entry. That follows from the component that a snapshot names, and from the
//! upgrades in the log after it.
//!
//! Snapshots do not contain the outcome of the latest upgrade, so a peer that starts from a later snapshot does not
//! report it.

use std::sync::Arc;

use bytes::Bytes;

use crate::description::UpgradeArgument;
use crate::feature_level::FeatureLevel;
use crate::machine::postponed::Postponed;
use crate::machine::{
    Budget, ComponentSource, Factory, Fault, Instance, Instantiate as _, Key, Machine, Moment, Origin, Outcome, Shapes,
    StartError,
};
use crate::protocol::{UpgradePlan, UpgradeRefusal};
use crate::raft::Upgrade;
use crate::settings::Budgets;
use crate::types::Digest;
use crate::util::text::shorten;

/// Maximum size of a component's reason for refusing the state, in bytes. It is sent to the waiting client and shown in
/// the status.
const MAX_REASON_BYTES: usize = 1024;

impl Machine {
    /// Upgrades the machine immediately, as if the next entry were this upgrade, to see the outcome. The machine then
    /// differs from the other replicas.
    ///
    /// # Errors
    /// [`Fault`]: the machine is dead.
    pub fn try_upgrade(&mut self, upgrade: &Upgrade, components: &mut dyn ComponentSource) -> Result<Outcome, Fault> {
        let (outcome, _) = self.upgrade(self.moment(), upgrade, Budget::Configured, components)?;
        Ok(outcome)
    }

    /// Applies the entry of an upgrade.
    pub(super) fn upgrade_or_revert(
        &mut self,
        at: Moment,
        upgrade: &Upgrade,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<(Outcome, Vec<Key>), Fault> {
        let saved = self.save_backend(components);
        let (outcome, changed) = self.upgrade(at, upgrade, budget, components)?;
        if let Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)) = &outcome {
            self.undo_hand_over(saved, reason)?;
        }
        Ok((outcome, changed))
    }

    /// Switches the machine to another component. Below [`FeatureLevel::FINISHED_ENDS`], that also removes the data of
    /// orphaned sessions.
    ///
    /// # Errors
    /// [`Fault`]: the machine is dead.
    pub(super) fn upgrade(
        &mut self,
        at: Moment,
        upgrade: &Upgrade,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<(Outcome, Vec<Key>), Fault> {
        let budgets = self.genesis.settings.budgets;
        let factory = self.factory_for_entry(upgrade.to, budgets, budget, components)?;
        // Always set, so that a backend can distinguish an upgrade from the restore of a snapshot.
        let mut migration = upgrade.migration.clone().unwrap_or_default();
        let consent = UpgradeArgument::decode(&migration).drop;
        if self.level >= FeatureLevel::KEPT_EVENTS {
            migration = argument_for(&factory, migration);
        }
        let mut instance = match self.hand_over(at, &factory, Some(migration), budget)? {
            Ok(instance) => instance,
            Err(reason) => return Ok((Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)), Vec::new())),
        };

        if self.level < FeatureLevel::EVENTS && instance.has_events_or_calls() {
            let reason = "streams, requests and webhooks need feature level 7: upgrade zraft on all nodes of the \
                          cluster, and remove the setting feature_level";
            return Ok((Outcome::NotUpgraded(UpgradeRefusal::Refused(reason.to_owned())), Vec::new()));
        }

        if let Some(reason) = self.check_backlogs(&instance, &consent)? {
            return Ok((Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)), Vec::new()));
        }

        let version = instance.version()?;
        if let Instance::Backend(backend) = &mut instance {
            backend.set_budgets(budgets);
        }
        instance.set_budget(budget);
        instance.set_level(self.level);

        // A service lists the open sessions in its state, and a backend's state has no such list.
        if let (Instance::Backend(_), Instance::Service(service)) = (&self.instance, &mut instance) {
            self.sessions.iter().try_for_each(|(session, _)| service.open_session(session.0))?;
        }
        let mut changed = Vec::new();
        let orphans = if self.level < FeatureLevel::FINISHED_ENDS { self.sessions.orphans() } else { Vec::new() };
        for session in &orphans {
            changed.append(&mut instance.expire_session(at, session.0)?);
        }

        if self.level >= FeatureLevel::EVENTS || !self.outside.is_unused() {
            // Otherwise, nodes of earlier versions must be able to read the next snapshot.
            self.outside.upgrade(at, &self.instance, &instance, self.level)?;
        }

        // Nothing fails from here on, so a fault has left a service as it was.
        orphans.into_iter().for_each(|session| self.sessions.end(session));
        self.shapes = Shapes::default();
        if let Instance::Service(old) = std::mem::replace(&mut self.instance, instance)
            && self.level >= FeatureLevel::FORMER_SIGNATURES
        {
            let new = self.service().map(|service| Arc::clone(service.interface()));
            Arc::make_mut(&mut self.signatures).upgraded(at, old.interface(), new.as_deref());
        }
        self.backend_version = version.clone();
        self.genesis.component = upgrade.to;
        self.postponed = Postponed::default();
        self.update_exactness();
        self.set_disturbed(false);
        Ok((Outcome::Upgraded { component: upgrade.to, version }, changed))
    }

    /// Returns the factory for an instance that an entry starts within `budget`. A backend gets that margin through its
    /// budgets, so the caller must set them right once the instance has started.
    pub(super) fn factory_for_entry(
        &self,
        component: Digest,
        budgets: Budgets,
        budget: Budget,
        components: &mut dyn ComponentSource,
    ) -> Result<Factory, Fault> {
        let Budgets { apply_fuel, query_fuel, chunk_fuel, memory_bytes } = budgets;
        let [apply_fuel, query_fuel, chunk_fuel] = [apply_fuel, query_fuel, chunk_fuel].map(|fuel| budget.scale(fuel));
        let scaled = Budgets { apply_fuel, query_fuel, chunk_fuel, memory_bytes };

        match components.factory(component, budgets)? {
            factory if self.level < FeatureLevel::ANY_ENGINE => Ok(factory),
            Factory::Service(factory) => Ok(Factory::Service(factory.for_entry(self.level, budget))),
            Factory::Backend(_) => components.factory(component, scaled),
        }
    }

    /// Returns the refusal if an upgrade to `new` would delete undelivered events, and `consent` lacks their stream.
    fn check_backlogs(&self, new: &Instance, consent: &[String]) -> Result<Option<String>, Fault> {
        if self.level < FeatureLevel::KEPT_EVENTS {
            return Ok(None);
        }

        let is_deleted = |stream: &str| new.kind() != self.kind() || new.stream(stream).is_none();
        let mut plan = UpgradePlan::default();
        for backlog in self.backlogs(is_deleted).count()? {
            plan.lose_backlog(&backlog, consent);
        }
        Ok((!plan.refusals.is_empty()).then(|| shorten(&plan.refusals.join("; "), MAX_REASON_BYTES).to_owned()))
    }

    /// Creates an instance from the factory with the state of the current one. A serialized state is streamed chunk by
    /// chunk, to avoid a third copy in memory. Returns the reason if the new instance refuses the state.
    pub(super) fn hand_over(
        &mut self,
        at: Moment,
        factory: &Factory,
        migration: Option<Bytes>,
        budget: Budget,
    ) -> Result<Result<Instance, String>, Fault> {
        if let (Instance::Service(previous), Factory::Service(factory)) = (&self.instance, factory) {
            return refusal_as_value(factory.take_over(at, previous, migration.as_ref()).map(Instance::from));
        }

        let origin = self.origin(migration);
        let mut reader = self.instance.read_state(at, budget)?;
        let mut died = None;
        let mut chunks = || -> Result<Option<Bytes>, String> {
            reader.next_chunk(Self::MAX_CHUNK_BYTES).map_err(|fault| died.insert(fault).to_string())
        };
        let restored = factory.restore_instance(at, &origin, &mut chunks);
        // The old instance's fault takes precedence over the error that it has caused in the new one.
        if let Some(fault) = died {
            return Err(fault);
        }
        reader.close()?;
        refusal_as_value(restored)
    }

    /// What an instance that restores the current state is told about it.
    pub(crate) fn origin(&self, migration: Option<Bytes>) -> Origin {
        let config = self.genesis.config.clone();
        Origin { version: self.backend_version.clone(), config, migration, seed: self.seed }
    }

    /// Writes the state as an upgrade under this budget reads it. After a fault, the machine is dead.
    #[cfg(feature = "server")]
    pub(crate) fn write_for_upgrade(
        &mut self,
        budget: Budget,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), super::SnapshotError> {
        let reader = self.instance.read_state(self.moment(), budget)?;
        crate::component::copy_state(reader, Self::MAX_CHUNK_BYTES, sink)
    }
}

/// The part of an upgrade's argument that the new component gets. Only a service understands the operator's consent.
pub(super) fn argument_for(factory: &Factory, argument: Bytes) -> Bytes {
    match factory {
        Factory::Backend(_) => UpgradeArgument::decode(&argument).migration.unwrap_or_default(),
        Factory::Service(_) => argument,
    }
}

/// Separates refusals, which are outcomes, from faults.
pub(super) fn refusal_as_value(started: Result<Instance, StartError>) -> Result<Result<Instance, String>, Fault> {
    match started {
        Ok(instance) => Ok(Ok(instance)),
        Err(StartError::Refused(reason)) => Ok(Err(shorten(&reason, MAX_REASON_BYTES).to_owned())),
        Err(StartError::Fault(fault)) => Err(fault),
        Err(StartError::Source(reason)) => Err(Fault::Host(reason)),
    }
}
