//! Lets threads wait until a database file is closed, to reopen or remove it.

use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, PoisonError};

use crate::store::disk::file_system::Disk;

/// Tracks whether a file is open, so that threads can wait for it to close.
#[derive(Debug, Default)]
pub(super) struct Gate {
    is_open: Mutex<bool>,
    closed: Condvar,
}

/// A guard held by an open database. Dropping it signals that the file is closed.
pub(super) struct Closing(Arc<Gate>);

impl Gate {
    pub(super) fn wait_until_closed(&self) {
        let is_open = self.is_open.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.closed.wait_while(is_open, |is_open| *is_open));
    }
}

impl Closing {
    pub(super) fn new() -> Self {
        Self(Arc::new(Gate { is_open: Mutex::new(true), closed: Condvar::new() }))
    }

    /// Returns the gate on which other threads can wait for the file to close.
    pub(super) fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.0)
    }

    /// Creates a guard whose file is removed once it is closed.
    pub(super) fn removing(disk: &Arc<dyn Disk>, path: PathBuf) -> Self {
        let closing = Self::new();
        remove_once_closed(disk, path, closing.gate());
        closing
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        *self.0.is_open.lock().unwrap_or_else(PoisonError::into_inner) = false;
        self.0.closed.notify_all();
    }
}

/// Removes a database once it is closed. This runs in the background because freeing a large file is slow.
pub(super) fn remove_once_closed(disk: &Arc<dyn Disk>, discarded: PathBuf, gate: Arc<Gate>) {
    let disk = Arc::clone(disk);
    let remove = move || {
        gate.wait_until_closed();
        if let Err(error) = disk.remove_in_chunks(&discarded) {
            tracing::warn!(path = %discarded.display(), %error, "cannot remove the state of a service");
        }
    };
    // If the thread cannot be spawned, the next start removes the file.
    let _ = std::thread::Builder::new().name("zraft-remove".to_owned()).spawn(remove);
}
