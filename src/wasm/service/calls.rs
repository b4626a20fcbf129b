//! Calls a service's functions, and classifies their failures.

mod batch;
mod recording;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use smallvec::SmallVec;
use twox_hash::XxHash3_128;
use wasmtime::component::{ComponentExportIndex, Instance, Val};
use wasmtime::{OutOfMemory, Store};

use super::pool::Slots;
use super::rollback::{Baseline, Reusable};
use super::values::{from_engine, to_engine};
use super::{Exports, Service, WasmService, transfer};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::interface::{Function, Interface, Value};
use crate::machine::{Budget, CallerKind, Fault, GuestFault, Moment};
use crate::protocol::BackendFault;
use crate::service::{Completed, Functions, Invocation, Returned, StoreError, Transaction};
use crate::settings::Budgets;
use crate::types::ClusterId;
use crate::wasm::call::{
    broken, depends_on_engine, exceeds_transfer_limit, fault, fault_and_cause, lack_of_fuel, prepare,
};
use crate::wasm::host_state::HostState;
use crate::wasm::instrument::Obstacle;
use crate::wasm::limits::{CALL_MEMORY_BYTES, InstanceLimits};
use crate::wasm::meter::{CallUse, Meter, Usage};
use crate::wasm::output::InstanceId;
use batch::BatchCell;
use recording::Recording;

/// What a caller who is not an administrator learns of a crash. It is replicated, so rewording it needs a feature level.
pub(crate) const FUNCTION_FAILED: &str = "the function failed; operators find the details with `zraft logs`";

/// A batch waits for its last trial, which might take a longer path than the real call. This is about a millisecond.
const MAX_TRIAL_FUEL: u64 = 5_000_000;

/// Most functions have no more parameters than this, and need no allocation for them.
const USUAL_PARAMS: usize = 4;

/// The return type of `migration.migrate`.
pub(super) type MigrationResult = Result<Option<Vec<u8>>, String>;

/// The functions of a service, bound to one cluster and its budgets.
pub(super) struct ServiceFunctions {
    service: WasmService,
    cluster: ClusterId,
    budgets: Budgets,
    meter: Arc<Meter>,
    /// Tells these calls from the replays of a rebuilt machine, which has its own functions.
    runner: InstanceId,
    /// Whether a call has warned of predictable random numbers.
    has_warned: AtomicBool,
    /// Whether the calls are only [trials](Functions::for_trials).
    is_silent: bool,
    batch: BatchCell,
}

impl ServiceFunctions {
    pub(super) fn new(service: WasmService, cluster: ClusterId, budgets: Budgets, meter: Arc<Meter>) -> Self {
        Self {
            service,
            cluster,
            budgets,
            meter,
            runner: InstanceId::unique(),
            has_warned: AtomicBool::new(false),
            is_silent: false,
            batch: BatchCell::default(),
        }
    }

    fn exports(&self) -> &Exports {
        &self.service.0.exports
    }

    /// Returns the name of a call for meters and logs, and its configured fuel.
    fn kind(&self, invocation: &Invocation<'_>, is_read_only: bool) -> (&'static str, u64) {
        let Budgets { apply_fuel, query_fuel, chunk_fuel, .. } = self.budgets;
        match invocation {
            _ if is_read_only => ("query", query_fuel),
            Invocation::Call { .. } | Invocation::Timer { .. } => ("apply", apply_fuel),
            Invocation::SessionEnded { .. } => ("expire-session", apply_fuel),
            Invocation::Migrate { .. } | Invocation::Convert { .. } | Invocation::IndexKeys { .. } => {
                ("migrate", chunk_fuel)
            }
        }
    }

    /// Runs a call with as much of the host's memory for its result as it may take.
    fn run_with_room(
        &self,
        invocation: Invocation<'_>,
        transaction: Box<Transaction>,
        budget: Budget,
        recording: &mut Recording<'_>,
    ) -> Result<Completed, Fault> {
        let usual = Limits { budget, transfer_bytes: transfer::USUAL_BYTES };
        let large = Limits { budget, transfer_bytes: transfer::max_bytes(budget) };
        if transaction.context().level < FeatureLevel::SERVICE_LIMITS {
            return self.run_within(invocation, transaction, usual, recording).map(|it| it.completed);
        }
        if !transaction.is_read_only() {
            return self.run_within(invocation, transaction, large, recording).map(|it| it.completed);
        }
        // All workers answer queries concurrently, so a query with a large result is retried under a lock that admits
        // one such query at a time. A query writes nothing, so the retry reads the same data.
        let first = self.run_within(invocation.clone(), transaction, usual, recording)?;
        if !first.lacked_room {
            return Ok(first.completed);
        }
        let _exclusive = transfer::lock_large_query();
        self.run_within(invocation, first.completed.transaction, large, recording).map(|it| it.completed)
    }

