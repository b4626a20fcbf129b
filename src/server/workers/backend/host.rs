//! Applies entries to a backend's main machine, and takes its snapshots.
//!
//! If a machine with a large state dies, another thread rebuilds it while the peer's jobs wait. Queries do not wait:
//! the query machine answers them from the last state of the main machine, which is the newest that any client knows.

use crate::machine::{Attempt, Budget, Machine, Outcome, Run, RunOutcome, Runner};
use crate::raft::{Payload, SnapshotMeta};
use crate::replica::Job;
use crate::server::config::Isolation;
use crate::server::memory::Shortage;
use crate::server::memory::policy::SMALL_BACKEND_BYTES;
use crate::server::workers::backend::build::{BuildTask, Rebuilt};
use crate::server::workers::backend::capture::{CaptureBudget, Capturer};
use crate::server::workers::backend::query_machines::QueryMachines;
use crate::server::workers::backend::reproducibility::Reproducibility;
use crate::server::workers::backend::reproducibility::audit::Audit;
use crate::server::workers::backend::snapshot::{
    NotWritten, SnapshotFailure, SnapshotResult, StateSource, WriteTask, WrittenSnapshot,
};
use crate::server::workers::backup::{BackupCheck, BackupRefusal, BackupReply, BackupState};
use crate::server::workers::common::{Common, Wait};
use crate::server::workers::job::{MachineEvent, MachineJob};
use crate::server::workers::rebuild::{HostError, RebuildError};
use crate::server::workers::task::SnapshotTask;
use crate::types::Index;

/// An instance with this much memory is large: restoring it takes a tenth of a second.
const LARGE_STATE_BYTES: u64 = 64 << 20;

/// While memory is low, a backend is reloaded if that leaves it at most this much of its memory.
const SHRUNK_PERCENT: u64 = 85;

/// The part of a host that runs a backend.
pub(in crate::server::workers) struct BackendHost {
    /// `None` if the main machine answers queries.
    pub(in crate::server::workers) query_machines: Option<QueryMachines>,
    pub(in crate::server::workers) capturer: Capturer,
    pub(in crate::server::workers) reproducibility: Box<Reproducibility>,
    /// [`LARGE_STATE_BYTES`], except in tests.
    pub(in crate::server::workers) large_state_bytes: u64,
    /// The entry of the last snapshot that was [overtaken](NotWritten::Overtaken).
    overtaken_at: Option<Index>,
    /// The memory of the main machine when the latest snapshot began.
    before_snapshot_bytes: u64,
    /// Whether the last snapshot in the background ran out of memory.
    has_copy_failed: bool,
}

impl BackendHost {
    pub(in crate::server::workers) fn new(isolation: Isolation, capture_budget: CaptureBudget) -> Self {
        let query_machines = (isolation == Isolation::Separate).then(QueryMachines::new);
        Self {
            query_machines,
            capturer: Capturer::new(capture_budget),
            reproducibility: Box::default(),
            large_state_bytes: LARGE_STATE_BYTES,
            overtaken_at: None,
            before_snapshot_bytes: 0,
            has_copy_failed: false,
        }
    }

    /// Applies entries, and then gives the machines up if they have outgrown the node's memory.
    pub(in crate::server::workers) fn apply(&mut self, common: &mut Common, run: Run) -> Result<(), HostError> {
        // An upgrade runs two instances at once, and cannot be interrupted.
        if run.entries.iter().any(|entry| matches!(entry.payload, Payload::Upgrade(_)))
            && let Err(mut shortage) = self.make_room(common, Common::check_room_for_copy)
        {
            shortage.needed_bytes *= 2;
            common.queue.push_front(MachineJob::Replica(Job::Apply(run)));
            common.wait_for_memory(shortage);
            return Ok(());
        }

        let before_bytes = common.memory_bytes();
        self.apply_run(common, run)?;
        let after_bytes = common.memory_bytes();
        if after_bytes > before_bytes
            && let Err(shortage) = self.make_room(common, |common| common.source.memory.check_grown(after_bytes))
        {
            common.wait_for_memory(shortage);
        }
        Ok(())
    }

    /// Gives up the query machines if a check for room fails, and then repeats it.
    fn make_room(
        &mut self,
        common: &mut Common,
        check: impl Fn(&Common) -> Result<(), Shortage>,
    ) -> Result<(), Shortage> {
        check(common).or_else(|_| {
            self.drop_query_machines(common);
            check(common)
        })
    }

