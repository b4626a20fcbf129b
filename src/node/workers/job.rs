//! The jobs of a peer's machine, and what it reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::oneshot;

use crate::access::AccessControl;
use crate::feature_level::FeatureLevel;
use crate::machine::{Applied, ApplyFailure, SessionTerms};
use crate::node::components::MissingComponent;
use crate::node::workers::backend::build::Built;
use crate::node::workers::backend::query_batch::Returned;
use crate::node::workers::backend::snapshot::SnapshotResult;
use crate::node::workers::backup::BackupState;
use crate::node::workers::canary::CanaryOrder;
use crate::node::workers::service::commit::CommitResult;
use crate::node::workers::service::live_queries::LiveJob;
use crate::raft::SnapshotMeta;
use crate::replica::{Job, Query, QueryAnswer};
use crate::settings::ClusterSettings;
use crate::store::StoreError;
use crate::types::{Digest, HashChain, Index, SessionId};

/// A job for a [`MachineHost`](crate::node::workers::host::MachineHost).
pub(in crate::node) enum MachineJob {
    /// Makes the machine from the peer's snapshot, or a new one. The first job of every host.
    Start(Option<SnapshotMeta>),
    /// A job of the replica.
    Replica(Job),
    /// Drops the machine until the next job that needs it.
    Unload,
    /// Tries again to make a machine whose component, or whose room on the disk, was missing.
    RetryStart,
    /// Another thread has found the state of the service damaged.
    CheckDamage,
    /// The end of a snapshot task. The replica learns of the snapshot only when the host can rebuild its machines from
    /// it, since the replica then deletes the log before it.
    SnapshotDone(SnapshotResult),
    /// The end of a service's commit, of which the same holds.
    Committed(CommitResult),
    /// The event loop has started to build the [first query machine](crate::node::workers::backend::build::FirstQueryMachine).
    FirstQueryMachineOrdered,
    /// Another thread has built a machine.
    Built(Built),
    /// Runs another component beside the machine. It replaces a canary that is running.
    Canary(CanaryOrder),
    /// Returns the present state, for a backup. Drops the sender if there is no machine.
    Backup(oneshot::Sender<Result<BackupState, StoreError>>),
    /// Another thread is done with a query machine.
    Returned(Box<Returned>),
    /// Concerns live queries only.
    Live(LiveJob),
}

impl MachineJob {
    /// Whether an unloaded machine must be rebuilt for this job.
    pub(super) fn needs_state(&self) -> bool {
        match self {
            Self::Replica(job) => !matches!(job, Job::Restore(_) | Job::Rewind(..)),
            job => matches!(job, Self::Backup(_)),
        }
    }
}

/// The result of queries that ran on another thread.
pub(super) struct ReadResult {
    /// For the event loop.
    pub(super) event: Option<MachineEvent>,
    /// For the host.
    pub(super) job: Option<MachineJob>,
}

/// Shows a query on another thread whether its state was replaced meanwhile. That state may have been wrong.
#[derive(Clone, Default)]
pub(super) struct StateMark(Arc<AtomicBool>);

impl StateMark {
    /// Invalidates all clones, and becomes the mark of the next state.
    pub(super) fn replace(&mut self) {
        self.0.store(true, Ordering::Release);
        *self = Self::default();
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// What a host reports to the event loop.
#[derive(Debug)]
pub(in crate::node) enum MachineEvent {
    /// Entries were applied.
    Applied(Vec<Applied>),
    /// The backend died on an entry.
    ApplyFailure(ApplyFailure),
    /// A batch has ended early, before this entry.
    ApplyPaused(Index),
    /// The machine was restored from this snapshot.
    Restored {
        meta: SnapshotMeta,
        size_bytes: u64,
        chain: HashChain,
        sessions: Vec<(SessionId, SessionTerms)>,
        access: AccessControl,
        level: FeatureLevel,
        component: Digest,
        settings: Box<ClusterSettings>,
    },
    /// The machine of a peer without a snapshot was made, or a machine was rebuilt after [`Self::Rebuilding`].
    Started,
    /// The machine has died, and to rebuild it takes long.
    Rebuilding,
    /// Queries were answered.
    Answered(Vec<QueryAnswer>),
    /// The machine was not at the entry that these queries are for.
    Declined(Vec<Query>),
    /// The answer to this query depends on the time, and that of the machine is old.
    Outdated(Query),
    /// A snapshot is durable. Its size is in bytes.
    SnapshotTaken(SnapshotMeta, u64),
    /// A snapshot could not be taken. The machine goes on.
    SnapshotFailed(String),
    /// The machine of a service was not at the entry of a snapshot, or the state was replaced while the snapshot was made.
    SnapshotDeclined,
    /// The machine cannot be made without this component. Its jobs wait.
    MissingComponent(MissingComponent),
    /// The disk has no room for what the machine needs to start, for this reason. Its jobs wait.
    LacksSpace(String),
    /// The time has changed at which the backend next has something to do, in milliseconds since the Unix epoch; none if
    /// nothing depends on time. It follows the report of what has changed it.
    Deadline(Option<u64>),
    /// The time has changed at which live queries that have read the clock are to run again.
    LiveDeadline(Option<u64>),
    /// The machine runs a service.
    RunsService,
    /// So much has changed that a snapshot is due.
    SnapshotWanted,
    /// The changes of a service take so much memory that entries must wait for a commit, or do so no longer.
    ChangesFull(bool),
    /// The state of a service is missing or damaged here, for this reason. The machine's jobs wait for a snapshot.
    StateLost(String),
    /// The machine has failed for good, and the peer must stop.
    Stopped(String),
}