    /// Runs a call in an instance that is fresh or was rolled back.
    fn run_within(
        &self,
        invocation: Invocation<'_>,
        transaction: Box<Transaction>,
        Limits { budget, transfer_bytes }: Limits,
        recording: &mut Recording<'_>,
    ) -> Result<Attempt, Fault> {
        let service = &self.service.0;
        let mut batch = if transaction.is_read_only() { None } else { self.batch.current() };
        let mut batch = batch.as_deref_mut().and_then(Option::as_mut);
        // Declared before the instance, so that the slot is released after that is dropped or idle.
        let _slot = service.slots.as_ref().filter(|_| batch.is_none()).map(Slots::take);
        let (at, level) = (transaction.context().at, transaction.context().level);
        let (name, configured_fuel) = self.kind(&invocation, transaction.is_read_only());
        let fuel = budget.scale(configured_fuel);
        let salt = random_salt(&invocation);
        let idle = match &mut batch {
            Some(batch) => batch.take(fuel),
            None => service.reuse.as_ref().and_then(|reuse| reuse.take(fuel)),
        };
        self.meter.record_service_call(idle.is_some());
        let (mut store, started) = match idle {
            Some(Reusable { mut store, instance, baseline }) => {
                store.data_mut().renew_for_call(self.cluster, transaction, salt);
                prepare(&mut store, name, at, fuel - baseline.start_fuel, transfer_bytes);
                (store, Ok((instance, Some(baseline))))
            }
            None => {
                let (limits, watched) = (service.limits(level), service.watchdog.watch());
                let state = HostState::for_call(self.cluster, limits, watched, transaction, salt);
                let mut store = service.template.new_store(state);
                prepare(&mut store, name, at, fuel, transfer_bytes);
                let started = service.start(&mut store, fuel);
                (store, started)
            }
        };
        // A refusal names the setting, whatever this instance was given.
        store.data_mut().set_fuel_budget(configured_fuel);
        let start_fuel = fuel.saturating_sub(store.get_fuel().expect("the engine counts fuel"));
        let called = started.and_then(|(instance, baseline)| {
            let returned = self.call(&mut store, &instance, invocation)?;
            Ok((returned, baseline.map(|baseline| (instance, baseline))))
        });
        let left = store.get_fuel().expect("the engine counts fuel");
        self.meter.record(Usage::of(name, fuel.saturating_sub(left), store.data().limits.memory_bytes()));
        let lacked_room = matches!(&called, Err(Failure::Call(error)) if exceeds_transfer_limit(error));
        let (result, kept) = match called {
            Ok((returned, kept)) => {
                store.data_mut().warn_if_predictable(&self.has_warned);
                store.data_mut().end();
                (Ok(returned), kept)
            }
            Err(failure) => {
                let is_described = self.interface().rules.is_some();
                (Err(failure.into_refusal(&mut store, level, is_described, &self.meter)), None)
            }
        };
        recording.ran(fuel.saturating_sub(left), store.data_mut());
        let result = match result {
            Ok(returned) => Ok(returned),
            Err(refusal) => Err(refusal?),
        };
        let transaction = store.data_mut().transaction.take().expect("imports put it back");
        if let (Some(reuse), Some((instance, baseline))) = (&service.reuse, kept)
            && let Some(reusable) = reuse.roll_back(Reusable { store, instance, baseline })
        {
            match batch {
                Some(batch) => batch.instance = Some(reusable),
                None => reuse.put_back(reusable),
            }
        }

        // Some engines charge for each byte of the first memory, which can be thousands of times a timer's own fuel.
        let fuel = fuel.saturating_sub(left).saturating_sub(if transaction.has_verdicts() { start_fuel } else { 0 });
        Ok(Attempt { completed: Completed { transaction, result, fuel }, lacked_room })
    }

