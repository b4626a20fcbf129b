//! What the machines of a peer are made from: its component, its latest snapshot, and the log behind that.

use std::sync::Arc;

use bytes::Bytes;

use crate::machine::{
    BackendFactory, BackendSource, Fault, Genesis, HostPart, Machine, Rebuild, SnapshotHead, StartError,
};
use crate::node::components::{BackendError, Backends, MissingComponent};
use crate::node::service_state::{self, ImportError};
use crate::node::workers::backend::read_ahead::{self, read_ahead};
use crate::raft::{Entry, LogRead, LogReadPurpose, SnapshotMeta};
use crate::settings::Budgets;
use crate::store::{Checkpoint, SnapshotHeader, Store, StoreError};
use crate::types::{Digest, Incarnation, Index, LogPosition};
use crate::wasm::Meter;

/// Bytes of the log that are read at a time.
const READ_BYTES: usize = 4 << 20;

/// The same in the background, where the thread yields after each read.
const BACKGROUND_READ_BYTES: usize = 16 << 10;

/// Why a machine could not be made.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum RebuildError {
    #[error(transparent)]
    Backend(BackendError),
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

#[derive(Clone)]
pub(super) struct RebuildSource {
    pub(super) incarnation: Incarnation,
    pub(super) genesis: Genesis,
    pub(super) backends: Arc<Backends>,
    pub(super) store: Store,
    /// Records what all instances of the peer's component use.
    pub(super) meter: Arc<Meter>,
    /// The latest snapshot that is durable.
    pub(super) snapshot: Option<SnapshotMeta>,
    /// The same in the database of a service, or the empty state in it. None until the machine is made.
    pub(super) checkpoint: Option<Arc<Checkpoint>>,
    /// Whether the thread yields between its steps. A thread that wakes up meanwhile would otherwise wait for the end
    /// of this one's time slice, however low its priority is.
    pub(super) is_background: bool,
}

impl Rebuild for RebuildSource {
    type Error = RebuildError;

