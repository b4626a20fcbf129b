//! Runs the jobs of one peer, and passes each to the part for the peer's kind of component.
//!
//! A machine that dies is rebuilt from an image or a snapshot, and the log ([`Runner`]). If a query killed it, only that
//! query fails. If a command did, the replica decides what follows. If a snapshot from the leader has already replaced
//! the log, there is no machine until the replica has that snapshot restored.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::machine::{Genesis, Kind, Machine, Runner, Sample};
use crate::protocol::RequestError;
use crate::raft::SnapshotMeta;
use crate::replica::{Job, Query};
use crate::server::config::Isolation;
use crate::server::memory::MemoryGauge;
use crate::server::workers::backend::build::{Built, MachineSource};
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::serde_snapshots::Reproducibility;
use crate::server::workers::backend::serde_snapshots::audit::Finding;
use crate::server::workers::backend::serde_snapshots::defect::ChainRecord;
use crate::server::workers::backend::trial::schedule::Witness;
use crate::server::workers::backup::{BackupRefusal, BackupState};
use crate::server::workers::canary::CanaryFeed;
use crate::server::workers::common::{Common, Wait};
use crate::server::workers::components::ComponentRegistry;
use crate::server::workers::copies::Fallback;
use crate::server::workers::job::{MachineEvent, MachineJob};
use crate::server::workers::memory::MachineMemory;
use crate::server::workers::rebuild::{HostError, RebuildError, RebuildSource};
use crate::server::workers::service::host::ServiceHost;
use crate::server::workers::service::usage::SharedUsage;
use crate::server::workers::task::Tasks;
use crate::service::Service;
use crate::store::{Store, StoreError};
use crate::types::Incarnation;
use crate::wasm::Meter;

const STATE_REPLACED: &str = "the peer's state was replaced";

/// Everything that a peer has on the worker threads.
pub(crate) struct MachineHost {
    common: Common,
    runtime: Runtime,
    isolation: Isolation,
    /// The machine's next deadline, as last reported.
    deadline_ms: Option<u64>,
    timers_per_entry: Option<u32>,
    is_exact: bool,
    /// The endpoints and webhooks that the cluster uses, as last reported.
    endpoints: Vec<String>,
    webhooks: Vec<String>,
    memory: Arc<MachineMemory>,
    state_usage: SharedUsage,
}

/// The part for one kind of component. It is chosen by [`MachineHost::set_kind`].
enum Runtime {
    /// Also until the first machine has started.
    Backend(Box<BackendHost>),
    Service(Box<ServiceHost>),
}

impl MachineHost {
    pub(crate) fn new(
        incarnation: Incarnation,
        genesis: Genesis,
        registry: Arc<ComponentRegistry>,
        store: Store,
        isolation: Isolation,
    ) -> Self {
        Self {
            common: Common::new(RebuildSource::new(incarnation, genesis, registry, store)),
            runtime: Runtime::Backend(Box::new(BackendHost::new(isolation))),
            isolation,
            deadline_ms: None,
            timers_per_entry: None,
            is_exact: false,
            endpoints: Vec::new(),
            webhooks: Vec::new(),
            memory: Arc::default(),
            state_usage: SharedUsage::default(),
        }
    }

    /// Keeps the machines within the node's memory limit.
    pub(crate) fn with_memory(mut self, memory: MemoryGauge) -> Self {
        self.common.source.memory = memory;
        self
    }

    /// Has the replica told of rebuilds that take longer than this.
    pub(crate) fn with_election_timeout(mut self, timeout: Duration) -> Self {
        self.common.election_timeout = timeout;
        self
    }

    /// Has a backend's replay compared with what the node recorded before its restart.
    pub(crate) fn with_record(mut self, record: ChainRecord) -> Self {
        if let Runtime::Backend(backend) = &mut self.runtime {
            *backend.reproducibility = Reproducibility::new(record.chain);
        }
        self.common.recall_defect(record.defect);
        self
    }

    /// Has trials repeat a query from before the node's restart.
    pub(crate) fn with_witness(mut self, witness: Option<Witness>) -> Self {
        if let (Runtime::Backend(backend), Some(Witness { client, query })) = (&mut self.runtime, witness) {
            backend.samples.set_witness(Sample::query(client, query));
        }
        self
    }

    pub(crate) fn memory(&self) -> Arc<MachineMemory> {
        Arc::clone(&self.memory)
    }

    /// The size of a service's state, also while its machine is unloaded.
    pub(crate) fn state_usage(&self) -> SharedUsage {
        self.state_usage.clone()
    }

