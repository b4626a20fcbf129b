//! Helpers for creating files atomically and for making directory entries durable.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::file_system::{Disk, DiskFile};
use crate::store::StoreError;

/// The suffix of unfinished files.
pub(in crate::store) const TEMPORARY_SUFFIX: &str = ".tmp";

/// A file is synced after every this many written bytes. Syncing a large file in one go would keep the disk busy and
/// delay the log's syncs, which clients wait for.
const SYNC_STEP_BYTES: usize = 2 << 20;

/// A file that is written under a temporary name. Dropping it before it is published removes it, unless it can be
/// resumed.
#[derive(Debug)]
pub(in crate::store) struct AtomicFile {
    disk: Arc<dyn Disk>,
    file: Box<dyn DiskFile>,
    temporary: PathBuf,
    target: PathBuf,
    unsynced_bytes: usize,
    keeps_file: bool,
}

impl AtomicFile {
    /// Starts a file that will be named `target`, in an existing directory. Several drafts of one target may exist; the
    /// last one published wins.
    pub(in crate::store) fn create(disk: &Arc<dyn Disk>, target: PathBuf) -> Result<Self, StoreError> {
        let temporary = temporary_name(&target);
        let file = disk.create(&temporary).map_err(StoreError::io(&temporary, "create"))?;
        Ok(Self::new(disk, file, temporary, target, false))
    }

    /// Continues the file `temporary` after its first `size_bytes`, or starts it. Dropping it leaves the file, so that
    /// it can be resumed again.
    pub(in crate::store) fn resume(
        disk: &Arc<dyn Disk>,
        temporary: PathBuf,
        target: PathBuf,
        size_bytes: u64,
    ) -> Result<Self, StoreError> {
        let resumed = if size_bytes == 0 { disk.create(&temporary) } else { disk.resume(&temporary, size_bytes) };
        let file = resumed.map_err(StoreError::io(&temporary, "open"))?;
        Ok(Self::new(disk, file, temporary, target, true))
    }

    fn new(
        disk: &Arc<dyn Disk>,
        file: Box<dyn DiskFile>,
        temporary: PathBuf,
        target: PathBuf,
        keeps_file: bool,
    ) -> Self {
        let disk = Arc::clone(disk);
        Self { disk, file, temporary, target, unsynced_bytes: 0, keeps_file }
    }

    /// Causes the file to be removed on drop.
    pub(in crate::store) fn discard(&mut self) {
        self.keeps_file = false;
    }

    pub(in crate::store) fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.file.write_all(bytes).map_err(StoreError::io(&self.temporary, "write"))?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes < SYNC_STEP_BYTES { Ok(()) } else { self.sync() }
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        self.unsynced_bytes = 0;
        let synced = self.file.sync();
        if synced.is_err() {
            // The cached content looks intact and another sync would succeed, but the disk may not have it: see
            // `page_cache`.
            self.discard();
        }
        synced.map_err(StoreError::io(&self.temporary, "sync"))
    }

    /// The final path.
    pub(in crate::store) fn target(&self) -> &Path {
        &self.target
    }

    /// A second handle, to read the file back before it is published.
    pub(in crate::store) fn reopen(&self) -> Result<Box<dyn DiskFile>, StoreError> {
        self.disk.open(&self.temporary).map_err(StoreError::io(&self.temporary, "open"))
    }

    /// Makes the content durable, then gives the file its final name, durably.
    pub(in crate::store) fn publish(mut self) -> Result<PathBuf, StoreError> {
        self.sync()?;
        rename(self.disk.as_ref(), &self.temporary, &self.target)?;
        self.keeps_file = true;
        sync_dir(self.disk.as_ref(), parent(&self.target))?;
        Ok(std::mem::take(&mut self.target))
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        // If this fails, the next open of the store removes the file.
        if !self.keeps_file && remove_file(self.disk.as_ref(), &self.temporary).is_err() {
            tracing::warn!(path = %self.temporary.display(), "cannot remove an unfinished file");
        }
    }
}

