//! Temporary databases for migrations, whose changes do not fit in memory and cannot be committed until the end.
//!
//! The file has the same tables as a state database. It is located beside the peer directories, and is removed when it
//! is closed or on the next start.

use std::iter;
use std::sync::Arc;

use bytes::Bytes;

use super::checkpoint::Checkpoint;
use super::database::StateDatabase;
use crate::service::{Base, Change, Scratch};
use crate::store::{SnapshotHeader, StoreError};

/// A temporary database.
pub(super) struct ScratchDatabase {
    database: Arc<StateDatabase>,
    /// Every commit needs a header. This one is never read.
    header: SnapshotHeader,
}

impl ScratchDatabase {
    /// Creates an empty database on the same disk as `checkpoint`.
    pub(super) fn beside(checkpoint: &Checkpoint) -> Result<Self, StoreError> {
        let header = SnapshotHeader { host: Bytes::new(), ..checkpoint.header().clone() };
        let database = checkpoint.database();
        Ok(Self { database: Arc::new(database.waiting_for_space(|| database.create_temporary())?), header })
    }
}

impl Scratch for ScratchDatabase {
    /// Waits while the disk is full. All peers must reach the same result, so a full disk must not fail the migration.
    fn write(&mut self, changes: &mut dyn Iterator<Item = Change>) -> Result<Arc<dyn Base>, String> {
        let written = self
            .database
            .waiting_for_space(|| self.database.write(changes.map(Ok), iter::empty(), Some((&self.header, 0))));
        match written.and_then(|()| Checkpoint::latest(&self.database)) {
            Ok(entries) => Ok(Arc::new(entries)),
            Err(error) => Err(error.to_string()),
        }
    }
}
