//! Flushes batches from the WAL to the database while the writer continues with the next ones.
//!
//! Flushing a megabyte takes several milliseconds, which would stall every write, so a node flushes on a dedicated
//! thread. If a flush fails, the store stops immediately, even though the WAL might still work. Simulations flush on
//! the calling thread, when the next flush is due or its result is needed, so that the seed determines what happens.
//!
//! The same thread compacts the file when the disk is low on space. It moves batches from the end of the file into
//! earlier free pages and truncates the file. This happens in redb transactions, so a crash at any point leaves the
//! database intact. Unlike writing a new file, it needs no space for a copy. It takes as long as copying the remaining
//! batches. Meanwhile, new batches go to the WAL until one half of it is full, and reads from the database wait.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use redb::{Database, ReadableTable};

use super::database::{self, BatchTable, Flush};
use super::space_usage::PurgeLimits;
use super::view::View;
use crate::store::StoreError;
use crate::store::disk::redb_file::catch_panics;

/// Number of database commits over which the batches between two purge checks are spread. Each commit costs a sync and
/// a few pages, but larger commits delay WAL syncs for longer.
const STEPS: u64 = 4;

/// The database, and the thread that writes to it.
///
/// Invariant: a task starts only after the result of the previous one was collected. So batches reach the database in
/// order, no error is missed, and a half of the WAL is reused only once its batches are durable in the database.
pub(in crate::store) struct Flusher {
    /// The writer thread locks it only while the worker is idle.
    database: Arc<Mutex<Database>>,
    path: PathBuf,
    /// A flush commits after this many bytes. A WAL sync, which clients wait for, is delayed by at most one such
    /// commit.
    step_bytes: u64,
    submitted: Option<Submitted>,
    worker: Option<Worker>,
}

/// The most recent task, until its result is collected.
enum Submitted {
    /// There is no worker, so the flush will run on this thread when its result is needed.
    Flush(Flush),
    /// The worker has the task. Holds the number of its last batch.
    Through(u64),
}

/// The worker thread. Dropping it joins the thread.
struct Worker {
    /// Set to `None` to stop the thread.
    channels: Option<Channels>,
    thread: Option<JoinHandle<()>>,
}

/// A task for the worker.
enum Task {
    Apply(Flush),
    /// Compacts the database. The view blocks readers in the meantime.
    Compact(Arc<View>),
}

/// The writer thread's ends of the channels.
struct Channels {
    tasks: SyncSender<Task>,
    results: Receiver<FlushResult>,
}

/// The batches in the database after a task.
type FlushResult = Result<BatchTable, StoreError>;

impl Flusher {
    pub(in crate::store) fn new(database: Database, path: PathBuf, limits: PurgeLimits) -> Self {
        let step_bytes = limits.every_bytes / STEPS;
        Self { database: Arc::new(Mutex::new(database)), path, step_bytes, submitted: None, worker: None }
    }