/// Durably creates a directory and its parents. The entry of an existing directory is synced too, because the process
/// that created it might have been killed before it did so. An unreadable parent does not belong to the node and is not
/// synced.
pub(in crate::store) fn create_dir(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    let parent_dir = parent(dir);
    if disk.is_dir(dir) {
        return match disk.sync_dir(parent_dir) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
            synced => synced_dir(parent_dir, synced),
        };
    }
    create_dir(disk, parent_dir)?;
    match disk.create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(StoreError::io(dir, "create")(error)),
        _ => sync_dir(disk, parent_dir),
    }
}

/// Makes the entries of a directory durable.
pub(in crate::store) fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    synced_dir(dir, disk.sync_dir(dir))
}

/// Some file systems, squashfs among them, cannot sync directories. That is not an error.
fn synced_dir(dir: &Path, result: io::Result<()>) -> Result<(), StoreError> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        result => result.map_err(StoreError::io(dir, "sync")),
    }
}

/// Lists the entries of a directory, skipping names that are not UTF-8. A missing directory counts as empty.
pub(in crate::store) fn names(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, StoreError> {
    match disk.names(dir) {
        Ok(names) => Ok(names.into_iter().filter_map(|name| name.into_string().ok()).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(StoreError::io(dir, "list")(error)),
    }
}

/// The content of a file; `None` if it does not exist.
pub(in crate::store) fn read(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    let mut content = Vec::new();
    match disk.open(path).and_then(|mut file| file.read_to_end(&mut content)) {
        Ok(_) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::io(path, "read")(error)),
    }
}

/// Removes the files of a directory whose names satisfy `chosen`. A file that is already gone is not an error.
pub(in crate::store) fn remove_files(
    disk: &dyn Disk,
    dir: &Path,
    chosen: impl Fn(&str) -> bool,
) -> Result<(), StoreError> {
    for name in names(disk, dir)?.iter().filter(|name| chosen(name)) {
        remove_file(disk, &dir.join(name))?;
    }
    Ok(())
}

/// Like [`remove_files`], but removes each file gradually to keep the disk responsive.
pub(in crate::store) fn remove_large_files(
    disk: &dyn Disk,
    dir: &Path,
    chosen: impl Fn(&str) -> bool,
) -> Result<(), StoreError> {
    for name in names(disk, dir)?.iter().filter(|name| chosen(name)) {
        let path = dir.join(name);
        removed(&path, disk.remove_in_chunks(&path))?;
    }
    Ok(())
}

/// Removes a file. A missing file is not an error.
pub(in crate::store) fn remove_file(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    removed(path, disk.remove_file(path))
}

fn removed(path: &Path, result: io::Result<()>) -> Result<(), StoreError> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StoreError::io(path, "remove")(error)),
        _ => Ok(()),
    }
}

/// Renames a file.
pub(in crate::store) fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), StoreError> {
    disk.rename(from, to).map_err(StoreError::io(from, "rename"))
}

/// The size of a file in bytes; `None` if it does not exist.
pub(in crate::store) fn size_bytes(disk: &dyn Disk, path: &Path) -> Result<Option<u64>, StoreError> {
    match disk.open(path).and_then(|file| file.size_bytes()) {
        Ok(size_bytes) => Ok(Some(size_bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::io(path, "measure")(error)),
    }
}

/// Whether a name belongs to an unfinished file.
pub(in crate::store) fn is_temporary(name: &str) -> bool {
    name.ends_with(TEMPORARY_SUFFIX)
}

/// Returns a path beside `target` for an unfinished file. It is unique within this process.
pub(in crate::store) fn temporary_name(target: &Path) -> PathBuf {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let mut name = target.as_os_str().to_owned();
    name.push(format!(".{number}{TEMPORARY_SUFFIX}"));
    PathBuf::from(name)
}

/// The parent directory of a path. The root is its own parent.
fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent_dir) if parent_dir.as_os_str() == OsStr::new("") => Path::new("."),
        Some(parent_dir) => parent_dir,
        None => path,
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::store::disk::file_system::SystemDisk;

    #[test]
    fn on_linux_a_directory_may_be_on_a_file_system_that_cannot_sync_directories() {
        let parent_dir = Path::new("/proc");
        assert_eq!(SystemDisk.sync_dir(parent_dir).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        create_dir(&SystemDisk, &parent_dir.join("self")).unwrap();
        sync_dir(&SystemDisk, parent_dir).unwrap();
    }
}
