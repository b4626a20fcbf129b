//! The deterministic replicated state machine: what every replica of a cluster does with a committed entry.
//!
//! [`Machine::apply`] is a pure function of state and entries. The state consists of the position and time of the last
//! applied entry, the cluster's [`Genesis`], client sessions, the access list, the user's component ([`Instance`]) and
//! a [`HashChain`] for comparing replicas. A snapshot contains all of it: the host's part in its header
//! ([`SnapshotHead`]), and the component's part in chunks.
//!
//! Further reading:
//!
//! - [`Command`]: the commands that entries contain.
//! - `apply` and `decide`: how entries are applied.
//! - `session`: why a session's commands run exactly once.
//! - `request_ids`: how a write without a session runs exactly once.
//! - `signatures`: how such a write can be retried after an upgrade.
//! - `exact`: snapshots that continue the very instance of a backend.
//! - `hand_over`: moving a backend's state to a fresh instance. `upgrade`: switching to another component.
//! - `fork`: machines that leave their cluster's history.
//! - `timeline`: why indexes and IDs rise across restores.
//! - `settings`: changes of the cluster's settings.
//! - `events`: how streams are kept. `outside`: pushes, responses and webhooks. `pushes`: their positions.
//! - `deadline`: how a component runs work at a given time.
//! - `transactional`: why a service survives a fault, and where its batches end.
//! - [`MachineView`]: the state of a service, for concurrent queries.
//! - [`Image`]: a plain copy of a machine.
//! - [`Runner`]: a machine that is rebuilt when its backend dies.
//! - [`Instance`]: the user's component, which is a [`Backend`] or a [`Service`].

mod apply;
mod chain;
mod command;
mod deadline;
mod decide;
mod events;
mod exact;
mod fork;
mod genesis;
mod hand_over;
mod image;
mod instance;
mod outcome;
mod outside;
mod outside_state;
mod postponed;
#[cfg(feature = "server")]
mod prefetch;
#[cfg(feature = "server")]
mod probe;
mod pushes;
mod request_ids;
mod retained;
mod ruling;
mod runner;
#[cfg_attr(not(feature = "server"), allow(dead_code, reason = "only a node repeats samples"))]
mod samples;
mod session;
mod settings;
mod signatures;
mod snapshot;
mod step;
mod timeline;
mod transactional;
mod upgrade;
mod view;

use std::sync::Arc;

use bytes::Bytes;

pub use crate::component::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendImage, BackendOutcome, BackendReply, Budget, Caller,
    CallerKind, ChunkReader, ChunkSink, Chunks, Event, Fault, Key, MemoryUse, Moment, Origin, ReadSet, Seed,
    SnapshotError, StartError, StateHash, StateReader, Stream,
};
pub use crate::service::{StateUsage, ViewAnswer};
pub use command::{Command, OutsideCommand};
pub use events::{StreamAccess, StreamView};
pub use genesis::Genesis;
pub use image::Image;
pub use instance::{ComponentSource, Factory, Instance, Instantiate, Kind, NoOtherBackends};
pub use outcome::{Applied, Outcome};
pub use outside::OutboundView;
pub use outside_state::Push;
#[cfg(feature = "server")]
pub(crate) use prefetch::TrialCalls;
#[cfg(feature = "server")]
pub(crate) use pushes::EventPosition;
pub use request_ids::RequestIdChanges;
pub use ruling::{Ruling, Rulings};
pub use runner::{ApplyFailure, Rebuild, ReplayTarget, Run, RunError, RunOutcome, Runner};
pub(crate) use samples::Shapes;
#[cfg(feature = "server")]
pub(crate) use samples::{Sample, SampleKind};
pub use session::SessionTerms;
#[cfg(feature = "client")]
pub(crate) use settings::only_raises_fuel;
pub use snapshot::{HostPart, SnapshotHead};
pub use timeline::{FAR_AHEAD_MS, PLAUSIBLE_MS, issued_at_most, issued_while_ahead};
pub use view::MachineView;

