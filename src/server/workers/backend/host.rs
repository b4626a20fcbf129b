//! Applies entries to a backend's *main machine*: the machine that runs the peer's commands, as opposed to its copies.
//!
//! If the main machine dies, another thread rebuilds it while the peer's jobs wait. Queries need not wait if the peer
//! has a *query machine*, which is a copy of the main machine. That copy answers from the last state before the death.
//! A query that needs a newer state does wait, so no client gets a stale answer.

use std::time::{Duration, Instant};

use crate::machine::{Budget, Machine, Outcome, Run, RunOutcome, Runner, Sample};
use crate::raft::Entry;
use crate::replica::{Fingerprint, Job};
use crate::server::config::Isolation;
use crate::server::memory::{Purpose, Shortage};
use crate::server::workers::backend::build::BuildTask;
use crate::server::workers::backend::cpu_stopwatch::CpuStopwatch;
use crate::server::workers::backend::hand_over::isolate_hand_over;
use crate::server::workers::backend::images::Images;
use crate::server::workers::backend::query_machines::QueryMachines;
use crate::server::workers::backend::samples::Samples;
use crate::server::workers::backend::serde_snapshots::Reproducibility;
use crate::server::workers::backend::snapshot::policy::SnapshotPolicy;
use crate::server::workers::common::{Common, Wait};
use crate::server::workers::job::{MachineEvent, MachineJob};
use crate::server::workers::rebuild::HostError;
use crate::sys::clock::thread_cpu_time;
use crate::types::Index;

/// An instance with this much memory is large: restoring it takes a tenth of a second or more.
const LARGE_STATE_BYTES: u64 = 64 << 20;

/// The state that a worker needs to run one peer's backend. The state that backends and services have alike is in
/// [`Common`].
pub(in crate::server::workers) struct BackendHost {
    /// The copies of the main machine that answer queries. `None` if the main machine answers them itself.
    pub(crate) query_machines: Option<QueryMachines>,
    pub(crate) images: Images,
    pub(crate) snapshots: SnapshotPolicy,
    pub(crate) reproducibility: Box<Reproducibility>,
    pub(crate) samples: Samples,
    /// The memory size from which an instance counts as large: [`LARGE_STATE_BYTES`], except in tests.
    pub(crate) large_state_bytes: u64,
    /// Whether the replica was notified of a slow rebuild, and must be notified again when the rebuild ends.
    is_rebuild_reported: bool,
    /// In tests, applying a run of entries counts as taking this long, whatever time was measured. So the tests do not
    /// depend on the speed of the CPU.
    #[cfg(test)]
    pub(crate) run_time: Duration,
}

impl BackendHost {
    pub(crate) fn new(isolation: Isolation) -> Self {
        Self {
            query_machines: (isolation == Isolation::Separate).then(QueryMachines::new),
            images: Images::default(),
            snapshots: SnapshotPolicy::default(),
            reproducibility: Box::default(),
            samples: Samples::default(),
            large_state_bytes: LARGE_STATE_BYTES,
            is_rebuild_reported: false,
            #[cfg(test)]
            run_time: Duration::ZERO,
        }
    }

    pub(crate) fn apply(&mut self, common: &mut Common, mut run: Run) -> Result<(), HostError> {
        // Ignore `run` (the entries to apply) unless it starts right after the last applied entry. There is a gap if
        // the machine has died on an earlier entry, and the replica sent this run before it learned of the death.
        let follows = |(machine, first): &(&Machine, &Entry)| first.index == machine.applied().index.next();
        let Some((machine, _)) = common.machine().zip(run.entries.first()).filter(follows) else { return Ok(()) };

        let (is_hand_over, rest) = isolate_hand_over(&mut run, machine);
        if let Some(rest) = rest {
            common.queue.push_front(MachineJob::Replica(Job::Apply(rest)));
        }

        // Commands run on the leader first, so that is where they crash the machine. To recover quickly, a leader keeps
        // an image (a copy of the machine's memory), unless it runs without copies (`Isolation::Shared`). The budget
        // tells whether this peer leads: only a leader uses `Configured` and `Repeated`.
        if matches!(run.rulings.budget, Budget::Configured | Budget::Repeated) && self.query_machines.is_some() {
            let is_renewed = self.images.prepare_for_crash(common);
            // If the node's memory has become scarce, drop the retired query machine (an idle copy that is kept only to
            // reuse its memory). Measuring the node's memory is slow, so check only when the image has been renewed.
            if is_renewed && self.query_machines.as_ref().is_some_and(|machines| machines.retired.is_some()) {
                self.make_optional_room(common, 0);
            }
        } else {
            self.images.stop_keeping();
        }

        if is_hand_over { self.hand_over(common, run) } else { self.apply_run(common, run) }
    }

