//! Inspects a component file, for `zraft component inspect`.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use wasmtime::Engine;
use wasmtime::component::Component;

use super::backend::WasmBackend;
use super::checks::export_names;
use super::compiler::Compiler;
use super::component::WasmComponent;
use super::config::{GUEST_THREAD_STACK_BYTES, new_engine};
use super::core_module::componentize;
use super::engine::{UserCache, Wasm};
use super::error::{ComponentError, WasmError};
use super::imports::{self, Import};
use super::instance::{Instance, WasmFactory};
use super::instrument::instrument;
use super::kind::Kind;
use super::meter::CallUse;
use super::service::{Instances, WasmService};
use super::watchdog::Watchdog;
use super::world::World;
use crate::description::Description;
use crate::interface::Interface;
use crate::machine::{Backend, Budget, Moment, StartError, Stream};
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};

/// The size of the chunks in which the empty state is written, in bytes.
const CHUNK_BYTES: u32 = 256 << 10;

/// The size of a page of linear memory, in bytes.
const PAGE_BYTES: u64 = 64 << 10;

/// The results of an inspection.
#[derive(Debug)]
pub struct Inspection {
    /// The kind of the file, if it is WebAssembly.
    pub kind: Option<Kind>,
    /// Its digest, which identifies the component.
    pub digest: Digest,
    /// Its size, in bytes.
    pub size_bytes: u64,
    /// The compiled component; `None` if it could not be compiled.
    pub compiled: Option<Compiled>,
    /// Why a node would reject it.
    pub refusal: Option<ComponentError>,
    /// The functions of a service. `None` for a backend.
    pub interface: Option<Arc<Interface>>,
    /// The description of a service, if it has one.
    pub description: Option<Arc<Description>>,
    /// Whether it is a service that exports a migration.
    pub has_migration: bool,
    /// Whether it is a backend that exports timers.
    pub has_timers: bool,
    /// Why each call of a service gets a fresh instance, which is slower than a rollback.
    pub rollback_obstacle: Option<String>,
    /// The first calls of an instance; `None` if a node would reject the file.
    pub first_calls: Option<FirstCalls>,
}

/// A compiled component, whether or not it conforms to a contract.
#[derive(Debug)]
pub struct Compiled {
    /// Its size, in bytes. For a core module, this is the size after conversion to a component.
    pub size_bytes: u64,
    /// How long it took to compile on this host, using all CPUs.
    pub compile_time: Duration,
    /// All its imports, sorted by name.
    pub imports: Vec<Import>,
    /// The names of all its exports.
    pub exports: Vec<String>,
    /// Its initial memories and tables. Unknown for a component that imports modules, which a node rejects.
    pub parts: Option<InitialResources>,
}

/// The initial memories and tables of a component.
#[derive(Clone, Copy, Debug)]
pub struct InitialResources {
    /// The number of linear memories.
    pub memories: u32,
    /// The size of the largest memory, in bytes.
    pub largest_memory_bytes: u64,
    /// The number of tables.
    pub tables: u32,
    /// The number of elements of the longest table.
    pub longest_table: u64,
}

/// The first calls of an instance, within a cluster's budgets.
#[derive(Debug, Default)]
pub struct FirstCalls {
    /// The backend's name for the format of its state.
    pub version: Option<String>,
    /// The streams that the backend declares.
    pub streams: Vec<Stream>,
    /// The calls that returned, in order.
    pub calls: Vec<CallUse>,
    /// The size of a snapshot of the empty state, in bytes.
    pub snapshot_bytes: u64,
    /// Why the calls ended early.
    pub failure: Option<StartError>,
}

impl Inspection {
    /// Inspects a file: compiles it, creates an instance with `config`, and runs its first calls within `budgets`.
    ///
    /// # Errors
    /// Fails if this host cannot run the engine. Problems with the file are reported in [`Self::refusal`].
    pub fn of(bytes: &[u8], config: &[u8], budgets: Budgets) -> Result<Self, WasmError> {
        let engine = new_engine()?;
        Self::with_loader(bytes, config, budgets, |inspection| inspection.compile(&engine, bytes))
    }

    /// Like [`Self::of`] with the defaults, but takes the code from the user's cache if possible. It omits what only a
    /// compilation shows: `kind`, `compiled`, and obstacles to rollback in the code.
    pub(crate) fn of_cached(bytes: &[u8]) -> Result<Self, WasmError> {
        let wasm = Wasm::for_command(UserCache::from_environment(), Compiler::InProcess)?.without_rollback();
        Self::with_loader(bytes, &[], Budgets::default(), |_| wasm.compile_component(bytes))
    }

