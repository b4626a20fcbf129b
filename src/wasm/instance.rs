//! A running instance of a backend, and the factory that creates it.

mod exact;
mod format;
mod handles;
mod hooks;
mod huge_pages;
mod image;
mod pages;
mod returns;

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use wasmtime::component::{self, ResourceAny};
use wasmtime::{Store, ensure};

use self::huge_pages::HugePages;
pub(super) use self::image::ImageSupport;
use self::returns::{HotFunctions, to_keys};
use super::budget::{command_fuel, end_fuel, end_memory_bytes, fuel, memory_bytes, writing_memory_bytes};
use super::call::{broken, exceeds_transfer_limit, fault, fault_and_cause, prepare};
use super::contract::exports::zraft::backend::machine;
use super::contract::{Backend as Exports, BackendPre};
use super::events::{MAX_BACKEND_EMITTED_BYTES, StreamsExport};
use super::host_state::HostState;
use super::limits::{InstanceLimits, MAX_HANDLES};
use super::meter::{Footprint, Meter, Usage};
use super::timers::{TimerExports, Timers};
use super::wasi::Forbidden;
use super::watchdog::Watchdog;
use crate::component::{SnapshotError, copy_state};
use crate::feature_level::FeatureLevel;
use crate::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendImage, BackendOutcome, Budget, Caller, ChunkReader,
    ChunkSink, Event, Fault, GuestFault, Key, MemoryUse, Moment, Origin, Seed, StartError, StateHash, StateReader,
    Stream,
};
use crate::settings::Budgets;
use crate::types::ClusterId;

/// Maximum size of what a guest returns for one command, query or chunk, in bytes.
pub const MAX_RETURN_BYTES: usize = 16 << 20;

/// Replaces [`MAX_RETURN_BYTES`] on followers and in replays (`Budget::Relaxed` and `Budget::Unlimited`). They must
/// accept whatever a leader has accepted. On a leader of version 0.5.0, the commands of a batch shared a limit of this
/// size, so one of them could return this much.
const MAX_POOLED_RETURN_BYTES: usize = 256 << 20;

/// Replaces [`MAX_RETURN_BYTES`] for the call that ends a session. It is higher because that call returns the keys of
/// all ephemeral data that the session has written.
const MAX_END_RETURN_BYTES: usize = MAX_POOLED_RETURN_BYTES / 2;

/// Scales the fuel of a call that may read or write the whole state. Such a call gets `chunk_fuel` (the configured fuel
/// for one chunk of a snapshot), plus another `chunk_fuel` for every `STATE_PIECE_BYTES` of state.
const STATE_PIECE_BYTES: u64 = 256 << 10;

/// Maximum ratio of a snapshot's size to the linear memory in use. A guest that exceeds it faults, because an endless
/// snapshot would fill the disk.
const MAX_SNAPSHOT_PER_MEMORY: u64 = 16;

/// After a restore, an instance's memory may grow by this much, even beyond its memory budget. With this headroom, an
/// instance that has reached its budget can still run commands that delete data.
const ROOM_AFTER_RESTORE_BYTES: u64 = 2 << 20;

/// Limits how far [`ROOM_AFTER_RESTORE_BYTES`] can raise the memory limit above the memory budget: by at most
/// `budget / EXCESS_SHARE`. For example, with a budget of 4 MiB the limit is at most 5 MiB.
const EXCESS_SHARE: u64 = 4;

/// Creates instances of a backend for one cluster.
#[derive(Clone)]
pub struct WasmFactory {
    pre: BackendPre<HostState>,
    watchdog: Watchdog,
    reads_caller: bool,
    cluster: ClusterId,
    budgets: Budgets,
    meter: Option<Arc<Meter>>,
    timers: Option<TimerExports>,
    streams: Option<StreamsExport>,
    /// What the host needs to copy an instance's memory and globals into an image. To get access to the memory and the
    /// globals, the host rewrites (*instruments*) the component. `None` if the component could not be rewritten.
    images: Option<Arc<ImageSupport>>,
    is_muted: bool,
}

