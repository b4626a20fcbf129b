//! Locks on a node's folders: exclusive for the node, shared for processes that only read the files.
//!
//! A folder is locked before anything in it is created or changed, so if two nodes start at once with the same new
//! folder, one is refused. The lock is on the folder itself: it leaves no file behind and ends with the process. redb
//! also locks its file, which keeps out releases without folder locks. Where the file system cannot lock folders, that
//! lock is the only one.

use std::fs::{self, File, TryLockError};
use std::path::Path;

use crate::store::StoreError;

/// Locked folders. Dropping this unlocks them.
#[derive(Debug)]
pub(in crate::store) struct FolderLocks {
    _folders: Vec<File>,
}

impl FolderLocks {
    /// Locks folders for writing.
    ///
    /// # Errors
    /// [`StoreError::InUse`].
    pub(in crate::store) fn exclusive(dirs: &[&Path]) -> Result<Self, StoreError> {
        Self::lock(dirs, File::try_lock)
    }

    /// Locks folders for reading only.
    ///
    /// # Errors
    /// [`StoreError::InUse`].
    pub(in crate::store) fn shared(dirs: &[&Path]) -> Result<Self, StoreError> {
        Self::lock(dirs, File::try_lock_shared)
    }

    fn lock(dirs: &[&Path], lock: impl Fn(&File) -> Result<(), TryLockError>) -> Result<Self, StoreError> {
        let mut folders = Vec::new();
        for (position, dir) in dirs.iter().enumerate() {
            // Both arguments may be the same folder, which can be locked only once.
            let is_locked = dirs[..position].iter().any(|other| is_same(other, dir));
            // A folder that cannot be opened is skipped: the code that needs its content reports a better error.
            let Some(folder) = File::open(dir).ok().filter(|_| !is_locked) else { continue };
            match lock(&folder) {
                Ok(()) => folders.push(folder),
                Err(TryLockError::WouldBlock) => return Err(StoreError::InUse { path: (*dir).to_owned() }),
                Err(TryLockError::Error(error)) => {
                    tracing::debug!(dir = %dir.display(), %error, "the folder cannot be locked");
                }
            }
        }
        Ok(Self { _folders: folders })
    }
}

fn is_same(one: &Path, other: &Path) -> bool {
    fs::canonicalize(one).ok().is_some_and(|one| fs::canonicalize(other).is_ok_and(|other| one == other))
}
