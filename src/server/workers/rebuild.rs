//! The inputs from which a peer's machines are built: its component, its latest snapshot, and the log after it.

use std::sync::Arc;

use crate::machine::{
    ComponentSource, Factory, Fault, Genesis, HostPart, Machine, Rebuild, RunError, SnapshotHead, StartError,
};
use crate::raft::{Entry, LogRead, LogReadPurpose, SnapshotMeta};
use crate::server::memory::{MemoryGauge, Purpose};
use crate::server::workers::components::{ComponentRegistry, MissingComponent, RegistryError};
use crate::server::workers::service_state;
use crate::settings::Budgets;
use crate::store::{Checkpoint, SnapshotHeader, Store, StoreError};
use crate::types::{Digest, Incarnation, Index, LogPosition};
use crate::wasm::Meter;

/// How many bytes of the log are read at a time.
const READ_BYTES: usize = 4 << 20;

/// How many bytes a background thread reads at a time. It yields after each read.
const BACKGROUND_READ_BYTES: usize = 16 << 10;

/// Why a machine could not be built.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RebuildError {
    #[error(transparent)]
    Backend(RegistryError),
    #[error(transparent)]
    MissingComponent(MissingComponent),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the snapshot at {0} does not belong to this cluster: {1}")]
    ForeignSnapshot(LogPosition, String),
    #[error("entry {0} is missing from the log")]
    MissingEntry(Index),
}

/// Why a host has lost its machine.
pub(super) type HostError = RunError<RebuildError>;

#[derive(Clone)]
pub(super) struct RebuildSource {
    pub(super) incarnation: Incarnation,
    pub(super) genesis: Genesis,
    pub(super) registry: Arc<ComponentRegistry>,
    pub(super) store: Store,
    /// Records what all instances of the peer's component use.
    pub(super) meter: Arc<Meter>,
    pub(super) memory: MemoryGauge,
    /// The latest durable snapshot. It is shared, because each batch of queries clones the source.
    pub(super) snapshot: Option<Arc<SnapshotMeta>>,
    /// For a service, the checkpoint of that snapshot, or of the initial state. `None` while the database is closed.
    pub(super) checkpoint: Option<Arc<Checkpoint>>,
    /// Whether the thread yields between steps. Otherwise a thread that wakes up would wait for the end of this one's
    /// time slice, however low this one's priority is.
    pub(super) is_background: bool,
}

impl Rebuild for RebuildSource {
    type Error = RebuildError;

    fn begin(&mut self) -> Result<Machine, RebuildError> {
        if let Some(machine) = self.open_checkpoint()? {
            return Ok(machine);
        }
        if let Some(meta) = &self.snapshot {
            return self.open_snapshot(meta);
        }
        let mut machine = Machine::start(self.genesis.clone(), &self.load_component(&self.genesis)?)?;
        // Only the main machine creates a database.
        if !self.is_background {
            self.checkpoint = service_state::create(&self.store.snapshots(), self.incarnation, &mut machine)?;
        }
        Ok(machine)
    }

    fn entries(&mut self, from: Index, to: Index) -> Result<Option<Vec<Entry>>, RebuildError> {
        self.yield_if_background();
        let max_bytes = if self.is_background { BACKGROUND_READ_BYTES } else { READ_BYTES };
        let read = LogRead { purpose: LogReadPurpose::Apply, from, to, max_bytes };
        match self.store.read(self.incarnation, &read) {
            Err(StoreError::NotInLog { .. }) => Ok(None),
            Ok(entries) if entries.is_empty() => Err(RebuildError::MissingEntry(from)),
            entries => Ok(Some(entries?)),
        }
    }
}

impl ComponentSource for RebuildSource {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        // The replica issues an upgrade only once its component is stored here, so a failure is the node's fault.
        self.load_component(&self.genesis.running(component, budgets))
            .map_err(|error| Fault::Host(format!("cannot load component {component}: {error}")))
    }

    fn has_spare_room(&self, size_bytes: u64) -> bool {
        self.memory.room_for(Purpose::Optional, size_bytes).is_ok()
    }
}

impl RebuildSource {
    pub(super) fn new(
        incarnation: Incarnation,
        genesis: Genesis,
        registry: Arc<ComponentRegistry>,
        store: Store,
    ) -> Self {
        let meter = Arc::default();
        Self {
            incarnation,
            genesis,
            registry,
            store,
            meter,
            memory: MemoryGauge::default(),
            snapshot: None,
            checkpoint: None,
            is_background: false,
        }
    }

    /// Returns a copy for a low-priority thread.
    pub(super) fn in_background(&self) -> Self {
        Self { is_background: true, ..self.clone() }
    }

    pub(super) fn set_snapshot(&mut self, snapshot: Option<SnapshotMeta>) {
        self.snapshot = snapshot.map(Arc::new);
        self.checkpoint = None;
    }

    /// The last entry of the snapshot, or zero.
    pub(super) fn snapshot_index(&self) -> Index {
        self.snapshot.as_ref().map_or(Index::ZERO, |meta| meta.position.index)
    }

    /// Checks that a snapshot belongs to this cluster, and loads its component.
    pub(super) fn head(&self, header: SnapshotHeader) -> Result<(SnapshotHead, Factory), RebuildError> {
        let SnapshotHeader { cluster, meta, backend, chain, host } = header;
        let position = meta.position;
        let foreign = |reason: String| RebuildError::ForeignSnapshot(position, reason);
        if cluster != self.genesis.cluster {
            return Err(foreign(format!("it is of cluster {cluster}")));
        }
        let host = HostPart::decode(&host).map_err(|error| foreign(error.to_string()))?;
        let head = SnapshotHead { meta, cluster, backend, chain, host };
        if !head.belongs_to(&self.genesis) {
            return Err(foreign("its cluster was created with another config or other settings".to_owned()));
        }
        let factory = self.load_component(&head.genesis())?;
        Ok((head, factory))
    }

    pub(super) fn yield_if_background(&self) {
        if self.is_background {
            std::thread::yield_now();
        }
    }

    /// Returns the size in bytes of the snapshot from which the machine was restored.
    pub(super) fn snapshot_size(&self, meta: &SnapshotMeta) -> Result<u64, RebuildError> {
        if let Some(checkpoint) = &self.checkpoint {
            return Ok(checkpoint.size_bytes()?);
        }
        let (_, identity) = self.store.snapshots().open_raw(self.incarnation, meta.position)?;
        Ok(identity.size_bytes)
    }

    fn load_component(&self, genesis: &Genesis) -> Result<Factory, RebuildError> {
        let component = genesis.component;
        self.registry.load(genesis, &self.meter).map_err(|error| match error {
            RegistryError::Store(error) => {
                RebuildError::MissingComponent(MissingComponent { component, reason: error.to_string() })
            }
            error => RebuildError::Backend(error),
        })
    }
}

/// Returns the header for a snapshot of a machine, or of its image.
pub(crate) fn snapshot_header<I>(machine: &Machine<I>, meta: &SnapshotMeta) -> SnapshotHeader {
    SnapshotHeader {
        cluster: machine.cluster(),
        meta: meta.clone(),
        backend: machine.component(),
        chain: machine.chain(),
        host: machine.encode_host_part(),
    }
}