impl WasmFactory {
    pub(super) fn new(pre: BackendPre<HostState>, watchdog: Watchdog, cluster: ClusterId, budgets: Budgets) -> Self {
        Self {
            pre,
            watchdog,
            reads_caller: false,
            cluster,
            budgets,
            meter: None,
            timers: None,
            streams: None,
            images: None,
            is_muted: false,
        }
    }

    /// Enables timers. `timers` is `None` if the component exports no timer functions.
    pub(super) fn with_timers(self, timers: Option<TimerExports>) -> Self {
        Self { timers, ..self }
    }

    /// Enables events. `streams` is `None` if the component declares no streams.
    pub(super) fn with_streams(self, streams: Option<StreamsExport>) -> Self {
        Self { streams, ..self }
    }

    /// Enables images, which are copies of an instance's memory and globals. `images` is `None` if the host cannot copy
    /// this component's instances.
    pub(super) fn with_images(self, images: Option<Arc<ImageSupport>>) -> Self {
        Self { images, ..self }
    }

    /// Sets whether the component imports the interface through which it learns who called it.
    pub(super) fn with_callers(self, reads_caller: bool) -> Self {
        Self { reads_caller, ..self }
    }

    /// Makes every instance from this factory record the fuel and memory of its calls in `meter`.
    #[must_use]
    pub fn metered(self, meter: Arc<Meter>) -> Self {
        Self { meter: Some(meter), ..self }
    }

    /// Creates an instance, and runs its WebAssembly start functions, but not the backend's `init` or `restore`.
    pub(super) fn start(&self, at: Moment, budget: Budget) -> Result<Instance, Fault> {
        let limits = InstanceLimits::new(memory_bytes(&self.budgets, budget)).of_backend();
        let mut store = Store::new(self.pre.engine(), HostState::new(self.cluster, limits, self.watchdog.watch()));
        store.limiter(|guest| &mut guest.limits);
        store.data_mut().meter.clone_from(&self.meter);
        store.data_mut().is_muted = self.is_muted;
        store.set_max_component_handles(MAX_HANDLES);
        prepare(&mut store, "start", at, self.budgets.chunk_fuel, MAX_RETURN_BYTES);
        match self.instantiate(&mut store) {
            Ok((component, exports, hot_functions, timers)) => {
                store.data_mut().end();
                Ok(Instance {
                    store,
                    component,
                    factory: self.clone(),
                    started_at: at,
                    exports,
                    hot_functions,
                    huge_pages: HugePages::default(),
                    budgets: self.budgets,
                    budget,
                    restored_bytes: None,
                    reads_caller: self.reads_caller,
                    fuel_given: self.budgets.chunk_fuel,
                    meter: self.meter.clone(),
                    footprint: self.meter.clone().map(Footprint::new),
                    is_dead: false,
                    has_warned: AtomicBool::new(false),
                    timers,
                    deadline_ms: None,
                    is_deadline_stale: false,
                    level: FeatureLevel::FIRST,
                })
            }
            // `fault` recognizes traps and denied memory growth. Any other error means that the engine or the system
            // has failed, and not the guest, so that error becomes a `Fault::Host`.
            Err(error) => Err(fault(&mut store, &error, Fault::Host)),
        }
    }

    fn instantiate(
        &self,
        store: &mut Store<HostState>,
    ) -> wasmtime::Result<(component::Instance, Exports, HotFunctions, Option<Timers>)> {
        let instance = self.pre.instance_pre().instantiate(&mut *store)?;
        let timers = self.timers.map(|timers| timers.load(store, &instance)).transpose()?;
        if let Some(streams) = self.streams {
            store.data_mut().emitter = streams.declare(&mut *store, &instance)?.map_err(Forbidden)?;
        }
        Ok((instance, Exports::new(&mut *store, &instance)?, HotFunctions::of(store, &instance)?, timers))
    }
}

