//! Writes a snapshot file, which appears under its final name only once it is complete and durable.

use std::path::PathBuf;
use std::sync::Arc;

use super::format::{MAX_BLOCK_BYTES, SnapshotEncoder};
use crate::codec;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files::AtomicFile;
use crate::store::{SnapshotHeader, StoreError};
use crate::types::LogPosition;

/// A snapshot file that is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The last entry that it covers.
    pub position: LogPosition,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// Its path.
    pub path: PathBuf,
}

/// Writes a snapshot. Dropping it before [`finish`](Self::finish) removes the file.
#[derive(Debug)]
pub struct SnapshotWriter {
    draft: AtomicFile,
    position: LogPosition,
    encoder: SnapshotEncoder,
    size_bytes: u64,
    block: Vec<u8>,
}

impl SnapshotWriter {
    /// Starts the file that will be named `path`, in an existing directory, and writes its header.
    pub(in crate::store) fn create(
        disk: &Arc<dyn Disk>,
        path: PathBuf,
        header: &SnapshotHeader,
    ) -> Result<Self, StoreError> {
        let position = header.meta.position;
        let mut draft = AtomicFile::create(disk, path)?;
        let header = codec::encode(header);
        let mut encoder = SnapshotEncoder::default();
        let start = encoder.start(&header).ok_or_else(|| StoreError::WrongSize {
            path: draft.target().to_owned(),
            expected_bytes: u32::MAX.into(),
            found_bytes: header.len() as u64,
        })?;
        draft.write(&start)?;
        draft.write(&header)?;
        let size_bytes = (start.len() + header.len()) as u64;
        Ok(Self { draft, position, encoder, size_bytes, block: Vec::new() })
    }

    /// Appends data of any length.
    ///
    /// # Errors
    /// [`StoreError::Io`]. Drop the writer after an error.
    pub fn write(&mut self, mut data: &[u8]) -> Result<(), StoreError> {
        while !data.is_empty() {
            let (taken, rest) = data.split_at(data.len().min(MAX_BLOCK_BYTES - self.block.len()));
            self.block.extend_from_slice(taken);
            data = rest;
            if self.block.len() == MAX_BLOCK_BYTES {
                self.write_block()?;
            }
        }
        Ok(())
    }

    /// Completes the snapshot and makes it durable under its final name. It replaces a snapshot at the same position.
    ///
    /// # Errors
    /// [`StoreError::Io`]. On error, the file is removed.
    pub fn finish(mut self) -> Result<SnapshotFile, StoreError> {
        if !self.block.is_empty() {
            self.write_block()?;
        }
        let end = self.encoder.end();
        self.draft.write(&end)?;
        self.size_bytes += end.len() as u64;
        let path = self.draft.publish()?;
        Ok(SnapshotFile { position: self.position, size_bytes: self.size_bytes, path })
    }

    fn write_block(&mut self) -> Result<(), StoreError> {
        let prefix = self.encoder.block(&self.block);
        self.draft.write(&prefix)?;
        self.draft.write(&self.block)?;
        self.size_bytes += (prefix.len() + self.block.len()) as u64;
        self.block.clear();
        Ok(())
    }
}
