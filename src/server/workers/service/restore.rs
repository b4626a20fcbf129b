//! Restores a service's machine from the checkpoint in its database.

use std::sync::Arc;

use crate::machine::{HostPart, Kind, Machine, StartError};
use crate::raft::SnapshotMeta;
use crate::server::workers::rebuild::{RebuildError, RebuildSource};
use crate::server::workers::service_state::{self, ImportError};
use crate::store::{Checkpoint, StoreError};

impl RebuildSource {
    /// Opens a machine at the latest checkpoint. Returns `None` if the database does not exist yet, or the snapshot is
    /// a backend's.
    pub(in crate::server::workers) fn open_checkpoint(&mut self) -> Result<Option<Machine>, RebuildError> {
        if let (None, Some(meta)) = (&self.checkpoint, &self.snapshot) {
            self.checkpoint = self.find_checkpoint(meta)?;
        }
        let Some(checkpoint) = &self.checkpoint else { return Ok(None) };
        let (mut head, factory) = self.head(checkpoint.header().clone())?;
        checkpoint.read_request_ids(&mut head.host)?;
        Ok(Some(service_state::machine_at(checkpoint, head, &factory)?))
    }

    /// Opens the checkpoint of a snapshot, importing it first if it came from another node. `None` for a backend.
    fn find_checkpoint(&self, meta: &SnapshotMeta) -> Result<Option<Arc<Checkpoint>>, RebuildError> {
        let snapshots = self.store.snapshots();
        if let Some(checkpoint) = snapshots.checkpoint(self.incarnation, meta.position)? {
            // A killed process might have left the exported file behind.
            snapshots.remove_export(self.incarnation, meta.position)?;
            return Ok(Some(checkpoint));
        }
        let mut reader = snapshots.open(self.incarnation, meta.position)?;
        let header = reader.full_header()?;
        if !HostPart::decode(&header.host).is_ok_and(|host| host.kind() == Kind::Service) {
            return Ok(None);
        }
        // A snapshot of another cluster must not replace the state.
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

    /// Returns the reason if the state, on which the log builds, is missing or damaged.
    pub(in crate::server::workers) fn lost_state(&self) -> Option<String> {
        let snapshots = self.store.snapshots();
        match &self.checkpoint {
            Some(checkpoint) => checkpoint.damage().map(str::to_owned),
            None => snapshots.lost_state(self.incarnation, self.snapshot.as_ref()?.position),
        }
    }
}