impl std::fmt::Debug for WasmFactory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { cluster, budgets, .. } = self;
        f.debug_struct("WasmFactory").field("cluster", cluster).field("budgets", budgets).finish_non_exhaustive()
    }
}

impl BackendFactory for WasmFactory {
    fn init(&self, at: Moment, config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        let mut instance = self.start(at, Budget::Configured)?;
        instance.init(at, config)?;
        Ok(Box::new(instance))
    }

    fn restore(
        &self,
        at: Moment,
        origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError> {
        // The replica that wrote the snapshot may have run under `Budget::Relaxed`, so the state may need all the
        // memory that this budget allows.
        let mut instance = self.start(at, Budget::Relaxed)?;
        instance.set_seed(origin.seed);
        let fuel = fuel(self.budgets.chunk_fuel, Budget::Relaxed);
        let writer = instance.begin_restore(at, origin)?.map_err(StartError::Refused)?;
        let mut total_bytes = 0u64;
        while let Some(chunk) = chunks().map_err(StartError::Source)? {
            total_bytes = total_bytes.saturating_add(chunk.len() as u64);
            let accepted = instance.call("restore", at, fuel, |machine, store| {
                machine.snapshot_writer().call_write(store, writer, &chunk)
            })?;
            accepted.map_err(StartError::Refused)?;
        }
        // The guest might only buffer the chunks, and decode them all in `finish`. So that call gets enough fuel for
        // the whole state.
        let fuel = whole_state_fuel(fuel, total_bytes);
        let finished = instance
            .call("restore", at, fuel, |machine, store| machine.snapshot_writer().call_finish(store, writer))?;
        finished.map_err(StartError::Refused)?;
        instance.restored_bytes = Some(instance.memory_bytes());
        instance.update_deadline(at)?;
        Ok(Box::new(instance))
    }

    fn load_image(&self, reader: &mut ChunkReader<'_>) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(self.load_exactly(reader)?))
    }
}

/// An instance of a backend.
pub(super) struct Instance {
    store: Store<HostState>,
    component: component::Instance,
    /// The factory that started this instance. To copy the instance, the host first repeats its start exactly: with
    /// this factory, and at the same entry (`started_at`).
    ///
    /// The start depends on the cluster's ID too. So this factory keeps the original ID, even after a backup is
    /// restored into another cluster.
    factory: WasmFactory,
    started_at: Moment,
    exports: Exports,
    hot_functions: HotFunctions,
    huge_pages: HugePages,
    budgets: Budgets,
    /// Says how far the configured limits (`budgets`) are currently raised for commands, timers and the ends of
    /// sessions. For example, followers get more fuel and memory than the leader.
    budget: Budget,
    /// The size of the instance's memory right after its state was restored. `None` if it was not restored.
    restored_bytes: Option<u64>,
    reads_caller: bool,
    /// The fuel that the last call was given.
    fuel_given: u64,
    meter: Option<Arc<Meter>>,
    footprint: Option<Footprint>,
    is_dead: bool,
    /// Whether the instance has logged the warning that its random numbers are predictable.
    has_warned: AtomicBool,
    /// The component's timer functions. `None` if it has no timers.
    timers: Option<Timers>,
    /// When the component's next timer is due, as the component last reported it. `None` if no timer is set.
    deadline_ms: Option<u64>,
    /// Whether `deadline_ms` may be outdated, because commands have run since the component last reported it.
    is_deadline_stale: bool,
    level: FeatureLevel,
}

/// The limits of a call that runs a timer or ends a session.
#[derive(Clone, Copy)]
struct EntryLimits {
    fuel: u64,
    memory_bytes: u64,
    return_bytes: usize,
    emitted_bytes: usize,
}

impl Instance {
    /// Initializes a new instance with empty state.
    pub(super) fn init(&mut self, at: Moment, config: &[u8]) -> Result<(), StartError> {
        let fuel = self.budgets.chunk_fuel;
        let accepted = self.call("init", at, fuel, |machine, store| machine.call_init(store, config))?;
        accepted.map_err(StartError::Refused)?;
        Ok(self.update_deadline(at)?)
    }