    /// If a large machine dies, the failure is reported before the machine is rebuilt.
    fn apply_run(&mut self, common: &mut Common, run: Run) -> Result<(), HostError> {
        let is_large = self.is_large(common);
        let Some(runner) = &mut common.runner else { return Ok(()) };
        if !is_large {
            let outcome = runner.apply(&run, &mut common.source)?;
            return self.applied(common, &run, outcome);
        }
        let Attempt::Known(outcome) = runner.try_apply(&run, &mut common.source)? else {
            rebuild_in_background(common, Some(run));
            return Ok(());
        };
        self.applied(common, &run, outcome)?;
        // Only a leader applies entries within this budget.
        if !rebuild_if_dead(common) && run.rulings.budget == Budget::Configured && !self.reproducibility.is_live_only()
        {
            self.prepare_query_machine(common);
        }
        Ok(())
    }

    /// Serves a query from the state after entry `last`, if that is correct. Queues any other job.
    pub(in crate::server::workers) fn run_during_rebuild(&mut self, common: &mut Common, last: Index, job: MachineJob) {
        let replaces_state = |job: &MachineJob| matches!(job, MachineJob::Replica(Job::Restore(_) | Job::Rewind(..)));
        if replaces_state(&job) {
            // The last state may be wrong, and the replica already counts on the next one.
            common.state_mark.replace();
            common.decline(self.take_queries(&|_| true));
        }
        match (job, &mut self.query_machines) {
            (MachineJob::Replica(Job::Query(at, queries)), Some(machines))
                if at <= last && !common.queue.iter().any(replaces_state) =>
            {
                machines.enqueue(queries);
            }
            (job, _) => common.queue.push_back(job),
        }
    }

    /// Takes the main machine back from the thread that has rebuilt it.
    pub(in crate::server::workers) fn rebuilt(
        &mut self,
        common: &mut Common,
        result: Result<Rebuilt, HostError>,
    ) -> Result<(), HostError> {
        common.wait = None;
        let Rebuilt { runner, suspects } = result?;
        common.runner = Some(runner);
        if let Some((run, outcome)) = suspects {
            self.applied(common, &run, outcome)?;
        }
        if !rebuild_if_dead(common) {
            common.events.push(MachineEvent::Started);
        }
        Ok(())
    }

    /// Starts a snapshot in the background, unless the main machine is the only one, the only right one, or no other fits.
    pub(in crate::server::workers) fn snapshot(
        &mut self,
        common: &mut Common,
        meta: SnapshotMeta,
    ) -> Result<(), HostError> {
        if self.reproducibility.is_live_only() {
            return self.snapshot_in_place(common, meta);
        }
        if self.reproducibility.has_defect() {
            // The replica did not know yet that it must keep its log.
            common.events.push(MachineEvent::SnapshotDeclined);
            return Ok(());
        }
        if self.query_machines.is_none() || self.lacks_room_for_copy(common) {
            return self.snapshot_in_place(common, meta);
        }

        let copies_at = if self.may_audit(common) {
            self.reproducibility.copies_before_snapshot(common.source.snapshot_index(), meta.position.index)
        } else {
            Vec::new()
        };
        self.before_snapshot_bytes = common.memory_bytes();
        let Some(runner) = &mut common.runner else { return Ok(()) };
        let Some(machine) = machine_at(runner, &meta) else {
            common.events.push(MachineEvent::SnapshotDeclined);
            return Ok(());
        };
        let needs_audit = self.reproducibility.has_news_since(common.source.snapshot_index());
        let captured = if needs_audit { Ok(None) } else { self.capturer.capture(machine, &meta) };
        if captured.is_err() {
            runner.rebuild(&mut common.source).inspect_err(|_| common.events.push(MachineEvent::SnapshotDeclined))?;
        }
        let state = match captured {
            Ok(Some(captured)) => StateSource::Captured(Box::new(captured)),
            Ok(None) | Err(_) => StateSource::Log(self.reproducibility.audit(runner.target(), copies_at)),
        };
        let (source, restore_count) = (common.source.in_background(), common.restore_count);
        common.tasks.snapshot = Some(SnapshotTask::Write(Box::new(WriteTask { meta, state, source, restore_count })));
        Ok(())
    }