    /// Records the resources that all instances of the component use.
    pub(crate) fn meter(&self) -> Arc<Meter> {
        Arc::clone(&self.common.source.meter)
    }

    /// Runs or queues a job, then runs the queued jobs that can proceed. Returns the events for the event loop. After
    /// the machine has stopped, jobs do nothing.
    pub(super) fn run(&mut self, job: MachineJob) -> Vec<MachineEvent> {
        self.step(job);
        self.restore_if_queued();
        while self.common.wait.is_none()
            && let Some(job) = self.common.queue.pop_front()
        {
            self.step(job);
        }
        std::mem::take(&mut self.common.events)
    }

    /// Takes the work that jobs have left for other threads.
    pub(super) fn take_tasks(&mut self) -> Tasks {
        std::mem::take(&mut self.common.tasks)
    }

    /// Removes and returns the matching queries that wait for a query machine.
    pub(super) fn take_queries(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        let Runtime::Backend(backend) = &mut self.runtime else { return Vec::new() };
        backend.take_queries(is_wanted)
    }

    /// Takes a snapshot that has arrived during a rebuild, if that has ended without a machine.
    fn restore_if_queued(&mut self) {
        let is_restore = |job: &MachineJob| matches!(job, MachineJob::Replica(Job::Restore(_)));
        if matches!(self.common.wait, Some(Wait::Start(_) | Wait::Memory { .. }))
            && let Some(position) = self.common.queue.iter().rposition(is_restore)
        {
            let mut later = self.common.queue.split_off(position);
            self.step(later.pop_front().expect("the restore is there"));
            self.common.queue = later;
        }
    }

    fn step(&mut self, job: MachineJob) {
        let first_event = self.common.events.len();
        if let Runtime::Service(service) = &mut self.runtime {
            service.notice_damage(&mut self.common);
        }
        if let Err(error) = self.dispatch(job).and_then(|()| self.start_tasks()) {
            if error.is_wrong_replay() {
                self.found(Finding::WrongReplay(self.common.source.snapshot_index()));
            }
            self.fail(error.to_string());
        }
        self.report(first_event);
    }

    /// Runs a job, or queues it while there is no machine.
    fn dispatch(&mut self, job: MachineJob) -> Result<(), HostError> {
        let common = &mut self.common;
        let has_started = common.runner.is_some() || matches!(common.wait, Some(Wait::Rebuild(_)));
        match (job, &mut self.runtime, &common.wait) {
            (MachineJob::Live(job), Runtime::Service(service), _) => service.live_queries.take(job),
            (MachineJob::Live(job), Runtime::Backend(_), _) if has_started => job.refuse(),
            // The kind is not known yet. Dropping the query sends its client to another peer.
            (MachineJob::Live(_), ..) => {}
            // The asking node might have given up.
            (MachineJob::Samples(reply), Runtime::Backend(backend), _) => drop(reply.send(backend.samples.to_vec())),
            (MachineJob::CheckDamage, Runtime::Service(service), _) => service.check_damage(common),
            (MachineJob::CheckDamage, Runtime::Backend(backend), _) => drop(backend.check_damage(common)),
            (MachineJob::Committed(result), runtime, _) => {
                if let Runtime::Service(service) = runtime {
                    service.checkpoints.commit_ended();
                }
                if let Err(reason) = result.complete(common) {
                    self.fail(reason);
                } else {
                    self.memory.note_changes(common.machine());
                    self.resize_cache();
                }
            }
            // The rest happens after every job.
            (MachineJob::Shrink, ..) => self.resize_cache(),
            (MachineJob::Returned(returned), Runtime::Backend(backend), _) => backend.end_loan(common, *returned),
            (MachineJob::Built(Built::Main(result)), Runtime::Backend(backend), _) => {
                backend.rebuilt(common, result)?
            }
            (job, Runtime::Backend(backend), &Some(Wait::Rebuild((last, _)))) => {
                backend.run_during_rebuild(common, last, job);
            }
            (MachineJob::RetryStart, _, Some(_)) => {
                common.resume_if_room()?;
                if let Some(Wait::Start(snapshot)) = &common.wait {
                    let snapshot = snapshot.clone();
                    self.start(snapshot)?;
                }
            }
            (MachineJob::Replica(Job::Restore(meta)), _, Some(_)) => {
                // The snapshot replaces the state to which the queued jobs would lead.
                std::mem::take(&mut common.queue).into_iter().for_each(|job| self.decline(job));
                self.restore(meta)?;
            }
            (MachineJob::Built(Built::Query(built)), Runtime::Backend(backend), _) => {
                backend.query_machine_built(common, built);
            }
            (MachineJob::SnapshotDone(result), Runtime::Backend(backend), _) => {
                backend.finish_snapshot(common, result)?
            }
            (MachineJob::SnapshotDone(_), Runtime::Service(_), _) => common.events.push(MachineEvent::SnapshotDeclined),
            (MachineJob::Start(snapshot), ..) => self.start(snapshot)?,
            // The upgrade might be the fix for whatever the machine waits for.
            (MachineJob::Trial(_), _, Some(_)) => {}
            // The replica asks again at its next reader.
            (MachineJob::Replica(Job::PrepareQueries), _, Some(_)) => {}
            (
                job @ (MachineJob::Replica(_)
                | MachineJob::Canary(_)
                | MachineJob::Backup(_)
                | MachineJob::View(_)
                | MachineJob::Inspect(_)
                | MachineJob::Unload),
                _,
                Some(_),
            ) => {
                common.queue.push_back(job);
            }
            (job, ..) => self.run_on_machine(job)?,
        }
        Ok(())
    }

