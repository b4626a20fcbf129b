//! Runs the functions of [services](crate::service), each call as in a fresh instance.
//!
//! The result of a call, its fuel and its memory therefore depend only on the state and the arguments. Every replica
//! uses the same budget, and a call that exceeds it or traps has an ordinary outcome. Only an overflow of the native
//! stack depends on the CPU. That is a fault, on which the replicas must reach agreement.
//!
//! - [`WasmService`] is a compiled service.
//! - `interface` reads the types of its functions from the component, and `docs` their doc comments.
//! - `calls` calls them and classifies their failures.
//! - `description` asks it for its description.
//! - `host` provides the imports: the store, the indexes and the context.
//! - `values` converts arguments and results for the engine.
//! - `transfer` bounds the memory that large results take.
//! - `pool` is an engine whose instances start quickly.
//! - `script` loads a service that runs on an interpreter.
//! - `rollback` makes a used instance fresh again, which is faster still.
//!
//! # Services in other languages
//!
//! - **TypeScript and JavaScript** run on QuickJS, which `guests/engine` wraps as an *interpreter* (`wit/script.wit`).
//!   A service is that component with the author's bundle in a custom section, so its engine is part of its digest, and
//!   a new version of zraft never changes what a deployed script does. Nodes cache compiled code without the section.
//!   Each instance maps the memory of the loaded script (`wasm/service/script`). The pool would reuse such a mapping
//!   for other components, so scripts run outside it.
//! - **Python** needs nothing from the host. Its SDK derives WIT from annotations, and componentize-py saves the
//!   imported module in an ordinary component.
//! - **Equal bytes.** The host, the engine and each SDK implement the encodings of keys and rows, and each SDK has a
//!   store for tests. Those in Rust share the tags and primitives of rows (`description/row_format.rs`), and the
//!   vectors of `tests/guests/sampler` hold all of them together.
//!
//! Instances are rolled back in the engine's own memory, so one whose memory has grown is dropped. A memory of the host
//! could shrink, but needs separately compiled code, in which a start costs other fuel.

mod calls;
mod description;
mod docs;
mod exported;
pub(super) mod host;
mod interface;
mod outside_calls;
pub(super) mod pool;
pub(super) mod rollback;
mod script;
mod template;
mod transfer;
mod values;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use wasmtime::Engine;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, ComponentExportIndex};

use super::checks::check_parts;
use super::error::ComponentError;
use super::imports::{self, Import};
use super::meter::Meter;
use super::watchdog::Watchdog;
use super::world::{World, is_description, is_of_contract, is_own};
use crate::description::Description;
use crate::interface::Interface;
use crate::service::Functions;
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};
use calls::ServiceFunctions;
use description::{ConvertParams, DescriptionExports, IndexKeysParams};
use exported::ExportedInterface;
use pool::Slots;
use rollback::{Reuse, Rollback};
use script::Script;
use template::Template;

pub(crate) use calls::FUNCTION_FAILED;
pub use docs::with_docs;
pub use interface::interface_of;
pub(super) use script::split_script;
pub use script::with_script;

/// The interfaces that a service can export in addition to its own, without their version.
const EVENTS: &str = "zraft:service/events";
const MIGRATION: &str = "zraft:service/migration";

/// A compiled service. Cheap to clone.
#[derive(Clone)]
pub struct WasmService(Arc<Service>);

#[derive(Clone)]
struct Service {
    digest: Digest,
    interface: Arc<Interface>,
    description: Option<Arc<Description>>,
    template: Template,
    exports: Exports,
    can_ask_why_unknown: bool,
    /// The instance slots, if instances come from a pool.
    slots: Option<Arc<Slots>>,
    /// `None` if every call gets a fresh instance.
    reuse: Option<Arc<Reuse>>,
    /// See [`pool::earlier_table_maximum`].
    earlier_table_maximum: Option<usize>,
    watchdog: Watchdog,
}

/// How a service gets its instances.
#[derive(Default)]
pub(super) struct Instances {
    /// `None` unless they come from the pool.
    pub(super) slots: Option<Arc<Slots>>,
    /// `None` unless they are rolled back.
    pub(super) rollback: Option<Arc<Rollback>>,
}

/// The locations of the functions in the component.
#[derive(Clone)]
struct Exports {
    /// The functions that clients can call, by name.
    functions: BTreeMap<String, ComponentExportIndex>,
    events: Option<Events>,
    migrate: Option<ComponentExportIndex>,
    description: Option<DescriptionExports>,
}

#[derive(Clone)]
struct Events {
    timer: ComponentExportIndex,
    session_ended: ComponentExportIndex,
}

