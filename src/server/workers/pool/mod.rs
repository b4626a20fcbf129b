//! The worker threads: a bounded pool that runs one job of a peer at a time, and is fair among peers.
//!
//! A peer's jobs wait in a [`job_queue`]. Peers take turns, one job each. A long job stops counting against the pool's
//! limit, and a spare thread runs other jobs, so that a few busy peers cannot block the rest.
//!
//! Queries run on the same threads as *read tasks*, concurrently with their peer's jobs and with each other
//! ([`scheduler`]). The threads also build machines in the background, which can take seconds.
//!
//! One more thread writes the snapshots of backends, one at a time and at low priority, because no request waits
//! for them. Entries can wait for a service's commit, so commits have their own threads, at normal priority.

mod job_queue;
mod round_robin;
mod scheduler;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::replica::{Job, Query};
use crate::server::workers::backend::build::{BuildTask, Built};
use crate::server::workers::host::MachineHost;
use crate::server::workers::job::{MachineEvent, MachineJob, ReadResult};
use crate::server::workers::pool::job_queue::JobQueue;
use crate::server::workers::pool::scheduler::{ReadTasks, Turn, Turns};
use crate::server::workers::priority::lower_priority;
use crate::server::workers::task::{ReadTask, SnapshotTask, Tasks};
use crate::types::Incarnation;
use crate::util::histogram::Histogram;
use crate::wasm;

/// A job that has run for longer than this no longer counts against the limit of the pool.
const LONG_JOB: Duration = Duration::from_millis(10);

/// Extra threads that stand in for those with long jobs. More of them would only slow all jobs down.
const SPARE_THREADS: usize = 4;

/// Threads that commit the changes of services. With several, one large commit does not delay other services.
const COMMIT_THREADS: usize = 3;

/// Receives the events of all hosts. Called on worker threads.
type EventSink = Box<dyn Fn(Incarnation, MachineEvent) + Send + Sync>;

/// A handle to the pool. Cheap to clone.
#[derive(Clone)]
pub(crate) struct WorkerPool {
    shared: Arc<PoolShared>,
}

/// The threads of the pool.
pub(crate) struct WorkerThreads {
    shared: Arc<PoolShared>,
    threads: Vec<JoinHandle<()>>,
}

struct PoolShared {
    /// Maximum number of jobs that run at a time, not counting long jobs.
    max_running: usize,
    state: Mutex<PoolState>,
    /// Wakes each worker.
    worker_wakeups: Vec<Condvar>,
    /// Wakes the snapshot thread.
    snapshot_wakeup: Condvar,
    /// Wakes a commit thread.
    commit_wakeup: Condvar,
    apply_latencies: Arc<Histogram>,
    sink: EventSink,
}

struct PoolState {
    /// Peers that wait for a thread.
    ready: Turns,
    /// The work of each busy thread.
    running: BTreeMap<usize, Running>,
    /// The idle threads. The last one is woken first, since its CPU's caches are the most likely to be warm.
    idle: Vec<usize>,
    peers: BTreeMap<Incarnation, PeerSlot>,
    /// Machines to build, at most a few per peer.
    build_tasks: VecDeque<(Incarnation, BuildTask)>,
    /// Pending snapshots and commits, at most one per peer.
    snapshot_tasks: VecDeque<(Incarnation, SnapshotTask)>,
    is_stopping: bool,
}

/// The work that a thread is running.
struct Running {
    /// When the work began to count against the pool's limit. `None` if it is known to be long.
    counted_since: Option<Instant>,
    /// The peer, if the work is a read task.
    read_of: Option<Incarnation>,
}

/// A thread's next piece of work.
enum Work {
    /// The next job of a peer.
    Job(Incarnation),
    /// A read task of a peer.
    Read(Incarnation, Box<ReadTask>),
    /// A machine to build for a peer.
    Build(Incarnation, Box<BuildTask>),
}

