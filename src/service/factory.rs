//! Starts services: empty, from a snapshot or a checkpoint, or from the service that they replace.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::{Budget, Moment, Origin, StartError};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::service::call::component::Component;
use crate::service::outside::emitted::streams_of;
use crate::service::state::snapshot;
use crate::service::upgrade::FailingTimers;
use crate::service::{Functions, Service, State, upgrade};

/// Identifies the format of the state. All services share it, so any service can take over the state of another.
pub const VERSION: &str = "zraft service 1";

/// Starts the instances of one cluster's service. Cheap to clone.
#[derive(Clone)]
pub struct ServiceFactory {
    functions: Arc<dyn Functions>,
    max_state_bytes: u64,
    level: FeatureLevel,
    budget: Budget,
}

impl ServiceFactory {
    /// `max_state_bytes` is the cluster's quota for keys and values.
    #[must_use]
    pub fn new(functions: Arc<dyn Functions>, max_state_bytes: u64) -> Self {
        Self { functions, max_state_bytes, level: FeatureLevel::FIRST, budget: Budget::Configured }
    }

    /// Starts services, and migrates their state, at the level and within the budget of an entry.
    #[must_use]
    pub(crate) fn for_entry(self, level: FeatureLevel, budget: Budget) -> Self {
        Self { level, budget, ..self }
    }

    /// Starts a service with this state, which is empty for a new cluster.
    #[must_use]
    pub fn start(&self, config: Bytes, state: State) -> Service {
        let Self { functions, max_state_bytes, level, budget } = self.clone();
        let description = functions.description().cloned();
        let streams = description.as_deref().map(streams_of).unwrap_or_default();
        let digests = functions.interface().functions.iter().map(|(name, function)| (name.clone(), function.digest()));
        let digests = Arc::new(digests.collect());
        Service::new(
            Component { functions, digests, description, streams, config, max_state_bytes, level, seed: None, budget },
            state,
        )
    }

    /// Starts a service from the chunks of a snapshot. `chunks` returns `None` after the last one.
    ///
    /// # Errors
    /// [`StartError`] if the snapshot is a backend's or cannot be read, or if the migration that `origin` asks for
    /// fails.
    pub fn restore(
        &self,
        at: Moment,
        origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Service, StartError> {
        if origin.version != VERSION {
            return Err(StartError::Refused(format!(
                "the state is that of \"{}\", a component that keeps it itself, and a service cannot read it: create a \
                 new cluster for the service",
                origin.version
            )));
        }
        let mut service = self.start(origin.config.clone(), snapshot::restore(chunks)?);
        service.set_seed(origin.seed);
        migrate(service, None, at, origin.migration.as_ref())
    }

    /// Starts a service on a copy-on-write clone of another one's state, and migrates it with `argument`, if there is
    /// one. The migration runs at the feature level and within the budgets of the previous service.
    ///
    /// # Errors
    /// [`StartError`] if the migration fails. The previous service is unchanged.
    pub fn take_over(&self, at: Moment, previous: &Service, argument: Option<&Bytes>) -> Result<Service, StartError> {
        migrate(self.succeed(previous), previous.component.description.as_deref(), at, argument)
    }

    /// Like [`take_over`](Self::take_over), but failing timers stay as they are, so that both services run the same ones
    /// at each later entry.
    ///
    /// # Errors
    /// [`StartError`] if the migration fails.
    pub fn fork(&self, at: Moment, previous: &Service, argument: &Bytes) -> Result<Service, StartError> {
        let mut service = self.succeed(previous);
        service.is_fork = true;
        let old = previous.component.description.as_deref();
        (service.state, _) =
            upgrade::switch(&service.component, old, at, argument, service.state, FailingTimers::Keep)?;
        Ok(service)
    }

    fn succeed(&self, previous: &Service) -> Service {
        let mut service = self.start(previous.component.config.clone(), previous.state.clone());
        service.set_level(previous.component.level);
        service.set_seed(previous.component.seed);
        if let Some(budgets) = previous.budgets {
            service.set_budgets(budgets);
        }
        service
    }
}

fn migrate(
    mut service: Service,
    old: Option<&Description>,
    at: Moment,
    argument: Option<&Bytes>,
) -> Result<Service, StartError> {
    if let Some(argument) = argument {
        (service.state, service.emitted) =
            upgrade::switch(&service.component, old, at, argument, service.state, FailingTimers::RetryNow)?;
    }
    Ok(service)
}
