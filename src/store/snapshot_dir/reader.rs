//! One reader for both kinds of snapshot: a file, or the checkpoint of a service.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::store::disk::file_system::SystemDisk;
use crate::store::snapshot::format::MAX_BLOCK_BYTES;
use crate::store::snapshot::names::path_in;
use crate::store::snapshot::reader::FileReader;
use crate::store::state::reader::CheckpointReader;
use crate::store::{Checkpoint, SnapshotHeader, StoreError, state};
use crate::types::{Incarnation, LogPosition};

/// Reads a snapshot, from a file or from a service's checkpoint, and verifies it while reading.
#[derive(Debug)]
pub struct SnapshotReader(Source);

#[derive(Debug)]
enum Source {
    File(Box<FileReader>),
    Checkpoint(CheckpointReader),
}

impl SnapshotReader {
    /// Opens the latest snapshot of a peer on a stopped node and checks its header. `position` is the snapshot that the
    /// log refers to; after a crash, a service's checkpoint can be newer. Does not modify any file.
    ///
    /// # Errors
    /// The same errors as [`Snapshots::open`](crate::store::Snapshots::open).
    pub fn open_in(snapshot_dir: &Path, incarnation: Incarnation, position: LogPosition) -> Result<Self, StoreError> {
        let path = path_in(snapshot_dir, incarnation, position);
        match FileReader::open(&SystemDisk, &path, position) {
            Err(missing @ StoreError::SnapshotMissing { .. }) => {
                let checkpoint = Checkpoint::open_stopped(&path.with_file_name(state::database::FILE_NAME), false)?;
                let found = checkpoint.filter(|found| found.header().meta.position.index >= position.index);
                found.map(|found| Self::of_checkpoint(Arc::new(found))).ok_or(missing)
            }
            opened => opened.map(Self::of_file),
        }
    }

    pub(super) fn of_file(reader: FileReader) -> Self {
        Self(Source::File(Box::new(reader)))
    }

    /// Reads a service's checkpoint.
    #[must_use]
    pub fn of_checkpoint(checkpoint: Arc<Checkpoint>) -> Self {
        Self(Source::Checkpoint(CheckpointReader::new(checkpoint)))
    }

    /// Opens a snapshot file at any path and checks its header. Returns `None` if the file does not start with the
    /// magic bytes of a snapshot.
    ///
    /// # Errors
    /// The same errors as [`Snapshots::open`](crate::store::Snapshots::open).
    pub fn open_copy(path: &Path) -> Result<Option<Self>, StoreError> {
        Ok(FileReader::open_any(path)?.map(Self::of_file))
    }

    /// Whether the source is a snapshot file.
    pub(super) fn is_file(&self) -> bool {
        matches!(self.0, Source::File(_))
    }

    /// The snapshot's header. Its `host` field might lack the request IDs, so use [`full_header`](Self::full_header) to
    /// restore or copy the snapshot.
    #[must_use]
    pub fn header(&self) -> &SnapshotHeader {
        match &self.0 {
            Source::File(reader) => reader.header(),
            Source::Checkpoint(reader) => reader.checkpoint().header(),
        }
    }

    /// Returns the header with all request IDs, which might have to be read from a database.
    ///
    /// # Errors
    /// [`StoreError::State`] if the database is damaged.
    pub fn full_header(&self) -> Result<SnapshotHeader, StoreError> {
        match &self.0 {
            Source::File(_) => Ok(self.header().clone()),
            Source::Checkpoint(reader) => reader.checkpoint().full_header(),
        }
    }

    /// Approximate number of bytes that have not been read yet.
    #[must_use]
    pub fn left_bytes(&self) -> u64 {
        match &self.0 {
            Source::File(reader) => reader.left_bytes(),
            Source::Checkpoint(reader) => reader.left_bytes(),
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
            Source::Checkpoint(reader) => reader.next(MAX_BLOCK_BYTES),
        }
    }

    /// Reads and verifies the rest of the snapshot.
    pub(in crate::store) fn verify(mut self) -> Result<(), StoreError> {
        self.full_header()?;
        while self.next()?.is_some() {}
        Ok(())
    }
}