    /// Frees memory until `check` passes: first drops the image, and then the query machines.
    pub(super) fn make_room(
        &mut self,
        common: &mut Common,
        check: impl Fn(&Common) -> Result<(), Shortage>,
    ) -> Result<(), Shortage> {
        common.make_room(&check).or_else(|_| {
            self.drop_query_machines(common);
            check(common)
        })
    }

    /// Returns whether the node has `size_bytes` of memory for optional work. To make room, drops at most the retired
    /// query machine (an idle copy that is kept only to reuse its memory).
    pub(super) fn make_optional_room(&mut self, common: &Common, size_bytes: u64) -> bool {
        let has_room = || common.source.memory.room_for(Purpose::Optional, size_bytes).is_ok();
        let mut drop_retired = || self.query_machines.as_mut().and_then(|it| it.retired.take()).is_some();
        has_room() || drop_retired() && has_room()
    }

    /// Applies entries. If the machine dies, starts a rebuild. If the machine outgrows the node's memory, drops the
    /// machine, and later jobs wait until there is room for it.
    pub(super) fn apply_run(&mut self, common: &mut Common, run: Run) -> Result<(), HostError> {
        let before_bytes = common.memory_bytes();
        let Some(runner) = &mut common.runner else { return Ok(()) };

        let stopwatch = CpuStopwatch::start(Instant::now());
        let outcome = runner.try_apply(&run, &mut common.source)?;
        self.applied(common, &run, outcome, stopwatch.stop(Instant::now()));

        let after_bytes = common.memory_bytes();
        if let Some(runner) = common.runner.take_if(|runner| runner.is_unloaded()) {
            self.rebuild(common, runner, before_bytes);
        } else if after_bytes > before_bytes
            && let Err(shortage) =
                self.make_room(common, |common| common.source.memory.room_for(Purpose::Growth, after_bytes))
        {
            common.wait_for_memory(shortage);
        }
        Ok(())
    }

    /// Updates everything that tracks the main machine, such as the query machines and the snapshot policy, after a run
    /// of entries. `took` is the CPU time of the run.
    fn applied(&mut self, common: &mut Common, run: &Run, outcome: RunOutcome, took: Duration) {
        // `took` is used to estimate how long a replay of the log would take. If the run applied nothing, all its time
        // was spent on an entry that killed the machine. A replay skips that entry, so count the time as zero.
        let took = if outcome.applied.is_empty() { Duration::ZERO } else { self.counted_time(took) };
        let has_new_instance = self.reproducibility.applied(common, &outcome.applied);
        if common.machine_mut().is_some_and(|machine| self.samples.add_commands(machine, &outcome.applied)) {
            self.served_new_shape(common);
        }
        // A refused upgrade needs a snapshot (see below), or every replay would repeat its costly hand-over. An *exact*
        // machine (one whose snapshots are images) needs none: its leader logs the refusal as a verdict, so replays
        // skip the entry.
        let is_refused = !common.is_exact()
            && outcome.applied.first().is_some_and(|it| matches!(it.outcome, Outcome::NotUpgraded(_)));
        self.images.applied(took);
        self.snapshots.applied(took);

        if let Some(machines) = &mut self.query_machines {
            machines.applied(run, outcome.applied.len(), took);
        }
        common.applied(run, outcome);

        // After a hand-over, whether it succeeded or was refused, renew the image and ask for a snapshot, so that later
        // replays start after the hand-over. Replaying a hand-over is costly: it takes as long as a snapshot and a
        // restore together, and for an upgrade it needs both the old and the new component.
        if has_new_instance || is_refused {
            self.images.refresh(common);
            self.snapshots.handed_over();
            self.reproducibility.replays.require();
        }
        let is_exact = common.is_exact();
        if common.machine().and_then(Machine::memory).is_some_and(|it| self.snapshots.becomes_due(it, is_exact)) {
            common.events.push(MachineEvent::SnapshotWanted);
        }
    }

    pub(super) fn sample_query(&mut self, common: &mut Common, query: &Sample) {
        if self.samples.offer_query(query) {
            self.served_new_shape(common);
        }
    }

    /// Called when the backend has served a call with a new *shape*. A call's shape is its first bytes, which usually
    /// name the operation. A new operation may store data that the backend's own format (serde) does not save, so this
    /// asks for that format to be checked again.
    fn served_new_shape(&mut self, common: &mut Common) {
        if common.is_exact() {
            common.events.push(MachineEvent::NewCall);
        } else {
            self.reproducibility.served_new_shape(common);
        }
    }

    #[cfg(not(test))]
    fn counted_time(&self, measured: Duration) -> Duration {
        measured
    }

    #[cfg(test)]
    fn counted_time(&self, _measured: Duration) -> Duration {
        self.run_time
    }

