//! The names of the two contracts, `wit/zraft.wit` and `wit/service.wit`, and which of them a component targets.

use wasmtime::Engine;
use wasmtime::component::Component;
use wasmtime::component::types::ComponentItem;

/// The interface that a backend exports.
pub const MACHINE: &str = "zraft:backend/machine@0.1.0";

/// The optional interface through which a backend takes a command without a list around it.
pub(super) const SINGLE_COMMAND: &str = "zraft:backend/single-command@0.1.0";

/// The interface that an interpreter of scripts exports.
pub(super) const INTERPRETER: &str = "zraft:script/interpreter@0.1.0";

const SERVICE_PACKAGE: &str = "zraft:service/";

/// The contract of a backend or of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum World {
    Backend,
    Service,
}

impl World {
    /// The contract that a component targets. A component that targets neither is treated as a backend, and rejected as
    /// one.
    pub(super) fn of(engine: &Engine, component: &Component) -> Self {
        let ty = component.component_type();
        let has_functions =
            |item| matches!(item, ComponentItem::ComponentFunc(_) | ComponentItem::ComponentInstance(_));
        let imports: Vec<_> = ty.imports(engine).map(|(name, _)| name).collect();
        let exports: Vec<_> = ty.exports(engine).map(|(name, export)| (name, has_functions(export.ty))).collect();
        Self::of_names(&imports, &exports)
    }

    /// Like [`of`](Self::of), before the component is compiled. Each export says whether it is a function or an
    /// instance.
    pub(super) fn of_names(imports: &[&str], exports: &[(&str, bool)]) -> Self {
        if exports.iter().any(|(name, _)| is_machine(name)) {
            return Self::Backend;
        }
        let uses_host = imports.iter().any(|name| name.starts_with(SERVICE_PACKAGE));
        let is_service = uses_host || exports.iter().any(|(name, has_functions)| is_own(name) && *has_functions);
        if is_service { Self::Service } else { Self::Backend }
    }
}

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

/// Whether an export is one of the optional interfaces of a backend.
pub(crate) fn is_optional_export(export: &str) -> bool {
    let interfaces = ["zraft:backend/single-command", "zraft:backend/timers", "zraft:backend/streams"];
    interfaces.iter().any(|interface| is_of_contract(export, interface))
}

/// Whether an export is the description of a service.
#[must_use]
pub fn is_description(export: &str) -> bool {
    is_of_contract(export, "zraft:service/description")
}

/// Whether an export is defined by the author rather than by a contract or by WASI.
pub(super) fn is_own(export: &str) -> bool {
    !["wasi:", "zraft:backend/", "zraft:script/", SERVICE_PACKAGE].iter().any(|package| export.starts_with(package))
}
