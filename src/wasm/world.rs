//! Which contract a component follows: that of backends, `wit/zraft.wit`, or that of services, `wit/service.wit`.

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

/// A compiled component that fits one of the contracts. Cheap to clone.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one for each component, not for each call")]
pub enum WasmComponent {
    /// It is a state machine.
    Backend(WasmBackend),
    /// It is a service: functions over a store of the host.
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

    /// Returns the factory for the instances of one cluster, within its budgets. The meter records what they use.
    #[must_use]
    pub fn factory(&self, cluster: ClusterId, budgets: Budgets, meter: Arc<Meter>) -> Factory {
        match self {
            Self::Backend(backend) => Factory::Backend(Arc::new(backend.factory(cluster, budgets).metered(meter))),
            Self::Service(service) => {
                Factory::Service(ServiceFactory::new(service.functions(cluster, budgets, meter), budgets.memory_bytes))
            }
        }
    }

    /// The component as a backend of the first contract.
    ///
    /// # Errors
    /// [`ComponentError`] if it is a service.
    pub fn into_backend(self) -> Result<WasmBackend, ComponentError> {
        match self {
            Self::Backend(backend) => Ok(backend),
            Self::Service(_) => Err(ComponentError::IsService),
        }
    }
}

/// The contracts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum World {
    Backend,
    Service,
}

impl World {
    /// The contract that a component means to follow. One that follows neither counts as a backend, and is refused as
    /// such.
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

/// Whether an export is the author's own, and not of a contract or of WASI.
pub(super) fn is_own(export: &str) -> bool {
    !["wasi:", "zraft:backend/", SERVICE_PACKAGE].iter().any(|package| export.starts_with(package))
}
