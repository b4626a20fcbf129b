//! A compiled component of either kind.

use std::sync::Arc;

use super::backend::WasmBackend;
use super::error::ComponentError;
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
