//! The two kinds of component, as the machine starts and calls them.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendImage, BackendOutcome, Budget, Caller, ChunkReader,
    Chunks, Fault, Key, Moment, Origin, Seed, SnapshotError, StartError, StateReader, Stream,
};
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::protocol::{DataWrite, DataWritten, ImportBatch, Imported};
use crate::service::{self, Service, ServiceFactory, State, ViewAnswer};
use crate::settings::Budgets;
use crate::types::Digest;

/// The kind of a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A state machine that keeps its own state.
    Backend,
    /// Functions over a state that the host keeps.
    Service,
}

/// Starts instances of one component. Cheap to clone.
#[derive(Clone)]
pub enum Factory {
    /// The component is a backend.
    Backend(Arc<dyn BackendFactory>),
    /// The component is a service.
    Service(ServiceFactory),
}

/// A running component.
pub enum Instance {
    /// A backend, which is dead after any [`Fault`].
    Backend(Box<dyn Backend>),
    /// A service, which survives a [`Fault::Guest`].
    Service(Box<Service>),
}

/// Starts instances of a component. [`Factory`] and every [`BackendFactory`] implement this trait.
pub trait Instantiate {
    /// Starts an instance with an empty state.
    ///
    /// # Errors
    /// [`StartError`] if the component refuses the config or dies.
    fn new_instance(&self, config: &Bytes) -> Result<Instance, StartError>;

    /// Starts an instance from the chunks of a snapshot. `chunks` returns `None` after the last one.
    ///
    /// # Errors
    /// [`StartError`] if the component refuses the snapshot or dies, or `chunks` fails.
    fn restore_instance(&self, at: Moment, origin: &Origin, chunks: Chunks<'_>) -> Result<Instance, StartError>;

    /// Starts an instance from the image in an exact snapshot.
    ///
    /// # Errors
    /// See [`BackendFactory::load_image`].
    fn load_instance(&self, reader: &mut ChunkReader<'_>) -> Result<Instance, StartError>;
}

/// Provides components to the entries that start a new instance, such as upgrades and changes of settings.
pub trait ComponentSource {
    /// Returns the factory for instances of this component with these budgets.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node does not have the component.
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault>;

    /// Whether the node can spare `size_bytes` more memory for an optional copy of the state.
    fn has_spare_room(&self, _size_bytes: u64) -> bool {
        false
    }
}

/// A source without components, for logs without upgrades.
#[derive(Clone, Copy, Debug)]
pub struct NoOtherBackends;

impl ComponentSource for NoOtherBackends {
    fn factory(&mut self, component: Digest, _budgets: Budgets) -> Result<Factory, Fault> {
        Err(Fault::Host(format!("this node has no other backend, but needs component {component}")))
    }
}

impl<F: BackendFactory + ?Sized> Instantiate for F {
    fn new_instance(&self, config: &Bytes) -> Result<Instance, StartError> {
        self.init(Moment::default(), config).map(Instance::Backend)
    }

    fn restore_instance(&self, at: Moment, origin: &Origin, chunks: Chunks<'_>) -> Result<Instance, StartError> {
        self.restore(at, origin, chunks).map(Instance::Backend)
    }

    fn load_instance(&self, reader: &mut ChunkReader<'_>) -> Result<Instance, StartError> {
        self.load_image(reader).map(Instance::Backend)
    }
}

impl Instantiate for Factory {
    fn new_instance(&self, config: &Bytes) -> Result<Instance, StartError> {
        match self {
            Self::Backend(factory) => factory.new_instance(config),
            Self::Service(factory) => Ok(factory.start(config.clone(), State::default()).into()),
        }
    }

    fn restore_instance(&self, at: Moment, origin: &Origin, chunks: Chunks<'_>) -> Result<Instance, StartError> {
        match self {
            Self::Backend(factory) => factory.restore_instance(at, origin, chunks),
            Self::Service(factory) => factory.restore(at, origin, chunks).map(Instance::from),
        }
    }

    fn load_instance(&self, reader: &mut ChunkReader<'_>) -> Result<Instance, StartError> {
        match self {
            Self::Backend(factory) => factory.load_instance(reader),
            Self::Service(_) => {
                Err(StartError::Source("it is the image of a backend, not a service's state".to_owned()))
            }
        }
    }
}

impl From<Service> for Instance {
    fn from(service: Service) -> Self {
        Self::Service(Box::new(service))
    }
}

/// Evaluates the same expression for either kind of instance.
macro_rules! either {
    ($instance:expr, $it:ident => $call:expr) => {
        match $instance {
            Instance::Backend($it) => $call,
            Instance::Service($it) => $call,
        }
    };
}

/// The operations that work on both kinds of instance. [`Backend`] documents them.
impl Instance {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Backend(_) => Kind::Backend,
            Self::Service(_) => Kind::Service,
        }
    }

