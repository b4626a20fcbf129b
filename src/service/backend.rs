//! A service as a backend of the replicated machine.

use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use crate::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, Budget, Caller, Fault, Key, Moment, Origin,
    StartError, StateReader, StateView, ViewAnswer,
};
use crate::service::calls::Component;
use crate::service::changes::{self, Changed};
use crate::service::overlay::{Overlay, Writes};
use crate::service::snapshot::{self, Reader};
use crate::service::{Functions, State, StoreError, layout, migration};

/// Names the format of the state. All components have the same, so any service can go on with that of another.
pub const VERSION: &str = "zraft service 1";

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

    fn component(&self, config: Bytes) -> Component {
        Component { functions: self.functions.clone(), config, max_state_bytes: self.max_state_bytes }
    }

    /// A backend that begins with the state of an origin, which it migrates if this is an upgrade.
    fn begin(&self, at: Moment, origin: &Origin, state: State) -> Result<Box<dyn Backend>, StartError> {
        let component = self.component(origin.config.clone());
        let state = match &origin.migration {
            Some(argument) => migration::migrate(&component, at, argument, state)?,
            None => state,
        };
        Ok(Box::new(Service::new(component, state)?))
    }
}

impl BackendFactory for ServiceFactory {
    fn init(&self, _at: Moment, config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(Service::new(self.component(Bytes::copy_from_slice(config)), State::default())?))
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
        self.begin(at, origin, snapshot::restore(chunks)?)
    }

    fn take_over(
        &self,
        at: Moment,
        origin: &Origin,
        state: Box<dyn Any>,
    ) -> Option<Result<Box<dyn Backend>, StartError>> {
        state.downcast::<State>().ok().map(|state| self.begin(at, origin, *state))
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
    pub(super) deadlines: Deadlines,
    /// What went wrong where it could not be returned.
    failure: Option<Fault>,
}

/// What comes next without a call from outside.
pub(super) struct Deadlines {
    /// When the first key expires.
    pub(super) expiry_ms: Option<u64>,
    /// When the first timer is due.
    pub(super) timer_ms: Option<u64>,
}

impl Deadlines {
    /// The times of keys that have expired.
    pub(super) fn expired(&self, at: Moment) -> RangeInclusive<u64> {
        self.expiry_ms.unwrap_or(u64::MAX)..=at.time_ms
    }

    /// The times of timers that are due.
    pub(super) fn due(&self, at: Moment) -> RangeInclusive<u64> {
        self.timer_ms.unwrap_or(u64::MAX)..=at.time_ms
    }
}

impl Service {
    fn new(component: Component, state: State) -> Result<Self, Fault> {
        let next = |kind| state.next_time(kind, 0);
        let deadlines = Deadlines { expiry_ms: next(layout::EXPIRY)?, timer_ms: next(layout::TIMER_TIME)? };
        Ok(Self { component, state, budget: Budget::Configured, deadlines, failure: None })
    }

    /// Lets changes take effect.
    pub(super) fn commit(&mut self, writes: Writes, changed: &mut Changed) -> Result<(), Fault> {
        changed.add(&writes);
        let Deadlines { expiry_ms, timer_ms } = &mut self.deadlines;
        let deadlines = [(layout::EXPIRY, expiry_ms), (layout::TIMER_TIME, timer_ms)];
        let changed_times = deadlines.each_ref().map(|(kind, _)| writes.first_time(*kind));
        writes.apply(&mut self.state);
        for ((kind, deadline_ms), changed_ms) in deadlines.into_iter().zip(changed_times) {
            // Later changes leave the deadline as it is. Before an earlier one are only tombstones.
            if let Some(changed_ms) = changed_ms?
                && deadline_ms.is_none_or(|deadline_ms| changed_ms <= deadline_ms)
            {
                *deadline_ms = self.state.next_time(kind, changed_ms)?;
            }
        }
        Ok(())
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

    /// Runs one command.
    fn run(&mut self, command: &BackendCommand) -> Result<BackendOutcome, Fault> {
        let mut changed = Changed::default();
        self.delete_expired(command.at, &mut changed)?;
        let caller = command.caller.as_deref().cloned().unwrap_or_default();
        let transaction = self.component.command(&self.state, command.at, caller, command.session);
        let (reply, writes) = self.component.call(&command.data, transaction, self.budget)?;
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

    fn needs_callers(&self) -> bool {
        true
    }

    fn view(&self) -> Option<Arc<dyn StateView>> {
        Some(Arc::new(View { component: self.component.clone(), state: self.state.clone() }))
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.expiry_ms.into_iter().chain(self.deadlines.timer_ms).min()
    }

    fn advance_time(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        self.check()?;
        self.run_timers(at)
    }

    fn skip_due(&mut self, at: Moment) -> Vec<Key> {
        self.skip_timers(at).unwrap_or_else(|fault| {
            self.failure.get_or_insert(fault);
            Vec::new()
        })
    }

    fn state(&self) -> Option<Box<dyn Any>> {
        Some(Box::new(self.state.clone()))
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
        self.check()?;
        self.end_session(at, session)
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
}

/// The host's own changes have no limits, so what fails there is this node's state.
impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Self {
        Self::Host(error.to_string())
    }
}
