//! Copies batches from the WAL to the database, while the writer goes on with the next ones.
//!
//! A megabyte takes some milliseconds, for which every write would wait. So a node does it on a thread of its own. If
//! that fails the store stops at once, though the WAL may still work. Simulations do the work on their own thread, when
//! the next checkpoint is due or its result is needed, so that a seed determines what happens.
//!
//! The same thread compacts the file when the disk is short of space. It moves the batches at the end of the file to
//! free pages before them and cuts off the end, in transactions of redb, so a crash at any point leaves an intact
//! database. Unlike writing a new file, this needs no space for a copy. It takes as long as copying the remaining
//! batches. Meanwhile new batches go to the WAL until one half of it is full, and reads from the database wait.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};

use redb::{Database, ReadableTable};

use super::database::{self, BatchTable, Checkpoint};
use super::space_usage::PurgeLimits;
use super::view::View;
use crate::store::StoreError;

/// The number of database commits for the batches that come between two checks for a purge. Each costs a sync and some pages of
/// its own, while a larger one holds up a sync of the WAL for longer.
const STEPS: u64 = 4;

/// The database, and the thread that writes to it.
pub(in crate::store) struct Checkpointer {
    /// The writer thread locks it only while the worker is idle.
    database: Arc<Mutex<Database>>,
    path: PathBuf,
    /// The database commits after this many bytes. The syncs of the WAL, for which clients wait, are delayed by one
    /// such commit at most.
    step_bytes: u64,
    submitted: Option<Submitted>,
    worker: Option<Worker>,
}

/// The last task, until its result has been collected.
enum Submitted {
    /// Without a worker: the task is still to be done, on this thread.
    Checkpoint(Checkpoint),
    /// The worker has the task. This is the number of its last batch.
    Through(u64),
}

/// The worker thread. Dropping this waits until the thread has ended.
struct Worker {
    /// `None` tells the thread to end.
    channels: Option<Channels>,
    thread: Option<JoinHandle<()>>,
}

/// A task for the worker.
enum Task {
    Apply(Checkpoint),
    /// Compacts the database. The view keeps readers away meanwhile.
    Compact(Arc<View>),
}

/// The writer thread's ends of the channels.
struct Channels {
    tasks: SyncSender<Task>,
    results: Receiver<CheckpointResult>,
}

/// The batches in the database after a task.
type CheckpointResult = Result<BatchTable, StoreError>;

impl Checkpointer {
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

    /// Starts a worker thread, which does the work from now on. If a task fails it calls `failed` and ends.
    pub(in crate::store) fn spawn_worker(&mut self, failed: impl FnOnce() + Send + 'static) -> Result<(), StoreError> {
        let (tasks, waiting) = sync_channel(1);
        let (done, results) = sync_channel(1);
        let (database, path, step_bytes) = (Arc::clone(&self.database), self.path.clone(), self.step_bytes);
        let work = move || {
            // Dropping the other ends of the channels ends the loop.
            while let Ok(task) = waiting.recv() {
                let result = match task {
                    Task::Apply(checkpoint) => {
                        database::apply_checkpoint(&lock(&database), &path, &checkpoint, step_bytes)
                    }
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
        match self.submitted.take() {
            Some(Submitted::Checkpoint(checkpoint)) => self.submit(checkpoint),
            _ => Ok(()),
        }
    }

    /// Starts to copy batches to the database. The result of the previous task must have been
    /// [collected](Self::wait_for_checkpoint).
    pub(in crate::store) fn submit(&mut self, checkpoint: Checkpoint) -> Result<(), StoreError> {
        let Some((through, _)) = checkpoint.batches.last() else { return Ok(()) };
        self.submitted = Some(match &self.worker {
            None => Submitted::Checkpoint(checkpoint),
            Some(worker) => {
                let through = *through;
                worker.submit(Task::Apply(checkpoint))?;
                Submitted::Through(through)
            }
        });
        Ok(())
    }

    /// Waits until the last task is durable. Returns the batches in the database and the number of the last one.
    pub(in crate::store) fn wait_for_checkpoint(&mut self) -> Result<Option<(BatchTable, u64)>, StoreError> {
        match (self.submitted.take(), &self.worker) {
            (Some(Submitted::Checkpoint(checkpoint)), _) => self.apply_checkpoint(&checkpoint).map(Some),
            (Some(Submitted::Through(through)), Some(worker)) => worker.result().map(|table| Some((table, through))),
            _ => Ok(None),
        }
    }

    /// Compacts the file, whose last batch is `through`. The result of the previous task must have been collected.
    pub(in crate::store) fn compact(&mut self, view: &Arc<View>, through: u64) -> Result<(), StoreError> {
        match &self.worker {
            None => compact(&self.database, &self.path, view).map(drop),
            Some(worker) => {
                worker.submit(Task::Compact(Arc::clone(view)))?;
                self.submitted = Some(Submitted::Through(through));
                Ok(())
            }
        }
    }

    /// Copies batches to the database on this thread. Returns the batches in it and the number of the last one. The
    /// result of the previous task must have been collected.
    pub(in crate::store) fn apply_checkpoint(&self, checkpoint: &Checkpoint) -> Result<(BatchTable, u64), StoreError> {
        let table = database::apply_checkpoint(&lock(&self.database), &self.path, checkpoint, self.step_bytes)?;
        let last = table.last().map_err(StoreError::database(&self.path))?.map_or(0, |(seq, _)| seq.value());
        Ok((table, last))
    }

    /// Closes the database.
    pub(in crate::store) fn close(self) -> Result<(), StoreError> {
        drop(self.worker);
        let Some(database) = Arc::into_inner(self.database) else { return Ok(()) };
        let database = database.into_inner().unwrap_or_else(PoisonError::into_inner);
        database::catch_panics(&self.path, || database.close().map_err(StoreError::database(&self.path)))
    }
}

fn lock(database: &Mutex<Database>) -> MutexGuard<'_, Database> {
    // Panics of the database are caught while it is locked, so a poisoned lock guards consistent data.
    database.lock().unwrap_or_else(PoisonError::into_inner)
}

fn compact(database: &Mutex<Database>, path: &Path, view: &View) -> CheckpointResult {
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

    fn result(&self) -> CheckpointResult {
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