    pub(super) fn version(&mut self) -> Result<String, Fault> {
        match self {
            Self::Backend(backend) => backend.version(),
            Self::Service(_) => Ok(service::VERSION.to_owned()),
        }
    }

    pub(super) fn image(&mut self, outdated: Option<Box<dyn BackendImage>>) -> Option<Box<dyn BackendImage>> {
        match self {
            Self::Backend(backend) => backend.image(outdated),
            Self::Service(_) => None,
        }
    }

    pub(super) fn set_budget(&mut self, budget: Budget) {
        either!(self, it => it.set_budget(budget));
    }

    pub(super) fn set_budgets(&mut self, budgets: Budgets) {
        either!(self, it => it.set_budgets(budgets));
    }

    pub(super) fn set_level(&mut self, level: FeatureLevel) {
        either!(self, it => it.set_level(level));
    }

    pub(super) fn set_seed(&mut self, seed: Option<Seed>) {
        either!(self, it => it.set_seed(seed));
    }

    pub(super) fn apply_command(&mut self, command: &BackendCommand) -> Result<BackendOutcome, Fault> {
        either!(self, it => it.apply_command(command))
    }

    pub(super) fn query(&mut self, at: Moment, caller: &Caller, request: &[u8]) -> Result<BackendAnswer, Fault> {
        match self {
            Self::Backend(backend) => backend.query_repeatably(at, caller.client.as_deref(), request),
            Self::Service(service) => service
                .view()
                .query_with_nonce(at, caller, &Bytes::copy_from_slice(request), Seed::FIXED)
                .map(ViewAnswer::into_answer),
        }
    }

    pub(super) fn query_as(
        &mut self,
        at: Moment,
        client: Option<&str>,
        request: &[u8],
    ) -> Result<BackendAnswer, Fault> {
        match self {
            Self::Backend(backend) => backend.query_as(at, client, request),
            // `client` is ignored here, because clients' queries to a service run directly on a view of its state.
            Self::Service(service) => service
                .view()
                .query(at, &Caller::default(), &Bytes::copy_from_slice(request))
                .map(ViewAnswer::into_answer),
        }
    }

    pub(super) fn streams(&self) -> &[Stream] {
        either!(self, it => it.streams())
    }

    pub(super) fn stream(&self, name: &str) -> Option<&Stream> {
        self.streams().iter().find(|stream| &*stream.name == name)
    }

    /// Whether the component needs [`FeatureLevel::EVENTS`].
    pub(super) fn has_events_or_calls(&self) -> bool {
        match self {
            Self::Backend(backend) => backend.may_emit(),
            Self::Service(service) => service.description().is_some_and(Description::has_events_or_calls),
        }
    }

    /// Whether the component must be told who sent each command.
    pub(super) fn reads_caller(&self) -> bool {
        match self {
            Self::Backend(backend) => backend.reads_caller(),
            Self::Service(_) => true,
        }
    }

    pub(super) fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        either!(self, it => it.expire_session(at, session))
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        either!(self, it => it.next_deadline_ms())
    }

    pub(super) fn write_data(&mut self, at: Moment, write: &DataWrite) -> Result<(DataWritten, Vec<Key>), Fault> {
        match self {
            Self::Backend(_) => {
                let reason = "the cluster runs a backend, which keeps its own data".to_owned();
                Ok((DataWritten::Refused { item: None, reason }, Vec::new()))
            }
            Self::Service(service) => service.write_data(at, write),
        }
    }

    pub(super) fn import(&mut self, at: Moment, batch: ImportBatch) -> Result<(Imported, Vec<Key>), Fault> {
        match self {
            Self::Backend(_) => {
                let reason = "the cluster runs a backend, which keeps its own data".to_owned();
                Ok((Imported::Refused { item: None, reason }, Vec::new()))
            }
            Self::Service(service) => service.import(at, batch),
        }
    }

    pub(super) fn read_state(&mut self, at: Moment, budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        match self {
            Self::Backend(backend) => backend.read_state(at, budget),
            Self::Service(service) => Ok(service.read_state()),
        }
    }

    pub(super) fn snapshot(
        &mut self,
        at: Moment,
        max_chunk_bytes: u32,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        match self {
            Self::Backend(backend) => backend.snapshot(at, max_chunk_bytes, sink),
            Self::Service(service) => service.snapshot(max_chunk_bytes, sink),
        }
    }
}
