//! The file of a backup, which appears under its name only once it is complete and durable.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::store::StoreError;
use crate::store::disk::direct_writer::DirectWriter;
use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::files::{self, AtomicFile};

/// A backup that is being written. Dropping it removes the unfinished file.
#[derive(Debug)]
pub struct BackupFile {
    writer: DirectWriter,
    /// The same file, to publish or remove it.
    file: AtomicFile,
}

impl BackupFile {
    /// Starts a file beside `target`. Other processes may write a backup of the same name meanwhile: the last one that is
    /// published stays.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::DiskFull`].
    pub fn create(target: &Path) -> Result<Self, StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(SystemDisk);
        let mut temporary = target.as_os_str().to_owned();
        temporary.push(format!(".{}{}", std::process::id(), files::TEMPORARY_SUFFIX));
        let temporary = PathBuf::from(temporary);
        let mut file = AtomicFile::resume(&disk, temporary.clone(), target.to_owned(), 0)?;
        file.discard();
        let writer = DirectWriter::open(&temporary).map_err(StoreError::io(&temporary, "open"))?;
        Ok(Self { writer, file })
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::DiskFull`]. Drop the file then.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.writer.write(bytes).map_err(StoreError::io(self.file.target(), "write"))
    }

    /// Makes the content durable, and gives the file its name. It replaces a file of that name.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::DiskFull`]. The file is removed then.
    pub fn publish(self) -> Result<(), StoreError> {
        self.writer.finish().map_err(StoreError::io(self.file.target(), "write"))?;
        self.file.publish().map(drop)
    }
}