impl Running {
    fn of(work: &Work, now: Instant) -> Self {
        match work {
            Work::Job(_) => Self { counted_since: Some(now), read_of: None },
            Work::Read(incarnation, _) => Self { counted_since: Some(now), read_of: Some(*incarnation) },
            Work::Build(..) => Self { counted_since: None, read_of: None },
        }
    }
}

impl PoolState {
    fn new(threads: usize) -> Self {
        Self {
            ready: Turns::new(threads),
            running: BTreeMap::new(),
            idle: Vec::new(),
            peers: BTreeMap::new(),
            build_tasks: VecDeque::new(),
            snapshot_tasks: VecDeque::new(),
            is_stopping: false,
        }
    }

    /// Returns the peer of each running read task.
    fn reads(&self) -> Vec<Incarnation> {
        self.running.values().filter_map(|running| running.read_of).collect()
    }

    fn has_work(&self) -> bool {
        !self.build_tasks.is_empty() || self.ready.has_next(&self.reads())
    }

    fn next_work(&mut self, now: Instant) -> Option<Work> {
        if let Some((incarnation, task)) = self.build_tasks.pop_front() {
            return Some(Work::Build(incarnation, Box::new(task)));
        }
        let reads = self.reads();
        loop {
            match self.ready.next(&reads)? {
                Turn::Job(incarnation) => return Some(Work::Job(incarnation)),
                Turn::Read(incarnation) => {
                    // The peer may have been removed.
                    let Some(slot) = self.peers.get_mut(&incarnation) else { continue };
                    let Some(task) = slot.read_tasks.pop(now) else { continue };
                    if !slot.read_tasks.is_empty() {
                        self.ready.push(Turn::Read(incarnation));
                    }
                    return Some(Work::Read(incarnation, Box::new(task)));
                }
            }
        }
    }
}

/// A peer in the pool.
struct PeerSlot {
    jobs: JobQueue,
    /// `None` while a thread runs one of the peer's jobs.
    host: Option<Box<MachineHost>>,
    /// While there are any, the peer has a [`Turn::Read`] in the ready queue.
    read_tasks: ReadTasks,
}

impl WorkerPool {
    /// Starts a pool that runs up to `max_running` jobs at a time, long jobs not counted.
    pub(crate) fn start(max_running: usize, sink: EventSink) -> std::io::Result<(Self, WorkerThreads)> {
        let worker_count = max_running + SPARE_THREADS;
        let shared = Arc::new(PoolShared {
            max_running,
            state: Mutex::new(PoolState::new(worker_count)),
            worker_wakeups: (0..worker_count).map(|_| Condvar::new()).collect(),
            snapshot_wakeup: Condvar::new(),
            commit_wakeup: Condvar::new(),
            apply_latencies: Arc::default(),
            sink,
        });
        let thread = |name: String| std::thread::Builder::new().name(name).stack_size(wasm::GUEST_THREAD_STACK_BYTES);
        let workers = (0..worker_count).map(|number| {
            let shared = Arc::clone(&shared);
            thread(format!("zraft-guest-{number}")).spawn(move || shared.run_jobs(number))
        });
        let snapshots = std::iter::once_with(|| {
            let shared = Arc::clone(&shared);
            thread("zraft-snapshot".to_owned()).spawn(move || {
                lower_priority();
                shared.run_snapshot_tasks(false);
            })
        });
        let commits = (0..COMMIT_THREADS).map(|number| {
            let shared = Arc::clone(&shared);
            thread(format!("zraft-commit-{number}")).spawn(move || shared.run_snapshot_tasks(true))
        });
        let threads = workers.chain(snapshots).chain(commits).collect::<Result<_, _>>()?;
        Ok((Self { shared: Arc::clone(&shared) }, WorkerThreads { shared, threads }))
    }

    /// How long it took to apply each batch of entries.
    pub(crate) fn apply_latencies(&self) -> Arc<Histogram> {
        Arc::clone(&self.shared.apply_latencies)
    }

