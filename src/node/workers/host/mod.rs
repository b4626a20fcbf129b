//! A peer's machine on the worker threads, with its component, its snapshots and its log.
//!
//! If an instance of the component dies, the machine is rebuilt from the latest snapshot and the log ([`Runner`]). If
//! it died of a query, only that query fails; if it died of a command, the replica decides what follows. If the log has
//! given way to a snapshot that the replica is about to restore, a dead machine cannot be rebuilt before that.
//!
//! Unless the setting `isolation` is `shared`, queries have an instance of their own
//! ([`query_machine`](crate::node::workers::backend::query_machine), [`lending`]), and snapshots as well ([`snapshot`](crate::node::workers::backend::snapshot)).
//!
//! The machines of large states are made on other threads ([`large_state`]).
//!
//! Machines that offer views of their state need no other instances ([`views`]). Those of services have most of it in a
//! database ([`checkpoints`]), and wait for another state if that is lost ([`lost_state`]).

mod checkpoints;
pub(in crate::node) mod first_query_machine;
mod large_state;
mod lending;
mod lost_state;
mod views;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::machine::{Genesis, Machine, Rebuild as _, Run, RunError, RunOutcome, Runner};
use crate::node::components::Backends;
use crate::node::config::Isolation;
use crate::node::workers::backend::build::{BuildTask, Built};
use crate::node::workers::backend::capture::{CaptureBudget, Capturer};
use crate::node::workers::backend::query_machines::QueryMachines;
use crate::node::workers::backend::snapshot::{
    SnapshotFailure, SnapshotResult, SnapshotTask, ViewedState, WrittenSnapshot,
};
use crate::node::workers::backup::BackupState;
use crate::node::workers::canary::{CanaryFeed, CanaryOrder};
use crate::node::workers::host::checkpoints::Commits;
pub(in crate::node) use crate::node::workers::host::checkpoints::MAX_CHANGES_BYTES;
use crate::node::workers::host::large_state::{LARGE_STATE_BYTES, MakingQueryMachine, Rebuilding};
use crate::node::workers::job::{MachineEvent, MachineJob};
use crate::node::workers::missing_component::{WaitingJobs, decline, start_job_for};
use crate::node::workers::rebuild::{RebuildError, RebuildSource};
use crate::node::workers::service::live_queries::LiveQueries;
use crate::node::workers::service::usage::SharedUsage;
use crate::node::workers::task::{StateMark, ViewTask};
use crate::protocol::{CanaryEnd, RequestError};
use crate::raft::SnapshotMeta;
use crate::replica::{Job, Query, QueryAnswer};
use crate::store::{Store, StoreError};
use crate::types::{Incarnation, Index};
use crate::wasm::Meter;

/// Why a snapshot was not taken where the machine died of an earlier entry.
const NOT_AT_ENTRY: &str = "the machine died before it reached the entry of the snapshot";

/// One peer's machine and what it needs.
pub(in crate::node) struct MachineHost {
    /// The main machine. None before the host has started, and after it has stopped for good.
    runner: Option<Runner>,
    /// None if the main machine answers queries.
    query_machines: Option<QueryMachines>,
    source: RebuildSource,
    /// How often a snapshot has replaced the state. Results of snapshot tasks that began earlier are dropped.
    restore_count: u64,
    /// A snapshot to be made in the background.
    snapshot_task: Option<SnapshotTask>,
    capturer: Capturer,
    /// The canary that gets what the main machine applies.
    canary: Option<CanaryFeed>,
    /// Jobs that wait for a missing component or state.
    waiting: WaitingJobs,
    /// Set while the main machine is rebuilt on another thread. There is no `runner` meanwhile.
    rebuilding: Option<Rebuilding>,
    /// Set while the query machine is made on another thread.
    making_query_machine: Option<MakingQueryMachine>,
    /// How many query machines were made there.
    query_machine_count: u64,
    /// The event loop has ordered the first one.
    is_first_ordered: Arc<AtomicBool>,
    /// Whether to make one before the first query: not after it has failed.
    may_prepare_queries: bool,
    /// Machines to be made on other threads.
    build_tasks: Vec<BuildTask>,
    /// Queries to be answered on other threads.
    view_tasks: Vec<ViewTask>,
    /// Marks the views of the present state.
    state_mark: StateMark,
    live_queries: LiveQueries,
    commits: Commits,
    /// The machine's next deadline, as last reported.
    deadline_ms: Option<u64>,
    /// The memory with which a state is large, in bytes.
    large_state_bytes: u64,
    /// The memory of the main machine, in bytes; zero if it is unloaded.
    memory_bytes: Arc<AtomicU64>,
    state_usage: SharedUsage,
}

