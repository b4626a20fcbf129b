//! Loads components: compiles them, caches the compiled code, and checks them against their contract.

mod user_cache;

use std::collections::BTreeSet;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use bytes::Bytes;
use wasmtime::Engine;
use wasmtime::component::Component;

use super::backend::WasmBackend;
use super::compiler::{CompileLimits, CompileService, Compiler, SharedCode};
use super::component::WasmComponent;
use super::config::new_engine;
use super::error::{ComponentError, WasmError};
use super::instrument::INSTRUMENTATION_VERSION;
use super::kind::Kind;
use super::module_world::ignored_exports;
use super::preflight;
use super::service::pool::Pool;
use super::service::rollback::{DEFAULT_INSTANCE_CACHE_BYTES, Rollback, max_idle_instances};
use super::service::{Instances, WasmService, split_script};
use super::watchdog::{TICK, Watchdog};
use super::world::World;
use crate::sys::{files, permissions};
use crate::types::Digest;

pub(crate) use user_cache::UserCache;

/// The size of the checksum at the start of a cached file.
const CHECKSUM_BYTES: usize = size_of::<Digest>();

/// The extension of a hard link to the compiled code of a service's interpreter.
const LINK_EXTENSION: &str = "link";

/// The WebAssembly engine of a node, shared by all its components.
pub struct Wasm {
    engine: Engine,
    /// Runs services. Created when the first service is loaded; `None` if there is not enough address space.
    pool: OnceLock<Option<Pool>>,
    /// Rolls back the instances of services, or says why this node does not. Tested on first use.
    rollback: OnceLock<Result<Arc<Rollback>, String>>,
    instance_cache_bytes: usize,
    compiling: CompileService,
    shared_code: Option<&'static SharedCode>,
    limits: CompileLimits,
    cache: Cache,
    watchdog: Watchdog,
    _ticker: Ticker,
}

