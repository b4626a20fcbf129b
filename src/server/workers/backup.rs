//! Describes the state of a peer's machine for a backup.

use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::machine::{Machine, Ruling, Runner};
use crate::server::workers::backend::reproducibility::audit::{Audit, AuditFailure, Finding};
use crate::server::workers::rebuild::RebuildSource;
use crate::store::{SnapshotReader, StoreError};
use crate::types::{Digest, HashChain, Index, LogPosition};

/// How long a backup waits for its replay. Its client hears nothing meanwhile.
const MAX_CHECK_TIME: Duration = Duration::from_secs(2);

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

/// Replays a backend's log as a restore would, before the backup begins.
pub(super) struct BackupCheck {
    pub(super) state: BackupState,
    pub(super) reply: BackupReply,
    pub(super) audit: Audit,
    pub(super) source: RebuildSource,
    /// Whether the backup is refused unless the replay succeeds in time.
    pub(super) needs_proof: bool,
}

impl BackupCheck {
    pub(super) fn run(mut self) -> Option<Finding> {
        let start = Instant::now();
        let (is_accepted, finding) = match self.audit.check(&mut self.source, &|| start.elapsed() > MAX_CHECK_TIME) {
            Ok(()) => (true, None),
            Err(AuditFailure::Inconclusive | AuditFailure::FatalSample(_)) => (!self.needs_proof, None),
            Err(AuditFailure::Found(finding)) => (false, Some(finding)),
        };
        // The client may have disconnected.
        let _ = self.reply.send(if is_accepted { Ok(self.state) } else { Err(BackupRefusal::NotRestorable) });
        finding
    }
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
