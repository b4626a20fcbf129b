//! A running service: its component and its state.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::{
    BackendAnswer, BackendCommand, BackendOutcome, Budget, Caller, Event, Fault, Key, Moment, Seed, SnapshotError,
    StateReader, Stream, copy_state,
};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::interface::{CallRef, Interface};
use crate::protocol::{BackendFault, GuestFault, TimerAction};
use crate::service::call::changes::Changed;
use crate::service::call::component::{Called, Component};
use crate::service::call::overlay::{Overlay, Writes};
use crate::service::data::catalog::Catalog;
use crate::service::outside::emitted::Emitted;
use crate::service::state::snapshot::Reader;
use crate::service::timer_pace::TimerPace;
use crate::service::upgrade::has_rows;
use crate::service::{Invocation, State, StoreError, Trace, View, ViewAnswer};
use crate::settings::Budgets;

/// This much fuel takes about as long as writing one byte.
const FUEL_PER_BYTE: u64 = 16;

/// A running service.
///
/// Each entry is a transaction: after a [`Fault::Guest`] the service is still usable, and has the state from before
/// that entry. After a [`Fault::Host`] it must be dropped.
pub struct Service {
    pub(super) component: Component,
    pub(super) state: State,
    /// Set once a change of settings has replaced the factory's budgets.
    pub(super) budgets: Option<Budgets>,
    /// The events of the current entry, until the machine takes them.
    pub(super) emitted: Emitted,
    pub(super) timer_pace: TimerPace,
    /// Whether it applies entries whose counts of timers were chosen for another build.
    pub(super) is_fork: bool,
    work: u64,
    /// Set while the writes are traced.
    trace: Option<Trace>,
}

/// The size of a service's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateUsage {
    /// The bytes of its keys and values, which count against its quota.
    pub bytes: u64,
    /// The number of timers.
    pub timers: u64,
    /// The number of timers that have failed and await a retry.
    pub failing_timers: u64,
}

impl Service {
    pub(super) fn new(component: Component, mut state: State) -> Self {
        state.set_default_catalog(|| Catalog::initial(component.description.as_deref()));
        let emitted = Emitted::default();
        let timer_pace = TimerPace::default();
        Self { component, state, budgets: None, emitted, timer_pace, is_fork: false, work: 0, trace: None }
    }

    /// The functions that clients can call.
    #[must_use]
    pub fn interface(&self) -> &Arc<Interface> {
        self.component.functions.interface()
    }

