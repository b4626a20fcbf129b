//! The jobs that a peer's host runs, and the events that it reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::access::AccessControl;
use crate::feature_level::FeatureLevel;
use crate::machine::{Applied, ApplyFailure, MachineView, Sample, SessionTerms};
use crate::raft::SnapshotMeta;
use crate::replica::{Fingerprint, Job, Origin, Query, QueryAnswer};
use crate::server::feed::Inspection;
use crate::server::memory::Shortage;
use crate::server::workers::backend::build::Built;
use crate::server::workers::backend::query_batch::Returned;
use crate::server::workers::backend::serde_snapshots::defect::Defect;
use crate::server::workers::backend::snapshot::task::SnapshotResult;
use crate::server::workers::backend::trial::order::TrialOrder;
use crate::server::workers::backup::BackupReply;
use crate::server::workers::canary::CanaryOrder;
use crate::server::workers::components::MissingComponent;
use crate::server::workers::service::commit::CommitResult;
use crate::server::workers::service::live_queries::LiveJob;
use crate::settings::ClusterSettings;
use crate::types::{Digest, HashChain, Index, SessionId};

/// A job for a [`MachineHost`](crate::server::workers::host::MachineHost).
pub(crate) enum MachineJob {
    /// Restores the machine from the peer's snapshot, or creates a new one. This is the first job of every host.
    Start(Option<SnapshotMeta>),
    /// A job of the replica.
    Replica(Job),
    /// Drops the machine until the next job that needs it.
    Unload,
    /// Has an idle machine adapt to the memory that the node has left for it.
    Shrink,
    /// Retries a start that failed because the component was missing, or the disk or the memory was full.
    RetryStart,
    /// Another thread has found damage in a service's state, or suspects it in a backend's snapshot.
    CheckDamage,
    /// A snapshot task has finished. The replica learns of the snapshot only once the host can rebuild its machines
    /// from it, because the replica then compacts the log.
    SnapshotDone(SnapshotResult),
    /// A service's commit has finished. It passes through the host for the same reason as [`Self::SnapshotDone`].
    Committed(CommitResult),
    /// Another thread has built a machine.
    Built(Built),
    /// Runs another component alongside the machine, replacing any running canary.
    Canary(CanaryOrder),
    /// Tries an upgrade or a hand-over on a copy of a backend. The order is dropped if there is no machine.
    Trial(TrialOrder),
    /// Returns the calls that a backend has sampled. Drops the sender for a service.
    Samples(oneshot::Sender<Vec<Sample>>),
    /// Returns the current state, for a backup. Drops the sender if there is no machine.
    Backup(BackupReply),
    /// Returns a view of a service, or `None` for a backend. Drops the sender if there is no machine.
    View(oneshot::Sender<Option<MachineView>>),
    /// Looks at the machine. It is dropped if there is none.
    Inspect(Inspection),
    /// Another thread is done with a query machine.
    Returned(Box<Returned>),
    /// A job for live queries.
    Live(LiveJob),
}

impl MachineJob {
    /// Whether an unloaded machine must be rebuilt for this job.
    pub(super) fn needs_state(&self) -> bool {
        match self {
            Self::Replica(job) => !matches!(job, Job::Restore(_) | Job::Rewind(..)),
            job => matches!(job, Self::Backup(_) | Self::View(_) | Self::Inspect(_) | Self::Trial(_)),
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

/// Lets a query on another thread detect that its state, which might have been wrong, has since been replaced.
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
pub(crate) enum MachineEvent {
    /// Entries were applied.
    Applied(Vec<Applied>),
    /// The backend died on an entry.
    ApplyFailure(ApplyFailure),
    /// A batch ended early, before this entry.
    ApplyPaused(Index),
    /// The machine was restored from this snapshot.
    Restored {
        meta: SnapshotMeta,
        size_bytes: u64,
        chain: HashChain,
        sessions: Vec<(SessionId, SessionTerms)>,
        orphans: Vec<SessionId>,
        access: AccessControl,
        level: FeatureLevel,
        component: Digest,
        settings: Box<ClusterSettings>,
    },
    /// The machine started without a snapshot, or was rebuilt after [`Self::Rebuilding`] or [`Self::LacksMemory`].
    Started,
    /// The machine has died, and rebuilding it in the background will be slow.
    Rebuilding,
    /// Queries were answered.
    Answered(Vec<QueryAnswer>),
    /// The machine did not have the state that these queries need. The replica issues them again.
    Declined(Vec<Query>),
    /// A query has killed a machine. `cost` is the time of that query and of the rebuild.
    QueryCrashed { origin: Origin, cost: Duration },
    /// The answer to this query depends on the time, and the machine's time is stale.
    Outdated(Query),
    /// A snapshot is durable. Its size is in bytes.
    SnapshotTaken(SnapshotMeta, u64),
    /// A snapshot failed. The machine keeps running.
    SnapshotFailed(String),
    /// The machine was not at the snapshot's entry, or the state was replaced while the snapshot was taken.
    SnapshotDeclined,
    /// The machine cannot start without this component. Its jobs wait.
    MissingComponent(MissingComponent),
    /// The machine cannot start because the disk is full, as the message explains. Its jobs wait.
    LacksSpace(String),
    /// The machine does not fit into the node's memory. Its jobs wait.
    LacksMemory(Shortage),
    /// What it lacks the memory for is the hand-over at this entry.
    CannotHandOver(Index),
    /// The component's next deadline has changed. It is in milliseconds since the Unix epoch, or `None` if nothing is
    /// scheduled. This event precedes the other events of the job that changed it.
    Deadline(Option<u64>),
    /// See [`Machine::timers_per_entry`](crate::machine::Machine::timers_per_entry).
    TimersPerEntry(Option<u32>),
    /// The time at which live queries that read the clock must run again has changed.
    LiveDeadline(Option<u64>),
    /// The endpoints that the cluster can send to have changed.
    Endpoints(Vec<String>),
    /// The secrets of the webhooks that it can take have changed.
    Webhooks(Vec<String>),
    /// An inspection has loaded the machine again.
    Reloaded,
    /// The machine runs a service.
    RunsService,
    /// Whether the machine's snapshots are exact has changed.
    Exact(bool),
    /// An exact backend has served a new kind of call.
    NewCall,
    /// The backend's instance was hashed after this entry, which took this much CPU time.
    Hashed { at: Index, fingerprint: Fingerprint, took: Duration },
    /// A snapshot is due, because many changes have accumulated, or a replay would be slow.
    SnapshotWanted,
    /// The latest snapshot and the log do not rebuild the main machine, so that must write a snapshot.
    LiveSnapshotWanted,
    /// The backend's snapshots do not reproduce it, or that is over.
    Defect(Option<Defect>),
    /// Whether a service's uncommitted changes take so much memory that entries must wait for a commit.
    ChangesFull(bool),
    /// The state is missing or damaged on this node, for this reason. Jobs wait for a snapshot.
    StateLost(String),
    /// The machine has failed permanently, and the peer must stop.
    Stopped(String),
}