    /// Adds a peer.
    pub(crate) fn add(&self, incarnation: Incarnation, host: MachineHost) {
        let slot = PeerSlot { jobs: JobQueue::default(), host: Some(Box::new(host)), read_tasks: ReadTasks::default() };
        self.shared.lock().peers.insert(incarnation, slot);
    }

    /// Removes a peer. If one of its jobs is running, the host is dropped when that job ends.
    ///
    /// Must be called within a Tokio runtime.
    pub(crate) fn remove(&self, incarnation: Incarnation) {
        let mut state = self.shared.lock();
        let slot = state.peers.remove(&incarnation);
        let builds = take_of(incarnation, &mut state.build_tasks);
        let snapshots = take_of(incarnation, &mut state.snapshot_tasks);
        drop(state);
        // Freeing a large state is slow, and closing a service's database waits for its disk.
        tokio::task::spawn_blocking(move || drop((slot, builds, snapshots)));
    }

    /// Removes and returns a peer's matching queries that have not started yet.
    pub(crate) fn take_queries(&self, peer: Incarnation, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        let mut state = self.shared.lock();
        let Some(slot) = state.peers.get_mut(&peer) else { return Vec::new() };
        let mut queries = slot.host.as_mut().map_or_else(Vec::new, |host| host.take_queries(is_wanted));
        slot.jobs.take_queries(is_wanted, &mut queries);
        let tasks = slot.read_tasks.take_if(is_wanted);
        if !tasks.is_empty() && slot.read_tasks.is_empty() {
            state.ready.remove(Turn::Read(peer));
        }
        // A view might hold the last reference to a large state, so it is dropped outside the lock.
        drop(state);
        queries.extend(tasks.into_iter().map(|task| task.query));
        queries
    }

    /// Queues a job behind the other jobs of its peer.
    pub(crate) fn give(&self, incarnation: Incarnation, job: MachineJob) {
        self.shared.give([(incarnation, job)]);
    }

    /// Queues the jobs of several peers together, which wakes fewer threads than queuing them one by one.
    pub(crate) fn give_all(&self, jobs: impl IntoIterator<Item = (Incarnation, MachineJob)>) {
        self.shared.give(jobs);
    }
}

impl WorkerThreads {
    /// Stops the threads after their current jobs, and waits for them.
    pub(crate) fn stop(self) {
        self.shared.lock().is_stopping = true;
        self.shared.worker_wakeups.iter().for_each(Condvar::notify_all);
        self.shared.snapshot_wakeup.notify_all();
        self.shared.commit_wakeup.notify_all();
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a wasm worker panicked");
            }
        }
    }
}

impl PoolShared {
    fn lock(&self) -> MutexGuard<'_, PoolState> {
        // A panic leaves the state intact: each change is a single step.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues jobs and wakes one thread, which wakes the next if more peers wait. Waking a thread per job would preempt
    /// the caller, and each thread would run just one job before sleeping again.
    fn give(&self, jobs: impl IntoIterator<Item = (Incarnation, MachineJob)>) {
        self.queue(jobs, true);
    }

    fn queue(&self, jobs: impl IntoIterator<Item = (Incarnation, MachineJob)>, wakes: bool) {
        // The jobs of removed peers can hold large machines, so they are dropped after the lock is released.
        let mut dropped = Vec::new();
        let mut state = self.lock();
        let mut is_any_ready = false;
        for (incarnation, job) in jobs {
            let Some(slot) = state.peers.get_mut(&incarnation) else {
                dropped.push(job);
                continue;
            };
            slot.jobs.push(job);
            if slot.jobs.len() == 1 && slot.host.is_some() {
                state.ready.push(Turn::Job(incarnation));
                is_any_ready = true;
            }
        }
        if is_any_ready && wakes {
            self.wake_one(state);
        }
    }

    /// Wakes an idle thread, if there is one.
    fn wake_one(&self, mut state: MutexGuard<'_, PoolState>) {
        let thread = state.idle.pop();
        // The thread needs the lock as soon as it wakes up.
        drop(state);
        thread.into_iter().for_each(|thread| self.worker_wakeups[thread].notify_one());
    }

