//! The interface between the replicated machine and the user's state machine: a component run by `wasm/`, or in-process
//! Rust code.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::component::ReadSet;
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::protocol::{GuestFault, TimerAction, TimerInfo};
use crate::settings::Budgets;
use crate::types::Digest;

/// Identifies a piece of a backend's data for triggers. Only the backend knows its meaning.
pub type Key = Bytes;

/// A backend's answer to a command or a query: a reply, or a refusal. A refusal is a normal answer, the same on every
/// replica; it is not a fault.
pub type BackendReply = Result<Bytes, String>;

/// The log position of a call: the only index and time that a backend may see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// The entry being applied; for a query, the last one applied.
    pub index: u64,
    /// That entry's time in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// Who sends a command or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caller {
    /// The client's session, if it uses one.
    pub session: Option<u64>,
    /// The client's name in access lists. None for nodes and administrators.
    pub client: Option<String>,
}

/// One committed command, as a backend sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendCommand {
    /// Its position in the log.
    pub at: Moment,
    /// Set for an ephemeral command: the data that it writes is removed with this session.
    pub session: Option<u64>,
    /// Who sends it, for backends that [need to know](Backend::needs_callers).
    pub caller: Option<Box<Caller>>,
    /// The client's data.
    pub data: Bytes,
}

/// The outcome of one command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendOutcome {
    /// What the client is told.
    pub reply: BackendReply,
    /// The keys whose data changed.
    pub changed: Vec<Key>,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendAnswer {
    /// What the client is told.
    pub reply: BackendReply,
    /// The keys that the reply depends on.
    pub watched: Vec<Key>,
}

/// The budget of a call into a backend, relative to the configured one.
///
/// Only the first run of an entry, by the leader that proposed it, is limited to the configured budget. Every other run
/// must be able to repeat it on an instance with another history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Budget {
    /// The configured budget.
    #[default]
    Configured,
    /// The configured fuel and twice the memory. A restored instance may need more memory than the one before it, since
    /// it has other gaps between its data.
    Repeated,
    /// Ten times the fuel and four times the memory. The stack stays the same: it belongs to the engine.
    Relaxed,
    /// No fuel limit, and the memory of `Relaxed`.
    Unlimited,
}

/// The origin of the state that is being restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The `version` of the backend that wrote the snapshot.
    pub version: String,
    /// The configuration given when the cluster was created.
    pub config: Bytes,
    /// Set when a running cluster moves to this backend: the operator's migration argument.
    pub migration: Option<Bytes>,
}

/// A call into a backend did not return. The instance is dead and must not be used again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The backend is to blame: the call would fail on any node with the same budget and history.
    #[error("the backend failed ({kind}): {message}")]
    Guest {
        /// The kind of failure.
        kind: GuestFault,
        /// A message from the engine or the backend.
        message: String,
    },
    /// This node is to blame, for example because it is out of memory or address space. Never an outcome: the replica
    /// stops.
    #[error("this node could not run the backend: {0}")]
    Host(String),
}

/// Why a backend could not be started from a config or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The backend refused the config or the snapshot.
    #[error("the backend refused to start: {0}")]
    Refused(String),
    /// The backend died.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The snapshot could not be read.
    #[error("the snapshot could not be read: {0}")]
    Source(String),
}

/// The memory of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// What it has, in bytes. It never gives memory back.
    pub used_bytes: u64,
    /// The configured budget, in bytes.
    pub budget_bytes: u64,
}

impl MemoryUse {
    /// Whether one of the next commands may exceed the budget: less than a sixteenth is left.
    #[must_use]
    pub fn is_nearly_full(self) -> bool {
        self.used_bytes >= self.budget_bytes - self.budget_bytes / 16
    }
}

/// What the state of a service holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateUsage {
    /// The bytes of its keys and values, which count against its quota.
    pub bytes: u64,
    /// How many timers it has.
    pub timers: u64,
    /// How many of them have failed, and wait for a retry.
    pub failing_timers: u64,
}

/// A running instance of a user's state machine. After a [`Fault`] it is dead: drop it.
///
/// Its behaviour must depend only on its state and the arguments of each call. Replicas split commands into different
/// batches, which must not matter.
pub trait Backend: Send {
    /// Identifies the format of this backend's state.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn version(&mut self) -> Result<String, Fault>;

