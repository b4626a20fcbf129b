//! Reads snapshots: files, and the states of services in their databases.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::service::{Base, BaseReader, State};
use crate::store::StoreError;
use crate::store::disk::file_system::{Disk, DiskFile, SystemDisk};
use crate::store::snapshot::format::{Checker, MAGIC, MAX_BLOCK_BYTES, SnapshotHeader};
use crate::store::snapshot::snapshots::path_in;
use crate::store::state;
use crate::store::state::database::{Checkpoint, StateDatabase};
use crate::types::{Incarnation, LogPosition};

/// Reads a snapshot, from a file or from a service's checkpoint, and verifies it while reading.
#[derive(Debug)]
pub struct SnapshotReader(Source);

#[derive(Debug)]
enum Source {
    File(Box<FileReader>),
    Checkpoint(CheckpointReader),
}

/// Reads a snapshot file.
#[derive(Debug)]
struct FileReader {
    file: Box<dyn DiskFile>,
    path: PathBuf,
    checker: Checker,
    /// Number of bytes in the file that have not been read yet.
    left_bytes: u64,
}

/// Reads a checkpoint as a stream of snapshot data.
struct CheckpointReader {
    checkpoint: Arc<Checkpoint>,
    state: BaseReader,
    /// Approximate number of bytes that have not been read yet.
    left_bytes: u64,
}

impl SnapshotReader {
    /// Opens the file, which must be the snapshot at `position`.
    pub(in crate::store) fn open(disk: &dyn Disk, path: &Path, position: LogPosition) -> Result<Self, StoreError> {
        let file = disk.open_pinned(path).map_err(missing_or_io(path))?;
        Self::new(file, path, position)
    }

    /// Opens the latest snapshot of a peer on a stopped node and checks its header. `position` is the snapshot that the
    /// log refers to; after a crash, a service's checkpoint can be newer. Does not modify any file.
    ///
    /// # Errors
    /// The same errors as [`Snapshots::open`](crate::store::Snapshots::open).
    pub fn open_in(snapshot_dir: &Path, incarnation: Incarnation, position: LogPosition) -> Result<Self, StoreError> {
        let path = path_in(snapshot_dir, incarnation, position);
        match Self::open(&SystemDisk, &path, position) {
            Err(missing @ StoreError::SnapshotMissing { .. }) => {
                let checkpoint = StateDatabase::open_stopped(&path.with_file_name(state::database::FILE_NAME), false)?;
                let found = checkpoint.filter(|found| found.header().meta.position.index >= position.index);
                found.map(|found| Self::of_checkpoint(Arc::new(found))).ok_or(missing)
            }
            opened => opened,
        }
    }

    /// Reads a service's checkpoint.
    #[must_use]
    pub fn of_checkpoint(checkpoint: Arc<Checkpoint>) -> Self {
        let state = BaseReader::new(Arc::clone(&checkpoint) as Arc<dyn Base>);
        let left_bytes = State::of_base(Arc::clone(&checkpoint) as Arc<dyn Base>).map_or(0, |state| state.size_bytes());
        let left_bytes = left_bytes + checkpoint.request_ids_bytes();
        Self(Source::Checkpoint(CheckpointReader { checkpoint, state, left_bytes }))
    }

    /// Opens a snapshot file at any path and checks its header. Returns `None` if the file does not start with the
    /// magic bytes of a snapshot.
    ///
    /// # Errors
    /// The same errors as [`Snapshots::open`](crate::store::Snapshots::open).
    pub fn open_copy(path: &Path) -> Result<Option<Self>, StoreError> {
        let mut start = [0; MAGIC.len()];
        let mut file = SystemDisk.open(path).map_err(missing_or_io(path))?;
        file.read(&mut start).map_err(StoreError::io(path, "read"))?;
        if start != MAGIC {
            return Ok(None);
        }
        let file = SystemDisk.open(path).map_err(missing_or_io(path))?;
        Self::checked_by(Checker::of_any(), file, path).map(Some)
    }

    pub(in crate::store) fn new(
        file: Box<dyn DiskFile>,
        path: &Path,
        position: LogPosition,
    ) -> Result<Self, StoreError> {
        Self::checked_by(Checker::new(position), file, path)
    }

    fn checked_by(checker: Checker, file: Box<dyn DiskFile>, path: &Path) -> Result<Self, StoreError> {
        let left_bytes = file.size_bytes().map_err(StoreError::io(path, "measure"))?;
        let mut reader = FileReader { file, path: path.to_owned(), checker, left_bytes };
        while reader.checker.header().is_none() {
            reader.read_piece()?;
        }
        Ok(Self(Source::File(Box::new(reader))))
    }

    /// Whether the source is a snapshot file.
    pub(in crate::store) fn is_file(&self) -> bool {
        matches!(self.0, Source::File(_))
    }

    /// The snapshot's header. Its `host` field might lack the request IDs, so use [`full_header`](Self::full_header) to
    /// restore or copy the snapshot.
    #[must_use]
    pub fn header(&self) -> &SnapshotHeader {
        match &self.0 {
            Source::File(reader) => reader.checker.header().expect("it was read when the file was opened"),
            Source::Checkpoint(reader) => reader.checkpoint.header(),
        }
    }

    /// Returns the header with all request IDs, which might have to be read from a database.
    ///
    /// # Errors
    /// [`StoreError::State`] if the database is damaged.
    pub fn full_header(&self) -> Result<SnapshotHeader, StoreError> {
        match &self.0 {
            Source::File(_) => Ok(self.header().clone()),
            Source::Checkpoint(reader) => reader.checkpoint.full_header(),
        }
    }

    /// Approximate number of bytes that have not been read yet.
    #[must_use]
    pub fn left_bytes(&self) -> u64 {
        match &self.0 {
            Source::File(reader) => reader.left_bytes,
            Source::Checkpoint(reader) => reader.left_bytes,
        }
    }

    /// Returns the next block of data, at most [`MAX_BLOCK_BYTES`], or `None` once everything has been read and
    /// verified.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`], [`StoreError::Io`]. After an error, drop the reader and discard the data that it
    /// returned.
    #[expect(clippy::should_implement_trait, reason = "an iterator would continue after an error")]
    pub fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
        match &mut self.0 {
            Source::File(reader) => reader.next(),
            Source::Checkpoint(reader) => reader.next(),
        }
    }

    /// Reads and verifies the rest of the snapshot.
    pub(in crate::store) fn verify(mut self) -> Result<(), StoreError> {
        self.full_header()?;
        while self.next()?.is_some() {}
        Ok(())
    }
}

impl FileReader {
    fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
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

impl CheckpointReader {
    fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
        let chunk = self.state.next_chunk(MAX_BLOCK_BYTES).map_err(|reason| self.checkpoint.reject(&reason))?;
        self.left_bytes = self.left_bytes.saturating_sub(chunk.as_ref().map_or(0, Bytes::len) as u64);
        Ok(chunk)
    }
}

impl fmt::Debug for CheckpointReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.checkpoint.fmt(f)
    }
}

/// Returns a `map_err` adapter for an error from opening the snapshot at `path`.
pub(in crate::store) fn missing_or_io(path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    move |error| match error.kind() {
        io::ErrorKind::NotFound => StoreError::SnapshotMissing { path: path.to_owned() },
        _ => StoreError::io(path, "open")(error),
    }
}
