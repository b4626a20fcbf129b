//! The machine of the new build.

use std::sync::Arc;

use bytes::Bytes;

use super::{Effect, call_of, interface_of, translate};
use crate::interface::Interface;
use crate::machine::{
    Applied, Budget, Command, ComponentSource, Fault, Kind, Machine, Moment, Outcome, Ruling, Rulings,
};
use crate::protocol::{BackendFault, CommandError, UpgradeRefusal};
use crate::raft::{Entry, Payload};
use crate::service::StoreError;
use crate::types::Digest;

/// The build that is compared with the one that runs.
pub(crate) struct NewBuild {
    pub(crate) component: Digest,
    /// The argument of the upgrade.
    pub(crate) migration: Option<Bytes>,
}

/// A copy of the old build's machine that was upgraded to the new build.
pub(crate) struct Fork {
    pub(super) machine: Machine,
    /// The old and the new interface, if both builds are services and their functions differ.
    interfaces: Option<(Arc<Interface>, Arc<Interface>)>,
}

/// Why a comparison cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ComparisonError {
    /// The new build does not take over the state.
    #[error(transparent)]
    NotUpgraded(UpgradeRefusal),
    /// The old build or this computer has failed.
    #[error(transparent)]
    Fault(#[from] Fault),
    #[error("the state cannot be read: {0}")]
    State(#[from] StoreError),
}

impl NewBuild {
    /// Takes over the state of a machine.
    pub(crate) fn fork(
        &self,
        old: &mut Machine,
        components: &mut dyn ComponentSource,
    ) -> Result<Fork, ComparisonError> {
        self.fork_within(Budget::Unlimited, old, components)
    }

    /// Like [`fork`](Self::fork), but a backend must write its state within this budget.
    pub(crate) fn fork_within(
        &self,
        budget: Budget,
        old: &mut Machine,
        components: &mut dyn ComponentSource,
    ) -> Result<Fork, ComparisonError> {
        let refusal = match old.fork(self.component, self.migration.clone(), budget, components) {
            Ok(Ok(machine)) => return Ok(Fork::new(old, machine)?),
            Ok(Err(reason)) => UpgradeRefusal::Refused(reason),
            Err(Fault::Guest { kind, message }) => UpgradeRefusal::Fault(BackendFault { kind, message }),
            Err(host) => return Err(host.into()),
        };
        Err(ComparisonError::NotUpgraded(refusal))
    }
}

impl Fork {
    /// `machine` must have taken over the current state of `old`.
    pub(crate) fn new(old: &Machine, mut machine: Machine) -> Result<Self, Fault> {
        // IDs that a migration has taken must not shift those of the calls.
        let id = last_id(old)?;
        if id != last_id(&machine)?
            && let Some(service) = machine.service_mut()
        {
            service.set_last_id(id)?;
        }
        let interfaces = interface_of(old).zip(interface_of(&machine)).filter(|(old, new)| old != new);
        Ok(Self { machine, interfaces })
    }

    /// Applies an entry of the old build, on which the cluster has made the `recorded` rulings. A crash is an outcome.
    /// If it has [killed](Effect::is_fatal) the machine, the fork must be dropped.
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        recorded: &Rulings,
        components: &mut dyn ComponentSource,
    ) -> Result<Effect, Fault> {
        let translated = self.translate(entry);
        let entry = translated.as_ref().unwrap_or(entry);
        let ruled = |ruling: Option<Ruling>| Rulings {
            budget: Budget::Configured,
            rulings: ruling.map(|ruling| (entry.index, ruling)).into_iter().collect(),
        };

        // The new build gets the configured fuel, and its own chance at an entry that crashed the old one.
        let followed = match recorded.on(entry.index) {
            Some(Ruling::Skip(_)) if !self.has_several_timers(entry)? => None,
            ruling => ruling.cloned(),
        };
        let fault = match Effect::apply(&mut self.machine, entry, &ruled(followed), components) {
            Err(Fault::Guest { kind, message }) => BackendFault { kind, message },
            result => return result,
        };

        // A leader would now have the entry skipped, which still changes a service: a timer counts as failed.
        if self.machine.kind() == Kind::Service {
            return Effect::apply(&mut self.machine, entry, &ruled(Some(Ruling::Skip(fault))), components);
        }
        let outcome = Outcome::Written(Err(CommandError::Fault(fault)));
        let applied = Applied {
            position: entry.position(),
            outcome,
            changed: Vec::new(),
            events: Vec::new(),
            chain: self.machine.chain(),
        };
        Ok(Effect::of(applied, &mut self.machine))
    }

    /// Whether an entry would run several timers. If it is skipped, later entries run the same ones.
    fn has_several_timers(&self, entry: &Entry) -> Result<bool, Fault> {
        let (Some(service), Payload::Data(data)) = (self.machine.service(), &entry.payload) else { return Ok(false) };
        let Ok(Command::RunTimers { count }) = Command::decode(data) else { return Ok(false) };
        Ok(service.suspects(Moment { index: entry.index.0, time_ms: entry.time_ms }, Some(count))? > 1)
    }

    /// Converts the call in an entry. `None` if the entry can stay as it is.
    fn translate(&self, entry: &Entry) -> Option<Entry> {
        let (old, new) = self.interfaces.as_ref()?;
        let Payload::Data(data) = &entry.payload else { return None };
        let mut command = Command::decode(data).ok()?;
        let call = call_of(&mut command)?;
        *call = translate(call, old, new);
        Some(Entry { payload: Payload::Data(command.encode()), ..*entry })
    }
}

/// The highest ID that a machine has issued.
pub(super) fn last_id(machine: &Machine) -> Result<u64, StoreError> {
    machine.service().map_or(Ok(0), |service| service.view().last_id())
}