    /// The current state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The state, for moving it between memory and disk. Its contents must not change.
    pub fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }

    /// An immutable view of the current state. Takes constant time.
    #[must_use]
    pub fn view(&self) -> View {
        View::new(self.component.clone(), self.state.clone())
    }

    /// The size of the state.
    #[must_use]
    pub fn usage(&self) -> StateUsage {
        let failing_timers = self.state.summary().failing_timers;
        StateUsage { bytes: self.state.size_bytes(), timers: self.state.counters().timers, failing_timers }
    }

    /// The streams that it emits into.
    #[must_use]
    pub fn streams(&self) -> &Arc<[Stream]> {
        &self.component.streams
    }

    /// Removes and returns the events of the entry that it has just applied.
    pub fn take_events(&mut self) -> Vec<Event> {
        self.emitted.take()
    }

    /// Its description, if it has one.
    pub(crate) fn description(&self) -> Option<&Description> {
        self.component.description.as_deref()
    }

    /// Whether the copies of a table stay right, now that this service has taken over from `previous`.
    pub(crate) fn keeps_copies(&self, previous: &Self, table: &str) -> Result<bool, Fault> {
        let [Some(old), Some(new)] = [previous, self].map(|service| service.description()?.table(table)) else {
            return Ok(false);
        };
        Ok(old.exports_like(new) || !has_rows(&previous.state, table)? && !has_rows(&self.state, table)?)
    }

    /// The work of all entries so far, as the number of bytes that would take as long to write.
    #[must_use]
    pub fn work(&self) -> u64 {
        self.work
    }

    /// Sets the budget of later commands and events.
    pub fn set_budget(&mut self, budget: Budget) {
        self.component.budget = budget;
    }

    /// Replaces the configured budgets, including the quota.
    pub fn set_budgets(&mut self, budgets: Budgets) {
        if let Some(functions) = self.component.functions.with_budgets(budgets) {
            self.component.functions = functions;
        }
        self.component.max_state_bytes = budgets.memory_bytes;
        self.budgets = Some(budgets);
    }

    /// Sets the cluster's feature level.
    pub fn set_level(&mut self, level: FeatureLevel) {
        self.component.level = level;
    }

    /// Sets the seed from which later entries draw random numbers.
    pub fn set_seed(&mut self, seed: Option<Seed>) {
        self.component.seed = seed;
    }

    /// Begins to record the writes.
    pub fn begin_trace(&mut self) {
        self.trace = Some(Trace::default());
    }

    /// Returns the writes since [`begin_trace`](Self::begin_trace).
    pub fn end_trace(&mut self) -> Trace {
        self.trace.take().unwrap_or_default()
    }

    /// See [`Functions::begin_batch`](crate::service::Functions::begin_batch).
    pub(crate) fn begin_batch(&self) -> Option<Box<dyn Send>> {
        self.component.functions.begin_batch()
    }

    /// Runs committed commands in order, and returns one outcome for each.
    ///
    /// # Errors
    /// [`Fault`] if a call did not return.
    pub fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        commands.iter().map(|command| self.apply_command(command)).collect()
    }

    /// Answers a query as an administrator, with a fixed nonce. `at` is the last applied entry.
    ///
    /// # Errors
    /// [`Fault`] if the call did not return.
    pub fn query(&self, at: Moment, request: &[u8]) -> Result<BackendAnswer, Fault> {
        let request = Bytes::copy_from_slice(request);
        self.view().query_with_nonce(at, &Caller::default(), &request, Seed::FIXED).map(ViewAnswer::into_answer)
    }

    /// Registers a session, so that keys can end with it.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    pub fn open_session(&mut self, session: u64) -> Result<(), Fault> {
        self.change(&mut Changed::default(), |overlay| overlay.open_session(session))
    }

    /// Deletes the keys of a session, notifies the component, and returns the changed keys.
    ///
    /// # Errors
    /// [`Fault`] if the call did not return.
    pub fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        self.atomically(|service| service.end_session(at, session))
    }

    /// The refusal for a call that a verdict has skipped. It is the one that the call gets without a verdict at earlier
    /// levels, so that clients see no difference. `None` if the fault has always needed a verdict.
    pub(crate) fn refusal_of(&self, fault: &BackendFault) -> Option<String> {
        match fault.kind {
            _ if !self.has_verdicts() => None,
            GuestFault::StackOverflow => None,
            // It is the host's memory that a result has exceeded, so the call has not crashed.
            GuestFault::OutOfMemory => Some(fault.message.clone()),
            GuestFault::Trap | GuestFault::OutOfFuel | GuestFault::BrokenContract => Some(fault.to_refusal()),
        }
    }

    /// Notes a command that a verdict has skipped, so that every replica's logs have its failure.
    pub(crate) fn record_skipped_command(&self, data: &Bytes, at: Moment, fault: &BackendFault) {
        if let Ok(CallRef { function, .. }) = CallRef::decode(data) {
            self.record_skipped(Invocation::Call { function, arguments: Vec::new() }, at, fault);
        }
    }

    pub(super) fn record_skipped(&self, invocation: Invocation<'_>, at: Moment, fault: &BackendFault) {
        // The others are counted with the entries that were skipped, or are no crashes.
        if !matches!(fault.kind, GuestFault::StackOverflow | GuestFault::OutOfMemory) {
            self.component.functions.record_skipped(invocation, at, fault);
        }
    }

    /// When the next key expires, the next timer is due, or an index is to be deleted, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let summary = self.state.summary();
        summary.expiry_ms.into_iter().chain(summary.timer_ms).chain(self.catalog_deadline_ms()).min()
    }

    pub(super) fn catalog_deadline_ms(&self) -> Option<u64> {
        self.state.catalog()?.deadline_ms()
    }

    /// Deletes expired keys, runs due timers, and returns the changed keys.
    ///
    /// # Errors
    /// [`Fault`] if a call did not return.
    pub fn advance_time(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        self.run_timers(at, None)
    }

    /// Like [`advance_time`](Self::advance_time), for an entry that might say how many timers it runs at most.
    ///
    /// # Errors
    /// [`Fault`] if a call did not return, or the timers together need far more fuel than an entry should.
    pub fn run_timers(&mut self, at: Moment, count: Option<u32>) -> Result<Vec<Key>, Fault> {
        self.atomically(|service| service.run_due_work(at, count))
    }

    /// How many timers the next entry should run, if this replica proposes it. `None` if entries cannot say that yet.
    #[must_use]
    pub fn timers_per_entry(&self) -> Option<u32> {
        self.has_verdicts().then(|| self.timer_pace.count())
    }

    /// Makes a timer due now, or drops it. Returns the changed keys, or `None` if there is no such timer.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    pub fn change_timer(&mut self, at: Moment, name: &str, action: TimerAction) -> Result<Option<Vec<Key>>, Fault> {
        let mut changed = Changed::default();
        let level = self.component.level;
        let exists = self.change(&mut changed, |overlay| match action {
            TimerAction::Run => overlay.reschedule_timer(name, at.time_ms),
            TimerAction::Drop => overlay.drop_timer(name, level),
        })?;
        Ok(exists.then(|| changed.into_keys()))
    }

    /// Reads the whole state in the format of snapshots.
    #[must_use]
    pub fn read_state(&self) -> Box<dyn StateReader + '_> {
        Box::new(Reader::new(&self.state))
    }

    /// Writes the whole state to `sink`, in chunks of at most `max_chunk_bytes`.
    ///
    /// # Errors
    /// [`SnapshotError`] if this node cannot read the state, or the sink fails.
    pub fn snapshot(
        &self,
        max_chunk_bytes: u32,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        copy_state(self.read_state(), max_chunk_bytes, sink)
    }

    /// Applies writes to the state.
    pub(super) fn commit(&mut self, mut writes: Writes, changed: &mut Changed) -> Result<(), Fault> {
        assert!(writes.is_based_on(&self.state), "nothing is committed during a transaction");
        let before_bytes = self.state.written_bytes();
        self.emitted.add(&mut writes, &self.state, &self.component.streams)?;
        if let Some(trace) = &mut self.trace {
            trace.writes.push(writes.clone());
        }
        changed.apply(writes, &mut self.state)?;
        self.work += self.state.written_bytes() - before_bytes;
        Ok(())
    }

    pub(super) fn trace_fired(&mut self, timer: &str) {
        if let Some(trace) = &mut self.trace {
            trace.fired.push(timer.to_owned());
        }
    }

    pub(super) fn count_fuel(&mut self, fuel: u64) {
        self.work += fuel / FUEL_PER_BYTE;
    }

    /// Applies a change that the host makes without calling the component.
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

    /// Runs an entry that commits more than once, and rolls all of it back if it fails.
    fn atomically<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Fault>) -> Result<T, Fault> {
        let before = self.state.clone();
        let traced = self.trace.as_ref().map_or(0, |trace| trace.writes.len());
        run(self).inspect_err(|_| {
            self.state = before;
            self.emitted = Emitted::default();
            self.trace.iter_mut().for_each(|trace| trace.writes.truncate(traced));
        })
    }

    /// Runs one command.
    pub(crate) fn apply_command(&mut self, command: &BackendCommand) -> Result<BackendOutcome, Fault> {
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
        let Called { reply, writes, fuel } = self.component.call(&command.data, transaction)?;
        self.count_fuel(fuel);
        // Replies stay in memory until their batch has ended.
        self.work += reply.as_ref().map_or(0, Bytes::len) as u64;
        if let Some(writes) = writes {
            assert!(reply.is_ok(), "a refused call writes nothing");
            self.commit(writes, &mut changed)?;
        }
        Ok(BackendOutcome { reply, changed: changed.into_keys() })
    }
}

/// The host's own changes are not subject to limits, so they fail only if this node cannot read its state.
impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Self {
        Self::Host(error.to_string())
    }
}
