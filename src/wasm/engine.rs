//! Loads components: compiles them, caches the compiled code, and checks them against their contract.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use bytes::Bytes;
use wasmtime::component::Component;
use wasmtime::{Config, Engine, WasmFeatures};

use super::compiler::{CompileLimits, CompileService, Compiler};
use super::component::{ComponentError, Kind, WasmBackend};
use super::preflight;
use super::service::pool::Pool;
use super::service::{WasmService, interface_of};
use super::watchdog::{TICK, Watchdog};
use super::world::{WasmComponent, World};
use crate::types::Digest;

/// The engine and its version. They determine the fuel that a call takes, and how deep a guest can recurse.
pub const ENGINE: &str = "wasmtime 48.0.8";

/// The size of a guest's native stack, in bytes. Exceeding it is a
/// [`StackOverflow`](crate::machine::GuestFault::StackOverflow).
///
/// Stack usage differs by up to a quarter between CPU architectures. The limit is therefore higher than compiled
/// languages normally reach: they also keep a stack of about 1 MiB in linear memory, which overflows first, and at the
/// same depth everywhere. Only functions that store nothing there can exhaust the native stack.
pub const GUEST_STACK_BYTES: usize = 16 << 20;

/// Minimum stack size of a thread that calls guests, in bytes: the guest's stack plus room for the host's frames.
pub const GUEST_THREAD_STACK_BYTES: usize = GUEST_STACK_BYTES + (4 << 20);

/// The size of the checksum at the start of a cached file.
const CHECKSUM_BYTES: usize = size_of::<Digest>();

