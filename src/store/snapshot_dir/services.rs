//! The operations of [`Snapshots`] that concern only services.
//!
//! A service's checkpoint takes the place of a snapshot file. When a file is needed, for a transfer to another node or
//! for the archive, the checkpoint is written to one: an *export*. All exports of a checkpoint are identical, so an
//! interrupted transfer can resume from a new one.

use std::path::Path;
use std::sync::{Arc, PoisonError};

use super::snapshots::Snapshots;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files;
use crate::store::snapshot::names::{self, file_name};
use crate::store::state::compaction;
use crate::store::state::database::{FILE_NAME, read_header};
use crate::store::{Checkpoint, SnapshotHeader, StateLoader, StoreError, StoredPeer, peer_dir};
use crate::types::{Incarnation, LogPosition};

impl Snapshots {
    /// Returns a service's checkpoint if it is at `position`. A snapshot file with the same position but a different
    /// hash chain arrived later and supersedes the checkpoint, so the result is `None`.
    ///
    /// # Errors
    /// [`StoreError`] if the database cannot be opened or is damaged.
    pub fn checkpoint(
        &self,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<Option<Arc<Checkpoint>>, StoreError> {
        // An error is kept for later, because a snapshot file may supersede a damaged database.
        let database = match self.states.open(incarnation) {
            Ok(None) => return Ok(None),
            database => database,
        };
        let file = match self.open_file(incarnation, position) {
            Err(StoreError::SnapshotMissing { .. }) => None,
            file => Some(file?),
        };

        let checkpoint = match database.and_then(|open| open.map(|database| Checkpoint::latest(&database)).transpose())
        {
            // The leader sent the file because the database is damaged.
            Err(error) if file.is_some() && error.damage().is_some() => None,
            checkpoint => checkpoint?,
        };

        let is_current = |found: &Checkpoint| {
            let header = found.header();
            header.meta.position == position && file.as_ref().is_none_or(|file| file.header().chain == header.chain)
        };
        Ok(checkpoint.filter(is_current).map(Arc::new))
    }

    /// Explains why a peer's state is unavailable even though the log continues from it at `position`. Returns
    /// `None` if the state is available.
    #[must_use]
    pub fn lost_state(&self, incarnation: Incarnation, position: LogPosition) -> Option<String> {
        if !self.states.is_service(incarnation).unwrap_or_default() {
            return self.file_damage(incarnation, position);
        }
        if let Some(damage) = self.damage(incarnation) {
            return Some(damage);
        }
        let path = self.states.path(incarnation);
        match self.open(incarnation, position) {
            Err(StoreError::SnapshotMissing { .. }) if path.exists() => {
                Some(format!("{} has another state than that at entry {}", path.display(), position.index))
            }
            Err(StoreError::SnapshotMissing { .. }) => Some(format!("{} is missing", path.display())),
            opened => opened.err()?.damage(),
        }
    }

    /// Sets the callback for damage in a state or a snapshot. It is called on the thread that found the
    /// damage, and must not use the store. Only the first callback that is set takes effect.
    pub fn on_damage(&self, listener: impl Fn(Incarnation) + Send + Sync + 'static) {
        self.states.damage_listener.set(Box::new(listener));
    }

    /// Describes any damage found in a service's state since it was last replaced.
    #[must_use]
    pub fn damage(&self, incarnation: Incarnation) -> Option<String> {
        self.states.damage_mark(incarnation).reason().map(str::to_owned)
    }

    /// Records that the snapshot at `position`, which was meant to replace a service's state, cannot be imported. The
    /// peer's state counts as damaged until it is replaced.
    pub fn reject_state(&self, incarnation: Incarnation, position: LogPosition, reason: &str) {
        let path = self.path(incarnation, position);
        self.states.damage_mark(incarnation).set(format!("{} cannot be imported: {reason}", path.display()));
    }

    /// Aborts service commits that are waiting for disk space, so that the node can stop.
    pub fn cancel_waiting_commits(&self) {
        self.states.cancel_waiting();
    }

    /// Whether a service's commit or migration is waiting for disk space. Does not block.
    #[must_use]
    pub fn is_waiting_for_space(&self, incarnation: Incarnation) -> bool {
        self.states.is_waiting_for_space(incarnation)
    }

    /// Starts to write a new state database for a service.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn load_state(&self, incarnation: Incarnation) -> Result<StateLoader, StoreError> {
        files::create_dir(self.disk.as_ref(), &self.dir(incarnation))?;
        self.states.load(incarnation, None)
    }

