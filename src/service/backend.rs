//! A service as a backend of the replicated machine.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;

use crate::component::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, Budget, Caller, Fault, Key, Moment, Origin,
    StartError, StateReader, StateUsage, StateView, ViewAnswer,
};
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::protocol::{TimerAction, TimerInfo};
use crate::service::calls::{Called, Component};
use crate::service::changes::{self, Changed};
use crate::service::overlay::{Overlay, Writes};
use crate::service::snapshot::{self, Reader};
use crate::service::{Functions, State, StoreError, migration};
use crate::settings::Budgets;

/// Names the format of the state. All components have the same, so any service can go on with that of another.
pub const VERSION: &str = "zraft service 1";

/// So much fuel takes about as long as writing a byte.
const FUEL_PER_BYTE: u64 = 16;

/// Makes the backends of one cluster that runs a service.
pub struct ServiceFactory {
    functions: Arc<dyn Functions>,
    max_state_bytes: u64,
}

impl ServiceFactory {
    /// A factory for a cluster whose keys and values may take so many bytes.
    #[must_use]
    pub fn new(functions: Arc<dyn Functions>, max_state_bytes: u64) -> Self {
        Self { functions, max_state_bytes }
    }

    /// A backend that begins with the state of an origin, which it migrates if this is an upgrade.
    fn begin(&self, at: Moment, origin: &Origin, handover: Handover) -> Result<Box<dyn Backend>, StartError> {
        let mut service = self.service(origin.config.clone(), handover);
        if let Some(argument) = &origin.migration {
            service.state = migration::upgrade(&service.component, at, argument, service.state)?;
        }
        Ok(Box::new(service))
    }

    fn service(&self, config: Bytes, Handover { state, level, budgets }: Handover) -> Service {
        let Self { functions, max_state_bytes } = self;
        let component = Component { functions: functions.clone(), config, max_state_bytes: *max_state_bytes, level };
        let mut service = Service { component, state, budget: Budget::Configured, budgets, work: 0, failure: None };
        budgets.into_iter().for_each(|budgets| service.set_budgets(budgets));
        service
    }
}

/// A state, with the rules that a migration of it must follow already.
#[derive(Default)]
pub(super) struct Handover {
    pub(super) state: State,
    level: FeatureLevel,
    /// None for those of the factory.
    budgets: Option<Budgets>,
}

impl From<State> for Handover {
    fn from(state: State) -> Self {
        Self { state, ..Self::default() }
    }
}

impl BackendFactory for ServiceFactory {
    fn init(&self, _at: Moment, config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(self.service(Bytes::copy_from_slice(config), Handover::default())))
    }

    fn restore(
        &self,
        at: Moment,
        origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError> {
        if origin.version != VERSION {
            return Err(StartError::Refused(format!(
                "the state is that of \"{}\", a component that keeps it itself, and a service cannot read it: create a \
                 new cluster for the service",
                origin.version
            )));
        }
        self.begin(at, origin, snapshot::restore(chunks)?.into())
    }

    fn take_over(
        &self,
        at: Moment,
        origin: &Origin,
        state: Box<dyn Any>,
    ) -> Option<Result<Box<dyn Backend>, StartError>> {
        let handover = match state.downcast::<State>() {
            Ok(state) => Handover::from(*state),
            Err(other) => *other.downcast().ok()?,
        };
        Some(self.begin(at, origin, handover))
    }
}

/// A running service.
///
/// It reports no memory: a state that is nearly full would have the runner apply entries one by one, for fear that the
/// instance may die. Here a call that would exceed the limit is refused, and nothing else happens.
pub(super) struct Service {
    pub(super) component: Component,
    pub(super) state: State,
    pub(super) budget: Budget,
    /// Set if they have replaced those of the factory.
    budgets: Option<Budgets>,
    /// [`Backend::transaction_work`].
    work: u64,
    /// What went wrong where it could not be returned.
    failure: Option<Fault>,
}

impl Service {
    /// Lets changes take effect.
    pub(super) fn commit(&mut self, writes: Writes, changed: &mut Changed) -> Result<(), Fault> {
        changed.add(&writes);
        let before_bytes = self.state.written_bytes();
        writes.apply(&mut self.state)?;
        self.work += self.state.written_bytes() - before_bytes;
        Ok(())
    }

    pub(super) fn count_fuel(&mut self, fuel: u64) {
        self.work += fuel / FUEL_PER_BYTE;
    }

    /// Makes a change of the host itself.
    pub(super) fn change<T>(
        &mut self,
        changed: &mut Changed,
        make: impl FnOnce(&mut Overlay) -> Result<T, StoreError>,
    ) -> Result<T, Fault> {
        let mut overlay = Overlay::new(self.state.clone());
        let result = make(&mut overlay)?;
        self.commit(overlay.into_writes(), changed)?;
        Ok(result)
    }