    /// Runs a job that needs the main machine. All other jobs that arrive here are obsolete.
    fn run_on_machine(&mut self, job: MachineJob) -> Result<(), HostError> {
        let Common { runner: Some(runner), events, .. } = &mut self.common else { return Ok(()) };
        if runner.is_unloaded() && matches!(job, MachineJob::Inspect(_)) {
            // The event loop gives all other jobs itself.
            events.push(MachineEvent::Reloaded);
        }
        if job.needs_state()
            && let Err(error) = self.common.reload()
        {
            self.decline(job);
            return Err(error);
        }
        let Common { runner: Some(runner), source, .. } = &mut self.common else {
            // The machine did not fit.
            self.common.queue.push_front(job);
            return Ok(());
        };
        match job {
            MachineJob::Replica(job) => return self.run_replica_job(job),
            MachineJob::Canary(order) => {
                let target = runner.target().clone();
                self.common.end_canary("another canary has taken its place");
                let at = target.index();
                let from = match &mut self.runtime {
                    Runtime::Backend(backend) => backend.images.source(&mut self.common),
                    Runtime::Service(_) => None,
                };
                // If it cannot start, dropping the order notifies the client.
                let from = from.unwrap_or(MachineSource::Log(target));
                self.common.canary = CanaryFeed::begin(at, from, &self.common.source, order);
            }
            MachineJob::Trial(order) => match &mut self.runtime {
                Runtime::Backend(backend) => backend.begin_trial(&mut self.common, order),
                Runtime::Service(_) => order.finish(None),
            },
            // The client may have disconnected.
            MachineJob::Backup(reply) => {
                let replays_on_snapshot = source.snapshot.is_some() && runner.applied() > source.snapshot_index();
                match BackupState::of(runner, source) {
                    Some(Err(error)) => {
                        source.store.snapshots().suspect(source.incarnation);
                        let _ = reply.send(Err(error.into()));
                    }
                    Some(Ok(_)) if replays_on_snapshot && self.common.is_live_only() => {
                        let _ = reply.send(Err(BackupRefusal::NotRestorable));
                    }
                    Some(Ok(state)) => drop(reply.send(Ok(state))),
                    None => {}
                }
            }
            MachineJob::View(reply) => {
                if let Some(machine) = runner.machine() {
                    // The client may have disconnected.
                    let _ = reply.send(machine.view());
                }
            }
            MachineJob::Inspect(inspect) => runner.machine().map_or((), inspect),
            MachineJob::Unload if self.common.fallback() != Fallback::Nothing => {
                self.common.unload();
                match &mut self.runtime {
                    Runtime::Backend(backend) => backend.drop_query_machines(&mut self.common),
                    Runtime::Service(service) => service.checkpoints.close_database(&mut self.common),
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn run_replica_job(&mut self, job: Job) -> Result<(), HostError> {
        let common = &mut self.common;
        let Some(runner) = &common.runner else { return Ok(()) };
        let (applied, is_alive) = (runner.applied(), runner.machine().is_some());
        match (job, &mut self.runtime) {
            (Job::Apply(run), Runtime::Backend(backend)) => backend.apply(common, run)?,
            (Job::Apply(run), Runtime::Service(service)) => service.apply(common, &run)?,
            // The replica would keep issuing declined queries until the next snapshot is restored.
            (Job::Query(_, queries), _) if !is_alive => common.fail_queries(queries, &RequestError::Overloaded),
            (Job::Query(at, queries), _) if applied < at => common.decline(queries),
            (Job::Query(_, queries), Runtime::Backend(backend)) => backend.query(common, queries)?,
            (Job::Query(_, queries), Runtime::Service(_)) => ServiceHost::query(common, queries),
            (Job::PrepareQueries, Runtime::Backend(backend)) if is_alive => backend.prepare_queries(common),
            (Job::Snapshot(meta), Runtime::Backend(backend)) => backend.snapshot(common, meta)?,
            (Job::SnapshotAsIs(meta), Runtime::Backend(backend)) => backend.live_snapshot(common, meta)?,
            (Job::Snapshot(meta) | Job::SnapshotAsIs(meta), Runtime::Service(service)) => {
                service.checkpoints.begin_commit(common, meta);
            }
            (Job::Hash(at), Runtime::Backend(_)) if applied == at => BackendHost::hash(common),
            (Job::Hash(_) | Job::PrepareQueries, _) => {}
            (Job::Restore(meta), _) => self.restore(meta)?,
            (Job::Rewind(to, chain), runtime) => {
                common.end_canary(STATE_REPLACED);
                common.state_mark.replace();
                match runtime {
                    Runtime::Backend(backend) => backend.drop_query_machines(common),
                    Runtime::Service(service) => service.live_queries.state_replaced(),
                }
                if let Some(runner) = &mut common.runner {
                    runner.rewind((to, chain), &mut common.source)?;
                }
            }
        }
        Ok(())
    }

    fn resize_cache(&mut self) {
        if let Runtime::Service(service) = &mut self.runtime {
            service.checkpoints.resize_cache(&mut self.common);
        }
    }

    fn found(&mut self, finding: Finding) {
        if let Runtime::Backend(backend) = &mut self.runtime {
            backend.reproducibility.found(&mut self.common, finding);
        }
    }

    /// Continues from the leader's snapshot.
    fn restore(&mut self, meta: SnapshotMeta) -> Result<(), HostError> {
        if let Runtime::Backend(backend) = &mut self.runtime {
            backend.reproducibility.snapshot_received();
        }
        self.start(Some(meta))
    }

    /// Replaces all machines by one with the state of a snapshot, or with the initial state.
    fn start(&mut self, snapshot: Option<SnapshotMeta>) -> Result<(), HostError> {
        // The old machines are dropped first, since both states might not fit into memory.
        self.drop_state();
        let common = &mut self.common;
        common.end_canary(STATE_REPLACED);
        common.runner = None;
        common.wait = None;
        common.restore_count += 1;
        common.source.set_snapshot(snapshot.clone());
        let begun = match common.begin_if_room() {
            Ok(begun) => begun,
            Err(shortage) => {
                common.wait_for_memory(shortage);
                return Ok(());
            }
        };
        let event = match begun {
            Ok(machine) => {
                let event = match snapshot {
                    Some(meta) => restored(&machine, common.source.snapshot_size(&meta)?, meta),
                    None => MachineEvent::Started,
                };
                common.runner = Some(Runner::new(machine));
                if let Runtime::Backend(backend) = &mut self.runtime {
                    backend.reproducibility.started(common);
                }
                common.events.push(event);
                return Ok(());
            }
            Err(RebuildError::MissingComponent(missing)) => MachineEvent::MissingComponent(missing),
            Err(RebuildError::Store(error @ StoreError::DiskFull { .. })) => {
                MachineEvent::LacksSpace(error.to_string())
            }
            Err(error) => return Err(error.into()),
        };
        common.wait = Some(Wait::Start(snapshot));
        common.events.push(event);
        Ok(())
    }

    /// Discards everything that was derived from the current state.
    fn drop_state(&mut self) {
        self.common.state_mark.replace();
        match &mut self.runtime {
            Runtime::Backend(backend) => backend.state_replaced(&mut self.common),
            Runtime::Service(service) => service.live_queries.state_replaced(),
        }
    }

    /// Chooses the runtime. The kind stays the same for the life of a cluster, unless an upgrade moves a service to a
    /// backend that accepts its state.
    fn set_kind(&mut self, kind: Kind) {
        let runtime = match (kind, &mut self.runtime) {
            (Kind::Service, Runtime::Backend(_)) => {
                self.common.set_defect(None);
                Runtime::Service(Box::default())
            }
            (Kind::Backend, Runtime::Service(_)) => {
                self.common.events.extend([MachineEvent::LiveDeadline(None), MachineEvent::ChangesFull(false)]);
                let mut backend = BackendHost::new(self.isolation);
                backend.reproducibility.started(&mut self.common);
                Runtime::Backend(Box::new(backend))
            }
            _ => return,
        };
        self.drop_state();
        self.runtime = runtime;
    }

    /// Hands the queries that can run now to other threads.
    fn start_tasks(&mut self) -> Result<(), HostError> {
        if let Some(kind) = self.common.machine().map(Machine::kind) {
            self.set_kind(kind);
        }
        match &mut self.runtime {
            Runtime::Backend(backend) => {
                backend.start_tasks(&mut self.common);
                Ok(())
            }
            Runtime::Service(service) => service.start_live_queries(&mut self.common),
        }
    }

    /// There is no machine any more. The peer stops, unless the leader can replace a lost state.
    fn fail(&mut self, reason: String) {
        self.common.drop_machine();
        let Some(loss) = self.common.source.lost_state() else {
            return self.common.events.push(MachineEvent::Stopped(reason));
        };
        match &mut self.runtime {
            Runtime::Backend(backend) => backend.lose_state(&mut self.common, loss),
            Runtime::Service(service) => service.lose_state(&mut self.common, loss),
        }
    }

    /// Drops a job, and notifies the replica if it waits for a result.
    fn decline(&mut self, job: MachineJob) {
        match job {
            MachineJob::Replica(Job::Query(_, queries)) => self.common.decline(queries),
            MachineJob::Replica(Job::Snapshot(_) | Job::SnapshotAsIs(_)) => {
                self.common.events.push(MachineEvent::SnapshotFailed("there was no machine".to_owned()));
            }
            MachineJob::SnapshotDone(_) => self.common.events.push(MachineEvent::SnapshotDeclined),
            _ => {}
        }
    }

    /// Reports what a job has changed. Its events begin at `first_event`.
    fn report(&mut self, first_event: usize) {
        let common = &mut self.common;
        if let Runtime::Service(service) = &mut self.runtime {
            service.report(common, first_event);
        }
        if !matches!(common.wait, Some(Wait::Rebuild(_))) {
            self.memory.used_bytes.store(common.memory_bytes(), Ordering::Relaxed);
        }
        let lacks_query_machine = matches!(&self.runtime, Runtime::Backend(it) if it.lacks_query_machine(common));
        self.memory.lacks_query_machine.store(lacks_query_machine, Ordering::Relaxed);

        let Some(machine) = common.machine() else { return };
        self.memory.note_changes(Some(machine));
        if let Runtime::Backend(backend) = &self.runtime {
            let used_bytes = common.memory_bytes();
            let buffer_bytes = backend.snapshots.writing_bytes(used_bytes) - used_bytes;
            self.memory.buffer_bytes.store(buffer_bytes, Ordering::Relaxed);
        }
        self.state_usage.set(machine.service().map(Service::usage));
        let deadline_ms = machine.next_deadline_ms();
        let timers_per_entry = machine.timers_per_entry();

        let mut changes = Vec::new();
        if std::mem::replace(&mut self.is_exact, machine.is_exact()) != self.is_exact {
            changes.push(MachineEvent::Exact(self.is_exact));
        }
        if machine.endpoints().ne(&self.endpoints) {
            self.endpoints = machine.endpoints().cloned().collect();
            changes.push(MachineEvent::Endpoints(self.endpoints.clone()));
        }
        if machine.webhooks().ne(&self.webhooks) {
            self.webhooks = machine.webhooks().cloned().collect();
            changes.push(MachineEvent::Webhooks(self.webhooks.clone()));
        }
        common.events.extend(changes);

        if std::mem::replace(&mut self.deadline_ms, deadline_ms) != deadline_ms {
            // It precedes the entries that changed it, or the leader would act on the old deadline once more.
            common.events.insert(first_event, MachineEvent::Deadline(deadline_ms));
        }
        if std::mem::replace(&mut self.timers_per_entry, timers_per_entry) != timers_per_entry {
            common.events.insert(first_event, MachineEvent::TimersPerEntry(timers_per_entry));
        }
    }
}

fn restored(machine: &Machine, size_bytes: u64, meta: SnapshotMeta) -> MachineEvent {
    let (chain, sessions, access) = (machine.chain(), machine.sessions(), machine.access().clone());
    let (level, component, settings) = (machine.level(), machine.component(), machine.settings().into());
    let orphans = machine.orphans();
    MachineEvent::Restored { meta, size_bytes, chain, sessions, orphans, access, level, component, settings }
}

#[cfg(test)]
mod tests;