pub use crate::protocol::GuestFault;

#[doc(hidden)]
#[deprecated(note = "renamed to `ApplyFailure`")]
pub type Died = ApplyFailure;
#[doc(hidden)]
#[deprecated(note = "renamed to `NoOtherBackends`")]
pub type NoOthers = NoOtherBackends;
#[doc(hidden)]
pub use runner::Rebuild as Past;
#[doc(hidden)]
#[deprecated(note = "renamed to `RunOutcome`")]
pub type Ran = RunOutcome;
#[doc(hidden)]
#[deprecated(note = "renamed to `ReplayTarget`")]
pub type Target = ReplayTarget;

use crate::access::AccessControl;
use crate::feature_level::FeatureLevel;
use crate::raft::SnapshotMeta;
use crate::service::{Service, State};
use crate::settings::ExtendedSettings;
use crate::types::{ClusterId, Digest, HashChain, Index, LogPosition, SessionId};
use crate::util::fault_injection::{self, Bug};
use outside_state::Outside;
use postponed::Postponed;
use request_ids::{EvictionWarning, RequestIds};
use session::Sessions;
use signatures::FormerSignatures;
use snapshot::{HostPartRef, OptionalParts, split};

/// One replica's machine. An [`Image`] has a copy of a backend in the place of the instance.
///
/// # Invariants
/// - Entries are applied in order and without gaps, and each extends the hash chain once.
/// - The index and the feature level never decrease.
/// - No session, request ID or access list is from an entry after `applied`. A restore checks that of a snapshot.
///
/// Raft keeps terms and times in order. The machine does not assert that, since it also replays backups and archives.
pub struct Machine<I = Instance> {
    genesis: Genesis,
    extended: ExtendedSettings,
    applied: LogPosition,
    time_ms: u64,
    chain: HashChain,
    sessions: Sessions,
    request_ids: RequestIds,
    /// Shared with views.
    access: Arc<AccessControl>,
    /// Shared with views.
    signatures: Arc<FormerSignatures>,
    level: FeatureLevel,
    /// `None` below [`FeatureLevel::SECRET_SEED`].
    seed: Option<Seed>,
    outside: Outside,
    backend_version: String,
    /// `None` unless the snapshots are `exact`.
    lineage: Option<Lineage>,
    instance: I,
    postponed: Postponed,
    eviction_warning: EvictionWarning,
    shapes: Shapes,
}

/// Where the instance of an exact machine comes from. `exact` explains the fields.
#[derive(Clone, Copy)]
struct Lineage {
    ancestor: StateHash,
    is_disturbed: bool,
}

impl Machine {
    /// Maximum size of a snapshot chunk, in bytes.
    pub const MAX_CHUNK_BYTES: u32 = 64 << 10;

    /// Creates the machine of a new cluster, before its first entry.
    ///
    /// # Errors
    /// [`StartError`] if the backend refuses its config or dies.
    pub fn start(genesis: Genesis, factory: &(impl Instantiate + ?Sized)) -> Result<Self, StartError> {
        let mut instance = factory.new_instance(&genesis.config)?;
        let backend_version = instance.version()?;
        Ok(Self {
            genesis,
            extended: ExtendedSettings::default(),
            applied: LogPosition::ZERO,
            time_ms: 0,
            chain: HashChain::default(),
            sessions: Sessions::default(),
            request_ids: RequestIds::default(),
            access: Arc::default(),
            signatures: Arc::default(),
            level: FeatureLevel::FIRST,
            seed: None,
            outside: Outside::default(),
            backend_version,
            lineage: None,
            instance,
            postponed: Postponed::default(),
            eviction_warning: EvictionWarning::default(),
            shapes: Shapes::default(),
        })
    }

    /// Raises the feature level without an entry, for a machine that has no replicas. Its seed is [`Seed::FIXED`].
    ///
    /// # Panics
    /// If the machine has a higher level.
    #[must_use]
    pub fn with_level(mut self, level: FeatureLevel) -> Self {
        assert!(level >= self.level, "the feature level never decreases");
        self.level = level;
        self.seed = (level >= FeatureLevel::SECRET_SEED).then_some(Seed::FIXED);
        self.instance.set_level(level);
        self.instance.set_seed(self.seed);
        self.update_exactness();
        self
    }

