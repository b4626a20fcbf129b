//! Builds the first snapshot of a cluster that is created from a backup.
//!
//! A machine is restored from the backup's snapshot and replays the log that follows it. It does so under the old
//! cluster's ID, seed and settings, which determine what the component sees. The result must match the backup's hash
//! chain. The state then [begins a timeline](Machine::begin_timeline), and is written as a snapshot of the new cluster,
//! whose log starts after it. A backend must be able to restore that snapshot, since every peer starts from it. A forced
//! recovery does the same with the files of its peer. A [`hand_over`] can follow.

pub(crate) mod contradiction;
mod hand_over;
pub(crate) mod lineage;
pub(crate) mod machine;
pub(crate) mod piece;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::machine::{Budget, ComponentSource, Factory, Fault, Genesis, Kind, Machine, PLAUSIBLE_MS, StartError};
use crate::protocol::{HandOver, MAX_COMPONENT_BYTES, MAX_CONFIG_BYTES};
use crate::raft::{Configuration, SnapshotMeta};
use crate::server::workers::backend::snapshot::{SnapshotFailure, write_machine};
use crate::server::workers::components::{ComponentRegistry, RegistryError};
use crate::server::workers::rebuild::snapshot_header;
use crate::server::workers::restoration::contradiction::Contradiction;
use crate::server::workers::restoration::machine::{RestoredMachine, Storage, head_of};
use crate::server::workers::restoration::piece::{FailedBatch, Piece};
use crate::settings::{Budgets, Setting};
use crate::store::{BackupError, BackupHeader, BackupPart, BackupReader, SnapshotHeader, Snapshots, StoreError};
use crate::types::{ClusterId, Digest, Incarnation, Index};
use crate::wasm::generate_seed;

/// Maximum total size of a backup's components, in bytes. They stay in memory until the state is restored. Each has at
/// most 64 MiB, and most backups have only one; others come from upgrades since the last snapshot.
const MAX_COMPONENTS_BYTES: usize = 1 << 30;

/// The new cluster, as far as it is known before the backup is read.
pub(crate) struct Restoration {
    pub(crate) registry: Arc<ComponentRegistry>,
    pub(crate) snapshots: Snapshots,
    /// Disk space that the snapshot must leave free, in bytes.
    pub(crate) min_free_bytes: u64,
    pub(crate) cluster: RestoredId,
    /// The peer that gets the snapshot.
    pub(crate) first: Incarnation,
    pub(crate) configuration: Configuration,
    /// The settings that override those of the backup.
    pub(crate) changes: Vec<Setting>,
    pub(crate) now_ms: u64,
    /// The budget for the entries of a stopped node.
    pub(crate) budget: Budget,
}

/// The ID of the new cluster.
pub(crate) enum RestoredId {
    /// A forced recovery keeps the ID.
    Given(ClusterId),
    /// It follows from this random number and the backup, as [`lineage`] describes.
    Derived { nonce: u64 },
}

/// The initial state of the new cluster. Its snapshot is durable.
pub(crate) struct RestoredCluster {
    pub(crate) meta: SnapshotMeta,
    pub(crate) genesis: Genesis,
    pub(crate) component: Bytes,
    /// The linear memory of a backend with that state. Zero for a service.
    pub(crate) memory_bytes: u64,
    /// [`HandOver::Kept`] while the backend's instance might hold a generator of the original cluster.
    pub(crate) hand_over: HandOver,
}

