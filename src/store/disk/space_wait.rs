//! Makes writes to the databases and the WAL wait while the disk is full.
//!
//! After a failed write, redb refuses all further work. Its file would have to be reopened and verified, and would be
//! unreadable in the meantime. A full disk does not justify that, so a write that finds no space blocks here until
//! there is space or the store is closed. Its operations are not acknowledged until then, and reads continue. All other
//! errors are returned, because after a failed sync it is unknown what is durable.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redb::{BackendError, StorageBackend};

use super::file_system::Disk;
use super::forward::forward_locks;
use crate::store::StoreError;

/// The time between two attempts of a write that found no space.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Whether writes wait for space, and how many do.
#[derive(Debug, Default)]
pub(in crate::store) struct SpaceWait {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// How many callers want writes to wait.
    enabled: usize,
    is_cancelled: bool,
    /// Number of writes that are waiting.
    waiting: usize,
}

impl SpaceWait {
    /// Makes writes wait for space. Until this is called, they fail instead, so that an operator sees the error at
    /// startup.
    pub(in crate::store) fn enable(&self) {
        self.lock().enabled += 1;
    }

    /// Undoes one call of [`enable`](Self::enable).
    pub(in crate::store) fn disable(&self) {
        self.lock().enabled -= 1;
    }

    /// Permanently disables waiting. Writes that find no space fail, including those that are already waiting.
    pub(in crate::store) fn cancel(&self) {
        self.lock().is_cancelled = true;
        self.changed.notify_all();
    }

    /// Whether a write waits for space.
    pub(in crate::store) fn is_waiting(&self) -> bool {
        self.lock().waiting > 0
    }

    /// Retries a write that finds no space until it succeeds or waiting is cancelled.
    fn wait_for_space(&self, write: impl Fn() -> Result<(), BackendError>) -> Result<(), BackendError> {
        let is_out_of_space = |result: &_| matches!(result, Err(BackendError::Io(error)) if is_disk_full(error.kind()));
        let mut result = write();
        if !is_out_of_space(&result) {
            return result;
        }
        let mut state = self.lock();
        state.waiting += 1;
        while is_out_of_space(&result) && state.enabled > 0 && !state.is_cancelled {
            drop(self.changed.wait_timeout(state, RETRY_INTERVAL));
            result = write();
            state = self.lock();
        }
        state.waiting -= 1;
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The flags and the number change one at a time, so a panic cannot leave them inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The free space on the disk of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The free space in bytes.
    pub free_bytes: u64,
    /// Whether a write to the log waits for space.
    pub is_exhausted: bool,
}

/// Measures the free space, and controls whether writes wait for it.
#[derive(Clone, Debug)]
pub(in crate::store) struct SpaceMonitor {
    pub(in crate::store) disk: Arc<dyn Disk>,
    pub(in crate::store) log_dir: PathBuf,
    pub(in crate::store) space_wait: Arc<SpaceWait>,
}

impl SpaceMonitor {
    pub(in crate::store) fn space(&self) -> Result<DiskSpace, StoreError> {
        let free_bytes = self.disk.free_bytes(&self.log_dir).map_err(StoreError::io(&self.log_dir, "measure"))?;
        Ok(DiskSpace { free_bytes, is_exhausted: self.space_wait.is_waiting() })
    }
}

/// Whether an error means that there is no space.
pub(in crate::store) fn is_disk_full(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A file whose writes wait for space.
#[derive(Debug)]
pub(in crate::store) struct SpaceWaitStorage {
    storage: Box<dyn StorageBackend>,
    space_wait: Arc<SpaceWait>,
}

impl SpaceWaitStorage {
    pub(in crate::store) fn new(storage: Box<dyn StorageBackend>, space_wait: Arc<SpaceWait>) -> Self {
        Self { storage, space_wait }
    }
}

impl StorageBackend for SpaceWaitStorage {
    fn len(&self) -> Result<u64, BackendError> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.storage.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.space_wait.wait_for_space(|| self.storage.set_len(len))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.storage.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.space_wait.wait_for_space(|| self.storage.write(offset, data))
    }

    fn close(&self) -> Result<(), BackendError> {
        self.storage.close()
    }

    forward_locks!(storage);
}
