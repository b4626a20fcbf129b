//! A replica together with everything that its driver would own: a disk, a machine with its jobs, snapshot files, and a
//! queue of completion reports that the replica receives later.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::access::AccessControl;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{
    Applied, ApplyFailure, BackendAnswer, Genesis, Machine, MachineView, Outcome, Ruling, Rulings, Run, RunError,
    RunOutcome, Runner, Seed, SessionTerms, ViewAnswer,
};
use zraft::raft::{Config, Entry, LogRead, MemStorage, Payload, SnapshotMeta, Write, WriteToken};
use zraft::replica::{Effects, Fingerprint, Job, Now, Origin, Query, QueryAnswer, Replica, Requester, Ticket};
use zraft::settings::ClusterSettings;
use zraft::types::{Digest, HashChain, Incarnation, Index, LogPosition, SessionId, Term};

use super::STEP_MS;
use super::backend::{self, Factories};
use super::files::{File, NodeFiles};
use super::fuel::Price;
use super::seats;

/// Maximum number of times that the snapshot interval doubles while snapshots keep failing.
const MAX_DOUBLINGS: u32 = 6;
/// The longest pause after the first of those failures. It doubles likewise.
const SNAPSHOT_PAUSE_MS: u64 = 500;
/// How long the leader of a new cluster holds back writes for its seed.
const SEED_WAIT_TICKS: u32 = 20;

/// The configuration shared by all nodes in a run.
#[derive(Clone)]
pub struct Plan {
    pub config: Config,
    pub genesis: Genesis,
    /// Whether the cluster runs a service: see [`seats`].
    pub runs_service: bool,
}

impl Plan {
    /// Returns the command that a number represents.
    pub fn command(&self, number: u64, is_ephemeral: bool) -> Bytes {
        if self.runs_service { seats::command(number, is_ephemeral) } else { backend::command(number) }
    }

    /// Encodes a query for these keys.
    pub fn request(&self, keys: &[u8]) -> Bytes {
        if self.runs_service { seats::request(keys) } else { Bytes::copy_from_slice(keys) }
    }

    /// Decodes the reply to a query from [`Plan::request`].
    pub fn answer(&self, reply: Bytes) -> Bytes {
        if self.runs_service { seats::answer(&reply) } else { reply }
    }
}

/// Completed work that has not yet been reported to the replica. Reports are delivered in order.
enum Report {
    Persisted(WriteToken, Option<LogPosition>),
    /// The next deadline. It is reported before the work that changed it.
    Deadline(Option<u64>),
    /// Reported like the deadline.
    TimersPerEntry(Option<u32>),
    Applied(Vec<Applied>),
    ApplyFailure(ApplyFailure),
    ApplyPaused(Index),
    RunsService,
    Exact(bool),
    Hashed(Index, Fingerprint, Duration),
    ChangesFull(bool),
    StateLost,
    Outdated(Query),
    SnapshotDeclined,
    SnapshotWanted,
    QueryCrashed(Origin, Duration),
    Restored {
        meta: SnapshotMeta,
        size_bytes: u64,
        chain: HashChain,
        sessions: Vec<(SessionId, SessionTerms)>,
        orphans: Vec<SessionId>,
        access: AccessControl,
        level: FeatureLevel,
        settings: Box<ClusterSettings>,
    },
    Answered(Vec<QueryAnswer>),
    Declined(Vec<Query>),
    SnapshotTaken(SnapshotMeta, u64),
    SnapshotFailed,
}

impl Report {
    fn restored(meta: &SnapshotMeta, file: &File, machine: &Machine) -> Self {
        let (chain, sessions, access) = (machine.chain(), machine.sessions(), machine.access().clone());
        let (meta, size_bytes, level) = (meta.clone(), file.size_bytes(), machine.level());
        let (orphans, settings) = (machine.orphans(), Box::new(machine.settings()));
        Self::Restored { meta, size_bytes, chain, sessions, orphans, access, level, settings }
    }
}

