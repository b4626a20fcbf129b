//! Checks whether bytes are a component that fits the contract, and names what does not fit.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};
use wasmtime::Engine;
use wasmtime::component::types::{self, ComponentFunc, ComponentInstance, ComponentItem};
use wasmtime::component::{Component, ComponentNamedList, Lift, Lower, ResourceAny};

use super::contract::BackendPre;
use super::contract::exports::zraft::backend::machine;
use super::host_state::HostState;
use super::imports::{self, Import};
use super::instance::WasmFactory;
use super::limits::{MAX_MEMORIES, MAX_TABLES};
use super::timers::TimerExports;
use super::watchdog::Watchdog;
use super::world::World;
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};

/// Maximum size of a component, in bytes. Python and JavaScript components include an interpreter of about 20 MB.
pub const MAX_COMPONENT_BYTES: usize = 64 << 20;

/// The interface that a backend exports.
pub const MACHINE: &str = "zraft:backend/machine@0.1.0";

/// Whether `name` refers to `interface`, which is given without a version, in a compatible version. Versions 0.1.x only
/// add items, so components built for an earlier or later one still run.
pub(super) fn is_of_contract(name: &str, interface: &str) -> bool {
    let patch = name.strip_prefix(interface).and_then(|version| version.strip_prefix("@0.1."));
    patch.is_some_and(|patch| !patch.is_empty() && patch.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Whether an export is the interface of a backend.
#[must_use]
pub fn is_machine(export: &str) -> bool {
    is_of_contract(export, "zraft:backend/machine")
}

/// The resources of [`MACHINE`].
const RESOURCES: &[&str] = &["snapshot-reader", "snapshot-writer"];

pub(super) type TypeCheck = fn(&ComponentFunc, &types::Component) -> wasmtime::Result<()>;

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

pub(super) fn check_type<Params, Return>(function: &ComponentFunc, component: &types::Component) -> wasmtime::Result<()>
where
    Params: ComponentNamedList + Lower,
    Return: ComponentNamedList + Lift,
{
    function.typecheck::<Params, Return>(&component.instance_type())
}

/// Why a file is not a usable component. The component is at fault unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ComponentError {
    /// The file is larger than [`MAX_COMPONENT_BYTES`].
    #[error("it has {0} bytes, and a backend has at most {MAX_COMPONENT_BYTES}: build it for release and strip it")]
    TooLarge(usize),
    /// The file is not WebAssembly.
    #[error("it is not WebAssembly: give the .wasm file that the build made")]
    NotWasm,
    /// The file is a core module that cannot be converted to a component, for the given reason.
    #[error("it is a core module, and no component can be made of it: {0}")]
    CoreModule(String),
    /// The file is in the WebAssembly text format instead of the binary format.
    #[error("it is WebAssembly text: assemble it first, for example with 'wasm-tools parse'")]
    Text,
    /// The engine rejects the file: it is damaged, or uses a feature that is disabled because it is not deterministic.
    #[error("the engine refuses it: {}{}", .0, Async(.0))]
    Malformed(String),
    /// The component has more memories or tables than an instance may have.
    #[error("it has {count} {what}, and a backend has at most {most}")]
    TooMany {
        /// The kind of item.
        what: Cow<'static, str>,
        /// How many the component has.
        count: u32,
        /// The limit.
        most: usize,
    },
    /// Exports of the contract are missing.
    #[error("it does not export {}{}{}", CommaSeparated(missing), OrFunctions(missing), ExportedInstead(found))]
    MissingExports {
        /// The missing exports.
        missing: Vec<String>,
        /// The component's actual exports, if the whole interface is missing.
        found: Vec<String>,
    },
    /// The component imports something that zraft does not provide.
    #[error("it imports {}, which zraft does not provide{}", CommaSeparated(.0), OtherWasi(.0))]
    UnknownImports(Vec<String>),
    /// An import or export has the right name and the wrong type.
    #[error("the type of a function differs from the contract: {0}")]
    WrongType(String),
    /// The compiler needs more address space than the node allows, in bytes.
    #[error(
        "compiling it takes more than {0} bytes of memory: make it smaller, or have the node's operator raise \
         'compile_memory_bytes'"
    )]
    CompileMemory(u64),
    /// The compiler needs more time than the node allows, in milliseconds. A busy node can also cause this.
    #[error(
        "compiling it takes more than {0} ms: make it smaller, try when the node is less busy, or have its operator \
         raise 'compile_deadline_ms'"
    )]
    CompileTime(u64),
    /// The compiled code exceeds the node's limit, which is given in bytes.
    #[error("its compiled form has more than {0} bytes: make it smaller")]
    CompiledSize(usize),
    /// The compiler's process ended unexpectedly. The cause is a problem on the node or a bug in zraft.
    #[error("the process on this node that compiled it {0}; try again")]
    Compiler(String),
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The node could not compile the component, for a reason unrelated to the component.
    #[error("this node could not compile it: {0}")]
    Host(String),
    /// Clients could not call these functions of a service. Each entry includes the reason.
    #[error(
        "these functions of the service cannot be called from outside: {}; they must have names of their own, and take \
         and return plain values at once",
        CommaSeparated(.0)
    )]
    NotCallable(Vec<String>),
    /// The component is a service, but a backend is required.
    #[error("it is a service, and this needs a backend that exports {MACHINE}")]
    IsService,
}

struct CommaSeparated<'a>(&'a [String]);