    fn call(
        &self,
        store: &mut Store<HostState>,
        instance: &Instance,
        invocation: Invocation<'_>,
    ) -> Result<Returned, Failure> {
        let missing = || Failure::Refused("the component does not export this function".to_owned());
        match invocation {
            Invocation::Call { function, arguments } => {
                let ty = self.interface().functions.get(function).ok_or_else(missing)?;
                if let Some(script) = &self.service.0.template.script {
                    let result = script.call(store, instance, (function, ty), &arguments)?;
                    return result.map(Returned::Value).map_err(Failure::Refused);
                }
                let index = self.exports().functions.get(function).ok_or_else(missing)?;
                Ok(Returned::Value(call_function(store, instance, index, ty, arguments)?))
            }
            Invocation::Timer { name, data } => {
                let index = &self.exports().events.as_ref().ok_or_else(missing)?.timer;
                let timer = instance.get_typed_func::<(&str, &[u8]), ()>(&mut *store, index)?;
                timer.call(store, (name, data))?;
                Ok(Returned::Value(None))
            }
            Invocation::SessionEnded { session, deleted } => {
                let index = &self.exports().events.as_ref().ok_or_else(missing)?.session_ended;
                let session_ended = instance.get_typed_func::<(u64, &[&[u8]]), ()>(&mut *store, index)?;
                let deleted: Vec<&[u8]> = deleted.iter().map(|key| &key[..]).collect();
                session_ended.call(store, (session, &deleted))?;
                Ok(Returned::Value(None))
            }
            Invocation::Migrate { argument, progress } => {
                let index = self.exports().migrate.as_ref().ok_or_else(missing)?;
                let migrate =
                    instance.get_typed_func::<(&[u8], Option<&[u8]>), (MigrationResult,)>(&mut *store, index)?;
                let (result,) = migrate.call(store, (argument, progress.map(|progress| &progress[..])))?;
                Ok(Returned::Progress(result.map_err(Failure::Refused)?.map(Bytes::from)))
            }
            Invocation::Convert { table, rows } => {
                Ok(self.exports().description.as_ref().ok_or_else(missing)?.convert(store, instance, (table, rows))?)
            }
            Invocation::IndexKeys { index, rows } => Ok(self
                .exports()
                .description
                .as_ref()
                .ok_or_else(missing)?
                .index_keys(store, instance, (index, rows))?),
        }
    }
}

impl WasmService {
    /// Starts an instance without calling it, to measure the cost of starting. Also returns whether the start rules
    /// out rollback.
    pub(in crate::wasm) fn try_start(&self, fuel: u64) -> Result<(CallUse, Option<Obstacle>), Fault> {
        let service = &self.0;
        let _slot = service.slots.as_ref().map(|slots| slots.take());
        let mut state = HostState::new(ClusterId(0), InstanceLimits::new(CALL_MEMORY_BYTES), service.watchdog.watch());
        state.charges_for_wasi = true;
        let mut store = service.template.new_store(state);
        prepare(&mut store, "start", Moment::default(), fuel, transfer::USUAL_BYTES);
        let started = service.template.instantiate(&mut store);
        started.map_err(|error| fault(&mut store, &error, Fault::Host))?;
        let left = store.get_fuel().expect("the engine counts fuel");
        let memory_bytes = store.data().limits.memory_bytes();
        let used = CallUse { call: "start", fuel: fuel.saturating_sub(left), fuel_budget: fuel, memory_bytes };
        Ok((used, store.data().has_called_host.then_some(Obstacle::StartCallsHost)))
    }
}

impl Service {
    /// Starts an instance in a store that has `fuel`. Also returns its baseline, if it can be rolled back.
    fn start(&self, store: &mut Store<HostState>, fuel: u64) -> Result<(Instance, Option<Baseline>), Failure> {
        let instance = self.template.instantiate(store).map_err(Failure::Start)?;
        let Some(reuse) = &self.reuse else { return Ok((instance, None)) };
        let baseline = reuse.baseline(store, &instance, fuel);
        // Without its type, so that it does not pass for a trap of the guest.
        let failed = |error| Failure::Start(wasmtime::format_err!("cannot prepare a rollback: {error:#}"));
        Ok((instance, baseline.map_err(failed)?))
    }