    /// Runs an entry that commits more than once, and takes all of it back if it fails.
    fn atomically<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Fault>) -> Result<T, Fault> {
        self.check()?;
        let before = self.state.clone();
        run(self).inspect_err(|_| self.state = before)
    }

    /// Runs one command.
    fn run(&mut self, command: &BackendCommand) -> Result<BackendOutcome, Fault> {
        if self.hides_expired_keys() || !self.has_expired_keys(command.at) {
            return self.call(command, Changed::default());
        }
        self.atomically(|service| {
            let mut changed = Changed::default();
            service.delete_expired(command.at, &mut changed)?;
            service.call(command, changed)
        })
    }

    fn call(&mut self, command: &BackendCommand, mut changed: Changed) -> Result<BackendOutcome, Fault> {
        let caller = command.caller.as_deref().cloned().unwrap_or_default();
        let transaction = self.component.command(&self.state, command.at, caller, command.session);
        let Called { reply, writes, fuel } = self.component.call(&command.data, transaction, self.budget)?;
        self.count_fuel(fuel);
        // Replies stay in memory until their batch has ended.
        self.work += reply.as_ref().map_or(0, Bytes::len) as u64;
        if let Some(writes) = writes {
            self.commit(writes, &mut changed)?;
        }
        Ok(BackendOutcome { reply, changed: changed.into_keys() })
    }

    fn check(&self) -> Result<(), Fault> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl Backend for Service {
    fn version(&mut self) -> Result<String, Fault> {
        Ok(VERSION.to_owned())
    }

    fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
    }

    fn set_budgets(&mut self, budgets: Budgets) {
        if let Some(functions) = self.component.functions.with_budgets(budgets) {
            self.component.functions = functions;
        }
        (self.component.max_state_bytes, self.budgets) = (budgets.memory_bytes, Some(budgets));
    }

    fn interface(&self) -> Option<Arc<Interface>> {
        Some(Arc::clone(self.component.functions.interface()))
    }

    fn set_level(&mut self, level: FeatureLevel) {
        self.component.level = level;
    }

    fn usage(&self) -> Option<StateUsage> {
        let (counters, failing_timers) = (self.state.counters(), self.state.summary().failing_timers);
        Some(StateUsage { bytes: counters.bytes, timers: counters.timers, failing_timers })
    }

    fn change_timer(&mut self, at: Moment, name: &str, action: TimerAction) -> Result<Option<Vec<Key>>, Fault> {
        self.check()?;
        let mut changed = Changed::default();
        let exists = self.change(&mut changed, |overlay| match action {
            TimerAction::Run => overlay.reschedule_timer(name, at.time_ms),
            TimerAction::Drop => overlay.remove_timer(name).map(|timer| timer.is_some()),
        })?;
        Ok(exists.then(|| changed.into_keys()))
    }

    fn transaction_work(&self) -> Option<u64> {
        Some(self.work)
    }

    fn needs_callers(&self) -> bool {
        true
    }

    fn view(&self) -> Option<Arc<dyn StateView>> {
        Some(Arc::new(View { component: self.component.clone(), state: self.state.clone() }))
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        let summary = self.state.summary();
        summary.expiry_ms.into_iter().chain(summary.timer_ms).min()
    }

    fn advance_time(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        self.atomically(|service| service.run_timers(at))
    }

    fn skip_due(&mut self, at: Moment) -> Vec<Key> {
        self.skip_timers(at).unwrap_or_else(|fault| {
            self.failure.get_or_insert(fault);
            Vec::new()
        })
    }

    fn state(&self) -> Option<Box<dyn Any>> {
        Some(Box::new(Handover { state: self.state.clone(), level: self.component.level, budgets: self.budgets }))
    }

    fn state_mut(&mut self) -> Option<&mut dyn Any> {
        Some(&mut self.state)
    }

    fn open_session(&mut self, _at: Moment, session: u64) {
        if let Err(fault) = self.change(&mut Changed::default(), |overlay| overlay.open_session(session)) {
            self.failure.get_or_insert(fault);
        }
    }

    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        self.check()?;
        commands.iter().map(|command| self.run(command)).collect()
    }

    fn query(&mut self, at: Moment, request: &[u8]) -> Result<BackendAnswer, Fault> {
        let request = Bytes::copy_from_slice(request);
        let ViewAnswer { reply, reads } = self.component.query(&self.state, at, Caller::default(), &request)?;
        Ok(BackendAnswer { reply, watched: changes::watched(reads) })
    }

    fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        self.atomically(|service| service.end_session(at, session))
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        Ok(Box::new(Reader::new(&self.state)))
    }
}

/// The state of a service at one entry.
struct View {
    component: Component,
    state: State,
}

impl StateView for View {
    fn query(&self, at: Moment, caller: &Caller, request: &Bytes) -> Result<ViewAnswer, Fault> {
        self.component.query(&self.state, at, caller.clone(), request)
    }

    fn read_state(&self) -> Result<Box<dyn StateReader + '_>, Fault> {
        Ok(Box::new(Reader::new(&self.state)))
    }

    fn timers(&self, after: Option<&str>, only_failing: bool, limit: usize) -> Result<Vec<TimerInfo>, Fault> {
        Ok(Overlay::new(self.state.clone()).timers(after, only_failing, limit)?)
    }
}

/// The host's own changes have no limits, so what fails there is this node's state.
impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Self {
        Self::Host(error.to_string())
    }
}
