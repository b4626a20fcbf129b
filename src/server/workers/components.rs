//! The components of a node's clusters: stored as files, compiled once, and shared by all peers that run them.
//!
//! Sharing the machine code matters: separate copies would evict each other from the CPU caches.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::interface::Interface;
use crate::machine::{Factory, Genesis, Machine, StartError};
use crate::settings::SettingsError;
use crate::store::{Components, StoreError};
use crate::types::Digest;
use crate::wasm::{ComponentError, Meter, Wasm, WasmBackend, WasmComponent};

/// Why a component cannot run on this node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistryError {
    /// The component is at fault.
    #[error(transparent)]
    Component(#[from] ComponentError),
    /// The cluster's settings ask for more memory than a backend can have.
    #[error("{0} for a backend, which keeps its state in linear memory; only a service may have more")]
    Memory(SettingsError),
    /// The component rejected the cluster's config, or trapped on it.
    #[error(transparent)]
    Start(#[from] StartError),
    /// This node's files are at fault.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// This node's cache of compiled components is at fault.
    #[error("cannot clean up the compiled components: {0}")]
    Cache(#[from] std::io::Error),
}

/// A component that this node lacks. Its peer has no machine until the component arrives.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("its machine waits for component {component}, which is being fetched from the other nodes: {reason}")]
pub(crate) struct MissingComponent {
    pub(crate) component: Digest,
    /// What is wrong with its file.
    pub(crate) reason: String,
}

/// Maximum number of services that stay loaded while no machine runs them, such as those that upgrades have replaced.
const MAX_UNUSED_SERVICES: usize = 8;

/// The components of one node.
pub(crate) struct ComponentRegistry {
    wasm: Wasm,
    files: Components,
    /// The loaded components, each with a number that tells the order of loading.
    compiled: Mutex<BTreeMap<Digest, (u64, WasmComponent)>>,
    /// Held while a stored component is compiled, so that all its peers wait for one compiler and share the result.
    compiling: Mutex<BTreeMap<Digest, Arc<Mutex<()>>>>,
    /// The file size of each stored component that has been loaded.
    sizes: Mutex<BTreeMap<Digest, u64>>,
    /// Native code that runs in place of components.
    native: BTreeMap<Digest, Factory>,
}

impl ComponentRegistry {
    pub(crate) fn new(wasm: Wasm, files: Components) -> Self {
        Self {
            wasm,
            files,
            compiled: Mutex::default(),
            compiling: Mutex::default(),
            sizes: Mutex::default(),
            native: BTreeMap::new(),
        }
    }

    /// Runs these native backends in place of the components with their digests.
    pub(crate) fn with_native(self, native: BTreeMap<Digest, Factory>) -> Self {
        Self { native, ..self }
    }

    /// See [`Wasm::check_rollback`].
    pub(crate) fn check_rollback(&self) -> Result<(), String> {
        self.wasm.check_rollback()
    }

    /// See [`Wasm::limit_idle_instances`].
    pub(crate) fn limit_idle_instances(&self, room_bytes: Option<u64>) {
        self.wasm.limit_idle_instances(room_bytes);
    }

    /// Compiles an uploaded component, checks that the cluster's machine starts with it, and stores it. This runs the
    /// component, so the calling thread needs a stack that is large enough for guests.
    pub(crate) fn prepare(&self, genesis: &Genesis, bytes: &Bytes) -> Result<Factory, RegistryError> {
        let compiled = self.compile(bytes)?;
        if let WasmComponent::Backend(backend) = &compiled {
            genesis.settings.budgets.check_linear_memory().map_err(RegistryError::Memory)?;
            for warning in backend.warnings(genesis.component) {
                tracing::warn!(cluster = %genesis.cluster, "{warning}");
            }
        }
        let factory = compiled.factory(genesis.cluster, genesis.settings.budgets, Arc::default());
        Machine::start(genesis.clone(), &factory)?;
        self.files.put(genesis.component, bytes)?;
        self.sizes().insert(genesis.component, bytes.len() as u64);
        self.remember(genesis.component, compiled);
        Ok(factory)
    }

    /// Returns the factory for a component given as bytes. The component need not be stored: the node deletes
    /// components that no peer runs yet.
    pub(crate) fn factory(&self, genesis: &Genesis, bytes: &Bytes) -> Result<Factory, RegistryError> {
        Ok(self.compile(bytes)?.factory(genesis.cluster, genesis.settings.budgets, Arc::default()))
    }

    /// Returns the factory for a stored component. The meter records the resource usage of its instances.
    pub(crate) fn load(&self, genesis: &Genesis, meter: &Arc<Meter>) -> Result<Factory, RegistryError> {
        if let Some(native) = self.native.get(&genesis.component) {
            return Ok(native.clone());
        }
        let component = self.compile_stored(genesis.component)?;
        Ok(component.factory(genesis.cluster, genesis.settings.budgets, Arc::clone(meter)))
    }

    /// Returns the interface of a stored service, or `None` for a backend. Like [`Self::load`], it compiles the
    /// component if no peer runs it yet.
    pub(crate) fn interface(&self, component: Digest) -> Result<Option<Arc<Interface>>, RegistryError> {
        if self.native.contains_key(&component) {
            return Ok(None);
        }
        match self.compile_stored(component)? {
            WasmComponent::Backend(_) => Ok(None),
            WasmComponent::Service(service) => Ok(Some(Arc::clone(service.interface()))),
        }
    }

    /// Returns a backend if it is loaded. Never compiles.
    pub(crate) fn loaded_backend(&self, component: Digest) -> Option<WasmBackend> {
        self.compiled(component)?.into_backend().ok()
    }

    /// Whether a component can run without reading its file.
    pub(crate) fn is_loaded(&self, component: Digest) -> bool {
        self.native.contains_key(&component) || self.lock().contains_key(&component)
    }

    /// The size of a component's file, or zero if it was never loaded. Does no I/O.
    pub(crate) fn size_bytes(&self, component: Digest) -> u64 {
        self.sizes().get(&component).copied().unwrap_or(0)
    }

    /// Reads a stored component.
    pub(crate) fn bytes(&self, component: Digest) -> Result<Bytes, StoreError> {
        self.files.get(component)
    }

    /// Unloads backends, and keeps their files. The code is freed with the last machine or image that uses it.
    pub(crate) fn unload_backends_except(&self, runnable: &BTreeSet<Digest>) {
        self.lock().retain(|digest, (_, it)| runnable.contains(digest) || matches!(it, WasmComponent::Service(_)));
    }

    /// Deletes all components except those in `in_use`. A component that cannot be deleted does not keep the others.
    pub(crate) fn keep_only(&self, in_use: &BTreeSet<Digest>) -> Result<(), RegistryError> {
        self.lock().retain(|digest, _| in_use.contains(digest));
        self.sizes().retain(|digest, _| in_use.contains(digest));
        let mut result = match self.wasm.forget_all_but(in_use) {
            // A compiler has just renamed its temporary file.
            Err(error) if error.kind() == ErrorKind::NotFound => self.wasm.forget_all_but(in_use),
            result => result,
        }
        .map_err(RegistryError::Cache);

        for unused in self.files.list()?.into_iter().filter(|digest| !in_use.contains(digest)) {
            let removed = self.files.remove(unused);
            result = result.and(removed.map_err(RegistryError::Store));
        }
        result
    }

    /// Kills the compiler processes and prevents new ones from starting.
    pub(crate) fn stop(&self) {
        self.wasm.stop();
    }

    fn compile(&self, bytes: &Bytes) -> Result<WasmComponent, ComponentError> {
        self.compiled(Digest::of(bytes)).map_or_else(|| self.wasm.compile_component(bytes), Ok)
    }

    fn compile_stored(&self, component: Digest) -> Result<WasmComponent, RegistryError> {
        if let Some(compiled) = self.compiled(component) {
            return Ok(compiled);
        }
        let gate = {
            let mut compiling = self.compiling.lock().unwrap_or_else(PoisonError::into_inner);
            compiling.retain(|_, gate| Arc::strong_count(gate) > 1);
            Arc::clone(compiling.entry(component).or_default())
        };
        let _compiling = gate.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(compiled) = self.compiled(component) {
            return Ok(compiled);
        }
        let bytes = self.files.get(component)?;
        self.sizes().insert(component, bytes.len() as u64);
        let compiled = self.wasm.compile_again(&bytes)?;
        self.remember(component, compiled.clone());
        Ok(compiled)
    }

    fn compiled(&self, component: Digest) -> Option<WasmComponent> {
        self.lock().get(&component).map(|(_, compiled)| compiled.clone())
    }

    fn remember(&self, component: Digest, compiled: WasmComponent) {
        let mut loaded = self.lock();
        let is_unused = |compiled: &WasmComponent| matches!(compiled, WasmComponent::Service(it) if !it.is_shared());
        let unused = loaded.iter().filter(|(_, (_, compiled))| is_unused(compiled));
        let mut unused: Vec<_> = unused.map(|(digest, (number, _))| (*number, *digest)).collect();
        unused.sort_unstable();
        let number = loaded.values().map(|(number, _)| number + 1).max().unwrap_or(0);
        let oldest = unused.iter().rev().skip(MAX_UNUSED_SERVICES - 1);
        let unloaded: Vec<_> = oldest.map(|(_, digest)| loaded.remove(digest)).collect();
        loaded.insert(component, (number, compiled));
        // Freeing their memory takes a while, so it happens outside the lock.
        drop(loaded);
        drop(unloaded);
    }

    fn sizes(&self) -> MutexGuard<'_, BTreeMap<Digest, u64>> {
        self.sizes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Digest, (u64, WasmComponent)>> {
        self.compiled.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;
    use crate::store::{Completion, DurableSink, Store, StoreOptions};
    use crate::types::ClusterId;

    const KV: &[u8] = include_bytes!("../../../guests/dist/kv.wasm");
    const QUICKJS: &[u8] = include_bytes!("../../../guests/dist/quickjs.wasm");
    const LEDGER: &str = include_str!("../../../tests/components/ledger.js");

    struct Ignore;

    impl DurableSink for Ignore {
        fn durable(&mut self, _completions: Vec<Completion>) {}
        fn failed(&mut self, error: StoreError) {
            panic!("{error}");
        }
    }

    fn genesis(component: Digest) -> Genesis {
        Genesis { cluster: ClusterId(1), component, config: Bytes::new(), settings: Settings::default() }
    }

    fn registry(dir: &std::path::Path) -> ComponentRegistry {
        registry_with_cache(dir, &dir.join("compiled"))
    }

    fn registry_with_cache(dir: &std::path::Path, cache: &std::path::Path) -> ComponentRegistry {
        let options = StoreOptions {
            log_dir: dir.join("log"),
            snapshot_dir: dir.join("snapshots"),
            node: "127.0.0.1:7400".parse().unwrap(),
            cache_bytes: 1 << 20,
            max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
            snapshot_backup_count: 0,
        };
        let (store, _) = Store::open(options, Box::new(Ignore)).unwrap();
        ComponentRegistry::new(Wasm::in_process(cache).unwrap(), store.components())
    }

    #[test]
    fn a_component_is_stored_only_under_its_own_digest() {
        let dir = tempfile::tempdir().unwrap();
        let registry = registry(dir.path());
        let other = genesis(Digest::of(b"another component"));
        let error = registry.prepare(&other, &Bytes::from_static(KV)).err().expect("it has another digest");
        assert!(matches!(error, RegistryError::Store(StoreError::WrongDigest { .. })), "{error}");
        assert!(registry.load(&other, &Arc::default()).is_err());
        assert_eq!(registry.files.list().unwrap(), []);
    }

    #[test]
    fn a_backend_cannot_have_the_memory_of_a_service() {
        let dir = tempfile::tempdir().unwrap();
        let registry = registry(dir.path());
        let mut kv = genesis(Digest::of(KV));
        kv.settings.budgets.memory_bytes = 2 << 30;
        let error = registry.prepare(&kv, &Bytes::from_static(KV)).err().expect("it has 1 GiB at most");
        assert!(error.to_string().starts_with("memory_bytes must be between 1048576 and 1073741824"), "{error}");
        assert_eq!(registry.files.list().unwrap(), []);
        kv.settings.budgets.memory_bytes = 1 << 30;
        registry.prepare(&kv, &Bytes::from_static(KV)).unwrap();
        assert_eq!(registry.interface(kv.component).unwrap(), None);
    }

    #[test]
    fn clusters_with_the_same_component_share_its_machine_code() {
        let dir = tempfile::tempdir().unwrap();
        let registry = registry(dir.path());
        let kv = genesis(Digest::of(KV));
        registry.prepare(&kv, &Bytes::from_static(KV)).unwrap();
        let compiled = || dir.path().join("compiled").read_dir().unwrap().map(|file| file.unwrap().path());
        compiled().for_each(|file| std::fs::remove_file(file).unwrap());
        registry.prepare(&Genesis { cluster: ClusterId(2), ..kv }, &Bytes::from_static(KV)).unwrap();
        assert_eq!(compiled().count(), 0, "it was not compiled again");
    }

    #[test]
    fn services_that_no_machine_runs_are_unloaded() {
        let dir = tempfile::tempdir().unwrap();
        let registry = registry_with_cache(dir.path(), zraft_test_support::components::cache_dir());
        let prepare = |number: usize| {
            let service = crate::wasm::with_script(QUICKJS, &format!("{LEDGER}// {number}"));
            let genesis = genesis(Digest::of(&service));
            (genesis.component, registry.prepare(&genesis, &service.into()).unwrap())
        };
        let (running, _factory) = prepare(0);
        let replaced: Vec<_> = (1..=MAX_UNUSED_SERVICES + 1).map(|number| prepare(number).0).collect();
        assert!(registry.is_loaded(running) && !registry.is_loaded(replaced[0]) && registry.is_loaded(replaced[1]));
        registry.load(&genesis(replaced[0]), &Arc::default()).unwrap();
    }

    #[test]
    fn components_that_no_peer_runs_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let registry = registry(dir.path());
        let kv = genesis(Digest::of(KV));
        registry.prepare(&kv, &Bytes::from_static(KV)).unwrap();
        registry.keep_only(&BTreeSet::from([kv.component])).unwrap();
        registry.load(&kv, &Arc::default()).unwrap();
        registry.keep_only(&BTreeSet::new()).unwrap();
        assert!(registry.load(&kv, &Arc::default()).is_err());
        assert_eq!(dir.path().join("compiled").read_dir().unwrap().count(), 0);
    }

    #[test]
    fn components_are_deleted_although_the_cache_cannot_be_cleaned() {
        let dir = tempfile::tempdir().unwrap();
        let registry = registry(dir.path());
        registry.files.put(Digest::of(KV), KV).unwrap();
        std::fs::create_dir_all(dir.path().join("compiled/obstacle")).unwrap();
        assert!(matches!(registry.keep_only(&BTreeSet::new()), Err(RegistryError::Cache(_))));
        assert_eq!(registry.files.list().unwrap(), []);
    }

    #[test]
    fn an_unloaded_backend_still_runs_and_can_be_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let registry = registry_with_cache(dir.path(), zraft_test_support::components::cache_dir());
        let kv = genesis(Digest::of(KV));
        let factory = registry.prepare(&kv, &Bytes::from_static(KV)).unwrap();
        registry.unload_backends_except(&BTreeSet::from([kv.component]));
        assert!(registry.is_loaded(kv.component));

        registry.unload_backends_except(&BTreeSet::new());
        assert!(!registry.is_loaded(kv.component));
        Machine::start(kv.clone(), &factory).unwrap();
        registry.load(&kv, &Arc::default()).unwrap();
    }
}