    /// The limits of an instance in a cluster of this level.
    fn limits(&self, level: FeatureLevel) -> InstanceLimits {
        let limits = InstanceLimits::new(CALL_MEMORY_BYTES);
        match self.earlier_table_maximum {
            Some(maximum) if level < FeatureLevel::SERVICE_LIMITS => limits.with_table_maximum(maximum),
            _ => limits,
        }
    }
}

impl Functions for ServiceFunctions {
    fn interface(&self) -> &Arc<Interface> {
        self.service.interface()
    }

    fn description(&self) -> Option<&Arc<Description>> {
        self.service.description()
    }

    fn has_events(&self) -> bool {
        self.exports().events.is_some()
    }

    fn has_migration(&self) -> bool {
        self.service.has_migration()
    }

    fn can_ask_why_unknown(&self) -> bool {
        self.service.0.can_ask_why_unknown
    }

    fn with_budgets(&self, budgets: Budgets) -> Option<Arc<dyn Functions>> {
        Some(self.service.functions(self.cluster, budgets, Arc::clone(&self.meter)))
    }

    fn begin_batch(&self) -> Option<Box<dyn Send>> {
        Some(Box::new(self.batch.begin(&self.service)?))
    }

    fn for_trials(&self) -> Option<Arc<dyn Functions>> {
        let budgets = Budgets { apply_fuel: self.budgets.apply_fuel.min(MAX_TRIAL_FUEL), ..self.budgets };
        Some(Arc::new(Self {
            is_silent: true,
            ..Self::new(self.service.clone(), self.cluster, budgets, Arc::default())
        }))
    }

    fn record_skipped(&self, invocation: Invocation<'_>, at: Moment, fault: &BackendFault) {
        if self.meter.has_run(at.index) {
            return;
        }

        // The verdict has only what the caller may learn.
        let (call, fuel) = self.kind(&invocation, false);
        let cause = match fault.kind {
            GuestFault::OutOfFuel => lack_of_fuel(call, fuel),
            _ => fault.message.clone(),
        };
        let recording = Recording::begin(&invocation, at, false, self.description().map(Arc::as_ref));
        recording.finish_skipped(fault.kind, cause, &self.meter, self.runner);
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        transaction: Box<Transaction>,
        budget: Budget,
    ) -> Result<Completed, Fault> {
        // Without verdicts, each replica finds out alone whether a call exceeds its limits, so all need the same ones.
        let budget = if transaction.has_verdicts() { budget } else { Budget::Configured };
        let (at, is_query) = (transaction.context().at, transaction.is_read_only());
        let mut recording = Recording::begin(&invocation, at, is_query, self.description().map(Arc::as_ref));
        let result = self.run_with_room(invocation, transaction, budget, &mut recording);
        if !self.is_silent {
            recording.finish(&result, &self.meter, self.runner);
        }
        result
    }
}

fn call_function(
    store: &mut Store<HostState>,
    instance: &Instance,
    index: &ComponentExportIndex,
    ty: &Function,
    arguments: Vec<Value>,
) -> Result<Option<Value>, Failure> {
    let wrong_type = || Failure::Refused("the arguments are not those of the function".to_owned());
    if arguments.len() != ty.params.len() {
        return Err(wrong_type());
    }
    let mut params = SmallVec::<Val, USUAL_PARAMS>::new();
    for (value, (_, ty)) in arguments.into_iter().zip(&ty.params) {
        params.push(to_engine(value, ty).ok_or_else(wrong_type)?);
    }

    let missing = || Failure::Refused("the component does not export this function".to_owned());
    let function = instance.get_func(&mut *store, index).ok_or_else(missing)?;
    // A placeholder that the engine overwrites.
    let mut result = ty.result.is_some().then_some(Val::Bool(false));
    function.call(store, &params, result.as_mut_slice())?;
    match (result, &ty.result) {
        (Some(value), Some(ty)) => {
            let wrong_type = || Failure::Refused("it returned a value of another type".to_owned());
            let value = from_engine(value, ty).ok_or_else(wrong_type)?;
            // The transfer limit of earlier levels is too low for a result to reach this count.
            if transfer::has_too_many_values(&value) {
                return Err(Failure::Refused(transfer::too_large()));
            }
            Ok(Some(value))
        }
        _ => Ok(None),
    }
}