    /// Starts to rebuild a dead machine on another thread. `size_bytes` is the size of its memory before it died.
    pub(super) fn rebuild(&mut self, common: &mut Common, runner: Runner, size_bytes: u64) {
        if runner.image().is_none() && self.is_rebuild_slow(size_bytes, common.election_timeout) {
            tracing::warn!(peer = %common.source.incarnation, entry = %runner.applied(),
                "the machine has died, and has no image; rebuilding it from its files may take seconds");
            // The `Rebuilding` event lets the replica pass its leadership to another peer during the rebuild.
            self.is_rebuild_reported = true;
            common.events.push(MachineEvent::Rebuilding);
        }
        common.wait = Some(Wait::Rebuild(runner.at()));
        common.tasks.builds.push(BuildTask::Main { runner, source: common.source.clone() });
    }

    pub(super) fn is_large(&self, common: &Common) -> bool {
        common.memory_bytes() >= self.large_state_bytes
    }

    fn is_rebuild_slow(&self, size_bytes: u64, election_timeout: Duration) -> bool {
        size_bytes >= self.large_state_bytes || self.snapshots.rebuild_time() > election_timeout
    }

    /// Handles a job while the main machine is being rebuilt. The query machines still have the state after entry
    /// `last`, so they can answer queries that need no later entry, unless a queued job will replace that state. All
    /// other jobs wait in the queue.
    pub(crate) fn run_during_rebuild(&mut self, common: &mut Common, last: Index, job: MachineJob) {
        let replaces_state = |job: &MachineJob| matches!(job, MachineJob::Replica(Job::Restore(_) | Job::Rewind(..)));
        if replaces_state(&job) {
            // The state that this job replaces may be wrong, so answer no more queries from it. Return the
            // waiting queries to the replica, which issues them again for the new state.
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
    pub(crate) fn rebuilt(&mut self, common: &mut Common, result: Result<Runner, HostError>) -> Result<(), HostError> {
        let is_reported = std::mem::take(&mut self.is_rebuild_reported);
        common.wait = None;
        common.runner = Some(result?);
        self.images.rebuilt(common);

        if is_reported {
            common.events.push(MachineEvent::Started);
        }
        Ok(())
    }

    /// Runs after every job, and does the following:
    /// - Reacts to any sign that the backend's snapshots lose state.
    /// - Passes the runnable queries to other threads.
    /// - Drops the main machine's image to save memory, unless the image is needed to recover from a crash, or the peer
    ///   answers queries from a large state. On a node that is low on memory, the image is dropped in any case.
    pub(crate) fn start_tasks(&mut self, common: &mut Common) {
        self.watch_reproducibility(common);
        self.start_queries(common);

        let has_copy = |machines: &QueryMachines| !machines.needs_machine() || machines.is_building();
        let is_read = self.query_machines.as_ref().is_some_and(has_copy) && self.is_large(common);
        self.images.trim(common, is_read);

        // The retired query machine is an idle copy. Loading an image into its memory is quicker than building a new
        // machine. So it is worth keeping only if there is an image to load, and the state is large.
        let is_retired_useful = self.is_large(common) && common.has_image();
        if let Some(machines) = self.query_machines.as_mut().filter(|_| !is_retired_useful) {
            machines.retired = None;
        }
    }

    /// Reacts to two signs that snapshots in the backend's own format (serde) lose state:
    /// - An entry had a different outcome on a query machine than on the main machine.
    /// - The backend gave different outcomes after it was restored from a snapshot (a `defect`).
    ///
    /// After either sign, the next snapshot must be built from the previous snapshot and the log. That tests the
    /// previous snapshot: if it has lost state, the replay may end with a different hash chain.
    ///
    /// If only the main machine still has the whole state (`is_live_only`), also drops the query machines. They may
    /// have been built from the peer's files, which lack part of it.
    fn watch_reproducibility(&mut self, common: &mut Common) {
        let has_differed = self.query_machines.as_mut().is_some_and(|it| std::mem::take(&mut it.has_differed));
        self.reproducibility.note_rebuilds(common);
        if has_differed || common.defect().is_some() {
            self.reproducibility.replays.require();
        }
        if common.is_live_only() && common.wait.is_none() {
            self.drop_query_machines(common);
        }
    }

    /// Hashes the main instance, for a comparison with the other replicas.
    pub(crate) fn hash(common: &mut Common) {
        let Some(machine) = common.machine_mut() else { return };
        let Some(ancestor) = machine.ancestor() else { return };

        let start = thread_cpu_time();
        let hash = machine.state_hash();
        let took = thread_cpu_time().saturating_sub(start);
        let at = machine.applied().index;
        common.events.push(MachineEvent::Hashed { at, fingerprint: Fingerprint { ancestor, hash }, took });
    }

    pub(crate) fn state_replaced(&mut self, common: &mut Common) {
        self.snapshots = SnapshotPolicy::default();
        self.reproducibility.replays.require();
        common.set_snapshot_damaged(false);
        self.drop_query_machines(common);
    }
}