impl MachineHost {
    pub(in crate::node) fn new(
        incarnation: Incarnation,
        genesis: Genesis,
        backends: Arc<Backends>,
        store: Store,
        isolation: Isolation,
        capture_budget: CaptureBudget,
    ) -> Self {
        let (meter, snapshot) = (Arc::default(), None);
        Self {
            runner: None,
            query_machines: (isolation == Isolation::Separate).then(QueryMachines::new),
            source: RebuildSource {
                incarnation,
                genesis,
                backends,
                store,
                meter,
                snapshot,
                checkpoint: None,
                is_background: false,
            },
            restore_count: 0,
            snapshot_task: None,
            capturer: Capturer::new(capture_budget),
            canary: None,
            waiting: WaitingJobs::default(),
            rebuilding: None,
            making_query_machine: None,
            query_machine_count: 0,
            is_first_ordered: Arc::default(),
            may_prepare_queries: true,
            build_tasks: Vec::new(),
            view_tasks: Vec::new(),
            state_mark: StateMark::default(),
            live_queries: LiveQueries::default(),
            commits: Commits::default(),
            deadline_ms: None,
            large_state_bytes: LARGE_STATE_BYTES,
            memory_bytes: Arc::default(),
            state_usage: SharedUsage::default(),
        }
    }