    /// Writes a snapshot of the main machine, which applies nothing meanwhile.
    pub(in crate::server::workers) fn snapshot_in_place(
        &mut self,
        common: &mut Common,
        meta: SnapshotMeta,
    ) -> Result<(), HostError> {
        self.before_snapshot_bytes = common.memory_bytes();
        let Common { runner: Some(runner), source, .. } = common else { return Ok(()) };
        let Some(machine) = machine_at(runner, &meta) else {
            common.events.push(MachineEvent::SnapshotDeclined);
            return Ok(());
        };
        let memory = source.memory.clone();
        let written = memory.bounded(|| source.write_snapshot(machine, &meta));

        // Without room for both, the main machine makes way for the one that verifies the snapshot.
        let has_died = matches!(written, Err(_) | Ok(Err(SnapshotFailure::Fault(_))));
        if has_died || self.lacks_room_for_copy(common) && !self.reproducibility.has_defect() {
            self.unload(common);
        }
        self.has_copy_failed = false;

        let verified = flatten(written).and_then(|size_bytes| {
            let restored = flatten(memory.bounded(|| common.source.verify_snapshot(&meta)))?;
            Ok((WrittenSnapshot::new(size_bytes, &restored), restored))
        });
        match verified {
            Ok((written, restored)) => self.accept_unless_lossy(common, meta, &written, restored)?,
            Err(reason) => common.events.push(MachineEvent::SnapshotFailed(reason)),
        }
        common.reload()
    }

    fn accept_unless_lossy(
        &mut self,
        common: &mut Common,
        meta: SnapshotMeta,
        written: &WrittenSnapshot,
        restored: Machine,
    ) -> Result<(), RebuildError> {
        if let Some(finding) = self.reproducibility.try_samples(restored, &common.source) {
            self.reproducibility.found(common, finding);
            common.events.push(MachineEvent::SnapshotDeclined);
            common.source.store.snapshots().remove_one(common.source.incarnation, meta.position)?;
        } else {
            self.snapshot_taken(common, meta, written);
        }
        Ok(())
    }

    pub(in crate::server::workers) fn finish_snapshot(
        &mut self,
        common: &mut Common,
        result: SnapshotResult,
    ) -> Result<(), HostError> {
        let event = match result.written {
            // A snapshot from the leader has overtaken this one, which is not a failure.
            _ if result.restore_count != common.restore_count => MachineEvent::SnapshotDeclined,
            // The replica retries a declined snapshot at once, and must not do so forever because of a stray file.
            Err(NotWritten::Overtaken) if self.overtaken_at == Some(result.meta.position.index) => {
                MachineEvent::SnapshotFailed("there is another snapshot of this entry".to_owned())
            }
            Err(NotWritten::Overtaken) => {
                self.overtaken_at = Some(result.meta.position.index);
                MachineEvent::SnapshotDeclined
            }
            Err(NotWritten::LacksMemory) => {
                self.has_copy_failed = true;
                MachineEvent::SnapshotDeclined
            }
            Err(NotWritten::Failed(_)) if self.check_damage(common).is_some() => MachineEvent::SnapshotDeclined,
            Err(NotWritten::Failed(reason)) => MachineEvent::SnapshotFailed(reason),
            Err(NotWritten::Found(finding)) => {
                self.reproducibility.found(common, finding);
                MachineEvent::SnapshotDeclined
            }
            // An audit has failed meanwhile.
            Ok(_) if self.reproducibility.has_defect() => MachineEvent::SnapshotDeclined,
            Ok(written) => {
                if let Some(read_time) = written.read_time {
                    self.capturer.allow(read_time);
                }
                let was_loaded = common.machine().is_some();
                self.snapshot_taken(common, result.meta, &written);
                return if was_loaded { common.reload() } else { Ok(()) };
            }
        };
        self.capturer.forbid();
        common.events.push(event);
        Ok(())
    }

    /// Stops relying on copies that a defect can spoil, or starts an audit if one is due. Runs after every job.
    pub(in crate::server::workers) fn watch_reproducibility(&mut self, common: &mut Common) {
        if self.query_machines.as_mut().is_some_and(|machines| std::mem::take(&mut machines.has_differed)) {
            // The next one is built from the log, which shows whether a snapshot is the cause.
            self.capturer.forbid();
        }
        self.reproducibility.note_rebuilds(common);
        if self.reproducibility.has_defect() {
            self.capturer.forbid();
        } else if self.may_audit(common) {
            self.reproducibility.start_audit_if_due(common);
        }
        if self.reproducibility.is_live_only() && common.wait.is_none() {
            self.drop_query_machines(common);
        }
    }

