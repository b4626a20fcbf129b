//! The work that a host hands to other threads of the pool.

use crate::server::workers::backend::build::BuildTask;
use crate::server::workers::backend::query_batch::BatchTask;
use crate::server::workers::backend::snapshot::task::WriteTask;
use crate::server::workers::job::{MachineJob, ReadResult};
use crate::server::workers::service::commit::{CommitError, CommitTask};
use crate::server::workers::service::live_queries::{LiveJob, LiveRun};
use crate::server::workers::service::query::QueryTask;

/// The tasks that a job has produced.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) reads: Vec<ReadTask>,
    pub(super) builds: Vec<BuildTask>,
    pub(super) snapshot: Option<SnapshotTask>,
}

/// Queries that run concurrently with the peer's jobs.
pub(super) enum ReadTask {
    /// A query of a service.
    Query(QueryTask),
    /// A live query of a service.
    Live(LiveRun),
    /// Queries of a backend, with a query machine.
    Batch(Box<BatchTask>),
}

/// A snapshot to take in the background.
pub(super) enum SnapshotTask {
    /// Writes the state of a backend to a file.
    Write(Box<WriteTask>),
    /// Commits the changes of a service to its database.
    Commit(Box<CommitTask>),
}

impl ReadTask {
    pub(super) fn run(self) -> ReadResult {
        match self {
            Self::Query(task) => ReadResult { event: Some(task.run()), job: None },
            Self::Live(run) => ReadResult { event: None, job: Some(MachineJob::Live(LiveJob::Evaluated(run.run()))) },
            Self::Batch(task) => task.run(),
        }
    }
}

impl SnapshotTask {
    pub(super) fn is_commit(&self) -> bool {
        matches!(self, Self::Commit(_))
    }

    /// Returns the job that completes the snapshot.
    pub(super) fn run(self) -> MachineJob {
        match self {
            Self::Write(task) => MachineJob::SnapshotDone(task.run()),
            Self::Commit(task) => MachineJob::Committed(task.run()),
        }
    }

    /// The job to run instead if the task panics.
    pub(super) fn panicked(&self) -> MachineJob {
        let reason = "taking the snapshot panicked, which is a bug in zraft; see the node's log".to_owned();
        match self {
            Self::Write(task) => MachineJob::SnapshotDone(task.failed(reason)),
            Self::Commit(task) => MachineJob::Committed(task.failed(CommitError::DatabaseFailed(reason))),
        }
    }
}