    /// Locks the database. The worker waits until the guard is dropped.
    pub(in crate::store) fn database(&self) -> MutexGuard<'_, Database> {
        lock(&self.database)
    }

    /// The path of the database.
    pub(in crate::store) fn path(&self) -> &Path {
        &self.path
    }

    /// Starts a worker thread that runs all further tasks. If a task fails, the thread calls `failed` and exits.
    pub(in crate::store) fn spawn_worker(&mut self, failed: impl FnOnce() + Send + 'static) -> Result<(), StoreError> {
        assert!(self.worker.is_none(), "there is one worker");

        let (tasks, waiting) = sync_channel(1);
        let (done, results) = sync_channel(1);
        let database = Arc::clone(&self.database);
        let path = self.path.clone();
        let step_bytes = self.step_bytes;
        let work = move || {
            // Dropping the other ends of the channels ends the loop.
            while let Ok(task) = waiting.recv() {
                let result = match task {
                    Task::Apply(flush) => database::apply_flush(&lock(&database), &path, &flush, step_bytes),
                    Task::Compact(view) => compact(&database, &path, &view),
                };
                let has_failed = result.is_err();
                if done.send(result).is_err() {
                    return;
                }
                if has_failed {
                    return failed();
                }
            }
        };

        let thread = thread::Builder::new().name("store-database".to_owned()).spawn(work);
        let thread = thread.map_err(StoreError::io(&self.path, "start a thread for"))?;
        self.worker = Some(Worker { channels: Some(Channels { tasks, results }), thread: Some(thread) });

        // Opening the store may have submitted a flush, which the worker takes over.
        match self.submitted.take() {
            Some(Submitted::Flush(flush)) => self.submit(flush),
            _ => Ok(()),
        }
    }

    /// Starts a flush. The result of the previous task must have been [collected](Self::wait_for_flush).
    pub(in crate::store) fn submit(&mut self, flush: Flush) -> Result<(), StoreError> {
        self.assert_idle();
        let Some((through, _)) = flush.batches.last() else { return Ok(()) };
        self.submitted = Some(match &self.worker {
            None => Submitted::Flush(flush),
            Some(worker) => {
                let through = *through;
                worker.submit(Task::Apply(flush))?;
                Submitted::Through(through)
            }
        });
        Ok(())
    }

    /// Waits until the last task is durable. Returns the batches in the database and the number of the last one.
    pub(in crate::store) fn wait_for_flush(&mut self) -> Result<Option<(BatchTable, u64)>, StoreError> {
        match (self.submitted.take(), &self.worker) {
            (Some(Submitted::Flush(flush)), _) => self.apply_flush(&flush).map(Some),
            (Some(Submitted::Through(through)), Some(worker)) => worker.result().map(|table| Some((table, through))),
            (Some(Submitted::Through(_)), None) => unreachable!("a worker outlives its tasks"),
            (None, _) => Ok(None),
        }
    }

    /// Compacts the file, whose last batch is `through`. The result of the previous task must have been collected.
    pub(in crate::store) fn compact(&mut self, view: &Arc<View>, through: u64) -> Result<(), StoreError> {
        self.assert_idle();
        match &self.worker {
            None => compact(&self.database, &self.path, view).map(drop),
            Some(worker) => {
                worker.submit(Task::Compact(Arc::clone(view)))?;
                self.submitted = Some(Submitted::Through(through));
                Ok(())
            }
        }
    }

    /// Runs a flush on this thread. Returns the batches in the database and the number of the last one. The result of
    /// the previous task must have been collected.
    pub(in crate::store) fn apply_flush(&self, flush: &Flush) -> Result<(BatchTable, u64), StoreError> {
        self.assert_idle();
        let table = database::apply_flush(&lock(&self.database), &self.path, flush, self.step_bytes)?;
        let last = table.last().map_err(StoreError::database(&self.path))?.map_or(0, |(seq, _)| seq.value());
        Ok((table, last))
    }

    /// Closes the database.
    pub(in crate::store) fn close(self) -> Result<(), StoreError> {
        drop(self.worker);
        let Some(database) = Arc::into_inner(self.database) else { return Ok(()) };
        let database = database.into_inner().unwrap_or_else(PoisonError::into_inner);
        catch_panics(&self.path, || database.close().map_err(StoreError::database(&self.path)))
    }

    #[track_caller]
    fn assert_idle(&self) {
        assert!(self.submitted.is_none(), "the result of the previous task was collected");
    }
}

fn lock(database: &Mutex<Database>) -> MutexGuard<'_, Database> {
    // Database panics are caught while the lock is held, so the data is consistent even if the lock is poisoned.
    database.lock().unwrap_or_else(PoisonError::into_inner)
}

fn compact(database: &Mutex<Database>, path: &Path, view: &View) -> FlushResult {
    let mut database = lock(database);
    view.without_readers(|| {
        database::compact(&mut database, path)?;
        database::latest(&database, path)
    })?;
    database::latest(&database, path)
}

impl Worker {
    fn submit(&self, task: Task) -> Result<(), StoreError> {
        let sent = self.channels.as_ref().map(|channels| channels.tasks.send(task));
        sent.and_then(Result::ok).ok_or(StoreError::WriterPanicked)
    }

    fn result(&self) -> FlushResult {
        let result = self.channels.as_ref().map(|channels| channels.results.recv());
        result.and_then(Result::ok).unwrap_or(Err(StoreError::WriterPanicked))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.channels = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that writes to the database of the log panicked");
        }
    }
}
