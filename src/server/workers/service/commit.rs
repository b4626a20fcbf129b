//! Commits a service's frozen changes to its database, on a thread of its own.

use std::sync::Arc;

use crate::machine::RequestIdChanges;
use crate::server::workers::rebuild::RebuildSource;
use crate::service::State;
use crate::store::{Checkpoint, SnapshotHeader, StoreError};

/// The changes since the previous checkpoint.
pub(in crate::server::workers) struct CommitTask {
    pub(super) header: SnapshotHeader,
    pub(super) state: State,
    pub(in crate::server::workers) request_ids: RequestIdChanges,
    pub(super) before: Arc<Checkpoint>,
    pub(super) source: RebuildSource,
    /// The host's count when the task began.
    pub(super) restore_count: u64,
}

/// The result of a [`CommitTask`].
pub(crate) struct CommitResult {
    pub(super) restore_count: u64,
    pub(super) committed: Result<Committed, CommitError>,
}

/// A durable checkpoint.
pub(super) struct Committed {
    pub(super) checkpoint: Arc<Checkpoint>,
    pub(super) size_bytes: u64,
    /// Keeps the old changes alive, so that the host's thread does not have to free them.
    pub(super) frozen: State,
}

/// Why there is no new checkpoint.
pub(in crate::server::workers) enum CommitError {
    /// The database is unchanged, for example because the disk is full.
    NotStarted(String),
    /// The contents of the database are unknown.
    DatabaseFailed(String),
}

impl CommitTask {
    pub(in crate::server::workers) fn run(self) -> CommitResult {
        let committed = match self.before.check_room(&self.state, &self.request_ids) {
            Ok(()) => self.commit().map_err(|error| CommitError::DatabaseFailed(error.to_string())),
            Err(error) => Err(CommitError::NotStarted(error.to_string())),
        };
        CommitResult { restore_count: self.restore_count, committed }
    }

    pub(in crate::server::workers) fn failed(&self, error: CommitError) -> CommitResult {
        CommitResult { restore_count: self.restore_count, committed: Err(error) }
    }

    /// Commits, and compacts the file if most of it is free.
    fn commit(&self) -> Result<Committed, StoreError> {
        let checkpoint = self.before.commit(&self.state, &self.header, &self.request_ids)?;
        let snapshots = self.source.store.snapshots();
        let checkpoint = snapshots.shrink_state(self.source.incarnation, checkpoint, self.state.stored_bytes())?;
        Ok(Committed {
            size_bytes: checkpoint.size_bytes()?,
            checkpoint: Arc::new(checkpoint),
            frozen: self.state.clone(),
        })
    }
}