impl WasmService {
    /// `component` must have been compiled from `bytes`, without the script if they have one.
    pub(super) fn new(
        engine: &Engine,
        component: &Component,
        (bytes, digest): (&[u8], Digest),
        Instances { slots, rollback }: Instances,
        watchdog: Watchdog,
    ) -> Result<Self, ComponentError> {
        let (code, script) = split_script(bytes);
        let mut interface = if script.is_some() { Interface::default() } else { interface_of(bytes)? };
        check_parts(component)?;
        let (linker, imports) = imports::link(engine, component, World::Service)?;
        let refused: Vec<_> = imports.iter().flat_map(Import::refused).collect();
        if !refused.is_empty() {
            return Err(ComponentError::UnknownImports(refused));
        }
        let pre = linker.instantiate_pre(component);
        let pre = pre.map_err(|error| ComponentError::WrongType(format!("{error:#}")))?;
        let (mut template, mut exports) = (Template { pre, script: None }, Exports::of(engine, component)?);
        if let Some(script) = script {
            assert!(slots.is_none(), "the memory of a script is never mapped into the pool");
            let (script, functions) = Script::load(&template, script, &watchdog)?;
            // The description keeps such a service away from older nodes, which would run it without its script.
            if exports.description.is_none() {
                return Err(ComponentError::Script("its interpreter exports no description".to_owned()));
            }
            exports.events.take_if(|_| !script.has_events);
            exports.migrate.take_if(|_| !script.has_migration);
            (template.script, interface) = (Some(Arc::new(script)), functions);
        }
        let describe = |exports: &DescriptionExports| {
            let _slot = slots.as_ref().map(|slots| slots.take());
            exports.read(&template, &watchdog).map(Arc::new)
        };
        let description = exports.description.as_ref().map(describe).transpose()?;
        if let Some(description) = &description {
            description.check_functions(&interface).map_err(|error| ComponentError::Description(error.to_string()))?;
            interface.rules = Some(description.rules());
        }
        let code_digest = if script.is_some() { Digest::of(code) } else { digest };
        let reuse = rollback.and_then(|rollback| Reuse::new(rollback, component, code_digest)).map(Arc::new);
        let earlier_table_maximum = slots.as_ref().and_then(|_| pool::earlier_table_maximum(component));
        Ok(Self(Arc::new(Service {
            digest,
            interface: Arc::new(interface),
            description,
            template,
            exports,
            can_ask_why_unknown: host::imports_why_unknown(engine, component),
            slots,
            reuse,
            earlier_table_maximum,
            watchdog,
        })))
    }

    /// Returns the same service with a fresh instance for every call, for comparing the two ways.
    #[must_use]
    pub fn without_rollback(&self) -> Self {
        Self(Arc::new(Service { reuse: None, ..Service::clone(&self.0) }))
    }

    /// Whether a clone exists, as it does while a machine runs the service.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// The digest of the component's bytes, which identifies the service.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.0.digest
    }

    /// The functions that clients can call.
    #[must_use]
    pub fn interface(&self) -> &Arc<Interface> {
        &self.0.interface
    }

    /// What the service says about its tables, timers and functions, if anything.
    #[must_use]
    pub fn description(&self) -> Option<&Arc<Description>> {
        self.0.description.as_ref()
    }

    /// Whether the service exports a migration.
    #[must_use]
    pub fn has_migration(&self) -> bool {
        self.0.exports.migrate.is_some()
    }

    /// Binds the functions to one cluster: its budgets limit their fuel, and its ID seeds their random numbers. `meter`
    /// records what the calls use.
    #[must_use]
    pub fn functions(&self, cluster: ClusterId, budgets: Budgets, meter: Arc<Meter>) -> Arc<dyn Functions> {
        Arc::new(ServiceFunctions::new(self.clone(), cluster, budgets, meter))
    }
}

impl fmt::Debug for WasmService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WasmService").field("digest", &self.0.digest).finish_non_exhaustive()
    }
}

impl Exports {
    fn of(engine: &Engine, component: &Component) -> Result<Self, ComponentError> {
        let mut exports = Self { functions: BTreeMap::new(), events: None, migrate: None, description: None };
        for (name, export) in component.component_type().exports(engine) {
            let index = component.get_export_index(None, name);
            let index = index.ok_or_else(|| ComponentError::Host(format!("the engine does not find {name}")))?;
            let found = ExportedInterface { component, name, index };
            match export.ty {
                ComponentItem::ComponentFunc(_) => drop(exports.functions.insert(name.to_owned(), index)),
                ComponentItem::ComponentInstance(_) if is_of_contract(name, EVENTS) => {
                    exports.events = Some(Events {
                        timer: found.function::<(&str, &[u8]), ()>("timer")?,
                        session_ended: found.function::<(u64, &[&[u8]]), ()>("session-ended")?,
                    });
                }
                ComponentItem::ComponentInstance(_) if is_of_contract(name, MIGRATION) => {
                    exports.migrate =
                        Some(found.function::<(&[u8], Option<&[u8]>), (calls::MigrationResult,)>("migrate")?);
                }
                ComponentItem::ComponentInstance(_) if is_description(name) => {
                    exports.description = Some(DescriptionExports {
                        describe: found.function::<(), (String,)>("describe")?,
                        convert: found.function::<ConvertParams<'_>, (Vec<Vec<u8>>,)>("convert")?,
                        index_keys: found.function::<IndexKeysParams<'_>, (Vec<Vec<Vec<u8>>>,)>("index-keys")?,
                    });
                }
                ComponentItem::ComponentInstance(instance) if is_own(name) => {
                    let functions =
                        instance.exports(engine).filter(|(_, item)| matches!(item.ty, ComponentItem::ComponentFunc(_)));
                    for (function, _) in functions {
                        if let Some(index) = component.get_export_index(Some(&index), function) {
                            exports.functions.insert(function.to_owned(), index);
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(exports)
    }
}