/// The result of a job, for the simulation.
pub enum Done {
    Restored(SnapshotMeta),
    /// The number of applied entries, and whether the next one crashed the backend.
    Applied(usize, bool),
    Rewound,
    /// The machine had been unloaded and has been reloaded.
    Reloaded,
    /// The machine could not be rebuilt.
    Stopped,
    Answered(usize),
    Hashed,
    Declined,
    SnapshotTaken,
    SnapshotFailed,
}

pub struct Node {
    pub id: Incarnation,
    pub replica: Replica,
    pub runner: Runner,
    /// The newest feature level of its version.
    pub level: FeatureLevel,
    plan: Plan,
    /// Decides on batches and images.
    pub rng: ChaCha8Rng,
    /// Creates the node's backends.
    pub factory: Factories,
    /// Whether the replica reports different results than the other replicas, or soon will.
    pub is_diverged: bool,
    /// Whether the state of the machine has diverged.
    pub is_machine_diverged: bool,
    /// The latest snapshot that the machine was restored from or has written.
    snapshot: Option<SnapshotMeta>,
    /// Entries that the machine has applied but the replica has not yet reported as applied.
    unreported: BTreeMap<Index, (Entry, Option<Ruling>, Applied)>,
    /// Queries that a diverged machine has answered but whose clients have not yet received the answer.
    from_diverged: BTreeSet<Ticket>,
    /// The durable state, which survives a crash together with `files`.
    pub disk: MemStorage,
    pub files: BTreeMap<LogPosition, File>,
    pub writes: VecDeque<Write>,
    pub jobs: VecDeque<Job>,
    log_reads: VecDeque<LogRead>,
    reports: VecDeque<Report>,
    /// Whether a snapshot was requested and its result has not yet reached the replica.
    snapshot_in_progress: bool,
    /// The position of the last requested snapshot, and the number of failures since the last success.
    snapshot_attempt: (Index, u32),
    /// A value that is unique to each start of the process.
    pub process_id: u64,
    /// The difference between the node's monotonic clock and the true time.
    pub clock_offset_ms: u64,
    /// The replica knows which keys were changed only by entries after this index.
    pub knows_changes_after: Index,
    /// The components stored on the node. They survive a crash.
    pub components: BTreeSet<Digest>,
    /// The component that the replica is waiting for.
    pub wanted: Option<Digest>,
    /// Whether the replica is in quarantine because no node has the component that it needs.
    pub is_backend_unavailable: bool,
    /// The component that the node's snapshot needs, if it was lost. There is no machine until it is found.
    pub missing_backend: Option<Digest>,
    /// The machine's restore report, which is held back until the missing component is found.
    held_report: Option<Report>,
    /// The most recently reported deadline.
    deadline_ms: Option<u64>,
    /// The most recently reported count of timers.
    timers_per_entry: Option<u32>,
    /// Whether the machine was last reported as exact.
    is_exact: bool,
    /// Answers that are reported after the next job, since queries run concurrently with commands.
    late_answers: VecDeque<QueryAnswer>,
    /// Whether the service's state is damaged and has not been replaced yet.
    pub is_state_lost: bool,
    /// Whether the replica was notified that entries must wait for a checkpoint.
    are_changes_full: bool,
    /// The time that the machine reports for each entry.
    pub entry_cost: Duration,
    pub fits_into_memory: bool,
    /// Events for the simulation to count.
    pub events: Vec<&'static str>,
}