    /// Asks the component when its next timer is due, and stores the answer in `deadline_ms`.
    fn update_deadline(&mut self, at: Moment) -> Result<(), Fault> {
        let Some(timers) = self.timers else { return Ok(()) };
        let fuel = fuel(self.budgets.apply_fuel, self.budget);
        self.deadline_ms = self.call("next", at, fuel, |_, store| timers.next(store))?;
        self.is_deadline_stale = false;
        Ok(())
    }

    /// Returns the fuel that the last call used, and the fuel that it was given.
    pub(super) fn last_fuel(&self) -> (u64, u64) {
        let left = self.store.get_fuel().expect("the engine counts fuel");
        (self.fuel_given.saturating_sub(left), self.fuel_given)
    }

    /// The linear memory of the instance, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.store.data().limits.memory_bytes()
    }

    /// The limit on linear memory while commands run, in bytes.
    fn max_memory_bytes(&self, budget: Budget) -> u64 {
        let budget_bytes = memory_bytes(&self.budgets, budget);
        let with_room = self.restored_bytes.map_or(0, |restored| restored.saturating_add(ROOM_AFTER_RESTORE_BYTES));
        budget_bytes.max(with_room.min(budget_bytes + budget_bytes / EXCESS_SHARE))
    }

    /// Calls the guest.
    fn call<R>(
        &mut self,
        name: &'static str,
        at: Moment,
        fuel: u64,
        run: impl FnOnce(&machine::Guest, &mut Store<HostState>) -> wasmtime::Result<R>,
    ) -> Result<R, Fault> {
        if self.is_dead {
            return Err(Fault::Host("an instance was called after it had died".to_owned()));
        }
        prepare(&mut self.store, name, at, fuel, return_bytes(self.budget));
        self.fuel_given = fuel;
        let result = run(self.exports.zraft_backend_machine(), &mut self.store);
        if let Some(meter) = &self.meter {
            meter.record(Usage::of(name, self.last_fuel().0, self.memory_bytes()));
        }
        if let Some(footprint) = &mut self.footprint {
            footprint.grow_to(self.store.data().limits.memory_bytes());
        }
        match result {
            Ok(value) => {
                self.store.data_mut().warn_if_predictable(&self.has_warned);
                self.store.data_mut().end();
                Ok(value)
            }
            Err(error) => {
                self.is_dead = true;
                // Apart from a trap or a denied memory growth, an error means that the guest returned an invalid value:
                // a bad pointer, invalid UTF-8, too much data, or a value that `run` has rejected. `broken` turns that
                // into a `BrokenContract` fault.
                //
                // Only a query or a command gets the more helpful message, which can vary between replicas: a query is
                // not replicated, and for a command all replicas take the leader's message from the verdict. For any
                // other call, each replica produces the message itself, and all must get the same one.
                let is_request = matches!(name, "apply" | "query");
                let is_too_large = is_request && exceeds_transfer_limit(&error);
                let otherwise = |message| broken(if is_too_large { too_large(self.budget) } else { message });
                Err(match fault_and_cause(&mut self.store, &error, otherwise) {
                    (Fault::Guest { kind: kind @ GuestFault::Trap, .. }, Some(message)) if is_request => {
                        Fault::Guest { kind, message }
                    }
                    (fault, _) => fault,
                })
            }
        }
    }

    /// Runs a command or a query with `caller` as its caller. Then resets the caller to `Caller::host()`, so that a
    /// later call, such as a timer, does not see this client as its caller.
    fn with_caller<R>(&mut self, caller: impl FnOnce() -> Caller, run: impl FnOnce(&mut Self) -> R) -> R {
        if !self.reads_caller {
            return run(self);
        }
        self.store.data_mut().caller = caller();
        let result = run(self);
        self.store.data_mut().caller = Caller::host();
        result
    }