    /// Sets the access list without an entry, for a machine that has no replicas.
    #[cfg(feature = "server")]
    pub(crate) fn with_access(self, list: crate::access::AccessList) -> Self {
        Self { access: Arc::new(AccessControl { list, set_at: Index::ZERO }), ..self }
    }

    /// Restores a machine from a snapshot. `factory` must have the snapshot's budgets. `chunks` returns the component's
    /// part, and `None` at its end.
    ///
    /// # Errors
    /// [`StartError`] if the backend refuses the snapshot or dies, the chunks cannot be read, or the host's part is
    /// invalid.
    pub fn restore(
        head: SnapshotHead,
        factory: &(impl Instantiate + ?Sized),
        chunks: Chunks<'_>,
    ) -> Result<Self, StartError> {
        let mut reader = ChunkReader::new(chunks);
        let lineage = head.read_exact_prefix(&mut reader)?;
        Self::restore_by(head, lineage, |at, origin| match lineage {
            Some(_) => factory.load_instance(&mut reader),
            None => factory.restore_instance(at, origin, &mut || reader.next_chunk()),
        })
    }

    /// Like [`restore`](Self::restore), but the backend `component` takes over the snapshot, as in an upgrade without an
    /// argument. It must declare the same streams as the snapshot's own.
    #[cfg(feature = "server")]
    pub(crate) fn take_over(
        head: SnapshotHead,
        component: Digest,
        factory: &Factory,
        chunks: Chunks<'_>,
    ) -> Result<Self, StartError> {
        let head = SnapshotHead { backend: component, ..head };
        let mut reader = ChunkReader::new(chunks);
        if head.read_exact_prefix(&mut reader)?.is_some() {
            return Err(StartError::Source("it is an image, which only its own component can load".to_owned()));
        }
        Self::restore_by(head, None, |at, origin| {
            let origin = Origin { migration: Some(Bytes::new()), ..origin.clone() };
            factory.restore_instance(at, &origin, &mut || reader.next_chunk())
        })
    }

    /// Restores a machine from a service's checkpoint, whose state is already open.
    ///
    /// # Errors
    /// [`StartError`] if the component is not a service, or the host's part is invalid.
    pub fn restore_service(head: SnapshotHead, factory: &Factory, state: State) -> Result<Self, StartError> {
        let Factory::Service(factory) = factory else {
            return Err(StartError::Refused("it is a backend, but the state is that of a service".to_owned()));
        };
        Self::restore_by(head, None, |_, origin| Ok(factory.start(origin.config.clone(), state).into()))
    }

    /// `lineage` is set for an exact snapshot.
    fn restore_by(
        head: SnapshotHead,
        lineage: Option<Lineage>,
        restore: impl FnOnce(Moment, &Origin) -> Result<Instance, StartError>,
    ) -> Result<Self, StartError> {
        // A snapshot comes from a disk or a peer, so check what the machine later relies on.
        let last = head.meta.position.index;
        if let Some(session) = head.host.sessions.find_invalid(last) {
            let reason = format!("session {session} has a state that it cannot have at entry {last}");
            return Err(StartError::Source(reason));
        }
        if !head.host.request_ids.is_valid(last) {
            return Err(StartError::Source(format!("its request IDs are not those of a machine at entry {last}")));
        }
        let access = head.host.access.clone();
        if access.set_at > last {
            let reason = format!("its access list was set at entry {}, but it ends at entry {last}", access.set_at);
            return Err(StartError::Source(reason));
        }
        access.list.check().map_err(|error| StartError::Source(error.to_string()))?;
        let level = head.host.level;
        if !level.is_supported() {
            return Err(command::unsupported("the snapshot", level).into());
        }

        let at = Moment { index: last.0, time_ms: head.meta.time_ms };
        let mut instance = restore(at, &head.origin())?;
        // Any call would change the memory of an exact instance.
        let backend_version = if lineage.is_some() { head.host.backend_version.clone() } else { instance.version()? };
        instance.set_level(level);
        instance.set_seed(head.host.seed);

        let mut machine = Self {
            genesis: head.genesis(),
            extended: head.host.extended,
            applied: head.meta.position,
            time_ms: head.meta.time_ms,
            chain: head.chain,
            sessions: head.host.sessions,
            request_ids: head.host.request_ids,
            access: Arc::new(access),
            signatures: Arc::new(head.host.signatures),
            level,
            seed: head.host.seed,
            outside: head.host.outside,
            backend_version,
            lineage,
            instance,
            postponed: Postponed::default(),
            eviction_warning: EvictionWarning::default(),
            shapes: Shapes::default(),
        };
        if lineage.is_none() {
            machine.update_exactness();
        }
        Ok(machine)
    }