impl Node {
    /// Starts from the disk and the snapshot files, as a real node does.
    pub fn start(
        id: Incarnation,
        plan: &Plan,
        disk: MemStorage,
        files: BTreeMap<LogPosition, File>,
        components: BTreeSet<Digest>,
        (seed, clock_offset_ms): (u64, u64),
    ) -> Self {
        let restored = disk.restored();
        let snapshot = restored.snapshot.clone();
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let factory = Factories::new(plan.runs_service, Price::any(&mut rng));
        let file = snapshot.as_ref().map(|meta| &files[&meta.position]);
        let is_diverged = file.is_some_and(|file| file.is_diverged);
        let base = file.map_or(plan.genesis.component, File::component);
        let missing_backend = Some(base).filter(|base| !components.contains(base));
        let machine = match file {
            Some(file) => file.open(&factory, &BTreeSet::from([base])),
            None => Machine::start(plan.genesis.clone(), &factory.of(plan.genesis.component)).expect("numbers start"),
        };
        let start = snapshot.as_ref().zip(file).map(|(meta, file)| Report::restored(meta, file, &machine));
        let (held_report, start) = if missing_backend.is_some() { (start, None) } else { (None, start) };
        // Some processes run an older version.
        let oldest = if plan.runs_service { FeatureLevel::SERVICES } else { FeatureLevel::FIRST };
        let is_old = seed.is_multiple_of(if plan.runs_service { 8 } else { 4 });
        let level = if is_old {
            oldest
        } else if seed.is_multiple_of(13) {
            FeatureLevel::DESCRIPTIONS
        } else if seed.is_multiple_of(17) {
            FeatureLevel::EVENTS
        } else if seed.is_multiple_of(19) {
            FeatureLevel::KEPT_EVENTS
        } else if seed.is_multiple_of(23) {
            FeatureLevel::ANY_ENGINE
        } else {
            FeatureLevel::NEWEST
        };
        let mut replica = Replica::new(id, plan.config.clone(), plan.genesis.settings, restored, STEP_MS, seed);
        // Only the first processes of a cluster have stored no vote.
        if disk.state().hard_state.term <= Term(1) {
            replica.wait_for_seed(SEED_WAIT_TICKS);
        } else {
            replica.begin_roll_call();
            // The machine has yet to replay the log.
            replica.machine_starts();
            replica.machine_started();
        }
        Self {
            id,
            replica: replica.with_feature_level(level).with_seed(Seed::FIXED.derive(&seed.to_le_bytes())),
            runner: Runner::new(machine),
            level,
            plan: plan.clone(),
            rng,
            factory,
            is_diverged,
            is_machine_diverged: is_diverged,
            snapshot,
            unreported: BTreeMap::new(),
            from_diverged: BTreeSet::new(),
            disk,
            files,
            writes: VecDeque::new(),
            jobs: VecDeque::new(),
            log_reads: VecDeque::new(),
            reports: start.into_iter().chain(plan.runs_service.then_some(Report::RunsService)).collect(),
            snapshot_in_progress: false,
            snapshot_attempt: (Index::ZERO, 0),
            process_id: seed,
            clock_offset_ms,
            knows_changes_after: Index::ZERO,
            components,
            wanted: None,
            is_backend_unavailable: false,
            missing_backend,
            held_report,
            deadline_ms: None,
            timers_per_entry: None,
            is_exact: false,
            late_answers: VecDeque::new(),
            is_state_lost: false,
            are_changes_full: false,
            entry_cost: Duration::ZERO,
            fits_into_memory: true,
            events: Vec::new(),
        }
    }

    /// Returns the first component that the node needs after a restart.
    pub fn base(&self) -> Digest {
        let snapshot = self.disk.restored().snapshot;
        snapshot.map_or(self.plan.genesis.component, |meta| self.files[&meta.position].component())
    }

    /// Returns the components that the node still needs: those of its snapshots and those that its log upgrades to.
    /// This includes upgrades in the machine's pending jobs, since a snapshot might have replaced that part of the log.
    /// A pending change of budgets needs the machine's own component.
    pub fn components_in_use(&self) -> BTreeSet<Digest> {
        let written_by = self.files.values().map(File::component);
        let moved_to = self.replica.raft().upgrades().iter().map(|(_, component)| *component);
        let runs = self.jobs.iter().filter_map(|job| if let Job::Apply(run) = job { Some(run) } else { None });
        let given = runs.flat_map(|run| &run.entries).filter_map(|entry| match &entry.payload {
            Payload::Upgrade(upgrade) => Some(upgrade.to),
            _ => None,
        });
        let running = self.runner.machine().map(Machine::component);
        written_by.chain(moved_to).chain(given).chain(running).chain([self.plan.genesis.component]).collect()
    }

