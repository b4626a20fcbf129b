//! Temporary databases for the changes of a migration, which do not fit into memory and cannot be committed before it ends.
//!
//! The file has the tables of a state database. It lies beside the folders of the peers, and is removed once nobody has it
//! open, or by the next start.

use std::iter;
use std::sync::Arc;

use bytes::Bytes;

use crate::service::{Base, Change, Scratch};
use crate::store::state::database::{Checkpoint, StateDatabase};
use crate::store::{SnapshotHeader, StoreError};

/// A temporary database.
pub(in crate::store) struct ScratchDatabase {
    database: Arc<StateDatabase>,
    /// Each commit needs a header. Nobody reads it.
    header: SnapshotHeader,
}

impl ScratchDatabase {
    /// Creates an empty one on the disk of a checkpoint.
    pub(in crate::store) fn beside(checkpoint: &Checkpoint) -> Result<Self, StoreError> {
        let header = SnapshotHeader { host: Bytes::new(), ..checkpoint.header().clone() };
        let database = checkpoint.database();
        Ok(Self { database: Arc::new(database.waiting_for_space(|| database.create_temporary())?), header })
    }
}

impl Scratch for ScratchDatabase {
    /// Waits while the disk is full: all peers must come to the same result, so the migration cannot fail for that.
    fn write(&mut self, changes: &mut dyn Iterator<Item = Change>) -> Result<Arc<dyn Base>, String> {
        let written = self
            .database
            .waiting_for_space(|| self.database.write(changes.map(Ok), iter::empty(), Some((&self.header, 0))));
        match written.and_then(|()| self.database.checkpoint()) {
            Ok(entries) => Ok(Arc::new(entries)),
            Err(error) => Err(error.to_string()),
        }
    }
}
