//! The part of a host that does not depend on the kind of component.

use std::collections::VecDeque;
use std::time::Duration;

use crate::machine::{Machine, Run, RunOutcome, Runner};
use crate::protocol::{CanaryEnd, RequestError};
use crate::raft::SnapshotMeta;
use crate::replica::{Query, QueryAnswer};
use crate::server::workers::canary::CanaryFeed;
use crate::server::workers::copies::FileFaults;
use crate::server::workers::job::{MachineEvent, MachineJob, StateMark};
use crate::server::workers::rebuild::RebuildSource;
use crate::server::workers::task::Tasks;
use crate::types::{HashChain, Index};

/// Until the node sets its own. It is long, so that tests do not depend on their speed.
const DEFAULT_ELECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// A peer's main machine, the jobs that wait for it, and the output of the current job.
pub(super) struct Common {
    /// `None` before the first job, while jobs [wait](Self::wait), and after the peer has stopped.
    pub(super) runner: Option<Runner>,
    pub(super) source: RebuildSource,
    /// A leader whose machine takes longer to rebuild hands over.
    pub(super) election_timeout: Duration,
    /// Counts how often the state was restored or lost. A snapshot that began before that is discarded.
    pub(super) restore_count: u64,
    pub(super) state_mark: StateMark,
    pub(super) file_faults: FileFaults,
    /// Receives the entries that the main machine applies.
    pub(super) canary: Option<CanaryFeed>,
    /// Why jobs go to the `queue`.
    pub(super) wait: Option<Wait>,
    /// Oldest first. The replica limits its outstanding jobs, which bounds the length.
    pub(super) queue: VecDeque<MachineJob>,
    /// For the event loop.
    pub(super) events: Vec<MachineEvent>,
    /// For other threads.
    pub(super) tasks: Tasks,
}

/// Why there is no machine for now.
pub(super) enum Wait {
    /// It cannot start from this snapshot: its component or its state is missing, or the disk is full.
    Start(Option<SnapshotMeta>),
    /// Another thread rebuilds it. This was its last state.
    Rebuild((Index, HashChain)),
    /// It does not fit into the node's memory. `runner` can rebuild it, unless it has not started yet.
    /// `hand_over` is the next entry, if only that does not fit.
    Memory { needed_bytes: u64, runner: Option<Runner>, hand_over: Option<Index> },
}

impl Common {
    pub(super) fn new(source: RebuildSource) -> Self {
        Self {
            runner: None,
            source,
            election_timeout: DEFAULT_ELECTION_TIMEOUT,
            restore_count: 0,
            state_mark: StateMark::default(),
            file_faults: FileFaults::default(),
            canary: None,
            wait: None,
            queue: VecDeque::new(),
            events: Vec::new(),
            tasks: Tasks::default(),
        }
    }

    pub(super) fn machine(&self) -> Option<&Machine> {
        self.runner.as_ref()?.machine()
    }

    pub(super) fn machine_mut(&mut self) -> Option<&mut Machine> {
        self.runner.as_mut()?.machine_mut()
    }

    /// Whether there is a machine, and its snapshots are exact.
    pub(super) fn is_exact(&self) -> bool {
        self.machine().is_some_and(Machine::is_exact)
    }

    pub(super) fn drop_machine(&mut self) {
        self.end_canary("the peer's machine has stopped");
        self.runner = None;
    }

    /// Makes jobs wait for a snapshot from the leader, because the state is missing or damaged on this node.
    pub(super) fn lose_state(&mut self, loss: String) {
        self.drop_machine();
        // A snapshot in progress must not count.
        self.restore_count += 1;
        self.source.checkpoint = None;
        self.state_mark.replace();
        self.wait = Some(Wait::Start(self.source.snapshot.as_deref().cloned()));
        self.events.push(MachineEvent::StateLost(loss));
    }

    pub(super) fn end_canary(&mut self, reason: &str) {
        if let Some(canary) = self.canary.take() {
            canary.end(CanaryEnd::Interrupted(reason.to_owned()));
        }
    }

    /// Reports the outcome of a run, and passes its entries to the canary.
    pub(super) fn applied(&mut self, run: &Run, outcome: RunOutcome) {
        let paused_at = outcome.paused_at(run);
        let RunOutcome { mut applied, died } = outcome;
        // The streams have them, and memory is much cheaper to free on the thread that has allocated it.
        applied.iter_mut().for_each(|applied| applied.events = Vec::new());
        self.canary.take_if(|canary| !canary.applied(run, applied.len()));
        if !applied.is_empty() {
            self.events.push(MachineEvent::Applied(applied));
        }
        self.events.extend(died.map(MachineEvent::ApplyFailure));
        self.events.extend(paused_at.map(MachineEvent::ApplyPaused));
    }

    /// Reports a durable snapshot, from which machines are rebuilt from now on.
    pub(super) fn snapshot_taken(&mut self, meta: SnapshotMeta, size_bytes: u64) {
        if let Some(runner) = &mut self.runner {
            runner.snapshot_taken(meta.position.index);
        }
        self.source.set_snapshot(Some(meta.clone()));
        self.set_snapshot_damaged(false);
        self.events.push(MachineEvent::SnapshotTaken(meta, size_bytes));
    }

    /// Returns queries to the replica, which issues them again.
    pub(super) fn decline(&mut self, queries: Vec<Query>) {
        if !queries.is_empty() {
            self.events.push(MachineEvent::Declined(queries));
        }
    }

    pub(super) fn fail_queries(&mut self, queries: Vec<Query>, error: &RequestError) {
        let index = self.runner.as_ref().map_or(Index::ZERO, Runner::applied);
        let fail = |query: Query| QueryAnswer { requester: query.requester, index, result: Err(error.clone()) };
        self.answered(queries.into_iter().map(fail).collect());
    }

    pub(super) fn answered(&mut self, answers: Vec<QueryAnswer>) {
        if !answers.is_empty() {
            self.events.push(MachineEvent::Answered(answers));
        }
    }
}