    fn run_jobs(&self, thread: usize) {
        while let Some(work) = self.next_work(thread) {
            match work {
                Work::Job(incarnation) => self.run_one_job(incarnation),
                Work::Read(incarnation, task) => self.run_read_task(incarnation, *task),
                Work::Build(incarnation, task) => self.build(incarnation, *task),
            }
        }
    }

    /// Marks the thread's last work as finished, and waits for more. Returns `None` if the pool is stopping.
    fn next_work(&self, thread: usize) -> Option<Work> {
        let mut state = self.lock();
        state.running.remove(&thread);
        loop {
            if state.is_stopping {
                return None;
            }
            if !state.has_work() {
                state.idle.push(thread);
                state = self.worker_wakeups[thread].wait(state).unwrap_or_else(PoisonError::into_inner);
                state.idle.retain(|idle| *idle != thread);
                continue;
            }
            let now = Instant::now();
            let starts = state.running.values().filter_map(|running| running.counted_since);
            let wait = time_to_wait(self.max_running, starts, now);
            if wait.is_zero() {
                let Some(work) = state.next_work(now) else { continue };
                state.running.insert(thread, Running::of(&work, now));
                if state.has_work() {
                    self.wake_one(state);
                }
                return Some(work);
            }
            state = self.worker_wakeups[thread].wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn run_one_job(&self, incarnation: Incarnation) {
        let Some((mut host, job)) = self.take(incarnation) else { return };
        // Entries that have waited for a rebuild run as soon as it is over.
        let applies = matches!(job, MachineJob::Replica(Job::Apply(_)) | MachineJob::Built(Built::Main(_)));
        let began = Instant::now();
        // A panic in a job stops its peer, but not the thread, which serves other peers as well.
        match catch_unwind(AssertUnwindSafe(|| host.run(job))) {
            Ok(events) => {
                if applies {
                    let time = began.elapsed();
                    self.apply_latencies.observe(time);
                    host.meter().record_apply_time(time);
                }
                events.into_iter().for_each(|event| (self.sink)(incarnation, event));
            }
            Err(_) => return self.panicked(incarnation),
        }
        // The events are queued by now, so they precede the answers to these queries.
        let Tasks { reads, builds, snapshot } = host.take_tasks();
        self.put_back(incarnation, host);
        if !reads.is_empty() {
            self.add_read_tasks(incarnation, reads);
        }
        if !builds.is_empty() {
            let mut state = self.lock();
            state.build_tasks.extend(builds.into_iter().map(|task| (incarnation, task)));
            self.wake_one(state);
        }
        if let Some(task) = snapshot {
            let wakeup = self.snapshot_wakeup(task.is_commit());
            self.lock().snapshot_tasks.push_back((incarnation, task));
            wakeup.notify_one();
        }
    }

    fn add_read_tasks(&self, incarnation: Incarnation, tasks: Vec<ReadTask>) {
        let mut state = self.lock();
        let Some(slot) = state.peers.get_mut(&incarnation) else {
            // The peer was removed. Its tasks might hold the last reference to a large state.
            drop(state);
            return drop(tasks);
        };
        let is_waiting = !slot.read_tasks.is_empty();
        tasks.into_iter().for_each(|task| slot.read_tasks.push(task));
        if !is_waiting {
            state.ready.push(Turn::Read(incarnation));
        }
    }

    fn run_read_task(&self, incarnation: Incarnation, task: ReadTask) {
        match catch_unwind(AssertUnwindSafe(|| task.run())) {
            Ok(ReadResult { event, job }) => {
                event.into_iter().for_each(|event| (self.sink)(incarnation, event));
                // No wakeup is needed, because this thread looks for work next.
                job.into_iter().for_each(|job| self.queue([(incarnation, job)], false));
            }
            Err(_) => self.panicked(incarnation),
        }
    }

    fn build(&self, incarnation: Incarnation, task: BuildTask) {
        match catch_unwind(AssertUnwindSafe(|| task.run())) {
            Ok(built) => self.give([(incarnation, MachineJob::Built(built))]),
            Err(_) => self.panicked(incarnation),
        }
    }

    /// Stops a peer permanently after a panic.
    fn panicked(&self, incarnation: Incarnation) {
        let reason = "a job of the peer's machine panicked: a defect of zraft; the node's log tells more";
        (self.sink)(incarnation, MachineEvent::Stopped(reason.to_owned()));
    }

    fn take(&self, incarnation: Incarnation) -> Option<(Box<MachineHost>, MachineJob)> {
        let mut state = self.lock();
        let slot = state.peers.get_mut(&incarnation)?;
        let job = slot.jobs.pop()?;
        Some((slot.host.take()?, job))
    }

    fn put_back(&self, incarnation: Incarnation, host: Box<MachineHost>) {
        let mut state = self.lock();
        let Some(slot) = state.peers.get_mut(&incarnation) else {
            // The peer was removed. Its host is dropped without the lock.
            drop(state);
            return;
        };
        slot.host = Some(host);
        if !slot.jobs.is_empty() {
            // No wakeup is needed: this thread looks for work next, and wakes another if there is more.
            state.ready.push(Turn::Job(incarnation));
        }
    }

    fn snapshot_wakeup(&self, commits: bool) -> &Condvar {
        if commits { &self.commit_wakeup } else { &self.snapshot_wakeup }
    }

    /// Runs the commits of services if `commits` is set, and otherwise the snapshots of backends.
    fn run_snapshot_tasks(&self, commits: bool) {
        while let Some((incarnation, task)) = self.next_snapshot_task(commits) {
            let panicked = task.panicked();
            let job = catch_unwind(AssertUnwindSafe(|| task.run())).unwrap_or(panicked);
            self.give([(incarnation, job)]);
        }
    }

    fn next_snapshot_task(&self, commits: bool) -> Option<(Incarnation, SnapshotTask)> {
        let mut state = self.lock();
        loop {
            if state.is_stopping {
                return None;
            }
            match state.snapshot_tasks.iter().position(|(_, task)| task.is_commit() == commits) {
                Some(at) => return state.snapshot_tasks.remove(at),
                None => state = self.snapshot_wakeup(commits).wait(state).unwrap_or_else(PoisonError::into_inner),
            }
        }
    }
}

/// Removes the tasks of a peer from a queue.
fn take_of<T>(incarnation: Incarnation, tasks: &mut VecDeque<(Incarnation, T)>) -> VecDeque<(Incarnation, T)> {
    let (removed, kept) = std::mem::take(tasks).into_iter().partition(|(peer, _)| *peer == incarnation);
    *tasks = kept;
    removed
}

/// Returns how long the next job must wait if at most `max_running` jobs may run, and the running ones started at
/// `starts`. Long jobs do not count.
fn time_to_wait(max_running: usize, starts: impl Iterator<Item = Instant>, now: Instant) -> Duration {
    let until_long = |start: Instant| (start + LONG_JOB).saturating_duration_since(now);
    let mut counted: Vec<Duration> = starts.map(until_long).filter(|until_long| !until_long.is_zero()).collect();
    counted.sort_unstable();
    // The job may start once fewer than `max_running` count.
    counted.len().checked_sub(max_running).map_or(Duration::ZERO, |surplus| counted[surplus])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_jobs_do_not_count_against_the_limit() {
        let start = Instant::now();
        let wait = |ages_ms: &[u64]| {
            let now = start + Duration::from_secs(1);
            let starts = ages_ms.iter().map(|age| now - Duration::from_millis(*age));
            time_to_wait(2, starts, now).as_millis()
        };
        assert_eq!(wait(&[]), 0);
        assert_eq!(wait(&[1]), 0);
        assert_eq!(wait(&[1, 4]), 6);
        assert_eq!(wait(&[1, 10]), 0);
        assert_eq!(wait(&[500, 10, 3]), 0);
        assert_eq!(wait(&[500, 10, 3, 8]), 2);
    }
}