    /// Shows how many bytes of memory the main machine takes; zero if it is unloaded.
    pub(in crate::node) fn memory_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.memory_bytes)
    }

    /// Shows what the state of a service holds, also while the machine is unloaded.
    pub(in crate::node) fn state_usage(&self) -> SharedUsage {
        self.state_usage.clone()
    }

    /// Records what all instances of the component use.
    pub(in crate::node) fn meter(&self) -> Arc<Meter> {
        Arc::clone(&self.source.meter)
    }

    /// Does a job, or keeps it if it must wait, and returns what to report. After the machine has stopped, jobs do
    /// nothing.
    pub(super) fn run(&mut self, job: MachineJob) -> Vec<MachineEvent> {
        let mut events: Vec<_> = self.notice_damage().into_iter().collect();
        events.extend(match job {
            // These need no machine yet.
            MachineJob::Live(job) => {
                self.live_queries.take(job);
                Vec::new()
            }
            MachineJob::CheckDamage => self.check_damage().into_iter().collect(),
            MachineJob::Returned(returned) => self.end_loan(*returned),
            MachineJob::Built(Built::Spare { number, copy }) => {
                self.spare_made(number, copy);
                Vec::new()
            }
            MachineJob::Replica(Job::Query(at, queries)) if self.has_loans() => {
                self.queue_queries(at, queries);
                Vec::new()
            }
            job if self.rebuilding.is_some() => self.run_while_rebuilding(job),
            job if self.waiting.is_empty() => self.run_now(job),
            job => self.run_or_wait(job),
        });
        events.extend(self.run_live_queries());
        // Before the entries that have changed it: the leader would meet the former deadline once more.
        if let Some(deadline) = self.changed_deadline() {
            events.insert(0, deadline);
        }
        let applied_at = events.iter().position(|event| matches!(event, MachineEvent::Applied(_)));
        let at = applied_at.unwrap_or(events.len());
        events.splice(at..at, self.report_changes());
        events.extend(self.live_queries.changed_deadline().map(MachineEvent::LiveDeadline));
        self.note_memory();
        self.runner.iter().filter_map(Runner::machine).for_each(|machine| self.state_usage.set(machine.usage()));
        let memory_bytes = self.memory_bytes.load(Ordering::Relaxed);
        self.query_machines.iter_mut().for_each(|machines| machines.trim_spares(memory_bytes));
        events
    }

    /// Takes the snapshot task that the last job has left. Its result must come back as [`MachineJob::SnapshotDone`].
    pub(super) fn take_snapshot_task(&mut self) -> Option<SnapshotTask> {
        self.snapshot_task.take()
    }

    /// Takes out the queries that wait for a query machine and match.
    pub(super) fn take_queries(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        self.query_machines.as_mut().map_or_else(Vec::new, |machines| machines.take_waiting_if(is_wanted))
    }

    fn run_now(&mut self, job: MachineJob) -> Vec<MachineEvent> {
        self.note_first_query_machine();
        let needs_machine = match &job {
            MachineJob::Replica(job) => !matches!(job, Job::Restore(_) | Job::Rewind(..)),
            job => matches!(job, MachineJob::Backup(_)),
        };
        if let (true, Some(runner)) = (needs_machine, &mut self.runner)
            && let Err(error) = runner.reload(&mut self.source)
        {
            return [self.fail(error.to_string())].into_iter().chain(decline(job)).collect();
        }
        let mut events = Vec::new();
        if matches!(&job, MachineJob::Replica(Job::Restore(_) | Job::Rewind(..)) | MachineJob::Unload) {
            events.extend(self.stop_making_query_machine());
        }
        if matches!(&job, MachineJob::Replica(Job::Restore(_) | Job::Rewind(..))) {
            self.end_canary("the peer's state was replaced");
            self.state_mark.replace();
            self.live_queries.state_replaced();
        }
        let start_job = start_job_for(&job);
        let query_machines = self.query_machines.as_mut();
        let result = match (job, &mut self.runner) {
            (MachineJob::Start(None), _) => self.start(None).map(|()| vec![MachineEvent::Started]),
            (MachineJob::Start(Some(meta)), _) => self.restore(meta),
            (MachineJob::Replica(_), None) => Ok(Vec::new()),
            (MachineJob::Replica(Job::Restore(meta)), _) => self.restore(meta),
            (MachineJob::Replica(Job::Apply(run)), Some(_)) => self.apply(run),
            (MachineJob::Replica(Job::Rewind(to, chain)), Some(runner)) => {
                query_machines.into_iter().for_each(|machines| machines.rewound(to));
                runner.rewind((to, chain), &mut self.source).map(|()| Vec::new())
            }
            (MachineJob::Replica(Job::Query(at, queries)), Some(_)) => self.query(at, queries),
            (MachineJob::Replica(Job::Snapshot(meta) | Job::SnapshotAsIs(meta)), Some(runner)) if has_view(runner) => {
                self.begin_snapshot(meta)
            }
            (MachineJob::Replica(Job::Snapshot(meta)), Some(_)) if query_machines.is_some() => {
                self.begin_snapshot(meta)
            }
            (MachineJob::Replica(Job::Snapshot(meta) | Job::SnapshotAsIs(meta)), Some(runner)) => {
                take_snapshot(runner, query_machines, meta, &mut self.source)
            }
            (MachineJob::Unload, runner) => {
                query_machines.into_iter().for_each(QueryMachines::clear);
                runner.iter_mut().for_each(Runner::unload);
                self.close_database();
                Ok(Vec::new())
            }
            (MachineJob::SnapshotDone(result), _) => Ok(self.finish_snapshot(result)),
            (MachineJob::Built(Built::Query { number, result }), _) => self.query_machine_made(number, result),
            (MachineJob::Canary(order), _) => {
                self.begin_canary(order);
                Ok(Vec::new())
            }
            (MachineJob::Backup(reply), runner) => {
                if let Some(state) = runner.as_ref().and_then(|runner| BackupState::of(runner, &self.source)) {
                    // A client that has gone needs no answer.
                    let _ = reply.send(state);
                }
                Ok(Vec::new())
            }
            // No component was missing, and nothing was rebuilt.
            (MachineJob::RetryStart | MachineJob::Built(Built::Main(_)), _) => Ok(Vec::new()),
            // `run` has done these.
            (MachineJob::CheckDamage, _) => Ok(Vec::new()),
            (MachineJob::Live(_) | MachineJob::Returned(_) | MachineJob::Built(Built::Spare { .. }), _) => {
                Ok(Vec::new())
            }
        };
        events.extend(result.unwrap_or_else(|error| match (error, start_job) {
            (RunError::Rebuild(RebuildError::MissingComponent(missing)), Some(job)) => {
                self.end_canary("the peer's machine has stopped");
                self.runner = None;
                self.waiting.push_first(job);
                vec![MachineEvent::MissingComponent(missing)]
            }
            (RunError::Rebuild(RebuildError::Store(error @ StoreError::DiskFull { .. })), Some(job)) => {
                self.end_canary("the peer's machine has stopped");
                self.runner = None;
                self.waiting.push_first(job);
                vec![MachineEvent::LacksSpace(error.to_string())]
            }
            (error, _) => vec![self.fail(error.to_string())],
        }));
        events
    }

    /// While jobs wait for a component or a state: does a job that makes the machine, or lets the job wait as well.
    fn run_or_wait(&mut self, job: MachineJob) -> Vec<MachineEvent> {
        match job {
            MachineJob::RetryStart => self.run_waiting(),
            // Others may wait for the end of a commit.
            MachineJob::SnapshotDone(_) => self.run_now(job),
            // This snapshot replaces the state that the waiting jobs would lead to.
            MachineJob::Replica(Job::Restore(meta)) => {
                let mut events: Vec<_> = self.waiting.jobs.drain(..).filter_map(decline).collect();
                // It may have been among these jobs.
                events.extend(self.stop_making_query_machine());
                events.extend(self.run_now(MachineJob::Start(Some(meta))));
                events
            }
            job => {
                self.waiting.jobs.push_back(job);
                Vec::new()
            }
        }
    }

    fn run_waiting(&mut self) -> Vec<MachineEvent> {
        let mut jobs = std::mem::take(&mut self.waiting.jobs);
        let mut events = Vec::new();
        while let Some(job) = jobs.pop_front() {
            events.extend(self.run_now(job));
            if !self.waiting.is_empty() {
                // The component is still missing.
                self.waiting.jobs.append(&mut jobs);
            }
        }
        events
    }

    fn start(&mut self, snapshot: Option<SnapshotMeta>) -> Result<(), RunError<RebuildError>> {
        (self.source.snapshot, self.source.checkpoint) = (snapshot, None);
        self.runner = Some(Runner::new(self.source.begin()?));
        Ok(())
    }

    fn restore(&mut self, meta: SnapshotMeta) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        // The old machines are dropped first: so many states may not fit into memory.
        self.runner = None;
        self.restore_count += 1;
        self.capturer.forbid();
        self.query_machines.iter_mut().for_each(QueryMachines::clear);
        self.start(Some(meta.clone()))?;
        // It may have been ordered meanwhile.
        self.note_first_query_machine();
        let is_alone = meta.configuration.voters.len() <= 1;
        if is_alone && self.lacks_query_machine() {
            // No other peer answers queries meanwhile.
            self.make_query_machine(Vec::new());
        }
        let size_bytes = self.source.snapshot_size(&meta).map_err(RunError::Rebuild)?;
        let machine = self.runner.as_ref().and_then(Runner::machine);
        let restored = |machine: &Machine| {
            let (chain, sessions, access) = (machine.chain(), machine.sessions(), machine.access().clone());
            let (level, component, settings) = (machine.level(), machine.component(), machine.settings().into());
            MachineEvent::Restored { meta, size_bytes, chain, sessions, access, level, component, settings }
        };
        Ok(machine.map(restored).into_iter().collect())
    }

    /// Leaves a task that makes a snapshot of the present state: from a view of it, or captured now if that is fast.
    fn begin_snapshot(&mut self, meta: SnapshotMeta) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        let is_at_entry = |machine: &Machine| machine.applied() == meta.position;
        let runner = self.runner.as_mut().filter(|runner| runner.machine().is_some_and(is_at_entry));
        if runner.is_none() && self.source.checkpoint.is_some() {
            return Ok(vec![MachineEvent::SnapshotDeclined]);
        }
        if runner.is_none() {
            return Ok(vec![MachineEvent::SnapshotFailed(NOT_AT_ENTRY.to_owned())]);
        }
        let frozen = self.freeze(&meta);
        let Some(runner) = &mut self.runner else { return Ok(Vec::new()) };
        let is_committed = frozen.is_some();
        let viewed = runner.machine().filter(|_| !is_committed).and_then(|machine| ViewedState::of(machine, &meta));
        let machine = runner.machine_mut().filter(|_| viewed.is_none() && !is_committed);
        let captured = match machine.map(|machine| self.capturer.capture(machine, &meta)).transpose() {
            Ok(captured) => captured.flatten(),
            Err(_) => {
                runner.rebuild(&mut self.source)?;
                None
            }
        };
        let (target, restore_count) = (runner.target().clone(), self.restore_count);
        let source = RebuildSource { is_background: true, ..self.source.clone() };
        self.snapshot_task = Some(SnapshotTask { meta, target, source, restore_count, captured, viewed, frozen });
        Ok(Vec::new())
    }

    /// Takes the result of a snapshot task. From now on, the machines are rebuilt from this snapshot.
    fn finish_snapshot(&mut self, snapshot: SnapshotResult) -> Vec<MachineEvent> {
        let SnapshotResult { meta, restore_count, result, has_failed_database } = snapshot;
        self.end_commit();
        vec![match result {
            // The state was replaced meanwhile, as by a snapshot from the leader. Nothing is wrong, and the result is of no use.
            _ if restore_count != self.restore_count => {
                self.capturer.forbid();
                self.not_committed();
                MachineEvent::SnapshotDeclined
            }
            Err(reason) if has_failed_database => {
                let failure = self.fail(format!("its state could not be written: {reason}"));
                return vec![MachineEvent::SnapshotFailed(reason), failure];
            }
            Ok(WrittenSnapshot { size_bytes, read_time, committed }) => {
                committed.into_iter().for_each(|(checkpoint, frozen)| self.committed(checkpoint, frozen));
                read_time.into_iter().for_each(|read_time| self.capturer.allow(read_time));
                self.runner.iter_mut().for_each(|runner| runner.snapshot_taken(meta.position.index));
                self.query_machines.iter_mut().for_each(|machines| machines.snapshot_taken(meta.position.index));
                self.source.snapshot = Some(meta.clone());
                MachineEvent::SnapshotTaken(meta, size_bytes)
            }
            Err(reason) => {
                self.capturer.forbid();
                self.not_committed();
                MachineEvent::SnapshotFailed(reason)
            }
        }]
    }

    /// Starts a canary. If it cannot start, dropping the order tells the waiting client.
    fn begin_canary(&mut self, order: CanaryOrder) {
        self.end_canary("another canary has taken its place");
        let target = self.runner.as_ref().map(|runner| runner.target().clone());
        self.canary = target.and_then(|target| CanaryFeed::begin(target, &self.source, order));
    }

    /// Passes entries that were applied on to the query machines and the canary.
    fn applied(&mut self, run: &Run, outcome: RunOutcome) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        let paused = outcome.paused_at(run).map(MachineEvent::ApplyPaused);
        let RunOutcome { applied, died } = outcome;
        self.canary.take_if(|canary| !canary.applied(run, &applied));
        self.live_queries.applied(&applied);
        if let Some(last) = run.entries[..applied.len()].last() {
            self.live_queries.time_has_reached(last.time_ms);
        }
        if let (Some(machines), Some(runner)) = (&mut self.query_machines, &self.runner) {
            let can_copy = self.capturer.is_fast();
            machines.applied(run, applied.len(), runner.at(), can_copy, &mut self.source)?;
        }
        let applied = Some(applied).filter(|applied| !applied.is_empty()).map(MachineEvent::Applied);
        Ok(applied.into_iter().chain(died.map(MachineEvent::ApplyFailure)).chain(paused).collect())
    }

    /// Answers queries. If one kills its machine, it fails, and a rebuilt machine answers the rest. The backend gets no
    /// query that the client's access does not allow.
    fn query(&mut self, at: Index, queries: Vec<Query>) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
        let Some(runner) = &mut self.runner else { return Ok(Vec::new()) };
        // If the machine is missing until a snapshot is restored, queries fail below: the replica would ask declined
        // ones again and again.
        if runner.machine().is_some() && runner.applied() < at {
            return Ok(vec![MachineEvent::Declined(queries)]);
        }
        if let Some(view) = runner.machine().and_then(Machine::view) {
            self.query_view(&view, queries);
            return Ok(Vec::new());
        }
        if self.query_machines.is_some() && runner.machine().is_some() {
            return self.ask_query_machine(at, queries);
        }
        let answers = queries.into_iter().map(|query| answer(runner, query, &mut self.source));
        Ok(vec![MachineEvent::Answered(answers.collect::<Result<_, _>>()?)])
    }

    fn end_canary(&mut self, reason: &str) {
        if let Some(canary) = self.canary.take() {
            canary.end(CanaryEnd::Interrupted(reason.to_owned()));
        }
    }
}