    fn with_loader(
        bytes: &[u8],
        config: &[u8],
        budgets: Budgets,
        load: impl FnOnce(&mut Self) -> Result<WasmComponent, ComponentError>,
    ) -> Result<Self, WasmError> {
        let mut inspection = Self {
            kind: None,
            digest: Digest::of(bytes),
            size_bytes: bytes.len() as u64,
            compiled: None,
            refusal: None,
            interface: None,
            description: None,
            has_migration: false,
            has_timers: false,
            rollback_obstacle: None,
            first_calls: None,
        };
        match load(&mut inspection) {
            Ok(WasmComponent::Backend(backend)) => {
                inspection.has_timers = backend.has_timers();
                let factory = backend.factory(ClusterId(0), budgets);
                inspection.first_calls = Some(FirstCalls::of(|first_calls| first_calls.run(&factory, config))?);
            }
            Ok(WasmComponent::Service(service)) => {
                inspection.interface = Some(Arc::clone(service.interface()));
                inspection.description = service.description().cloned();
                inspection.has_migration = service.has_migration();
                let start = |first_calls: &mut FirstCalls| {
                    let (used, obstacle) = service.try_start(budgets.apply_fuel)?;
                    first_calls.calls.push(used);
                    if let Some(obstacle) = obstacle {
                        inspection.rollback_obstacle = Some(obstacle.to_string());
                    }
                    Ok(())
                };
                inspection.first_calls = Some(FirstCalls::of(start)?);
            }
            Err(error) => inspection.refusal = Some(error),
        }
        Ok(inspection)
    }

    /// Compiles the file as a node would, and records what it learns.
    fn compile(&mut self, engine: &Engine, bytes: &[u8]) -> Result<WasmComponent, ComponentError> {
        let kind = *self.kind.insert(Kind::of(bytes)?);
        let converted = match kind {
            Kind::Component => None,
            Kind::CoreModule => Some(componentize(engine, bytes)?),
        };
        let bytes = converted.as_deref().unwrap_or(bytes);
        let started = Instant::now();
        let component = Component::new(engine, bytes);
        let component = component.map_err(|error| ComponentError::Malformed(format!("{error:#}")))?;
        let compile_time = started.elapsed();
        let parts = component.resources_required().map(|required| InitialResources {
            memories: required.num_memories,
            largest_memory_bytes: required.max_initial_memory_size.unwrap_or(0).saturating_mul(PAGE_BYTES),
            tables: required.num_tables,
            longest_table: required.max_initial_table_size.unwrap_or(0),
        });
        let world = World::of(engine, &component);
        self.compiled = Some(Compiled {
            size_bytes: bytes.len() as u64,
            compile_time,
            imports: imports::link(engine, &component, world)?.1,
            exports: export_names(engine, &component),
            parts,
        });
        match world {
            World::Backend => {
                WasmBackend::new(engine, component, bytes, self.digest, Watchdog::default()).map(WasmComponent::Backend)
            }
            World::Service => {
                self.rollback_obstacle = instrument(bytes, self.digest).err().map(|obstacle| obstacle.to_string());
                WasmService::new(engine, &component, (bytes, self.digest), Instances::default(), Watchdog::default())
                    .map(WasmComponent::Service)
            }
        }
    }
}

impl FirstCalls {
    /// Runs `calls` on a thread whose stack is large enough for guests.
    fn of(calls: impl FnOnce(&mut Self) -> Result<(), StartError> + Send) -> Result<Self, WasmError> {
        thread::scope(|scope| {
            let run = || {
                let mut first_calls = Self::default();
                first_calls.failure = calls(&mut first_calls).err();
                first_calls
            };
            let thread = thread::Builder::new().stack_size(GUEST_THREAD_STACK_BYTES).spawn_scoped(scope, run);
            let thread = thread.map_err(|error| WasmError::Engine(error.to_string()))?;
            Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    fn run(&mut self, factory: &WasmFactory, config: &[u8]) -> Result<(), StartError> {
        let mut instance = factory.start(Moment::default(), Budget::Configured)?;
        self.record("start", &instance);
        self.streams = instance.streams().to_vec();
        instance.init(Moment::default(), config)?;
        self.record("init", &instance);
        self.version = Some(instance.version()?);
        self.record("version", &instance);
        let mut snapshot_bytes = 0;
        let written = instance.snapshot(Moment::default(), CHUNK_BYTES, &mut |chunk| {
            snapshot_bytes += chunk.len() as u64;
            Ok(())
        });
        self.snapshot_bytes = snapshot_bytes;
        written.map_err(|error| match error {
            crate::machine::SnapshotError::Fault(fault) => StartError::Fault(fault),
            crate::machine::SnapshotError::Sink(reason) => StartError::Source(reason),
        })
    }

    fn record(&mut self, call: &'static str, instance: &Instance) {
        let (fuel, fuel_budget) = instance.last_fuel();
        self.calls.push(CallUse { call, fuel, fuel_budget, memory_bytes: instance.memory_bytes() });
    }
}
