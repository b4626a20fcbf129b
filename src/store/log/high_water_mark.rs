//! The high-water mark: the numbers of the newest batches, kept beside the log to detect that the log has lost its end.
//!
//! When its newest commit is damaged, redb assumes a power cut and silently rolls back to the previous one. That is
//! correct for a torn commit, which was never acknowledged, but an acknowledged batch must not vanish. The number of
//! each batch is therefore written here once the batch is durable. This write is not synced, so after a power cut the
//! file can be behind the log, but never ahead of it. A damaged file is ignored; `manifest` knows whether it must
//! exist. The newest batch in the database is recorded too, to identify which file has lost a batch.

use std::io;
use std::path::{Path, PathBuf};

use redb::StorageBackend;

use crate::store::StoreError;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files;

pub(in crate::store) const FILE_NAME: &str = "head";
/// The two numbers, little-endian, and their CRC-32.
pub(in crate::store) const SIZE_BYTES: u64 = 20;

/// The numbers of the newest batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct HighWaterMark {
    /// The newest batch, whether in the WAL or in the database.
    pub(in crate::store) batch: u64,
    /// The newest batch in the database.
    pub(in crate::store) last_flushed: u64,
}

/// The open high-water mark file.
#[derive(Debug)]
pub(in crate::store) struct HighWaterMarkFile {
    file: Box<dyn StorageBackend>,
    path: PathBuf,
}

/// The path of the file, beside the database.
pub(in crate::store) fn path_beside(database: &Path) -> PathBuf {
    database.with_file_name(FILE_NAME)
}

impl HighWaterMarkFile {
    pub(in crate::store) fn open(disk: &dyn Disk, log_dir: &Path) -> Result<Self, StoreError> {
        let path = log_dir.join(FILE_NAME);
        let file = disk.open_storage(&path).map_err(StoreError::io(&path, "open"))?;
        Ok(Self { file, path })
    }

    /// Reads the newest batches that the log must contain. `database` is the path of the log's database.
    pub(in crate::store) fn read(disk: &dyn Disk, database: &Path) -> Result<HighWaterMark, StoreError> {
        let content = files::read(disk, &path_beside(database))?.unwrap_or_default();
        Ok(decode(&content).unwrap_or_default())
    }

    /// Records that these batches are durable.
    pub(in crate::store) fn advance(&self, newest: HighWaterMark) {
        // The file only guards against another failure, so an error here does not stop the store.
        if let Err(error) = self.file.write(0, &encode(newest)) {
            tracing::warn!(path = %self.path.display(), %error, "cannot record the number of the newest batch");
        }
    }

    /// Syncs the file, after extending it to its full size if necessary.
    pub(in crate::store) fn make_durable(&self) -> Result<(), StoreError> {
        let made =
            self.file.len().and_then(|len| if len < SIZE_BYTES { self.file.set_len(SIZE_BYTES) } else { Ok(()) });
        made.and_then(|()| self.file.sync_data()).map_err(io::Error::from).map_err(StoreError::io(&self.path, "write"))
    }

    /// Syncs the file when the log is closed.
    pub(in crate::store) fn close(&self) {
        if let Err(error) = self.file.sync_data() {
            tracing::warn!(path = %self.path.display(), %error, "cannot record the number of the newest batch");
        }
    }
}

/// Returns `None` if the content is damaged.
fn decode(content: &[u8]) -> Option<HighWaterMark> {
    let (batch, rest) = content.split_first_chunk()?;
    let newest =
        HighWaterMark { batch: u64::from_le_bytes(*batch), last_flushed: u64::from_le_bytes(*rest.first_chunk()?) };
    (content == encode(newest)).then_some(newest)
}

fn encode(newest: HighWaterMark) -> [u8; SIZE_BYTES as usize] {
    let mut bytes = [0; SIZE_BYTES as usize];
    bytes[..8].copy_from_slice(&newest.batch.to_le_bytes());
    bytes[8..16].copy_from_slice(&newest.last_flushed.to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..16]);
    bytes[16..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}
