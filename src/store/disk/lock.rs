//! Locks on a node's directories: exclusive for the node, shared for processes that only read the files.
//!
//! A directory is locked before anything in it is created or changed, so if two nodes start concurrently on the same
//! new directory, one is refused. The lock is on the directory itself, so it leaves no file behind and ends with the
//! process. redb also locks its file, which keeps out releases without directory locks. If the file system cannot lock
//! directories, redb's lock is the only one.

use std::fs::{self, File, TryLockError};
use std::path::Path;

use crate::store::StoreError;

/// Locked directories. Dropping this unlocks them.
#[derive(Debug)]
pub(in crate::store) struct DirLocks {
    _directories: Vec<File>,
}

impl DirLocks {
    /// Locks directories for writing.
    ///
    /// # Errors
    /// [`StoreError::InUse`].
    pub(in crate::store) fn exclusive(dirs: &[&Path]) -> Result<Self, StoreError> {
        Self::lock(dirs, File::try_lock)
    }

    /// Locks directories for reading only.
    ///
    /// # Errors
    /// [`StoreError::InUse`].
    pub(in crate::store) fn shared(dirs: &[&Path]) -> Result<Self, StoreError> {
        Self::lock(dirs, File::try_lock_shared)
    }

    fn lock(dirs: &[&Path], lock: impl Fn(&File) -> Result<(), TryLockError>) -> Result<Self, StoreError> {
        let mut directories = Vec::new();
        for (position, dir) in dirs.iter().enumerate() {
            // Both arguments may be the same directory, which can be locked only once.
            let is_locked = dirs[..position].iter().any(|other| is_same(other, dir));
            // A directory that cannot be opened is skipped: the code that needs its content reports a better error.
            let Some(directory) = File::open(dir).ok().filter(|_| !is_locked) else { continue };
            match lock(&directory) {
                Ok(()) => directories.push(directory),
                Err(TryLockError::WouldBlock) => return Err(StoreError::InUse { path: (*dir).to_owned() }),
                Err(TryLockError::Error(error)) => {
                    tracing::debug!(dir = %dir.display(), %error, "the directory cannot be locked");
                }
            }
        }
        Ok(Self { _directories: directories })
    }
}

fn is_same(one: &Path, other: &Path) -> bool {
    fs::canonicalize(one).ok().is_some_and(|one| fs::canonicalize(other).is_ok_and(|other| one == other))
}