/// Whether the machine offers views of its state.
fn has_view(runner: &Runner) -> bool {
    runner.machine().and_then(Machine::view).is_some()
}

/// Answers a query with the main machine.
fn answer(
    runner: &mut Runner,
    query: Query,
    source: &mut RebuildSource,
) -> Result<QueryAnswer, RunError<RebuildError>> {
    let index = runner.applied();
    let Some(machine) = runner.machine() else {
        return Ok(QueryAnswer { requester: query.requester, index, result: Err(RequestError::Overloaded) });
    };
    let request = match query.for_backend(machine) {
        Ok(request) => request,
        Err(result) => return Ok(QueryAnswer { requester: query.requester, index, result }),
    };
    let result = match runner.query(request, source) {
        Ok(Some(Ok(answer))) => Ok(answer),
        Ok(Some(Err(fault))) => Err(RequestError::BackendFault { message: fault.to_string() }),
        Ok(None) => Err(RequestError::Overloaded),
        Err(RunError::Query(message)) => Err(RequestError::BackendFault { message }),
        Err(error) => return Err(error),
    };
    Ok(QueryAnswer { requester: query.requester, index, result })
}

/// Takes a snapshot with the main machine, which applies nothing meanwhile.
fn take_snapshot(
    runner: &mut Runner,
    query_machines: Option<&mut QueryMachines>,
    meta: SnapshotMeta,
    source: &mut RebuildSource,
) -> Result<Vec<MachineEvent>, RunError<RebuildError>> {
    let failed = |reason: String| Ok(vec![MachineEvent::SnapshotFailed(reason)]);
    let Some(machine) = runner.machine_mut().filter(|machine| machine.applied() == meta.position) else {
        return failed(NOT_AT_ENTRY.to_owned());
    };
    let written = source.write_snapshot(machine, &meta);
    let verified =
        written.and_then(|size_bytes| source.verify_snapshot(&meta).map(|()| size_bytes).map_err(Into::into));
    match verified {
        Ok(size_bytes) => {
            runner.snapshot_taken(meta.position.index);
            query_machines.into_iter().for_each(|machines| machines.snapshot_taken(meta.position.index));
            source.snapshot = Some(meta.clone());
            Ok(vec![MachineEvent::SnapshotTaken(meta, size_bytes)])
        }
        Err(SnapshotFailure::Fault(fault)) => {
            runner.rebuild(source)?;
            failed(fault.to_string())
        }
        Err(SnapshotFailure::Rebuild(error)) => failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