    fn begin_restore(&mut self, at: Moment, origin: &Origin) -> Result<Result<ResourceAny, String>, Fault> {
        let Origin { version, config, migration, seed: _ } = origin;
        let origin = machine::Origin { version, config, migration: migration.as_deref() };
        self.call("restore", at, self.budgets.chunk_fuel, |machine, store| machine.call_restore(store, origin))
    }

    /// Asks the guest to begin a snapshot, and returns a reader of the snapshot's chunks. Until the reader is closed,
    /// the instance's memory may grow to `max_bytes`.
    fn open_reader(&mut self, at: Moment, chunk_fuel: u64, max_bytes: u64) -> Result<Box<dyn StateReader + '_>, Fault> {
        self.store.data_mut().limits.set_memory_budget(max_bytes);
        let whole_fuel = whole_state_fuel(chunk_fuel, self.memory_bytes());
        let reader = self.call("snapshot", at, whole_fuel, |machine, store| machine.call_snapshot(store))?;
        Ok(Box::new(InstanceReader { instance: self, at, chunk_fuel, reader, total_bytes: 0 }))
    }

    /// Calls the guest for a timer or for the end of a session, and returns the changed keys.
    fn run_for_host(
        &mut self,
        name: &'static str,
        at: Moment,
        limits: EntryLimits,
        run: impl FnOnce(&machine::Guest, &mut Store<HostState>) -> wasmtime::Result<Vec<Vec<u8>>>,
    ) -> Result<Vec<Key>, Fault> {
        self.store.data_mut().emitter.open(at.index, limits.emitted_bytes);
        self.store.data_mut().limits.set_memory_budget(limits.memory_bytes);
        let changed = self.call(name, at, limits.fuel, |machine, store| {
            store.set_hostcall_fuel(limits.return_bytes);
            run(machine, store)
        })?;
        self.store.data_mut().emitter.close();

        self.set_budget(self.budget);
        self.update_deadline(at)?;
        Ok(to_keys(changed))
    }

    /// The limits of a call that runs timers. Commands have the same limits, with one exception: under
    /// `Budget::Relaxed`, a command gets more fuel (see `command_fuel`).
    fn usual_limits(&self) -> EntryLimits {
        EntryLimits {
            fuel: fuel(self.budgets.apply_fuel, self.budget),
            memory_bytes: self.max_memory_bytes(self.budget),
            return_bytes: return_bytes(self.budget),
            emitted_bytes: MAX_BACKEND_EMITTED_BYTES,
        }
    }

    fn limits_of_end(&self) -> EntryLimits {
        let usual = self.usual_limits();
        if self.level < FeatureLevel::FINISHED_ENDS {
            return usual;
        }
        EntryLimits {
            fuel: end_fuel(&self.budgets, self.budget, self.memory_bytes()),
            memory_bytes: end_memory_bytes(&self.budgets, self.budget),
            return_bytes: usual.return_bytes.max(MAX_END_RETURN_BYTES),
            emitted_bytes: Event::MAX_ENTRY_BYTES,
        }
    }
}

impl Backend for Instance {
    fn version(&mut self) -> Result<String, Fault> {
        let fuel = self.budgets.query_fuel;
        self.call("version", Moment::default(), fuel, |machine, store| machine.call_version(store))
    }

    fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
        let max_bytes = self.max_memory_bytes(budget);
        self.store.data_mut().limits.set_memory_budget(max_bytes);
    }

    fn set_budgets(&mut self, budgets: Budgets) {
        self.budgets = budgets;
        self.set_budget(self.budget);
    }

    fn memory(&self) -> Option<MemoryUse> {
        Some(MemoryUse { used_bytes: self.memory_bytes(), budget_bytes: self.budgets.memory_bytes })
    }

    fn image(&mut self, outdated: Option<Box<dyn BackendImage>>) -> Option<Box<dyn BackendImage>> {
        Some(Box::new(image::Image::of(self, outdated)?))
    }

    fn overwrite(&mut self, image: &dyn BackendImage) -> bool {
        (image as &dyn Any).downcast_ref::<image::Image>().is_some_and(|image| image.overwrite(self))
    }

    fn state_hash(&mut self) -> Option<StateHash> {
        self.hash()
    }

    fn write_image(&mut self, sink: ChunkSink<'_>) -> Result<(), String> {
        self.write_exactly(sink).unwrap_or_else(|| Err("the instance holds a handle that cannot be copied".to_owned()))
    }

    fn has_drawn_random(&self) -> bool {
        self.store.data().has_drawn_random
    }

    fn mute(&mut self) {
        self.meter = None;
        self.store.data_mut().is_muted = true;
    }

    fn set_level(&mut self, level: FeatureLevel) {
        self.level = level;
        let memory_budget_bytes = self.budgets.memory_bytes;
        self.store.data_mut().set_level(level, memory_budget_bytes);
    }

    fn set_seed(&mut self, seed: Option<Seed>) {
        self.store.data_mut().seed = seed;
    }

    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        commands.iter().map(|command| self.apply_command(command)).collect()
    }

    fn apply_command(&mut self, command: &BackendCommand) -> Result<BackendOutcome, Fault> {
        let fuel = command_fuel(&self.budgets, self.budget, self.level);
        let (functions, level) = (self.hot_functions, self.level);
        let call = |_: &machine::Guest, store: &mut Store<HostState>| {
            store.data_mut().emitter.open(command.at.index, MAX_BACKEND_EMITTED_BYTES);
            let outcome = functions.apply(store, command, level)?;
            if outcome.reply.is_err() {
                store.data().emitter.check_refusal().map_err(Forbidden)?;
            }
            Ok(outcome)
        };
        let caller = || command.caller.as_deref().cloned().unwrap_or_default();
        let outcome = self.with_caller(caller, |this| this.call("apply", command.at, fuel, call))?;
        self.store.data_mut().emitter.close();

        // The command may have changed when the next timer is due. But asking the guest is a call that can trap, and a
        // replica must not fail where the leader has passed. So ask now only if the leader certainly asks here too:
        // - This is the leader's own first run of the command (`Budget::Configured`).
        // - Or the feature level is at least `ANY_BATCHES`. Below it, an older leader may ask only once per batch.
        //
        // Otherwise `refresh_deadline` asks later.
        self.is_deadline_stale = true;
        if self.budget == Budget::Configured || self.level >= FeatureLevel::ANY_BATCHES {
            self.update_deadline(command.at)?;
        }
        self.earn_huge_page();
        Ok(outcome)
    }

    fn reads_caller(&self) -> bool {
        self.reads_caller
    }

    fn streams(&self) -> &[Stream] {
        self.store.data().emitter.streams()
    }

    fn may_emit(&self) -> bool {
        self.store.data().emitter.is_imported
    }

    fn take_events(&mut self, index: u64) -> Vec<Event> {
        self.store.data_mut().emitter.take(index)
    }

    fn query(&mut self, at: Moment, request: &[u8]) -> Result<BackendAnswer, Fault> {
        self.query_repeatably(at, None, request)
    }

    fn query_repeatably(&mut self, at: Moment, client: Option<&str>, request: &[u8]) -> Result<BackendAnswer, Fault> {
        self.store.data_mut().nonce = Some(Seed::FIXED);
        let answer = self.query_as(at, client, request);
        self.store.data_mut().nonce = None;
        answer
    }

    fn query_as(&mut self, at: Moment, client: Option<&str>, request: &[u8]) -> Result<BackendAnswer, Fault> {
        let caller = || Caller { client: client.map(str::to_owned), ..Caller::default() };
        let (fuel, functions) = (self.budgets.query_fuel, self.hot_functions);
        self.with_caller(caller, |this| this.call("query", at, fuel, |_, store| functions.query(store, request)))
    }

    fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        let Moment { index, time_ms } = at;
        self.run_for_host("expire-session", at, self.limits_of_end(), |machine, store| {
            machine.call_expire_session(store, index, time_ms, session)
        })
    }

    fn has_timers(&self) -> bool {
        self.timers.is_some()
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.deadline_ms
    }

    fn refresh_deadline(&mut self, at: Moment) -> Result<(), Fault> {
        if self.is_deadline_stale { self.update_deadline(at) } else { Ok(()) }
    }

    fn advance_time(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        let Some(timers) = self.timers else { return Ok(Vec::new()) };
        self.run_for_host("due", at, self.usual_limits(), |_, store| timers.due(store, at))
    }

    fn read_state(&mut self, at: Moment, budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        let max_bytes = writing_memory_bytes(&self.budgets, budget, self.level).max(self.max_memory_bytes(budget));
        self.open_reader(at, fuel(self.budgets.chunk_fuel, budget), max_bytes)
    }

    fn snapshot(
        &mut self,
        at: Moment,
        max_chunk_bytes: u32,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        // Use the highest memory limit for writing state, even if the cluster has not reached `HEADROOM`, the feature
        // level that introduced it. Levels keep an entry's outcome the same on all replicas, and a snapshot affects no
        // outcome.
        let max_bytes = writing_memory_bytes(&self.budgets, Budget::Relaxed, FeatureLevel::HEADROOM);
        copy_state(self.open_reader(at, self.budgets.chunk_fuel, max_bytes)?, max_chunk_bytes, sink)
    }
}