/// Distinguishes the calls of one entry. Without it, two timers would draw the same random numbers.
fn random_salt(invocation: &Invocation<'_>) -> Vec<u8> {
    match invocation {
        Invocation::Call { .. } | Invocation::IndexKeys { .. } => Vec::new(),
        Invocation::Convert { table, rows } => {
            [b"convert ", table.as_bytes(), &XxHash3_128::oneshot(&rows.concat()).to_le_bytes()].concat()
        }
        Invocation::Timer { name, .. } => [b"timer ", name.as_bytes()].concat(),
        Invocation::SessionEnded { session, .. } => [&b"session "[..], &session.to_le_bytes()].concat(),
        Invocation::Migrate { progress, .. } => {
            [&b"migrate "[..], progress.map_or(&[][..], |progress| &progress[..])].concat()
        }
    }
}

/// The limits of one run of a call.
#[derive(Clone, Copy)]
struct Limits {
    budget: Budget,
    /// How much of the host's memory its result may take.
    transfer_bytes: usize,
}

/// One run of a call.
struct Attempt {
    completed: Completed,
    /// Whether it has failed because its result needs more of the host's memory.
    lacked_room: bool,
}

/// Why a call returned no result.
enum Failure {
    /// The instance did not start.
    Start(wasmtime::Error),
    /// The function trapped, or returned an invalid value.
    Call(wasmtime::Error),
    /// The function or the host refused the call, for this reason.
    Refused(String),
}

impl From<wasmtime::Error> for Failure {
    fn from(error: wasmtime::Error) -> Self {
        Self::Call(error)
    }
}

impl Failure {
    /// Returns the reason to report to the client. It is the same on every replica. Records a crash in `meter`.
    ///
    /// # Errors
    /// Returns a [`Fault`] if other replicas might get a different result.
    fn into_refusal(
        self,
        store: &mut Store<HostState>,
        level: FeatureLevel,
        is_described: bool,
        meter: &Meter,
    ) -> Result<String, Fault> {
        let has_verdicts = store.data().transaction.as_ref().is_some_and(|transaction| transaction.has_verdicts());
        let (error, is_started) = match self {
            Self::Refused(reason) => {
                store.data_mut().end();
                return Ok(reason);
            }
            Self::Call(error) if level >= FeatureLevel::SERVICE_LIMITS && exceeds_transfer_limit(&error) => {
                store.data_mut().end();
                let message = transfer::too_large();
                let kind = GuestFault::OutOfMemory;
                return if has_verdicts { Err(Fault::Guest { kind, message }) } else { Ok(message) };
            }
            Self::Start(error) => (error, false),
            Self::Call(error) => (error, true),
        };
        // Omit the engine's context, which says where in the code the error occurred.
        let cause = error.root_cause().to_string();
        if error.is::<OutOfMemory>() {
            return Err(Fault::Host(cause));
        }
        match error.downcast_ref::<StoreError>() {
            Some(StoreError::Refused(reason)) => {
                store.data_mut().end();
                return Ok(reason.clone());
            }
            Some(error @ StoreError::Host(_)) => return Err(Fault::Host(error.to_string())),
            None => {}
        }
        // If an instance failed to start without a trap or a denied growth, the system is at fault.
        let otherwise = |_| if is_started { broken(cause) } else { Fault::Host(cause) };
        let (fault, cause) = fault_and_cause(store, &error, otherwise);
        let Fault::Guest { kind, message } = fault else { return Err(fault) };
        // The logs of services without a description replay with the messages of earlier versions.
        let message = match cause.filter(|_| is_described) {
            // This cause says nothing about the service, so all callers can share it.
            Some(cause) if kind == GuestFault::StackOverflow => cause,
            Some(cause) if may_see_cause(store.data_mut()) => cause,
            Some(_) => FUNCTION_FAILED.to_owned(),
            None => message,
        };
        if kind == GuestFault::StackOverflow {
            return Err(Fault::Guest { kind, message });
        }

        meter.record_service_crash();
        if has_verdicts && depends_on_engine(kind, &error) {
            return Err(Fault::Guest { kind, message });
        }
        Ok(BackendFault { kind, message }.to_refusal())
    }
}

/// Whether the caller may learn why its call has crashed. Asking the transaction makes a query's answer depend on its
/// caller, so that no other caller shares it.
fn may_see_cause(state: &mut HostState) -> bool {
    let caller = state.transaction.as_mut().map(|transaction| transaction.caller().kind());
    matches!(caller, Some(CallerKind::Administrator | CallerKind::Host))
}
