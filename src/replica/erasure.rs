//! Trims the log on request, so that it no longer has data that was deleted from the state.
//!
//! An erasure overrides the schedule of snapshots and `kept_log_count`. Entries that a follower, a backup or the archive
//! needs still stay.

use crate::replica::Replica;
use crate::types::Index;

/// Why a replica still has entries that it was asked to discard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TrimObstacle {
    /// Its machine has only reached this entry.
    #[error("it has only applied the log up to entry {0}")]
    Behind(Index),
    /// It waits for the leader's state.
    #[error("it is in quarantine")]
    Quarantine,
    /// Its snapshot is not durable yet.
    #[error("it is still taking its snapshot")]
    Snapshot,
    /// Its snapshot has failed.
    #[error("its snapshot has failed")]
    SnapshotFailed,
    /// Only the log leads to its state.
    #[error("it keeps its log, because snapshots do not reproduce its backend: see `zraft status`")]
    LossySnapshots,
    /// The archive lacks entries. The log begins with this one.
    #[error("it keeps its log from entry {0} until the archive has it")]
    Archive(Index),
    /// Something else needs the log, which begins with this entry.
    #[error("it still needs its log from entry {0}, for example for a backup in progress or a follower that lags")]
    Needed(Index),
}

impl Replica {
    /// Takes the next step towards a snapshot at `index` or later, and a log without earlier entries.
    ///
    /// # Errors
    /// [`TrimObstacle`] until that is reached. The driver carries out the effects, and calls again.
    pub fn trim_log_before(&mut self, index: Index) -> Result<(), TrimObstacle> {
        if self.quarantine().is_some() {
            return Err(TrimObstacle::Quarantine);
        }
        if self.applied < index {
            return Err(TrimObstacle::Behind(self.applied));
        }

        let snapshots = &mut self.snapshots;
        let is_new = index > snapshots.erased_through;
        snapshots.erased_through = snapshots.erased_through.max(index);
        if self.raft.snapshot_index() < index {
            if snapshots.keeps_log {
                return Err(TrimObstacle::LossySnapshots);
            }
            // Each erasure gets one attempt, even while snapshots fail.
            snapshots.is_wanted_soon |= snapshots.latest_index < index && (is_new || snapshots.failures == 0);
            let is_pending = snapshots.is_wanted_soon || snapshots.is_writing() || snapshots.failures == 0;
            return Err(if is_pending { TrimObstacle::Snapshot } else { TrimObstacle::SnapshotFailed });
        }

        self.discard_unneeded_log();
        let first = self.raft.status().first;
        if first >= index {
            Ok(())
        } else if self.kept_for_archive(index.prev()) > 0 {
            Err(TrimObstacle::Archive(first))
        } else {
            Err(TrimObstacle::Needed(first))
        }
    }
}