/// Why a backup was not restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestorationError {
    #[error("the backup cannot be used: {0}")]
    Backup(#[from] BackupError),
    #[error("the backup cannot be used: {0}")]
    Invalid(String),
    #[error("a component of the backup cannot run here: {0}")]
    Backend(#[from] RegistryError),
    #[error("the state in the backup cannot be restored: {0}")]
    Start(#[from] StartError),
    #[error(
        "the backend cannot apply the backup's entries {from} to {to}: {fault}; a backup of a stopped node can be made \
         again with --to, to end before them"
    )]
    Apply { from: Index, to: Index, fault: Fault },
    #[error(transparent)]
    Diverged(#[from] Contradiction),
    #[error("its backend cannot restore its own snapshot of the state, so no peer could start: {0}")]
    Unloadable(StartError),
    #[error("the settings cannot be changed: {0}")]
    Settings(String),
    #[error("the clock shows 2090 or later, which would use up the IDs: set it")]
    ClockAhead,
    #[error("there is no room for the state on this node's disk")]
    NoRoom,
    #[error("the restored state cannot be written: {0}")]
    Write(#[from] SnapshotFailure),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Restoration {
    /// Restores the state from a backup as it is uploaded, and writes it to disk. This runs components, so the calling
    /// thread needs a stack that is large enough for guests.
    pub(crate) fn run(&self, mut upload: impl FnMut() -> Option<Bytes>) -> Result<RestoredCluster, RestorationError> {
        let mut backup = BackupReader::new(|| Ok(upload()));
        let header = backup.header()?;
        self.check(&header)?;
        let cluster = match self.cluster {
            RestoredId::Given(cluster) => cluster,
            RestoredId::Derived { nonce } => lineage::restored_id(nonce, header.genesis.cluster, header.chain),
        };

        let mut components =
            Components { registry: &self.registry, genesis: &header.genesis, uploaded: BTreeMap::new() };
        let storage = Storage { snapshots: self.snapshots.clone(), peer: self.first };
        let add = |component, budgets| components.add(component, budgets);
        let (mut restored, mut next) = RestoredMachine::open(&mut backup, &header.genesis, storage, None, add)?;
        while let Some(part) = next {
            match part {
                BackupPart::Component(component) => {
                    drop(components.add(component, restored.machine.settings().base.budgets)?);
                }
                BackupPart::Entries(entries) => {
                    for piece in Piece::of_backup(&header, entries, self.budget) {
                        self.replay(piece, &mut restored, cluster, &mut components)?;
                    }
                }
                // The reader has checked the order of the parts, and the component has read what it needs of the state.
                BackupPart::Header(_) | BackupPart::Snapshot(_) | BackupPart::State(_) | BackupPart::End => {}
            }
            next = backup.next()?;
        }

        let machine = &mut restored.machine;
        machine.override_settings(self.changes.clone(), &mut components).map_err(RestorationError::Settings)?;
        machine.begin_timeline(header.made_ms, self.now_ms, generate_seed()).map_err(StartError::from)?;
        let (component, settings) = (machine.component(), machine.settings().base);
        let genesis = Genesis { cluster, component, settings, config: header.genesis.config.clone() };
        let component = components.bytes(genesis.component)?;
        let memory_bytes = machine.memory().map_or(0, |memory| memory.used_bytes);
        let kind = machine.kind();
        let hand_over = if machine.is_exact() && machine.has_drawn_random() {
            HandOver::Kept { reason: "no hand-over was wanted".to_owned() }
        } else {
            HandOver::Needless
        };

        let created =
            RestoredCluster { meta: self.write(restored, cluster)?, genesis, component, memory_bytes, hand_over };
        // The machine that has written the snapshot is gone by now.
        if kind == Kind::Backend
            && let Err(error) = self.load(&created)
        {
            self.snapshots.remove_one(self.first, created.meta.position)?;
            return Err(error);
        }
        Ok(created)
    }

    fn check(&self, header: &BackupHeader) -> Result<(), RestorationError> {
        if self.now_ms >= PLAUSIBLE_MS.end {
            return Err(RestorationError::ClockAhead);
        }

        let Genesis { config, settings, .. } = &header.genesis;
        settings.check().map_err(|error| RestorationError::Invalid(error.to_string()))?;
        if config.len() > MAX_CONFIG_BYTES {
            return Err(RestorationError::Invalid("the backend's config is too large".to_owned()));
        }
        let wanted_bytes = header.size_hint_bytes.saturating_add(self.min_free_bytes);
        if self.snapshots.free_bytes()? < wanted_bytes { Err(RestorationError::NoRoom) } else { Ok(()) }
    }

    fn replay(
        &self,
        mut piece: Piece,
        restored: &mut RestoredMachine,
        cluster: ClusterId,
        components: &mut Components<'_>,
    ) -> Result<(), RestorationError> {
        while !piece.entries.is_empty() {
            let count = piece.max_batch_entries(&restored.machine);
            let applied = piece.apply(count, &mut restored.machine, components, |problem| tracing::warn!("{problem}"));
            applied.map_err(|FailedBatch { from, to, fault }| RestorationError::Apply { from, to, fault })?;
            if restored.has_many_changes() {
                restored.commit(cluster, self.configuration.clone())?;
            }
        }
        piece.check(&restored.machine)?;
        Ok(())
    }

    /// Writes the first snapshot of the new cluster.
    fn write(&self, mut restored: RestoredMachine, cluster: ClusterId) -> Result<SnapshotMeta, RestorationError> {
        let meta = restored.meta(self.configuration.clone());
        if restored.machine.kind() == Kind::Service {
            restored.commit(cluster, self.configuration.clone())?;
        } else {
            let header = SnapshotHeader { cluster, ..snapshot_header(&restored.machine, &meta) };
            write_machine(&mut restored.machine, self.snapshots.create(self.first, &header)?, &|| {})?;
        }
        Ok(meta)
    }

    /// Restores a backend from the first snapshot, as its peers will.
    fn load(&self, created: &RestoredCluster) -> Result<Machine, RestorationError> {
        let RestoredCluster { meta, genesis, component, .. } = created;
        let factory = self.registry.factory(genesis, component)?;
        let mut snapshot = self.snapshots.open(self.first, meta.position)?;
        let head = head_of(snapshot.full_header()?, genesis, genesis.component)?;

        let restored = Machine::restore(head, &factory, &mut || snapshot.next().map_err(|error| error.to_string()));
        restored.map_err(RestorationError::Unloadable)
    }
}

/// The components that have been read from the backup so far.
struct Components<'a> {
    registry: &'a ComponentRegistry,
    /// What the old cluster was created with.
    genesis: &'a Genesis,
    uploaded: BTreeMap<Digest, Bytes>,
}

impl Components<'_> {
    /// Compiles a component, test-starts it within these budgets, and stores it.
    fn add(&mut self, component: Bytes, budgets: Budgets) -> Result<Factory, RestorationError> {
        let total_bytes = self.uploaded.values().map(Bytes::len).sum::<usize>() + component.len();
        if component.len() as u64 > MAX_COMPONENT_BYTES || total_bytes > MAX_COMPONENTS_BYTES {
            return Err(RestorationError::Invalid("its components are too large".to_owned()));
        }
        let digest = Digest::of(&component);
        let factory = self.registry.prepare(&self.genesis.running(digest, budgets), &component)?;
        self.uploaded.insert(digest, component);
        Ok(factory)
    }

    fn bytes(&self, digest: Digest) -> Result<Bytes, RestorationError> {
        let missing = || RestorationError::Invalid(format!("it lacks component {digest}"));
        self.uploaded.get(&digest).cloned().ok_or_else(missing)
    }
}

impl ComponentSource for Components<'_> {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        let missing = || Fault::Host(format!("the backup lacks component {component}"));
        let bytes = self.uploaded.get(&component).ok_or_else(missing)?;
        let factory = self.registry.factory(&self.genesis.running(component, budgets), bytes);
        factory.map_err(|error| Fault::Host(error.to_string()))
    }
}