    /// Lets a backup begin, unless its restore would fail because its snapshot does not reproduce the backend.
    pub(in crate::server::workers) fn check_backup(&self, common: &mut Common, state: BackupState, reply: BackupReply) {
        let Some(runner) = &common.runner else { return };
        let replays_on_snapshot = state.snapshot.is_some() && runner.applied() > common.source.snapshot_index();
        let needs_proof = replays_on_snapshot && self.reproducibility.is_live_only();

        if replays_on_snapshot && self.may_audit(common) {
            let audit = Audit { target: runner.target().clone(), copies_at: Vec::new(), samples: Vec::new() };
            let check = Box::new(BackupCheck { state, reply, audit, source: common.source.clone(), needs_proof });
            common.tasks.builds.push(BuildTask::Backup { check, restore_count: common.restore_count });
        } else {
            // The client may have disconnected.
            let _ = reply.send(if needs_proof { Err(BackupRefusal::NotRestorable) } else { Ok(state) });
        }
    }

    pub(in crate::server::workers) fn state_replaced(&mut self, common: &mut Common) {
        self.capturer.forbid();
        self.drop_query_machines(common);
    }

    /// Whether machines with this state should be built on another thread.
    pub(super) fn is_large(&self, common: &Common) -> bool {
        common.machine().and_then(Machine::memory).is_some_and(|memory| memory.used_bytes >= self.large_state_bytes)
    }

    /// An audit takes two more copies of the state, for which operators do not plan.
    fn may_audit(&self, common: &Common) -> bool {
        common.machine().is_some() && !self.is_large(common) && !common.source.memory.is_low()
    }

    fn applied(&mut self, common: &mut Common, run: &Run, outcome: RunOutcome) -> Result<(), HostError> {
        self.reproducibility.applied(common, &outcome.applied);
        if outcome.applied.iter().any(|applied| matches!(applied.outcome, Outcome::Upgraded { .. })) {
            // Nothing is known yet about the snapshots of the new build.
            self.capturer.forbid();
        }
        if let (Some(machines), Some(runner)) = (&mut self.query_machines, &common.runner) {
            machines.applied(run, outcome.applied.len(), runner.at(), self.capturer.is_fast(), &mut common.source)?;
        }
        common.applied(run, outcome);
        Ok(())
    }

    /// Unloads a backend that has shrunk if the node needs the memory, since linear memory only grows.
    fn snapshot_taken(&mut self, common: &mut Common, meta: SnapshotMeta, written: &WrittenSnapshot) {
        let at = meta.position.index;
        if let Some(machines) = &mut self.query_machines {
            machines.snapshot_taken(at);
        }
        common.snapshot_taken(meta, written.size_bytes);
        self.reproducibility.snapshot_taken(common, at);
        if self.reproducibility.has_defect() {
            return;
        }

        let has_shrunk = written.restored_bytes * 100 <= self.before_snapshot_bytes * SHRUNK_PERCENT;
        if has_shrunk && self.before_snapshot_bytes > SMALL_BACKEND_BYTES && common.source.memory.is_low() {
            self.unload(common);
        }
    }

    fn lacks_room_for_copy(&self, common: &Common) -> bool {
        self.has_copy_failed || common.check_room_for_copy().is_err()
    }

    fn unload(&mut self, common: &mut Common) {
        self.drop_query_machines(common);
        common.unload();
    }
}

/// Turns either failure of work with bounded memory into its message.
fn flatten<T>(result: Result<Result<T, impl ToString>, Shortage>) -> Result<T, String> {
    result.map_err(|shortage| shortage.to_string())?.map_err(|error| error.to_string())
}

/// `None` if the machine died before it reached the entry of the snapshot.
fn machine_at<'a>(runner: &'a mut Runner, meta: &SnapshotMeta) -> Option<&'a mut Machine> {
    runner.machine_mut().filter(|machine| machine.applied() == meta.position)
}

/// Returns whether the main machine was dead.
fn rebuild_if_dead(common: &mut Common) -> bool {
    let is_dead = common.runner.as_ref().is_some_and(Runner::is_unloaded);
    if is_dead {
        rebuild_in_background(common, None);
        common.events.push(MachineEvent::Rebuilding);
    }
    is_dead
}

/// `suspects` is the run of which one entry has killed the machine, if that entry is not known yet.
fn rebuild_in_background(common: &mut Common, suspects: Option<Run>) {
    let Some(runner) = common.runner.take() else { return };
    let (peer, entry) = (common.source.incarnation, runner.applied());
    tracing::warn!(%peer, %entry, "the machine has died; rebuilding its large state may take seconds");
    common.wait = Some(Wait::Rebuild(runner.at()));
    common.tasks.builds.push(BuildTask::Main { runner, suspects, source: common.source.clone() });
}