/// Why the engine could not be started. The cause is on this node.
#[derive(Debug, thiserror::Error)]
pub enum WasmError {
    /// The engine does not support this hardware or operating system.
    #[error("the WebAssembly engine does not start on this machine: {0}")]
    Engine(String),
    /// The process is not allowed to execute compiled code.
    #[error(
        "this process must not execute the code that it compiles: {0}; allow executable memory \
         (systemd: MemoryDenyWriteExecute=no)"
    )]
    Code(String),
    /// The address space is too small for the instances of one cluster.
    #[error(
        "the address space of this process is {limit}, which is too little for the instances of a component \
         ({reason}): set `ulimit -v` (systemd: LimitAS) to at least {least_kib} KiB, or to unlimited"
    )]
    AddressSpace {
        /// The current limit.
        limit: String,
        /// The required address space, in KiB.
        least_kib: u64,
        /// The operating system's error.
        reason: String,
    },
    /// The cache directory cannot be used.
    #[error("cannot use {path} for compiled components: {source}")]
    Cache {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The WebAssembly engine of a node, shared by all its components.
pub struct Wasm {
    engine: Engine,
    /// Runs services. Created when the first service is loaded; `None` if there is not enough address space.
    pool: OnceLock<Option<Pool>>,
    compiling: CompileService,
    limits: CompileLimits,
    cache: PathBuf,
    watchdog: Watchdog,
    _ticker: Ticker,
}

impl Wasm {
    /// Starts the engine. `limits` applies if `compiler` is a child process. Compiled components are kept in the
    /// directory `cache`, which is created if necessary. Only this node may have write access to it, because its files
    /// are executed as machine code.
    ///
    /// # Errors
    /// Fails if this node cannot run the engine or use the directory.
    pub fn new(cache: &Path, compiler: Compiler, limits: CompileLimits) -> Result<Self, WasmError> {
        let failed = |source| WasmError::Cache { path: cache.to_owned(), source };
        create_private(cache).map_err(failed)?;
        let engine = new_engine()?;
        let watchdog = Watchdog::default();
        let ticker = Ticker::start(watchdog.clone()).map_err(|error| WasmError::Engine(error.to_string()))?;
        let compiling = CompileService::new(compiler);
        let pool = OnceLock::new();
        Ok(Self { engine, pool, compiling, limits, cache: cache.to_owned(), watchdog, _ticker: ticker })
    }

    /// Checks that this process can run `instances` component instances at a time.
    ///
    /// # Errors
    /// [`WasmError::Code`] and [`WasmError::AddressSpace`] say what to change.
    pub fn preflight(&self, instances: u32) -> Result<(), WasmError> {
        preflight::run(&self.engine, instances)
    }

    /// Starts an engine that compiles in this process, for trusted components.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn in_process(cache: &Path) -> Result<Self, WasmError> {
        Self::new(cache, Compiler::InProcess, CompileLimits::default())
    }

    /// Like [`Self::compile_component`], but the component must be a backend.
    ///
    /// # Errors
    /// [`ComponentError`] says what is wrong with the component, or with this node.
    pub fn compile(&self, bytes: &[u8]) -> Result<WasmBackend, ComponentError> {
        self.compile_component(bytes)?.into_backend()
    }

    /// Compiles a component, or loads it from the cache, and checks it against its contract. A core module is first
    /// converted to a component, but keeps its digest.
    ///
    /// Compiling takes from 50 ms for a small component to seconds for one that includes a language runtime, and can
    /// use a lot of memory.
    ///
    /// # Errors
    /// See [`Self::compile`].
    pub fn compile_component(&self, bytes: &[u8]) -> Result<WasmComponent, ComponentError> {
        self.compile_within(bytes, self.limits)
    }

    /// Compiles a component that was accepted before, with four times the usual limits. Its compiled code can be
    /// missing from the cache because the engine's version has changed or the file was lost.
    ///
    /// # Errors
    /// See [`Self::compile`].
    pub fn compile_again(&self, bytes: &[u8]) -> Result<WasmComponent, ComponentError> {
        self.compile_within(bytes, self.limits.if_accepted())
    }

    /// Kills all compiler processes and refuses to start new ones.
    pub fn stop(&self) {
        self.compiling.stop();
    }

    fn compile_within(&self, bytes: &[u8], limits: CompileLimits) -> Result<WasmComponent, ComponentError> {
        Kind::of(bytes)?;
        let digest = Digest::of(bytes);
        let path = self.cached_path(digest);
        let (component, compiled) = match self.cached(&path) {
            Some(cached) => cached,
            None => {
                let compiled = self.compiling.compile(&self.engine, bytes, limits)?;
                let component = load_compiled(&self.engine, &compiled);
                let component = component.map_err(|error| ComponentError::Host(format!("{error:#}")))?;
                // The cache only speeds up later starts.
                if let Err(error) = write_checked(&path, &compiled) {
                    tracing::warn!(path = %path.display(), %error, "cannot cache a compiled component");
                }
                (component, Bytes::from(compiled))
            }
        };
        match World::of(&self.engine, &component) {
            World::Backend => {
                WasmBackend::new(&self.engine, component, digest, self.watchdog.clone()).map(WasmComponent::Backend)
            }
            World::Service => self.service(bytes, digest, component, &compiled).map(WasmComponent::Service),
        }
    }

    fn service(
        &self,
        bytes: &[u8],
        digest: Digest,
        component: Component,
        compiled: &[u8],
    ) -> Result<WasmService, ComponentError> {
        let interface = Arc::new(interface_of(bytes)?);
        if let Some(Pool { engine, slots }) = self.pool.get_or_init(Pool::new) {
            match load_compiled(engine, compiled) {
                Ok(component) => {
                    let slots = Some(Arc::clone(slots));
                    return WasmService::new(engine, &component, digest, interface, slots, self.watchdog.clone());
                }
                Err(error) => tracing::info!(%digest, "a service starts slower, outside of the pool: {error:#}"),
            }
        }
        WasmService::new(&self.engine, &component, digest, interface, None, self.watchdog.clone())
    }

    /// Whether the cache has the component.
    #[cfg(test)]
    pub(super) fn has_compiled(&self, digest: Digest) -> bool {
        self.cached_path(digest).exists()
    }

    /// Deletes all files in the cache except the compiled code of the components in `keep`.
    ///
    /// # Errors
    /// Returns the error for the first file that could not be deleted.
    pub fn forget_all_but(&self, keep: &BTreeSet<Digest>) -> io::Result<()> {
        let kept: BTreeSet<PathBuf> = keep.iter().map(|digest| self.cached_path(*digest)).collect();
        let entries = match fs::read_dir(&self.cache) {
            // The directory was deleted. It is recreated when the next component is cached.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            if !kept.contains(&path) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Loads a component from the cache, and also returns its compiled code.
    fn cached(&self, path: &Path) -> Option<(Component, Bytes)> {
        let bytes = Bytes::from(fs::read(path).ok()?);
        let checksum = bytes.get(..CHECKSUM_BYTES)?;
        let compiled = bytes.slice(CHECKSUM_BYTES..);
        if Digest::of(&compiled).0 != checksum {
            tracing::warn!(path = %path.display(), "a compiled component fails its checksum and is compiled again");
            return None;
        }
        match load_compiled(&self.engine, &compiled) {
            Ok(component) => Some((component, compiled)),
            Err(error) => {
                tracing::warn!(path = %path.display(), "a compiled component cannot be loaded: {error:#}");
                None
            }
        }
    }

    /// The name includes a hash of the engine's version and settings, so the files of other engines are ignored.
    fn cached_path(&self, digest: Digest) -> PathBuf {
        let mut hasher = DefaultHasher::new();
        self.engine.precompile_compatibility_hash().hash(&mut hasher);
        self.cache.join(format!("{digest}-{:016x}.cwasm", hasher.finish()))
    }
}

impl std::fmt::Debug for Wasm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wasm").field("cache", &self.cache).finish_non_exhaustive()
    }
}