    /// The time of the last entry applied.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Runs a query on the current state, for a check or a comparison: it always draws the same random numbers.
    ///
    /// # Errors
    /// [`Fault`]: the machine is dead and must be restored.
    pub fn query(&mut self, request: &[u8]) -> Result<BackendAnswer, Fault> {
        self.query_repeatably(&Caller::default(), request)
    }

    /// Like [`query`](Self::query), with the same fixed random numbers, for any caller.
    pub(crate) fn query_repeatably(&mut self, caller: &Caller, request: &[u8]) -> Result<BackendAnswer, Fault> {
        let mut answer = self.instance.query(self.moment(), caller, request)?;
        self.escape_refusal(&mut answer.reply);
        Ok(answer)
    }

    /// Like [`query`](Self::query), for a backend's client with this name, or for an administrator. It draws fresh
    /// random numbers.
    ///
    /// # Errors
    /// [`Fault`]: the machine is dead and must be restored.
    pub fn query_as(&mut self, client: Option<&str>, request: &[u8]) -> Result<BackendAnswer, Fault> {
        let at = self.moment();
        let mut answer = self.instance.query_as(at, client, request)?;
        self.escape_refusal(&mut answer.reply);
        Ok(answer)
    }

    /// The head of a snapshot of the current state.
    ///
    /// # Panics
    /// If `meta` does not describe the last applied entry.
    #[must_use]
    pub fn snapshot_head(&self, meta: SnapshotMeta) -> SnapshotHead {
        assert_eq!(meta.position, self.applied, "a snapshot is of the last applied entry");
        let Genesis { cluster, component, config, settings } = self.genesis.clone();
        let lacks_sessions = fault_injection::is_injected(Bug::SessionsNotInSnapshot);
        let sessions = if lacks_sessions { Sessions::default() } else { self.sessions.clone() };

        let host = HostPart {
            config,
            settings,
            backend_version: self.backend_version.clone(),
            sessions,
            access: (*self.access).clone(),
            level: self.level,
            request_ids: self.request_ids.clone(),
            extended: self.extended,
            signatures: (*self.signatures).clone(),
            seed: self.seed,
            outside: self.outside.clone(),
        };
        SnapshotHead { meta, cluster, backend: component, chain: self.chain, host }
    }

    /// Writes the component's part of a snapshot: its image if the machine [is exact](Self::is_exact), and otherwise its
    /// [state](Self::write_state).
    ///
    /// # Errors
    /// [`SnapshotError`]; after [`SnapshotError::Fault`] the machine is dead and must be restored.
    pub fn write_snapshot(&mut self, sink: ChunkSink<'_>) -> Result<(), SnapshotError> {
        if self.is_exact() {
            return self.write_image(sink).map_err(SnapshotError::Sink);
        }
        self.write_state(Self::MAX_CHUNK_BYTES, sink)
    }