    fn begin(&mut self) -> Result<Machine, RebuildError> {
        let position = self.snapshot.as_ref().map_or(LogPosition::ZERO, |meta| meta.position);
        if self.checkpoint.as_ref().is_none_or(|checkpoint| checkpoint.header().meta.position != position) {
            self.checkpoint = self.snapshot.as_ref().map(|meta| self.find_checkpoint(meta)).transpose()?.flatten();
        }
        if let Some(checkpoint) = &self.checkpoint {
            let (mut head, factory) = self.head(checkpoint.header().clone())?;
            checkpoint.read_request_ids(&mut head.host)?;
            return Ok(service_state::machine_at(checkpoint, head, &*factory)?);
        }
        if let Some(meta) = &self.snapshot {
            return self.open_snapshot(meta);
        }
        let mut machine = Machine::start(self.genesis.clone(), &*self.load_backend(&self.genesis)?)?;
        // The database is that of the main machine.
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

impl BackendSource for RebuildSource {
    fn factory(&mut self, component: Digest) -> Result<Arc<dyn BackendFactory>, Fault> {
        self.factory_with_budgets(component, self.genesis.settings.budgets)
    }

    fn factory_with_budgets(&mut self, component: Digest, budgets: Budgets) -> Result<Arc<dyn BackendFactory>, Fault> {
        // The replica hands out an upgrade only once its component is here, so this is a fault of the node.
        self.load_backend(&self.genesis.running(component, budgets))
            .map_err(|error| Fault::Host(format!("cannot load component {component}: {error}")))
    }
}

impl RebuildSource {
    /// The state of a service at its snapshot, which is read into the database if it came from another node. None for other
    /// backends.
    fn find_checkpoint(&self, meta: &SnapshotMeta) -> Result<Option<Arc<Checkpoint>>, RebuildError> {
        let snapshots = self.store.snapshots();
        if let Some(checkpoint) = snapshots.checkpoint(self.incarnation, meta.position)? {
            // A killed process may have left one.
            snapshots.remove_export(self.incarnation, meta.position)?;
            return Ok(Some(checkpoint));
        }
        let mut reader = snapshots.open(self.incarnation, meta.position)?;
        let header = reader.full_header()?;
        if !HostPart::decode(&header.host).is_ok_and(|host| service_state::is_of_service(&host)) {
            return Ok(None);
        }
        // A snapshot that does not belong here must not take the place of the state.
        let (head, _) = self.head(header)?;
        let mut chunks = || reader.next().map_err(|error| error.to_string());
        let checkpoint = match service_state::import(&snapshots, self.incarnation, &head, &mut chunks) {
            Ok(checkpoint) => checkpoint,
            Err(ImportError::Store(error @ StoreError::DiskFull { .. })) => return Err(error.into()),
            Err(error) => {
                snapshots.reject_state(self.incarnation, meta.position, &error.to_string());
                return Err(StartError::from(error).into());
            }
        };
        snapshots.remove_export(self.incarnation, meta.position)?;
        Ok(Some(checkpoint))
    }

    /// Why the state of a service is not here any more though the log goes on from it; none if that is not so.
    pub(super) fn lost_state(&self) -> Option<String> {
        let snapshots = self.store.snapshots();
        match &self.checkpoint {
            Some(checkpoint) => checkpoint.damage().map(str::to_owned),
            None => snapshots.lost_state(self.incarnation, self.snapshot.as_ref()?.position),
        }
    }

    /// Restores the machine of a snapshot, with the component that wrote it.
    pub(super) fn open_snapshot(&self, meta: &SnapshotMeta) -> Result<Machine, RebuildError> {
        let open = || self.store.snapshots().open(self.incarnation, meta.position);
        let mut reader = open()?;
        let header = reader.full_header()?;
        if !self.is_background && reader.left_bytes() > read_ahead::MIN_BYTES {
            if let Ok(mut chunks) = read_ahead(move || reader.next().map_err(|error| error.to_string())) {
                return self.restore(header, &mut chunks);
            }
            // There is no thread for it.
            reader = open()?;
        }
        self.restore(header, &mut || {
            self.yield_if_background();
            reader.next().map_err(|error| error.to_string())
        })
    }

    /// Restores a machine from the header and the chunks of a snapshot.
    pub(super) fn restore(
        &self,
        header: SnapshotHeader,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Machine, RebuildError> {
        let (head, factory) = self.head(header)?;
        Ok(Machine::restore(head, &*factory, chunks)?)
    }

    /// Checks that a snapshot belongs to this cluster, and loads its component.
    fn head(&self, header: SnapshotHeader) -> Result<(SnapshotHead, Arc<dyn BackendFactory>), RebuildError> {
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
        let factory = self.load_backend(&head.genesis())?;
        Ok((head, factory))
    }

    pub(super) fn yield_if_background(&self) {
        if self.is_background {
            std::thread::yield_now();
        }
    }

    /// Returns the size in bytes of the snapshot from which the machine was made.
    pub(super) fn snapshot_size(&self, meta: &SnapshotMeta) -> Result<u64, RebuildError> {
        if let Some(checkpoint) = &self.checkpoint {
            return Ok(checkpoint.size_bytes()?);
        }
        let (_, identity) = self.store.snapshots().open_raw(self.incarnation, meta.position)?;
        Ok(identity.size_bytes)
    }

    fn load_backend(&self, genesis: &Genesis) -> Result<Arc<dyn BackendFactory>, RebuildError> {
        let component = genesis.component;
        self.backends.load(genesis, &self.meter).map_err(|error| match error {
            BackendError::Store(error) => {
                RebuildError::MissingComponent(MissingComponent { component, reason: error.to_string() })
            }
            error => RebuildError::Backend(error),
        })
    }
}

/// Returns the header for a snapshot of a machine.
pub(in crate::node) fn snapshot_header(machine: &Machine, meta: &SnapshotMeta) -> SnapshotHeader {
    SnapshotHeader {
        cluster: machine.cluster(),
        meta: meta.clone(),
        backend: machine.component(),
        chain: machine.chain(),
        host: machine.encode_host_part(),
    }
}