impl fmt::Display for CommaSeparated<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(", "))
    }
}

/// Formats a hint if an import belongs to another version of WASI, which recent compilers choose by default.
struct OtherWasi<'a>(&'a [String]);

impl fmt::Display for OtherWasi<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version =
            |name: &String| name.strip_prefix("wasi:")?.split_once('@').map(|(_, version)| version.to_owned());
        let is_other = |version: String| !version.starts_with("0.2.");
        if self.0.iter().filter_map(version).any(is_other) { f.write_str(BUILD_FOR_WASI_0_2) } else { Ok(()) }
    }
}

/// Formats a hint if the engine rejected a function for being asynchronous, as those of WASI 0.3 are.
struct Async<'a>(&'a str);

impl fmt::Display for Async<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.contains("component model") && self.0.contains("async") {
            f.write_str(BUILD_FOR_WASI_0_2)
        } else {
            Ok(())
        }
    }
}

const BUILD_FOR_WASI_0_2: &str =
    "; build it for WASI 0.2, without async functions (target wasm32-wasip2, or an option of your toolchain)";

/// Formats a reminder that a component without the backend interface could be a service instead.
struct OrFunctions<'a>(&'a [String]);

impl fmt::Display for OrFunctions<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == [MACHINE] { f.write_str(", nor functions of its own as a service does") } else { Ok(()) }
    }
}

struct ExportedInstead<'a>(&'a [String]);

impl fmt::Display for ExportedInstead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, "; it exports {}", CommaSeparated(self.0)) }
    }
}

/// The kinds of WebAssembly files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A component.
    Component,
    /// A core module. It is converted to a component before it is compiled.
    CoreModule,
}

impl Kind {
    /// Determines the kind from the file's header.
    ///
    /// # Errors
    /// Fails if the file is too large or is not a WebAssembly binary.
    pub fn of(bytes: &[u8]) -> Result<Self, ComponentError> {
        if bytes.len() > MAX_COMPONENT_BYTES {
            return Err(ComponentError::TooLarge(bytes.len()));
        }
        match bytes {
            // A component has version 13 and layer 1, a core module version 1 and layer 0.
            [0, b'a', b's', b'm', 0x0d, 0, 1, 0, ..] => Ok(Self::Component),
            [0, b'a', b's', b'm', 1, 0, 0, 0, ..] => Ok(Self::CoreModule),
            [0, b'a', b's', b'm', ..] => Err(ComponentError::Malformed("unknown version of WebAssembly".to_owned())),
            [b'(', ..] => Err(ComponentError::Text),
            _ => Err(ComponentError::NotWasm),
        }
    }
}

/// A compiled backend that conforms to `wit/zraft.wit`. Cheap to clone.
#[derive(Clone)]
pub struct WasmBackend {
    digest: Digest,
    pre: BackendPre<HostState>,
    watchdog: Watchdog,
    one_by_one: bool,
    timers: Option<TimerExports>,
}

impl WasmBackend {
    pub(super) fn new(
        engine: &Engine,
        component: Component,
        digest: Digest,
        watchdog: Watchdog,
    ) -> Result<Self, ComponentError> {
        check_parts(&component)?;
        let (linker, imports) = imports::link(engine, &component, World::Backend)?;
        let refused: Vec<_> = imports.iter().flat_map(Import::refused).collect();
        if !refused.is_empty() {
            return Err(ComponentError::UnknownImports(refused));
        }
        let one_by_one = imports.iter().any(|import| import.varies_by_entry);
        let wrong_type = |error| ComponentError::WrongType(format!("{error:#}"));
        let pre = linker.instantiate_pre(&component).map_err(wrong_type)?;
        check_exports(engine, &component)?;
        let pre = BackendPre::new(pre).map_err(wrong_type)?;
        let timers = TimerExports::of(&component)?;
        Ok(Self { digest, pre, watchdog, one_by_one, timers })
    }

    /// The digest of the component's bytes, which identifies the backend.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Whether each call receives only one command, because the component imports clocks or random numbers. Their
    /// values change with each entry, so they would reveal how commands are batched, which differs between replicas.
    #[must_use]
    pub fn is_one_by_one(&self) -> bool {
        self.one_by_one
    }

    /// Returns a factory of instances for one cluster. `budgets` limits their calls, and the cluster's ID seeds their
    /// random numbers.
    #[must_use]
    pub fn factory(&self, cluster: ClusterId, budgets: Budgets) -> WasmFactory {
        WasmFactory::new(self.pre.clone(), self.watchdog.clone(), self.one_by_one, cluster, budgets)
            .with_timers(self.timers)
    }
}

impl fmt::Debug for WasmBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WasmBackend").field("digest", &self.digest).finish_non_exhaustive()
    }
}

pub(super) fn check_parts(component: &Component) -> Result<(), ComponentError> {
    // This is unknown only for a component that imports modules, and that import is rejected later.
    let Some(parts) = component.resources_required() else { return Ok(()) };
    for (what, count, most) in
        [("memories", parts.num_memories, MAX_MEMORIES), ("tables", parts.num_tables, MAX_TABLES)]
    {
        if count as usize > most {
            return Err(ComponentError::TooMany { what: what.into(), count, most });
        }
    }
    Ok(())
}

/// The names of all exports of a component.
pub(super) fn export_names(engine: &Engine, component: &Component) -> Vec<String> {
    component.component_type().exports(engine).map(|(name, _)| name.to_owned()).collect()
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
    Ok(())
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
