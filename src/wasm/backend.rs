//! A compiled backend, checked against the contract `wit/zraft.wit`.

use std::fmt;
use std::sync::Arc;

use wasmtime::Engine;
use wasmtime::component::types::{ComponentInstance, ComponentItem};
use wasmtime::component::{Component, ResourceAny};

use super::caller;
use super::checks::{TypeCheck, check_parts, check_type, export_names, optional_function};
use super::contract::BackendPre;
use super::contract::exports::zraft::backend::machine;
use super::emit;
use super::error::ComponentError;
use super::events::StreamsExport;
use super::host_state::HostState;
use super::imports::{self, Import};
use super::instance::{ImageSupport, WasmFactory};
use super::module_world::ignored_export_warning;
use super::timers::TimerExports;
use super::watchdog::Watchdog;
use super::world::{MACHINE, SINGLE_COMMAND, World, is_machine};
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};

/// The resources of [`MACHINE`].
const RESOURCES: &[&str] = &["snapshot-reader", "snapshot-writer"];

/// The functions of [`MACHINE`], each with a type check. Without the check, a wrong type would go unnoticed until a
/// replica starts.
const FUNCTIONS: &[(&str, TypeCheck)] = &[
    ("version", check_type::<(), (String,)>),
    ("init", check_type::<(&[u8],), (Result<(), String>,)>),
    ("apply", check_type::<(&[machine::Command<'_>],), (Vec<machine::Outcome>,)>),
    ("query", check_type::<(&[u8],), (machine::Answer,)>),
    ("expire-session", check_type::<(u64, u64, u64), (Vec<Vec<u8>>,)>),
    ("[method]snapshot-reader.next", check_type::<(ResourceAny, u32), (Option<Vec<u8>>,)>),
    ("snapshot", check_type::<(), (ResourceAny,)>),
    ("[method]snapshot-writer.write", check_type::<(ResourceAny, &[u8]), (Result<(), String>,)>),
    ("[static]snapshot-writer.finish", check_type::<(ResourceAny,), (Result<(), String>,)>),
    ("restore", check_type::<(machine::Origin<'_>,), (Result<ResourceAny, String>,)>),
];

/// A compiled backend that conforms to `wit/zraft.wit`. Cheap to clone.
#[derive(Clone)]
pub struct WasmBackend {
    digest: Digest,
    pre: BackendPre<HostState>,
    watchdog: Watchdog,
    reads_caller: bool,
    timers: Option<TimerExports>,
    streams: Option<StreamsExport>,
    images: Option<Arc<ImageSupport>>,
    /// The optional interfaces of a core module that its conversion has lost.
    ignored_exports: Vec<&'static str>,
}

impl WasmBackend {
    /// `file` is what was uploaded, and has this `digest`.
    pub(super) fn new(
        engine: &Engine,
        component: Component,
        file: &[u8],
        digest: Digest,
        watchdog: Watchdog,
    ) -> Result<Self, ComponentError> {
        check_parts(&component)?;
        let (linker, imports) = imports::link(engine, &component, World::Backend)?;
        let refused: Vec<_> = imports.iter().flat_map(Import::refused).collect();
        if !refused.is_empty() {
            return Err(ComponentError::UnknownImports(refused));
        }
        let reads_caller = imports.iter().any(|import| import.varies_by_entry && caller::is_provided(&import.name));
        let wrong_type = |error| ComponentError::WrongType(format!("{error:#}"));
        let pre = linker.instantiate_pre(&component).map_err(wrong_type)?;
        check_exports(engine, &component)?;
        let pre = BackendPre::new(pre).map_err(wrong_type)?;
        let imports_emit = imports.iter().any(|import| emit::is_provided(&import.name));
        let (timers, streams) = (TimerExports::of(&component)?, StreamsExport::of(&component, imports_emit)?);
        let images =
            ImageSupport::of(&component, file, digest).map_err(|error| ComponentError::Host(error.to_string()))?;
        let images = images.map(Arc::new);
        Ok(Self { digest, pre, watchdog, reads_caller, timers, streams, images, ignored_exports: Vec::new() })
    }

    pub(super) fn with_ignored_exports(self, ignored_exports: Vec<&'static str>) -> Self {
        Self { ignored_exports, ..self }
    }

    /// A warning for each export that has no effect. `name` is how they call the backend.
    pub(crate) fn warnings(&self, name: impl fmt::Display) -> Vec<String> {
        self.ignored_exports.iter().map(|interface| ignored_export_warning(interface, &name)).collect()
    }

    pub(crate) fn has_timers(&self) -> bool {
        self.timers.is_some()
    }

    /// The digest of the component's bytes, which identifies the backend.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns a factory of instances for one cluster. `budgets` limits their calls, and the cluster's ID seeds their
    /// random numbers.
    #[must_use]
    pub fn factory(&self, cluster: ClusterId, budgets: Budgets) -> WasmFactory {
        WasmFactory::new(self.pre.clone(), self.watchdog.clone(), cluster, budgets)
            .with_timers(self.timers)
            .with_streams(self.streams)
            .with_callers(self.reads_caller)
            .with_images(self.images.clone())
    }
}

impl fmt::Debug for WasmBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WasmBackend").field("digest", &self.digest).finish_non_exhaustive()
    }
}

fn check_exports(engine: &Engine, component: &Component) -> Result<(), ComponentError> {
    let ty = component.component_type();
    // The generated bindings also accept a compatible version.
    let machine = ty.exports(engine).filter(|(name, _)| is_machine(name)).max_by_key(|(name, _)| *name == MACHINE);
    let Some(ComponentItem::ComponentInstance(machine)) = machine.map(|(_, export)| export.ty) else {
        let found = export_names(engine, component);
        return Err(ComponentError::MissingExports { missing: vec![MACHINE.to_owned()], found });
    };
    let missing = missing_items(engine, &machine);
    if !missing.is_empty() {
        return Err(ComponentError::MissingExports { missing, found: Vec::new() });
    }
    for (name, check) in FUNCTIONS {
        if let Some(ComponentItem::ComponentFunc(function)) = machine.get_export(engine, name).map(|export| export.ty) {
            let wrong = |error| ComponentError::WrongType(format!("{MACHINE} {name}: {error:#}"));
            check(&function, &ty).map_err(wrong)?;
        }
    }

    let check = check_type::<(machine::Command<'_>,), (machine::Outcome,)>;
    optional_function(component, SINGLE_COMMAND, "apply", check).map(drop)
}

fn missing_items(engine: &Engine, machine: &ComponentInstance) -> Vec<String> {
    let item = |name: &str| machine.get_export(engine, name).map(|export| export.ty);
    let resources = RESOURCES.iter().filter(|name| !matches!(item(name), Some(ComponentItem::Resource(_))));
    let functions = FUNCTIONS
        .iter()
        .map(|(name, _)| name)
        .filter(|name| !matches!(item(name), Some(ComponentItem::ComponentFunc(_))));
    resources.chain(functions).map(|name| format!("{MACHINE} {name}")).collect()
}
