//! Describes the state of a peer's machine for a backup.

use tokio::sync::oneshot;

use crate::machine::{Machine, Ruling, Runner};
use crate::server::workers::rebuild::RebuildSource;
use crate::store::{SnapshotReader, StoreError};
use crate::types::{Digest, HashChain, Index, LogPosition};

pub(crate) type BackupReply = oneshot::Sender<Result<BackupState, BackupRefusal>>;

/// Why a peer takes no backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupRefusal {
    #[error("the peer's snapshot cannot be read: {0}")]
    Unreadable(#[from] StoreError),
    #[error(
        "the backup could not be restored, because the backend's snapshots do not reproduce it: see `zraft status`, \
         and upgrade to a corrected build"
    )]
    NotRestorable,
}

/// The state of a machine, as the snapshot and the log that lead to it.
pub(crate) struct BackupState {
    /// The snapshot from which the machine would be rebuilt. It stays readable even if a newer one replaces it.
    pub(crate) snapshot: Option<SnapshotReader>,
    /// The last entry applied.
    pub(crate) position: LogPosition,
    /// Its time.
    pub(crate) time_ms: u64,
    pub(crate) chain: HashChain,
    pub(crate) component: Digest,
    pub(crate) session_count: usize,
    /// The rulings on entries after the snapshot.
    pub(crate) rulings: Vec<(Index, Ruling)>,
}

impl BackupState {
    /// Returns the current state, or `None` if there is no machine.
    pub(super) fn of(runner: &Runner, source: &RebuildSource) -> Option<Result<Self, StoreError>> {
        let machine = runner.machine()?;
        let open = |position| match source.checkpoint.clone() {
            Some(checkpoint) => Ok(SnapshotReader::of_checkpoint(checkpoint)),
            None => source.store.snapshots().open(source.incarnation, position),
        };
        let snapshot = source.snapshot.as_ref().map(|meta| open(meta.position)).transpose();
        Some(snapshot.map(|snapshot| Self::new(snapshot, machine, runner)))
    }

    fn new(snapshot: Option<SnapshotReader>, machine: &Machine, runner: &Runner) -> Self {
        Self {
            snapshot,
            position: machine.applied(),
            time_ms: machine.time_ms(),
            chain: machine.chain(),
            component: machine.component(),
            session_count: machine.session_count(),
            rulings: runner.target().rulings().to_vec(),
        }
    }
}