/// Creates the engine that a node uses.
pub(super) fn new_engine() -> Result<Engine, WasmError> {
    Engine::new(&config()).map_err(|error| WasmError::Engine(format!("{error:#}")))
}

/// Creates an engine that generates the same code, but compiles on the calling thread only.
pub(super) fn single_threaded_engine() -> Result<Engine, WasmError> {
    Engine::new(config().parallel_compilation(false)).map_err(|error| WasmError::Engine(format!("{error:#}")))
}

/// Returns the engine's settings. They disable or pin down everything that could differ between nodes.
pub(super) fn config() -> Config {
    let mut config = Config::new();
    config
        // Budgets are measured in fuel, which does not depend on the hardware.
        .consume_fuel(true)
        // The bit pattern of a NaN otherwise depends on the CPU.
        .cranelift_nan_canonicalization(true)
        // Relaxed SIMD can differ between CPUs. It is disabled, and would be deterministic if it were enabled.
        .relaxed_simd_deterministic(true)
        .wasm_relaxed_simd(false)
        // Thread scheduling is not deterministic.
        .shared_memory(false)
        // Budgets and snapshots are designed for 32-bit memories, and 64-bit ones are slower.
        .wasm_memory64(false)
        // Guests run one call at a time. Concurrency support would make each call 50% more expensive.
        .concurrency_support(false)
        // Nodes with the same version and architecture overflow the stack at the same depth.
        .max_wasm_stack(GUEST_STACK_BYTES)
        // Unused, but wasmtime requires it to exceed the stack size above.
        .async_stack_size(GUEST_STACK_BYTES + (1 << 20))
        // A memory never moves, and its guard pages replace bounds checks.
        .memory_reservation(4 << 30)
        .memory_may_move(false);
    // The limits and costs of these new proposals are not settled.
    config
        .wasm_features(WasmFeatures::THREADS, false)
        .wasm_features(WasmFeatures::GC, false)
        .wasm_features(WasmFeatures::EXCEPTIONS, false)
        .wasm_features(WasmFeatures::STACK_SWITCHING, false);
    config
}

/// Creates a directory if necessary and denies other users access to it, because its files are executed.
fn create_private(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let metadata = fs::metadata(dir)?;
    if metadata.permissions().mode() & 0o777 == 0o700 {
        return Ok(());
    }
    fs::set_permissions(dir, Permissions::from_mode(0o700)).or_else(|error| {
        // Some file systems have no permissions, and a directory that an operator prepared can have another owner.
        tracing::warn!(path = %dir.display(), %error, "cannot deny other users access to the compiled components");
        Ok(())
    })
}

/// Atomically writes compiled code, preceded by its checksum.
fn write_checked(path: &Path, compiled: &[u8]) -> io::Result<()> {
    // Other threads and processes might write the same component.
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let temporary = path.with_extension(format!("{}-{number}.tmp", std::process::id()));
    // The directory might have been deleted since the node started.
    path.parent().map_or(Ok(()), create_private)?;
    let written = File::create(&temporary).and_then(|mut file| {
        file.write_all(&Digest::of(compiled).0)?;
        file.write_all(compiled)?;
        file.sync_all()
    });
    written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
        // Best effort: the first error is the one that matters.
        let _ = fs::remove_file(&temporary);
    })
}

/// Loads the output of [`Engine::precompile_component`].
#[allow(unsafe_code)]
fn load_compiled(engine: &Engine, compiled: &[u8]) -> wasmtime::Result<Component> {
    // SAFETY: the bytes must come from an engine's compiler. Either they were compiled just now, in this process or by
    // a child process that runs the program that the operator has configured; or they come from the node's own
    // directory, to which only the node writes, and match the checksum from when they were written. They are in memory
    // that nothing else modifies.
    unsafe { Component::deserialize(engine, compiled) }
}

/// Calls the watchdog at regular intervals until it is dropped.
struct Ticker {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Ticker {
    fn start(watchdog: Watchdog) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let tick = move || {
            while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
                watchdog.tick();
            }
        };
        let thread = std::thread::Builder::new().name("wasm-watchdog".to_owned()).spawn(tick)?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.stop.take();
        if let Some(thread) = self.thread.take() {
            // The thread cannot panic.
            let _ = thread.join();
        }
    }
}
