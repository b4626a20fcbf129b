//! The file of a backup, which appears under its name only once it is complete and durable.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::store::StoreError;
use crate::store::disk::direct_writer::DirectWriter;
use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::files::{self, AtomicFile};
use crate::sys::permissions::{mode_of, open_with_mode};

/// A backup that is being written. Dropping it removes the unfinished file.
#[derive(Debug)]
pub struct BackupFile {
    writer: DirectWriter,
    /// A second handle to the file, used to publish or remove it.
    file: AtomicFile,
}

impl BackupFile {
    /// Creates a temporary file beside `target`. If other processes write a backup with the same name concurrently, the
    /// last one to be published wins. A backup contains the cluster's seed, so users outside the file's group cannot read
    /// it, unless they could read the file that it replaces.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::DiskFull`].
    pub fn create(target: &Path) -> Result<Self, StoreError> {
        Self::create_with_mode(target, 0o660)
    }

    /// Like [`create`](Self::create), for a file whose permissions only the umask restricts.
    #[cfg(feature = "server")]
    pub(crate) fn create_ordinary(target: &Path) -> Result<Self, StoreError> {
        Self::create_with_mode(target, 0o666)
    }

    fn create_with_mode(target: &Path, mode: u32) -> Result<Self, StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
        let mut temporary = target.as_os_str().to_owned();
        temporary.push(format!(".{}{}", std::process::id(), files::TEMPORARY_SUFFIX));
        let temporary = PathBuf::from(temporary);

        // A later change of the permissions would not stop a reader that has already opened the file.
        let mode = fs::metadata(target).map_or(mode, |replaced| mode_of(&replaced) & 0o666 | 0o600);
        let created = open_with_mode(&temporary, OpenOptions::new().write(true).create(true).truncate(true), mode);
        created.map_err(StoreError::io(&temporary, "open"))?;

        let mut file = AtomicFile::resume(&disk, temporary.clone(), target.to_owned(), 0)?;
        file.discard();
        let writer = DirectWriter::open(&temporary).map_err(StoreError::io(&temporary, "open"))?;
        Ok(Self { writer, file })
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::DiskFull`]. Drop the file after an error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.writer.write(bytes).map_err(StoreError::io(self.file.target(), "write"))
    }

    /// Syncs the file and gives it its final name, replacing any existing file.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::DiskFull`]. On error, the file is removed.
    pub fn publish(self) -> Result<(), StoreError> {
        self.writer.finish().map_err(StoreError::io(self.file.target(), "write"))?;
        self.file.publish().map(drop)
    }
}