    /// Returns whether the log has an upgrade after the snapshot.
    pub fn is_snapshot_of_another_backend(&self) -> bool {
        let status = self.replica.raft().status();
        let base = self.files.get(&status.snapshot).map(File::component);
        let later = self.replica.raft().upgrades().iter().filter(|(index, _)| *index > status.snapshot.index);
        base.is_some() && later.count() > 0
    }

    /// Gives the node a component that its replica or its machine is waiting for.
    pub fn add_component(&mut self, component: Digest) {
        self.components.insert(component);
        if self.missing_backend.take_if(|missing_backend| *missing_backend == component).is_some() {
            self.reports.extend(self.held_report.take());
        }
        self.wanted.take_if(|wanted| *wanted == component);
        self.replica.component_ready(component);
    }

    /// Queues the replica's effects on the disk and the machine, and returns the remaining effects.
    pub fn effects(&mut self, now: Now) -> Effects {
        let mut effects = self.replica.effects(now);
        for job in &effects.jobs {
            let (Job::Snapshot(meta) | Job::SnapshotAsIs(meta)) = job else { continue };
            assert!(!self.snapshot_in_progress, "one snapshot at a time");
            self.snapshot_in_progress = true;
            self.snapshot_attempt.0 = meta.position.index;
        }
        if effects.component.is_some() {
            self.wanted = effects.component.take();
        }
        self.writes.extend(effects.write.take());
        self.jobs.extend(effects.jobs.drain(..));
        self.log_reads.extend(effects.log_reads.drain(..));
        effects
    }

    /// Makes the oldest write durable.
    pub fn persist_one(&mut self) {
        let Some(write) = self.writes.pop_front() else { return };
        self.disk.write(&write).expect("writes fit the disk");
        self.reports.push_back(Report::Persisted(write.token, write.snapshot.map(|meta| meta.position)));
    }

    /// Answers the oldest read of log entries.
    pub fn read_one(&mut self) -> bool {
        let Some(read) = self.log_reads.pop_front() else { return false };
        self.replica.log_read(read, self.disk.read(&read));
        true
    }

    /// Returns whether the machine has finished all jobs, any planned divergence has happened, and the replica has
    /// received all results.
    pub fn has_done_its_jobs(&self) -> bool {
        let will_diverge = self.factory.will_diverge.load(Ordering::Relaxed);
        self.jobs.is_empty() && self.reports.is_empty() && self.late_answers.is_empty() && !will_diverge
    }

    /// Returns whether the machine was restored from a snapshot and the replica has not been notified yet.
    pub fn has_unreported_restore(&self) -> bool {
        self.reports.iter().any(|report| matches!(report, Report::Restored { .. }))
    }

    /// Returns whether the next report is that of a new snapshot, after which the replica discards entries.
    pub fn reports_snapshot_next(&self) -> bool {
        matches!(self.reports.front(), Some(Report::SnapshotTaken(..)))
    }

    /// Returns whether a snapshot should have been taken by now. The required log length grows with each failure.
    pub fn is_snapshot_overdue(&self, log_bytes: u64) -> bool {
        let (status, settings) = (self.replica.raft().status(), &self.replica.settings().base);
        let (attempt, failures) = self.snapshot_attempt;
        // A snapshot is requested together with the entries before it.
        let since_last = status.applied.0.saturating_sub(attempt.max(status.snapshot.index).0);
        let least = settings.max_log_count << failures.saturating_sub(1).min(MAX_DOUBLINGS);
        let size_bytes = self.files.get(&status.snapshot).map_or(0, File::size_bytes);
        let is_due = since_last >= least && log_bytes * 100 >= size_bytes * settings.min_log_percent;
        is_due || self.snapshot_in_progress
    }

