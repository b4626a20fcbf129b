//! The interface between the store and the file system.
//!
//! The store accesses files only through [`Disk`]. So its assumptions about the disk are in one place, and a simulated
//! disk can lose power at any point.

use std::ffi::OsString;
use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek as _, SeekFrom, Write};
use std::path::Path;
use std::sync::Once;

use redb::StorageBackend;
use redb::backends::FileBackend;

use super::chunked_delete;
use super::direct_io::{self, DirectIoFile};
use super::preallocation::Preallocated;
use crate::sys::files::{disk_size, drop_cached_pages};
use crate::sys::permissions::create_dir_with_mode;

/// Smaller files are not read ahead.
const READ_AHEAD_FROM_BYTES: u64 = 16 << 20;
const READ_AHEAD_STEP_BYTES: usize = 1 << 20;

/// A file system.
///
/// After a power cut, a file has its content as of its last [`sync`](DiskFile::sync), and a directory has its entries
/// as of its last [`sync_dir`](Self::sync_dir). Any subset of later changes can survive. A rename is atomic: the new
/// name always refers to one of the two files.
///
/// Errors are those of [`std::fs`]. `NotFound`, `AlreadyExists` and `DirectoryNotEmpty` must be reported as such.
pub trait Disk: Debug + Send + Sync {
    /// Creates a file for writing, or truncates an existing one.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Opens a file for reading.
    ///
    /// # Errors
    /// Any I/O error.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;

    /// Opens a file for reading. Its content stays until it is closed, even if
    /// [`remove_in_chunks`](Self::remove_in_chunks) removes it.
    ///
    /// # Errors
    /// Any I/O error.
    fn open_pinned(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.open(path)
    }

    /// Opens an existing file for appending after its first `size_bytes`, and truncates the rest.
    ///
    /// # Errors
    /// Any I/O error.
    fn resume(&self, path: &Path, size_bytes: u64) -> io::Result<Box<dyn DiskFile>>;

    /// Renames a file, replacing a file of the new name.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link. The new name must not exist.
    ///
    /// # Errors
    /// Any I/O error, including `Unsupported` if the file system has no hard links.
    fn link(&self, _path: &Path, _second: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a potentially large file gradually, to keep the disk responsive.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove_in_chunks(&self, path: &Path) -> io::Result<()> {
        self.remove_file(path)
    }

    /// Whether a directory exists.
    fn is_dir(&self, path: &Path) -> bool;

    /// Creates a directory; its parent must exist.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Removes an empty directory.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// Lists the entries of a directory, in any order.
    ///
    /// # Errors
    /// Any I/O error.
    fn names(&self, dir: &Path) -> io::Result<Vec<OsString>>;

    /// Makes the entries of a directory durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Opens the file of a database, and creates it if it is missing.
    ///
    /// # Errors
    /// Any I/O error.
    fn open_storage(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>>;

    /// Like [`open_storage`](Self::open_storage), for a potentially large file of which little is read at first.
    ///
    /// # Errors
    /// Any I/O error.
    fn open_large_storage(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        self.open_storage(path)
    }

    /// Like [`open_storage`](Self::open_storage), for a file that is written in whole blocks with a sync after each
    /// write: see `store/disk/direct_io.rs`.
    ///
    /// # Errors
    /// Any I/O error.
    fn open_direct_io(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        self.open_storage(path)
    }

    /// Writes the cached pages of a file back and drops them, so later reads come from the disk. After a failed sync
    /// the cache may hold data that the disk does not have and never will.
    ///
    /// # Errors
    /// Any I/O error. After an error, the cache might still differ from the disk.
    fn drop_cache(&self, path: &Path) -> io::Result<()>;

    /// Reads the first bytes of a file from the disk, bypassing the page cache. Returns the number of bytes read.
    ///
    /// # Errors
    /// Any I/O error. It is also an error if the cache cannot be bypassed.
    fn read_uncached(&self, path: &Path, out: &mut [u8]) -> io::Result<usize>;

    /// The free space of the file system that a directory is on, in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
}

/// An open file of a [`Disk`].
pub trait DiskFile: Read + Write + Debug + Send + Sync {
    /// The size of the file in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size_bytes(&self) -> io::Result<u64>;

    /// Makes the content durable.
    ///
    /// # Errors
    /// Any I/O error. After an error, it is unknown what is durable, even if a later sync succeeds.
    fn sync(&mut self) -> io::Result<()>;
}

/// The host's real file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemDisk;

impl Disk for SystemDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(Box::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(File::open(path)?))
    }

    fn open_pinned(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(chunked_delete::open_pinned(path)?))
    }

    fn resume(&self, path: &Path, size_bytes: u64) -> io::Result<Box<dyn DiskFile>> {
        let mut file = OpenOptions::new().read(true).write(true).open(path)?;
        file.set_len(size_bytes)?;
        file.seek(SeekFrom::Start(size_bytes))?;
        Ok(Box::new(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, path: &Path, second: &Path) -> io::Result<()> {
        fs::hard_link(path, second)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_in_chunks(&self, path: &Path) -> io::Result<()> {
        chunked_delete::remove(path)
    }

    fn is_dir(&self, path: &Path) -> bool {
        path.is_dir()
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        // The files of a node contain the data and the seeds of its clusters.
        create_dir_with_mode(dir, 0o770)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn open_storage(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        read_ahead(path);
        Ok(Box::new(Preallocated::new(open_file(path)?)))
    }

    fn open_large_storage(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(open_file(path)?))
    }

    fn open_direct_io(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(Preallocated::new(DirectIoFile::new(open_file(path)?, path))))
    }

    fn drop_cache(&self, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        if file.sync_all().is_err() {
            // The kernel reports an earlier writeback failure only once. Drop the pages that the failure left in the
            // cache; the second sync shows whether the disk accepts the rest.
            drop_cached_pages(&file)?;
            file.sync_all()?;
            return drop_cached_pages(&file);
        }

        // No failure is known, so a sandbox that refuses the call must not keep the node from starting.
        if let Err(error) = drop_cached_pages(&file) {
            static WARNED: Once = Once::new();
            let advice = "after a disk error, reboot before you start the node again";
            WARNED.call_once(|| tracing::warn!(%error, "cannot drop files from the page cache; {advice}"));
        }
        Ok(())
    }

    fn read_uncached(&self, path: &Path, out: &mut [u8]) -> io::Result<usize> {
        direct_io::read_first(path, out)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let disk = disk_size(dir)?;
        // Some file systems report no size, such as a tmpfs without a limit.
        Ok(if disk.size_bytes == 0 { u64::MAX } else { disk.free_bytes })
    }
}

impl DiskFile for File {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_all()
    }
}

/// Opens a file for reading and writing, and creates it if it is missing.
pub(in crate::store) fn open_file(path: &Path) -> io::Result<FileBackend> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
    Ok(FileBackend::new(file))
}

/// Prefetches a file into the page cache on a background thread. Opening a database reads and verifies the whole file,
/// and the disk would otherwise be idle during verification. Correctness does not depend on this.
fn read_ahead(path: &Path) {
    let Ok(mut file) = File::open(path) else { return };
    let is_large = file.metadata().is_ok_and(|metadata| metadata.len() >= READ_AHEAD_FROM_BYTES);
    if is_large {
        let read = move || {
            let mut buffer = vec![0; READ_AHEAD_STEP_BYTES];
            while file.read(&mut buffer).is_ok_and(|count| count > 0) {}
        };
        // If the thread cannot be started, opening only takes longer.
        let _ = std::thread::Builder::new().name("zraft-read-ahead".to_owned()).spawn(read);
    }
}