    /// Has the component write its state in its own form, which other builds can read too. That changes the memory of a
    /// backend: see [`undisturbed`](Self::undisturbed).
    ///
    /// # Errors
    /// See [`Self::write_snapshot`].
    pub fn write_state(
        &mut self,
        max_chunk_bytes: u32,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        let at = self.moment();
        self.instance.snapshot(at, max_chunk_bytes, sink)
    }

    /// The kind of component that the machine runs.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.instance.kind()
    }

    /// The service that the machine runs, unless it runs a backend.
    #[must_use]
    pub fn service(&self) -> Option<&Service> {
        match &self.instance {
            Instance::Backend(_) => None,
            Instance::Service(service) => Some(service),
        }
    }

    /// The service's state, for moving it between memory and disk. Its contents must not change.
    pub fn service_state(&mut self) -> Option<&mut State> {
        match &mut self.instance {
            Instance::Backend(_) => None,
            Instance::Service(service) => Some(service.state_mut()),
        }
    }

    /// The open sessions, oldest first.
    #[must_use]
    pub fn sessions(&self) -> Vec<(SessionId, SessionTerms)> {
        self.sessions.iter().map(|(id, terms)| (id, terms.clone())).collect()
    }

    /// The terms of a session, if it is open.
    #[must_use]
    pub fn session(&self, session: SessionId) -> Option<&SessionTerms> {
        self.sessions.terms(session)
    }

    /// How many sessions are open.
    #[must_use]
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// The access list.
    #[must_use]
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// The feature level of the cluster.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// The memory of the backend's instance. `None` for services, and for backends without metering.
    #[must_use]
    pub fn memory(&self) -> Option<MemoryUse> {
        match &self.instance {
            Instance::Backend(backend) => backend.memory(),
            Instance::Service(_) => None,
        }
    }

    /// How many ended sessions left ephemeral data behind, because the backend faulted while ending them.
    #[must_use]
    pub fn orphaned(&self) -> usize {
        self.sessions.orphaned()
    }

    /// Those sessions, oldest first.
    #[must_use]
    pub fn orphans(&self) -> Vec<SessionId> {
        self.sessions.orphans()
    }

    /// The last entry applied, as a component sees it.
    #[must_use]
    pub fn moment(&self) -> Moment {
        Moment { index: self.applied.index.0, time_ms: self.time_ms }
    }
}

/// What a machine and its image have in common.
impl<I> Machine<I> {
    /// The machine's cluster.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.genesis.cluster
    }

    /// The component that the machine runs.
    #[must_use]
    pub fn component(&self) -> Digest {
        self.genesis.component
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.applied
    }

    /// The hash chain at the last entry applied.
    #[must_use]
    pub fn chain(&self) -> HashChain {
        self.chain
    }

    /// Encodes the host's part of a snapshot like [`HostPart::encode`], but without copying the sessions.
    #[must_use]
    pub fn encode_host_part(&self) -> Bytes {
        self.encode_host_part_with(&self.request_ids)
    }

    /// Returns the host's part for a checkpoint, and the changes to the rows of request IDs since entry `stored_at`.
    /// Below [`FeatureLevel::REQUEST_ID_ROWS`] the IDs are in the host's part, and there are no rows.
    #[must_use]
    pub fn split_host_part(&self, stored_at: Index) -> (Bytes, RequestIdChanges) {
        split(self.level, &self.request_ids, stored_at, |request_ids| self.encode_host_part_with(request_ids))
    }

    fn encode_host_part_with(&self, request_ids: &RequestIds) -> Bytes {
        let Genesis { config, settings, .. } = &self.genesis;
        let none = fault_injection::is_injected(Bug::SessionsNotInSnapshot).then(Sessions::default);
        let part = HostPartRef {
            config,
            settings: *settings,
            backend_version: &self.backend_version,
            sessions: none.as_ref().unwrap_or(&self.sessions),
            access: &self.access,
            level: self.level,
        };
        let Self { extended, signatures, seed, outside, .. } = self;
        part.encode(OptionalParts { request_ids, extended: *extended, signatures, seed: *seed, outside })
    }
}

#[cfg(test)]
mod tests;