    /// Sets the budget of later calls of [`apply`](Self::apply) and [`expire_session`](Self::expire_session). Backends
    /// without metering ignore it.
    fn set_budget(&mut self, _budget: Budget) {}

    /// Replaces the configured budgets from the next call on. Backends without metering ignore it.
    fn set_budgets(&mut self, _budgets: Budgets) {}

    /// What the state holds, if the host keeps it.
    fn usage(&self) -> Option<StateUsage> {
        None
    }

    /// Has a timer run now, or drops it, and returns the changed keys. `None` if the host keeps no such timer.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    fn change_timer(&mut self, _at: Moment, _name: &str, _action: TimerAction) -> Result<Option<Vec<Key>>, Fault> {
        Ok(None)
    }

    /// How much work its entries have done so far, as a number of bytes that would take as long to write.
    ///
    /// Only a backend whose entries are transactions has this: a [`Fault::Guest`] leaves it alive, with the state from
    /// before the call. It gets one entry at a time.
    fn transaction_work(&self) -> Option<u64> {
        None
    }

    /// The memory of the instance. `None` for backends without metering.
    fn memory(&self) -> Option<MemoryUse> {
        None
    }

    /// Whether commands must name their callers. To look these up costs a good part of what the host adds to a command.
    fn needs_callers(&self) -> bool {
        false
    }

    /// The functions of a service. `None` for other backends.
    fn interface(&self) -> Option<Arc<Interface>> {
        None
    }

    /// The present state, to be read while the backend goes on. It is made in an instant. `None` for backends that
    /// cannot: their state is read by instances of their own.
    fn view(&self) -> Option<Arc<dyn StateView>> {
        None
    }

    /// The time, in milliseconds since the Unix epoch, at which [`advance_time`](Self::advance_time) is due. It changes
    /// only with an entry. `None` if nothing depends on time.
    fn next_deadline_ms(&self) -> Option<u64> {
        None
    }

    /// Does what is due at the time of this entry, and returns the changed keys.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn advance_time(&mut self, _at: Moment) -> Result<Vec<Key>, Fault> {
        Ok(Vec::new())
    }

    /// Gives up what is due at the time of this entry, or puts it off, and returns the changed keys. A backend has died of
    /// it, and by a verdict all replicas skip it. This must run no code that can die. If nothing changes, the deadline is
    /// postponed.
    fn skip_due(&mut self, _at: Moment) -> Vec<Key> {
        Vec::new()
    }

    /// The state itself, for a factory that can [take it over](BackendFactory::take_over) as it is.
    fn state(&self) -> Option<Box<dyn Any>> {
        None
    }

    /// The same state in place, so that a node can move it between memory and disk. Its content must stay.
    fn state_mut(&mut self) -> Option<&mut dyn Any> {
        None
    }

    /// A session was opened by this entry. Only backends that [need callers](Self::needs_callers) are told, before any
    /// command of the session.
    fn open_session(&mut self, _at: Moment, _session: u64) {}

    /// Tells the cluster's feature level, of which a backend may see something. Every instance has the first level
    /// until it has started or was restored, and is told the level before it gets its next entry or query.
    fn set_level(&mut self, _level: FeatureLevel) {}

    /// Applies committed commands in order, with one outcome for each.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return, or returned another number of outcomes.
    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault>;

    /// Answers a query. `at` is the last applied entry.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn query(&mut self, at: Moment, request: &[u8]) -> Result<BackendAnswer, Fault>;

    /// Ends a session: removes its ephemeral data and returns the changed keys.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault>;

    /// Begins to read the whole state. `at` is the last applied entry; `budget` holds for each call.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn read_state(&mut self, at: Moment, budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault>;

    /// Writes the whole state to `sink`, in chunks of at most `max_chunk_bytes`. `at` is the last applied entry.
    ///
    /// # Errors
    /// [`SnapshotError::Fault`] when a call did not return; [`SnapshotError::Sink`] when the sink refused a chunk,
    /// after which the instance is still usable.
    fn snapshot(
        &mut self,
        at: Moment,
        max_chunk_bytes: u32,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        let mut reader = self.read_state(at, Budget::Configured)?;
        let mut written = Ok(());
        while written.is_ok()
            && let Some(chunk) = reader.next_chunk(max_chunk_bytes)?
        {
            written = sink(chunk);
        }
        reader.close()?;
        written.map_err(SnapshotError::Sink)
    }
}