    /// Moves a service's state to a smaller file if most of the current file is free space, and returns the checkpoint
    /// to continue with. `checkpoint` must be the latest one, and `entries_bytes` the size of its entries.
    ///
    /// # Errors
    /// A [`StoreError`] if it is unknown whether the old or the new file is now the peer's database.
    pub fn shrink_state(
        &self,
        incarnation: Incarnation,
        checkpoint: Checkpoint,
        entries_bytes: u64,
    ) -> Result<Checkpoint, StoreError> {
        compaction::shrink(&self.states, incarnation, checkpoint, entries_bytes)
    }

    /// Estimates how many bytes [`open_raw`](Self::open_raw) has to write to export the snapshot. Returns 0 if the file
    /// exists.
    ///
    /// # Errors
    /// The same errors as [`open`](Self::open).
    pub fn export_bytes(&self, incarnation: Incarnation, position: LogPosition) -> Result<u64, StoreError> {
        let reader = self.open(incarnation, position)?;
        Ok(if reader.is_file() { 0 } else { reader.left_bytes() })
    }

    /// Writes a checkpoint to a snapshot file, unless the file exists.
    pub(super) fn export(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        let mut reader = self.open(incarnation, position)?;
        if reader.is_file() {
            return Ok(());
        }
        let mut writer = self.create(incarnation, &reader.full_header()?)?;
        while let Some(chunk) = reader.next()? {
            writer.write(&chunk)?;
        }
        writer.finish().map(drop)
    }

    /// Removes a snapshot file if the state database covers it. Readers that have the file open can still read all of
    /// it.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn remove_export(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        if !self.states.exists(incarnation)? {
            return Ok(());
        }
        let _exporting = self.exporting.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = self.states.open(incarnation)? else {
            return Ok(());
        };
        // A snapshot received from another node is not in the database yet.
        if Checkpoint::latest(&database)?.header().meta.position.index < position.index {
            return Ok(());
        }
        let unwanted = file_name(position);
        files::remove_large_files(self.disk.as_ref(), &self.dir(incarnation), |name| name == unwanted)
    }
}

/// Adopts each checkpoint that is newer than the snapshot in its peer's log. That happens if the node crashed after the
/// commit but before the log recorded it.
///
/// If the snapshot that the log refers to exists as a file, another node might have sent it to replace the state. The
/// file then takes precedence over the database.
pub(in crate::store) fn adopt_checkpoints(
    disk: &dyn Disk,
    snapshot_dir: &Path,
    peers: &mut [StoredPeer],
) -> Result<(), StoreError> {
    for StoredPeer { incarnation, restored, .. } in peers {
        let path = peer_dir::path_in(snapshot_dir, *incarnation).join(FILE_NAME);
        let recorded = restored.snapshot.as_ref().map(|meta| meta.position);
        let recorded_file = recorded.map(|position| names::path_in(snapshot_dir, *incarnation, position));
        let has_file = recorded_file.map(|path| files::size_bytes(disk, &path)).transpose()?.flatten().is_some();
        if has_file || files::size_bytes(disk, &path)?.is_none() {
            continue;
        }

        match read_header(disk, &path) {
            Ok(SnapshotHeader { meta, .. }) => {
                let LogPosition { term, index } = meta.position;
                let is_ahead = index > recorded.unwrap_or_default().index;
                if is_ahead && restored.term_at(index) == Some(term) {
                    restored.snapshot = Some(restored.at_present_nodes(meta));
                }
            }
            // This affects only one peer, which reports the details when it starts.
            Err(error) => tracing::debug!(peer = %incarnation, %error, "the state of a service cannot be opened"),
        }
    }
    Ok(())
}