/// Where an engine keeps compiled code.
#[derive(Debug)]
enum Cache {
    /// A directory whose owner knows which components are in use.
    Own(PathBuf),
    User(UserCache),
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
        Self::start(Cache::Own(cache.to_owned()), compiler, limits)
    }

    /// Starts an engine that shares compiled code with the user's other commands, as far as that is possible.
    pub(crate) fn for_command(cache: UserCache, compiler: Compiler) -> Result<Self, WasmError> {
        Self::start(Cache::User(cache), compiler, CompileLimits::default())
    }

    fn start(cache: Cache, compiler: Compiler, limits: CompileLimits) -> Result<Self, WasmError> {
        let engine = new_engine()?;
        let watchdog = Watchdog::default();
        let ticker = Ticker::start(watchdog.clone()).map_err(|error| WasmError::Engine(error.to_string()))?;
        let compiling = CompileService::new(compiler);
        let (pool, rollback) = (OnceLock::new(), OnceLock::new());
        Ok(Self {
            engine,
            pool,
            rollback,
            instance_cache_bytes: DEFAULT_INSTANCE_CACHE_BYTES,
            compiling,
            shared_code: None,
            limits,
            cache,
            watchdog,
            _ticker: ticker,
        })
    }

    /// Gives every call of a service a fresh instance, instead of rolling one back. The results are the same.
    #[must_use]
    pub fn without_rollback(self) -> Self {
        Self { rollback: OnceLock::from(Err("the setting `rollback` is off".to_owned())), ..self }
    }

    /// Sets the memory for idle instances. It has no effect once rollback was checked or a service was loaded.
    pub(crate) fn with_instance_cache_bytes(self, instance_cache_bytes: usize) -> Self {
        Self { instance_cache_bytes, ..self }
    }

    /// Shares compiled code with other engines of this process.
    pub(crate) fn with_shared_code(self, shared_code: Option<&'static SharedCode>) -> Self {
        Self { shared_code, ..self }
    }

    /// Checks whether the instances of services are rolled back after each call. The first check tests the system.
    ///
    /// # Errors
    /// Returns the reason why every call gets a fresh instance instead.
    pub fn check_rollback(&self) -> Result<(), String> {
        self.rollback().map_err(str::to_owned)?;
        let has_pool = self.pool.get().map_or_else(Pool::is_possible, Option::is_some);
        if has_pool { Ok(()) } else { Err("there is not enough address space for a pool of instances".to_owned()) }
    }

    /// Keeps the idle instances of services within this much memory, or with `None` within their cache again.
    pub(crate) fn limit_idle_instances(&self, room_bytes: Option<u64>) {
        if let Some(Ok(rollback)) = self.rollback.get() {
            rollback.set_idle_room(room_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX));
        }
    }

    fn rollback(&self) -> Result<&Arc<Rollback>, &str> {
        self.rollback
            .get_or_init(|| Rollback::new(&self.engine, self.instance_cache_bytes).map(Arc::new))
            .as_ref()
            .map_err(String::as_str)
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
        // All scripts of an interpreter share its compiled code.
        let (code, script) = split_script(bytes);
        let name = self.file_name(if script.is_some() { Digest::of(code) } else { digest });
        let (component, compiled) = match self.cached(&name) {
            Some(cached) => cached,
            None => {
                let compiled = self.compile_code(code, limits)?;
                let component = load_compiled(&self.engine, &compiled);
                let component = component.map_err(|error| ComponentError::Host(format!("{error:#}")))?;
                self.cache.write(&name, &compiled);
                (component, Bytes::from(compiled))
            }
        };
        if script.is_some() {
            self.link_cached(&name, digest);
        }
        match World::of(&self.engine, &component) {
            World::Backend => {
                let backend = WasmBackend::new(&self.engine, component, bytes, digest, self.watchdog.clone())?;
                Ok(WasmComponent::Backend(backend.with_ignored_exports(ignored_exports(bytes))))
            }
            World::Service => {
                let (engine, component, instances) = match script {
                    Some(_) => (&self.engine, component, self.instances_of_scripts()),
                    None => self.in_pool(digest, &compiled).unwrap_or((&self.engine, component, Instances::default())),
                };
                WasmService::new(engine, &component, (bytes, digest), instances, self.watchdog.clone())
                    .map(WasmComponent::Service)
            }
        }
    }

    fn compile_code(&self, code: &[u8], limits: CompileLimits) -> Result<Vec<u8>, ComponentError> {
        let compile = || self.compiling.compile(&self.engine, code, limits);
        match self.shared_code {
            Some(shared) => shared.get_or_compile(Digest::of(code), compile),
            None => compile(),
        }
    }

    /// Loads a service into the engine of the pool, if it fits.
    fn in_pool(&self, digest: Digest, compiled: &[u8]) -> Option<(&Engine, Component, Instances)> {
        let Pool { engine, slots, .. } = self.pool.get_or_init(|| self.new_pool()).as_ref()?;
        let component = load_compiled(engine, compiled)
            .inspect_err(|error| tracing::info!(%digest, "a service starts slower, outside of the pool: {error:#}"))
            .ok()?;
        Some((engine, component, Instances { slots: Some(Arc::clone(slots)), rollback: self.rollback().ok().cloned() }))
    }

    fn new_pool(&self) -> Option<Pool> {
        let pool = Pool::new(max_idle_instances(self.instance_cache_bytes))?;
        if let Ok(rollback) = self.rollback() {
            rollback.limit_idle_instances(pool.idle_instances);
        }
        Some(pool)
    }

    /// Scripts run outside the pool, because they replace the mapping of their memory. Idle instances need as much
    /// address space there.
    fn instances_of_scripts(&self) -> Instances {
        Instances { slots: None, rollback: self.rollback().ok().filter(|_| Pool::is_possible()).cloned() }
    }

    /// Gives an interpreter's compiled code a second name for a service that runs on it, by which
    /// [`forget_all_but`](Self::forget_all_but) knows that the code is in use. If that fails, it is compiled again.
    fn link_cached(&self, interpreter: &str, service: Digest) {
        let Cache::Own(dir) = &self.cache else { return };
        let link = self.link_path(dir, service);
        let _ = fs::remove_file(&link);
        let _ = fs::hard_link(dir.join(interpreter), link);
    }

    /// Whether the cache has the component.
    #[cfg(test)]
    pub(super) fn has_compiled(&self, digest: Digest) -> bool {
        self.cache.locate(&self.file_name(digest)).is_some_and(|path| path.exists())
    }

    /// Deletes all files in the cache except the compiled code of the components in `keep`, or of their interpreters.
    /// A user's cache is left alone, because other commands share it.
    ///
    /// # Errors
    /// Returns the error for the first file that could not be deleted.
    pub fn forget_all_but(&self, keep: &BTreeSet<Digest>) -> io::Result<()> {
        let Cache::Own(dir) = &self.cache else { return Ok(()) };
        let kept: BTreeSet<PathBuf> =
            keep.iter().flat_map(|digest| [dir.join(self.file_name(*digest)), self.link_path(dir, *digest)]).collect();
        let inode = |path: &PathBuf| fs::metadata(path).ok().map(|metadata| files::inode(&metadata));
        let linked: BTreeSet<u64> = kept.iter().filter_map(inode).collect();
        let entries = match fs::read_dir(dir) {
            // The directory was deleted. It is recreated when the next component is cached.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            let is_link = path.extension().is_some_and(|extension| extension == LINK_EXTENSION);
            if !kept.contains(&path) && (is_link || !inode(&path).is_some_and(|inode| linked.contains(&inode))) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Loads a component from the cache, and also returns its compiled code.
    fn cached(&self, name: &str) -> Option<(Component, Bytes)> {
        let path = self.cache.locate(name)?;
        let bytes = Bytes::from(fs::read(&path).ok()?);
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

    /// The name includes a hash of all that determines the code, so the files of other versions are ignored.
    fn file_name(&self, digest: Digest) -> String {
        let mut hasher = DefaultHasher::new();
        (self.engine.precompile_compatibility_hash(), INSTRUMENTATION_VERSION).hash(&mut hasher);
        format!("{digest}-{:016x}.cwasm", hasher.finish())
    }

    fn link_path(&self, dir: &Path, service: Digest) -> PathBuf {
        dir.join(self.file_name(service)).with_extension(LINK_EXTENSION)
    }
}

impl std::fmt::Debug for Wasm {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wasm").field("cache", &self.cache).finish_non_exhaustive()
    }
}

impl Cache {
    fn locate(&self, name: &str) -> Option<PathBuf> {
        match self {
            Self::Own(dir) => Some(dir.join(name)),
            Self::User(cache) => cache.locate(name),
        }
    }

    /// A failure only slows down later starts.
    fn write(&self, name: &str, compiled: &[u8]) {
        let Some(path) = self.locate(name) else { return };
        match self {
            Self::Own(dir) => {
                // The directory might have been deleted since the node started.
                if let Err(error) = create_private(dir).and_then(|()| write_checked(&path, compiled)) {
                    tracing::warn!(path = %path.display(), %error, "cannot cache a compiled component");
                }
            }
            Self::User(cache) => {
                // A read-only home is usual in containers, and deserves no warning.
                if let Err(error) = write_checked(&path, compiled).and_then(|()| cache.evict()) {
                    tracing::debug!(path = %path.display(), %error, "cannot cache a compiled component");
                }
            }
        }
    }
}

/// Creates a directory if necessary and denies other users access to it, because its files are executed.
fn create_private(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let metadata = fs::metadata(dir)?;
    if permissions::mode_of(&metadata) & 0o777 == 0o700 {
        return Ok(());
    }
    fs::set_permissions(dir, permissions::of_mode(0o700)).or_else(|error| {
        // Some file systems have no permissions, and a directory that an operator prepared can have another owner.
        tracing::warn!(path = %dir.display(), %error, "cannot deny other users access to the compiled components");
        Ok(())
    })
}

/// Atomically writes compiled code, preceded by its checksum.
fn write_checked(path: &Path, compiled: &[u8]) -> io::Result<()> {
    // Others might write the same component, and in containers even with the same process ID.
    let mut file = tempfile::Builder::new().suffix(".tmp").tempfile_in(path.with_file_name(""))?;
    file.write_all(&Digest::of(compiled).0)?;
    file.write_all(compiled)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

/// Loads the output of [`Engine::precompile_component`].
#[allow(unsafe_code)]
fn load_compiled(engine: &Engine, compiled: &[u8]) -> wasmtime::Result<Component> {
    // SAFETY: the bytes must come from an engine's compiler. Either they were compiled in this process or by
    // a child process that runs the program that the operator has configured; or they come from a cache
    // directory to which only this user writes, and match the checksum from when they were written. They are in memory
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