/// The state of a backend at one entry, which stays as it is. Any number of threads can use it at once.
pub trait StateView: Send + Sync {
    /// Answers a query. `at` is the last entry applied before the view was made.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return. The view can be used again.
    fn query(&self, at: Moment, caller: &Caller, request: &Bytes) -> Result<ViewAnswer, Fault>;

    /// Reads the whole state, as [`Backend::read_state`] does.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read it.
    fn read_state(&self) -> Result<Box<dyn StateReader + '_>, Fault>;

    /// Up to `limit` of the timers that the host keeps, in the order of their names, from the first name after `after`.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read them.
    fn timers(&self, _after: Option<&str>, _only_failing: bool, _limit: usize) -> Result<Vec<TimerInfo>, Fault> {
        Ok(Vec::new())
    }
}

/// The answer to a query of a [`StateView`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewAnswer {
    /// What the client is told.
    pub reply: BackendReply,
    /// What the answer depends on.
    pub reads: ReadSet,
}

/// Reads the state of an instance, chunk by chunk.
pub trait StateReader {
    /// The next chunk, of 1 to `max_bytes` bytes; none after the last.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return: the instance is dead.
    fn next_chunk(&mut self, max_bytes: u32) -> Result<Option<Bytes>, Fault>;

    /// Stops reading, also before the end. The instance remains usable.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return: the instance is dead.
    fn close(self: Box<Self>) -> Result<(), Fault>;
}

/// The state of an in-process backend. Its chunks are returned unchanged.
impl<I: Iterator<Item = Bytes>> StateReader for I {
    fn next_chunk(&mut self, _max_bytes: u32) -> Result<Option<Bytes>, Fault> {
        Ok(self.next())
    }

    fn close(self: Box<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

/// Why a snapshot was not written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The backend died while writing it.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The sink could not store it.
    #[error("the snapshot could not be stored: {0}")]
    Sink(String),
}

/// Creates instances of one backend.
pub trait BackendFactory: Send + Sync {
    /// An instance with empty state.
    ///
    /// # Errors
    /// [`StartError`] when the backend refuses the config or dies.
    fn init(&self, at: Moment, config: &[u8]) -> Result<Box<dyn Backend>, StartError>;

    /// An instance with the state of a snapshot. `chunks` returns `None` after the last one.
    ///
    /// # Errors
    /// [`StartError`] when the backend refuses the snapshot or dies, or the source fails.
    fn restore(
        &self,
        at: Moment,
        origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError>;

    /// An instance that takes over a [state](Backend::state) as it is, that of the one before an upgrade for example,
    /// without reading and writing all of it. `None` if that is not possible: then the state is
    /// [restored](Self::restore).
    fn take_over(
        &self,
        _at: Moment,
        _origin: &Origin,
        _state: Box<dyn Any>,
    ) -> Option<Result<Box<dyn Backend>, StartError>> {
        None
    }
}

/// Provides the backends to which the log moves a machine.
pub trait BackendSource {
    /// The factory of this component.
    ///
    /// # Errors
    /// [`Fault::Host`] when this node does not have it.
    fn factory(&mut self, component: Digest) -> Result<Arc<dyn BackendFactory>, Fault>;

    /// The same for instances with these budgets, since the cluster's may have changed after its creation. Sources of
    /// backends without metering ignore them.
    ///
    /// # Errors
    /// As [`Self::factory`].
    fn factory_with_budgets(&mut self, component: Digest, _budgets: Budgets) -> Result<Arc<dyn BackendFactory>, Fault> {
        self.factory(component)
    }
}

/// A source without backends, for logs without upgrades.
#[derive(Clone, Copy, Debug)]
pub struct NoOtherBackends;

impl BackendSource for NoOtherBackends {
    fn factory(&mut self, component: Digest) -> Result<Arc<dyn BackendFactory>, Fault> {
        Err(Fault::Host(format!("this node has no other backend, but needs component {component}")))
    }
}
