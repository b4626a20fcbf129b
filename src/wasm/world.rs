//! The names of the two contracts, `wit/zraft.wit` and `wit/service.wit`, and which of them a component targets.

use std::sync::Arc;

use wasmtime::Engine;
use wasmtime::component::Component;
use wasmtime::component::types::ComponentItem;

use super::component::{ComponentError, WasmBackend, is_machine};
use super::meter::Meter;
use super::service::WasmService;
use crate::machine::Factory;
use crate::service::ServiceFactory;
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};

/// A compiled component that conforms to one of the contracts. Cheap to clone.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one for each component, not for each call")]
pub enum WasmComponent {
    /// A state machine that keeps its own state.
    Backend(WasmBackend),
    /// A set of functions over a store that the host keeps.
    Service(WasmService),
}

impl WasmComponent {
    /// The digest of its bytes, which identifies it.
    #[must_use]
    pub fn digest(&self) -> Digest {
        match self {
            Self::Backend(backend) => backend.digest(),
            Self::Service(service) => service.digest(),
        }
    }

    /// Returns the factory for the instances of one cluster, within its budgets. `meter` records what they use.
    #[must_use]
    pub fn factory(&self, cluster: ClusterId, budgets: Budgets, meter: Arc<Meter>) -> Factory {
        match self {
            Self::Backend(backend) => Factory::Backend(Arc::new(backend.factory(cluster, budgets).metered(meter))),
            Self::Service(service) => {
                Factory::Service(ServiceFactory::new(service.functions(cluster, budgets, meter), budgets.memory_bytes))
            }
        }
    }

    /// Returns the backend.
    ///
    /// # Errors
    /// [`ComponentError::IsService`] if the component is a service.
    pub fn into_backend(self) -> Result<WasmBackend, ComponentError> {
        match self {
            Self::Backend(backend) => Ok(backend),
            Self::Service(_) => Err(ComponentError::IsService),
        }
    }
}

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
        if ty.exports(engine).any(|(name, _)| is_machine(name)) {
            return Self::Backend;
        }
        let has_functions =
            |item| matches!(item, ComponentItem::ComponentFunc(_) | ComponentItem::ComponentInstance(_));
        let uses_host = ty.imports(engine).any(|(name, _)| name.starts_with(SERVICE_PACKAGE));
        let is_service = uses_host || ty.exports(engine).any(|(name, export)| is_own(name) && has_functions(export.ty));
        if is_service { Self::Service } else { Self::Backend }
    }
}

const SERVICE_PACKAGE: &str = "zraft:service/";

/// Whether an export is defined by the author rather than by a contract or by WASI.
pub(super) fn is_own(export: &str) -> bool {
    !["wasi:", "zraft:backend/", SERVICE_PACKAGE].iter().any(|package| export.starts_with(package))
}