    /// Returns how long the replica may wait before it repeats a snapshot that has failed.
    pub fn snapshot_pause_ms(&self) -> u64 {
        let (_, failures) = self.snapshot_attempt;
        failures.checked_sub(1).map_or(0, |doublings| SNAPSHOT_PAUSE_MS << doublings.min(MAX_DOUBLINGS))
    }

    /// Returns the index of the last entry that the machine has applied.
    pub fn applied(&self) -> Index {
        self.runner.applied()
    }

    /// Returns the number of sessions whose ephemeral data was left behind.
    pub fn orphaned(&self) -> usize {
        self.runner.machine().map_or(0, Machine::orphaned)
    }

    /// Runs the machine's oldest job and reports the next deadline and the count of timers.
    pub fn work_one(&mut self, snapshots_fail: bool) -> Option<Done> {
        let late = self.late_answers.len();
        if matches!(self.jobs.front(), Some(Job::Restore(_))) {
            // Flush pending answers first, because the state that is being replaced might have diverged.
            self.answer_late(late);
        }
        if !self.plan.runs_service && !self.jobs.is_empty() {
            self.vary_image();
        }
        let reported = self.reports.len();
        let done = self.run_one(snapshots_fail);
        self.answer_late(late);
        // A service's memory fills up after a number of entries without a checkpoint.
        let checkpoint = self.snapshot.as_ref().map_or(Index::ZERO, |meta| meta.position.index);
        let is_full =
            self.plan.runs_service && self.applied().0 > checkpoint.0 + 2 * self.plan.genesis.settings.max_log_count;
        if std::mem::replace(&mut self.are_changes_full, is_full) != is_full {
            self.events.extend(is_full.then_some("service: entries wait for a checkpoint"));
            let at = if is_full { reported.min(self.reports.len()) } else { self.reports.len() };
            self.reports.insert(at, Report::ChangesFull(is_full));
        }
        let deadline_ms = self.runner.machine().map_or(self.deadline_ms, Machine::next_deadline_ms);
        if deadline_ms != self.deadline_ms {
            self.deadline_ms = deadline_ms;
            self.reports.insert(reported.min(self.reports.len()), Report::Deadline(deadline_ms));
        }
        let count = self.runner.machine().map_or(self.timers_per_entry, Machine::timers_per_entry);
        if std::mem::replace(&mut self.timers_per_entry, count) != count {
            self.reports.insert(reported.min(self.reports.len()), Report::TimersPerEntry(count));
        }
        let is_exact = self.runner.machine().map_or(self.is_exact, Machine::is_exact);
        if std::mem::replace(&mut self.is_exact, is_exact) != is_exact {
            self.reports.push_back(Report::Exact(is_exact));
        }
        done
    }

    /// Marks the service's state as damaged. Jobs wait until another replica's state arrives.
    pub fn lose_state(&mut self) {
        self.answer_late(self.late_answers.len());
        (self.is_state_lost, self.is_backend_unavailable) = (true, true);
        self.reports.push_back(Report::StateLost);
    }

    /// Reports the oldest `count` pending answers. The machine has moved on since it computed them.
    fn answer_late(&mut self, count: usize) {
        let answers: Vec<_> = self.late_answers.drain(..count.min(self.late_answers.len())).collect();
        if !answers.is_empty() {
            self.reports.push_back(Report::Answered(answers));
        }
    }