/// A reader of an instance's state.
struct InstanceReader<'a> {
    instance: &'a mut Instance,
    at: Moment,
    chunk_fuel: u64,
    reader: ResourceAny,
    total_bytes: u64,
}

impl StateReader for InstanceReader<'_> {
    /// Returns the next chunk. A chunk must have 1 to `max_bytes` bytes, and any other size is a fault of the guest.
    /// Empty chunks are forbidden because a guest could return them forever. The total size is limited too, by
    /// [`MAX_SNAPSHOT_PER_MEMORY`].
    fn next_chunk(&mut self, max_bytes: u32) -> Result<Option<Bytes>, Fault> {
        let fuel = whole_state_fuel(self.chunk_fuel, self.instance.memory_bytes());
        self.instance.call("snapshot", self.at, fuel, |machine, store| {
            let chunk = machine.snapshot_reader().call_next(&mut *store, self.reader, max_bytes)?;
            let Some(chunk) = chunk else { return Ok(None) };
            let chunk_bytes = chunk.len() as u64;
            ensure!(
                (1..=u64::from(max_bytes)).contains(&chunk_bytes),
                "it returned a chunk of {chunk_bytes} bytes, and must return 1 to {max_bytes}"
            );

            self.total_bytes += chunk_bytes;
            let memory_bytes = store.data().limits.memory_bytes();
            ensure!(
                self.total_bytes <= memory_bytes.saturating_mul(MAX_SNAPSHOT_PER_MEMORY),
                "its snapshot does not end: {} bytes of {memory_bytes} bytes of memory",
                self.total_bytes
            );
            Ok(Some(Bytes::from(chunk)))
        })
    }

    fn close(self: Box<Self>) -> Result<(), Fault> {
        let Self { instance, at, chunk_fuel, reader, .. } = *self;
        instance.call("snapshot", at, chunk_fuel, |_, store| reader.resource_drop(store))?;
        instance.set_budget(instance.budget);
        Ok(())
    }
}

/// The limit on the data that a call returns, in bytes.
fn return_bytes(budget: Budget) -> usize {
    match budget {
        Budget::Configured | Budget::Repeated => MAX_RETURN_BYTES,
        Budget::Relaxed | Budget::Unlimited => MAX_POOLED_RETURN_BYTES,
    }
}

/// The message for a command or a query that exceeds [`return_bytes`].
fn too_large(budget: Budget) -> String {
    let limit_mib = return_bytes(budget) >> 20;
    format!("its reply and keys, or an event or a log line, exceed {limit_mib} MiB: return large data in parts")
}

/// The fuel for a call that might process the whole state.
fn whole_state_fuel(chunk_fuel: u64, state_bytes: u64) -> u64 {
    chunk_fuel.saturating_mul(1 + state_bytes / STATE_PIECE_BYTES)
}
