//! Reads snapshot files.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::format::{Checker, END_BYTES, MAGIC, SnapshotIdentity};
use crate::store::disk::file_system::{Disk, DiskFile, SystemDisk};
use crate::store::{SnapshotHeader, StoreError};
use crate::types::LogPosition;

/// Reads a snapshot file and verifies it while reading.
#[derive(Debug)]
pub(in crate::store) struct FileReader {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    checker: Checker,
    /// Number of bytes in the file that have not been read yet.
    left_bytes: u64,
}

impl FileReader {
    /// Opens the file, which must be the snapshot at `position`, and verifies its header.
    pub(in crate::store) fn open(disk: &dyn Disk, path: &Path, position: LogPosition) -> Result<Self, StoreError> {
        let file = disk.open_pinned(path).map_err(missing_or_io(path))?;
        Self::new(file, path, position)
    }

    /// Opens a snapshot at any position. Returns `None` if the file does not start with the magic bytes.
    pub(in crate::store) fn open_any(path: &Path) -> Result<Option<Self>, StoreError> {
        let mut start = [0; MAGIC.len()];
        let mut file = SystemDisk.open(path).map_err(missing_or_io(path))?;
        file.read(&mut start).map_err(StoreError::io(path, "read"))?;
        if start != MAGIC {
            return Ok(None);
        }
        let file = SystemDisk.open(path).map_err(missing_or_io(path))?;
        Self::checked_by(Checker::of_any(), file, path).map(Some)
    }

    /// Like [`open`](Self::open), for a file that is already open.
    pub(super) fn new(file: Box<dyn DiskFile>, path: &Path, position: LogPosition) -> Result<Self, StoreError> {
        Self::checked_by(Checker::new(position), file, path)
    }

    fn checked_by(checker: Checker, file: Box<dyn DiskFile>, path: &Path) -> Result<Self, StoreError> {
        let left_bytes = file.size_bytes().map_err(StoreError::io(path, "measure"))?;
        let mut reader = Self { file, path: path.to_owned(), checker, left_bytes };
        while reader.checker.header().is_none() {
            reader.read_piece()?;
        }
        Ok(reader)
    }

    pub(in crate::store) fn header(&self) -> &SnapshotHeader {
        self.checker.header().expect("it was read when the file was opened")
    }

    pub(in crate::store) fn left_bytes(&self) -> u64 {
        self.left_bytes
    }

    /// Reads and verifies the rest of the file.
    pub(in crate::store) fn verify(mut self) -> Result<(), StoreError> {
        while self.next()?.is_some() {}
        Ok(())
    }

    /// Returns the next block of data, or `None` once the whole file has been verified.
    pub(in crate::store) fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
        while !self.checker.is_done() {
            let is_data = self.checker.next_is_data();
            let piece = self.read_piece()?;
            if is_data {
                return Ok(Some(piece.into()));
            }
        }
        if self.left_bytes > 0 {
            return Err(StoreError::corrupt(&self.path, "something follows its end"));
        }
        Ok(None)
    }

    /// Reads and checks the next piece. Its length is compared with the size of the file before memory is allocated.
    fn read_piece(&mut self) -> Result<Vec<u8>, StoreError> {
        let length = self.checker.next_piece_bytes();
        let cut_short = || StoreError::corrupt(&self.path, "it is cut short");
        self.left_bytes = self.left_bytes.checked_sub(length as u64).ok_or_else(cut_short)?;
        let mut piece = vec![0; length];
        self.file.read_exact(&mut piece).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => cut_short(),
            _ => StoreError::io(&self.path, "read")(error),
        })?;
        self.checker.take(&piece).map_err(|error| error.at(&self.path))?;
        Ok(piece)
    }
}

/// Reads the identity from the end of a snapshot file, and rewinds the file.
pub(in crate::store) fn read_identity(
    file: &mut File,
    path: &Path,
    position: LogPosition,
) -> Result<SnapshotIdentity, StoreError> {
    let size_bytes = file.metadata().map_err(StoreError::io(path, "measure"))?.len();
    let mut end = Vec::new();
    let mut read_end = || {
        file.seek(SeekFrom::Start(size_bytes.saturating_sub(END_BYTES as u64)))?;
        file.read_to_end(&mut end)?;
        file.rewind()
    };
    read_end().map_err(StoreError::io(path, "read"))?;
    let identity = SnapshotIdentity::of(position, size_bytes, &end);
    identity.ok_or_else(|| StoreError::corrupt(path, "it is cut short"))
}

/// Returns a `map_err` adapter for an error from opening the snapshot at `path`.
pub(in crate::store) fn missing_or_io(path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => StoreError::SnapshotMissing { path: path.to_owned() },
        _ => StoreError::io(path, "open")(error),
    }
}