    fn run_one(&mut self, snapshots_fail: bool) -> Option<Done> {
        if self.missing_backend.is_some() || self.is_state_lost {
            // Without a machine, the only useful job is to restore the state of another replica.
            let restore = self.jobs.iter().position(|job| matches!(job, Job::Restore(_)))?;
            for job in self.jobs.drain(..restore) {
                match job {
                    Job::Query(_, queries) => self.reports.push_back(Report::Declined(queries)),
                    Job::Snapshot(_) | Job::SnapshotAsIs(_) => self.reports.push_back(Report::SnapshotFailed),
                    _ => {}
                }
            }
            (self.missing_backend, self.held_report, self.is_state_lost) = (None, None, false);
        }
        if self.jobs.front().is_some_and(|job| !matches!(job, Job::Restore(_) | Job::Rewind(..)))
            && self.runner.is_unloaded()
        {
            let (runner, mut node_files) = self.runner_and_files();
            let reloaded = runner.reload(&mut node_files);
            return Some(if self.survives(&reloaded) { Done::Reloaded } else { Done::Stopped });
        }
        let (report, done) = match self.jobs.pop_front()? {
            Job::Restore(meta) => {
                self.factory.will_diverge.store(false, Ordering::Relaxed);
                let file = &self.files[&meta.position];
                let machine = file.open(&self.factory, &self.components);
                self.is_machine_diverged = file.is_diverged;
                let report = Report::restored(&meta, file, &machine);
                self.runner = Runner::new(machine);
                self.snapshot = Some(meta.clone());
                (report, Done::Restored(meta))
            }
            Job::Apply(run) => return Some(self.apply(&run).unwrap_or(Done::Stopped)),
            Job::Rewind(to, chain) => {
                let (runner, mut node_files) = self.runner_and_files();
                let rewound = runner.rewind((to, chain), &mut node_files);
                return Some(if self.survives(&rewound) { Done::Rewound } else { Done::Stopped });
            }
            Job::PrepareQueries => unreachable!("the simulator never reports a missing query machine"),
            Job::Hash(at) => {
                let Some((fingerprint, took)) = self.hash(at) else { return Some(Done::Hashed) };
                (Report::Hashed(at, fingerprint, took), Done::Hashed)
            }
            Job::Query(at, queries) if self.runner.applied() < at || self.runner.machine().is_none() => {
                (Report::Declined(queries), Done::Declined)
            }
            // The state can be newer than the read index requires.
            Job::Query(_, queries) => {
                for query in &queries {
                    match self.answer(query) {
                        Some(answer) => self.late_answers.push_back(answer),
                        None => {
                            self.events.push("service: time advances for a query");
                            self.reports.push_back(Report::Outdated(query.clone()));
                        }
                    }
                }
                return Some(Done::Answered(queries.len()));
            }
            Job::Snapshot(meta) | Job::SnapshotAsIs(meta) => match self.runner.machine_mut() {
                Some(machine) if !snapshots_fail && machine.applied() == meta.position => {
                    // If the divergence has not happened yet, the state is still correct.
                    let is_diverged = self.is_machine_diverged && !self.factory.will_diverge.load(Ordering::Relaxed);
                    let file = File::write(&meta, machine, is_diverged);
                    let size_bytes = file.size_bytes();
                    self.files.insert(meta.position, file);
                    self.runner.snapshot_taken(meta.position.index);
                    self.snapshot = Some(meta.clone());
                    (Report::SnapshotTaken(meta, size_bytes), Done::SnapshotTaken)
                }
                Some(machine) if self.plan.runs_service && machine.applied() != meta.position => {
                    (Report::SnapshotDeclined, Done::SnapshotFailed)
                }
                _ => (Report::SnapshotFailed, Done::SnapshotFailed),
            },
        };
        self.reports.push_back(report);
        Some(done)
    }

    pub fn runner_and_files(&mut self) -> (&mut Runner, NodeFiles<'_>) {
        let Self { runner, plan, factory, disk, files, snapshot, components, rng, .. } = self;
        (runner, NodeFiles { plan, factory, disk, files, components, from: snapshot, rng })
    }

