//! The imports of a component, and what zraft provides for them.

use wasmtime::Engine;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, LinkerInstance};

use super::error::ComponentError;
use super::host_state::HostState;
use super::service::host;
use super::wasi::{self, Support};
use super::world::{World, is_of_contract};
use super::{caller, emit, logging};

/// The interface that holds the contract's types, without its version.
const TYPES: &str = "zraft:backend/types";

/// An import of a component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// Its name: an interface such as `wasi:cli/exit@0.2.6`, or a top-level item.
    pub name: String,
    /// What zraft provides for it.
    pub given: ImportSupport,
    /// Whether its results change with each entry, as clocks, random numbers and the caller do.
    pub varies_by_entry: bool,
}

/// How well zraft supports an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportSupport {
    /// The import is fully supported.
    All,
    /// The import links, but calling it traps.
    Traps,
    /// The import is not supported, so the component is rejected. Lists the missing items, or is empty if all are
    /// missing.
    Not(Vec<String>),
}

impl Import {
    /// The names of the missing items.
    pub(super) fn refused(&self) -> Vec<String> {
        match &self.given {
            ImportSupport::All | ImportSupport::Traps => Vec::new(),
            ImportSupport::Not(items) if items.is_empty() => vec![self.name.clone()],
            ImportSupport::Not(items) => items.iter().map(|item| format!("{} {item}", self.name)).collect(),
        }
    }
}

/// Links everything that zraft provides for a component of this world. Also returns the imports, sorted by name.
pub(super) fn link(
    engine: &Engine,
    component: &Component,
    world: World,
) -> Result<(Linker<HostState>, Vec<Import>), ComponentError> {
    let mut linker = Linker::new(engine);
    let ty = component.component_type();
    let mut imports = Vec::new();
    for (name, import) in ty.imports(engine) {
        let items: Vec<_> = match import.ty {
            ComponentItem::ComponentInstance(instance) => {
                instance.exports(engine).map(|(item, export)| (item.to_owned(), export.ty)).collect()
            }
            _ => Vec::new(),
        };
        let given = link_import(&mut linker, world, name, &items)
            .map_err(|error| ComponentError::Host(format!("{error:#}")))?;
        // Components that use files also import the clock types. Types alone reveal nothing.
        let has_functions = items.iter().any(|(_, ty)| matches!(ty, ComponentItem::ComponentFunc(_)));
        // Each call of a service has its own instance, so it cannot observe batching.
        let varies_by_entry =
            world == World::Backend && has_functions && (wasi::varies_by_entry(name) || caller::is_provided(name));
        imports.push(Import { name: name.to_owned(), given, varies_by_entry });
    }
    imports.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok((linker, imports))
}

/// Links a function of an interface. Returns false if there is no such function.
type Define = fn(&mut LinkerInstance<'_, HostState>, &str) -> wasmtime::Result<bool>;

/// Finds an optional import of backends.
fn optional_import(name: &str) -> Option<Define> {
    match name {
        _ if caller::is_provided(name) => Some(caller::define),
        _ if logging::is_provided(name) => Some(logging::define),
        _ if emit::is_provided(name) => Some(emit::define),
        _ => None,
    }
}

fn link_import(
    linker: &mut Linker<HostState>,
    world: World,
    name: &str,
    items: &[(String, ComponentItem)],
) -> wasmtime::Result<ImportSupport> {
    let mut missing = Vec::new();
    let given = match (name, wasi::support(name)) {
        (name, _) if is_of_contract(name, TYPES) => {
            let functions = items.iter().filter(|(_, ty)| !matches!(ty, ComponentItem::Type(_)));
            missing.extend(functions.map(|(item, _)| item.clone()));
            ImportSupport::All
        }
        (name, _) if world == World::Service && host::is_provided(name) => {
            let mut instance = linker.instance(name)?;
            for (item, ty) in items {
                if !matches!(ty, ComponentItem::Type(_)) && !host::define(&mut instance, name, item)? {
                    missing.push(item.clone());
                }
            }
            ImportSupport::All
        }
        (name, _)
            if world == World::Backend
                && let Some(define) = optional_import(name) =>
        {
            let mut instance = linker.instance(name)?;
            for (item, ty) in items {
                if !matches!(ty, ComponentItem::Type(_)) && !define(&mut instance, item)? {
                    missing.push(item.clone());
                }
            }
            ImportSupport::All
        }
        (_, None) => ImportSupport::Not(Vec::new()),
        (_, Some(support)) => {
            let mut instance = linker.instance(name)?;
            for (item, ty) in items {
                if !wasi::define(&mut instance, name, item, ty)? {
                    missing.push(item.clone());
                }
            }
            if support == Support::Traps { ImportSupport::Traps } else { ImportSupport::All }
        }
    };
    Ok(if missing.is_empty() { given } else { ImportSupport::Not(missing) })
}