    /// Returns whether the machine was rebuilt. Only a diverged machine may fail to rebuild, which stops its replica.
    fn survives<T>(&self, result: &Result<T, RunError<Infallible>>) -> bool {
        let is_known =
            matches!(result, Err(RunError::Diverged(_) | RunError::DiedAgain { .. })) && self.is_machine_diverged;
        assert!(result.is_ok() || is_known, "what was applied can be applied again");
        result.is_ok()
    }

    /// Applies a run of entries. Returns `None` if the machine could not be rebuilt.
    fn apply(&mut self, run: &Run) -> Option<Done> {
        let ran = self.apply_in_batches(run);
        let outcome = if self.survives(&ran) { ran.ok()? } else { return None };
        let paused_at = outcome.paused_at(run);
        self.events.extend(paused_at.map(|_| "service: batch ends early"));
        let RunOutcome { applied, died } = outcome;
        for (entry, applied) in run.entries.iter().zip(&applied) {
            let ruling = run.rulings.on(entry.index).cloned();
            self.unreported.insert(entry.index, (entry.clone(), ruling, applied.clone()));
        }
        // Only some upgrades get a snapshot, so that the others are replayed.
        if !self.plan.runs_service
            && applied.iter().any(|applied| matches!(applied.outcome, Outcome::Upgraded { .. }))
            && self.rng.random()
        {
            self.reports.push_back(Report::SnapshotWanted);
        }
        let done = Done::Applied(applied.len(), died.is_some());
        if !applied.is_empty() {
            self.reports.push_back(Report::Applied(applied));
        }
        self.reports.extend(died.map(Report::ApplyFailure));
        self.reports.extend(paused_at.map(Report::ApplyPaused));
        Some(done)
    }

    /// Gives a backend the entries of a run in batches of random sizes.
    fn apply_in_batches(&mut self, run: &Run) -> Result<RunOutcome, RunError<Infallible>> {
        // A run that does not follow the last entry is ignored as a whole.
        if self.plan.runs_service || run.entries[0].index != self.applied().next() {
            let (runner, mut node_files) = self.runner_and_files();
            return runner.apply(run, &mut node_files);
        }

        if !self.is_machine_diverged && self.rng.random_bool(0.01) {
            self.apply_and_rewind(run);
        }

        let size = self.rng.random_range(1..=run.entries.len() + 1);
        if size < run.entries.len() {
            self.events.push("backend: a job is split into batches");
        }

        let mut applied = Vec::new();
        for entries in run.entries.chunks(size) {
            let ruling = |entry: &Entry| Some((entry.index, run.rulings.on(entry.index)?.clone()));
            let rulings = Rulings { budget: run.rulings.budget, rulings: entries.iter().filter_map(ruling).collect() };
            let (runner, mut node_files) = self.runner_and_files();
            let outcome = runner.apply(&Run { entries: entries.to_vec(), rulings }, &mut node_files)?;

            applied.extend(outcome.applied);
            if outcome.died.is_some() {
                self.count_rebuild();
                return Ok(RunOutcome { applied, died: outcome.died });
            }
        }
        Ok(RunOutcome { applied, died: None })
    }

    /// Returns whether the answer to this request might have come from a diverged machine.
    pub fn is_from_diverged(&mut self, ticket: Ticket) -> bool {
        self.from_diverged.remove(&ticket) || self.is_diverged
    }

    /// Returns the entries after `before` that the replica has reported as applied since the last call.
    pub fn reported_since(&mut self, before: Index) -> Vec<(Entry, Option<Ruling>, Applied)> {
        let later = self.unreported.split_off(&self.replica.machine().0.next());
        let reported = std::mem::replace(&mut self.unreported, later);
        reported.into_values().filter(|(entry, ..)| entry.index > before).collect()
    }

    /// Answers a query, or returns `None` if it needs time to advance first.
    fn answer(&mut self, query: &Query) -> Option<QueryAnswer> {
        let machine = self.runner.machine_mut().expect("it is alive");
        if let Some(view) = machine.view() {
            return answer_from(&view, query);
        }
        // The oracle expects an answer, so only the cost of a crash is simulated.
        if self.rng.random_bool(0.05) {
            self.events.push("read: charged for a crash");
            self.reports.push_back(Report::QueryCrashed(query.origin, Duration::from_millis(2 * STEP_MS)));
        }
        let index = machine.applied().index;
        let result = match query.for_backend(machine) {
            Ok(request) => Ok(machine.query(request).expect("numbers die of no query")),
            Err(answer) => answer,
        };
        Some(QueryAnswer { requester: query.requester, index, result })
    }

    /// Delivers the oldest report to the replica.
    pub fn report_one(&mut self) {
        let Some(report) = self.reports.pop_front() else { return };
        if matches!(report, Report::SnapshotTaken(..) | Report::SnapshotFailed | Report::SnapshotDeclined) {
            self.snapshot_in_progress = false;
        }
        match report {
            Report::Persisted(token, snapshot) => {
                self.replica.persisted(token);
                let Some(position) = snapshot else { return };
                // Earlier jobs might still need older files.
                if self.replica.is_past(position.index) {
                    self.files.retain(|at, _| at.index >= position.index);
                }
            }
            Report::Deadline(next_ms) => self.replica.deadline_changed(next_ms),
            Report::TimersPerEntry(count) => self.replica.timers_per_entry_changed(count),
            Report::Applied(applied) => {
                let took = self.entry_cost * applied.len() as u32;
                self.replica.applied(applied, took);
            }
            Report::ApplyFailure(died) => self.replica.apply_failed(died),
            Report::ApplyPaused(next) => self.replica.apply_paused(next),
            Report::RunsService => self.replica.runs_service(),
            Report::Exact(is_exact) => self.replica.set_exact(is_exact),
            Report::Hashed(at, fingerprint, took) => self.replica.hashed(at, fingerprint, took),
            Report::ChangesFull(is_full) => self.replica.changes_full(is_full),
            Report::StateLost => self.replica.state_lost(),
            Report::Outdated(query) => self.replica.outdated(query),
            Report::SnapshotDeclined => self.replica.snapshot_declined(),
            Report::SnapshotWanted => self.replica.want_snapshot(),
            Report::QueryCrashed(origin, cost) => self.replica.query_crashed(origin, cost),
            Report::Declined(queries) => self.replica.declined(queries),
            Report::Restored { meta, size_bytes, chain, sessions, orphans, access, level, settings } => {
                self.is_diverged = self.is_machine_diverged;
                self.knows_changes_after = meta.position.index;
                self.replica.restored(&meta, size_bytes, chain, sessions, access, level);
                self.replica.settings_restored(*settings);
                self.replica.orphans_restored(orphans);
                // Entries that a snapshot has replaced are never reported.
                self.unreported = self.unreported.split_off(&meta.position.index.next());
            }
            Report::Answered(answers) => {
                if self.is_diverged {
                    let ticket = |answer: &QueryAnswer| match answer.requester {
                        Requester::Client(ticket) => Some(ticket),
                        Requester::Session { .. } => None,
                    };
                    self.from_diverged.extend(answers.iter().filter_map(ticket));
                }
                self.replica.answered(answers);
            }
            Report::SnapshotTaken(meta, size_bytes) => {
                self.snapshot_attempt.1 = 0;
                self.replica.snapshot_taken(meta, size_bytes);
            }
            Report::SnapshotFailed => {
                self.snapshot_attempt.1 += 1;
                self.replica.snapshot_failed();
            }
        }
    }
}

fn answer_from(view: &MachineView, query: &Query) -> Option<QueryAnswer> {
    let answer = |answer: ViewAnswer| BackendAnswer { reply: answer.reply, watched: seats::trigger_keys(answer.reads) };
    let result = match query.answer_from(view) {
        Ok(answer) if query.needs_present_time(&answer) => return None,
        result => result.map(answer),
    };
    Some(QueryAnswer { requester: query.requester, index: view.applied().index, result })
}
