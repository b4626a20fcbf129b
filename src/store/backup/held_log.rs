//! The part of a running peer's log that a backup has yet to read.
//!
//! A peer that retains these entries also retains all later ones, so its log grows for as long as the backup takes. A
//! slow backup therefore copies its entries to a temporary file and releases the log.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::BackupLog;
use super::source::READ_BYTES;
use crate::codec;
use crate::raft::{Entry, LogRead, LogReadPurpose};
use crate::store::{Store, StoreError};
use crate::types::{Digest, Incarnation, Index};

/// Entries of a peer, which are read once and in order.
pub struct HeldLog {
    store: Store,
    peer: Incarnation,
    last: Index,
    source: Mutex<Source>,
}

enum Source {
    /// The peer keeps its log from `next` on while the hold exists.
    Log { next: Index, _hold: Arc<()> },
    /// An unlinked file. Each batch of entries is preceded by its length (4 bytes) and its CRC-32 (4), little-endian.
    Copy { file: File, path: PathBuf },
}

impl HeldLog {
    /// The entries from `first` to `last`. The peer keeps them while `hold` exists.
    #[must_use]
    pub fn new(store: Store, peer: Incarnation, (first, last): (Index, Index), hold: Arc<()>) -> Self {
        Self { store, peer, last, source: Mutex::new(Source::Log { next: first, _hold: hold }) }
    }

    /// Copies the unread entries and drops the hold. Later calls do nothing.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`] if the copy would leave less than `min_free_bytes`, or another disk error. After an
    /// error, the entries are still read from the log.
    pub fn release(&self, min_free_bytes: u64) -> Result<(), StoreError> {
        let mut source = self.lock();
        let Source::Log { mut next, .. } = *source else { return Ok(()) };

        let snapshots = self.store.snapshots();
        let path = snapshots.temporary_path();
        let mut file = create_unnamed(&path).map_err(StoreError::io(&path, "create"))?;

        while next <= self.last {
            let read = LogRead { purpose: LogReadPurpose::Apply, from: next, to: self.last, max_bytes: READ_BYTES };
            let entries = self.store.read(self.peer, &read)?;
            next = Index(next.0 + entries.len() as u64);
            let batch = codec::encode(&entries);
            if snapshots.free_bytes()? < min_free_bytes.saturating_add(batch.len() as u64) {
                return Err(StoreError::DiskFull { path });
            }
            let prefix = [batch.len() as u32, crc32fast::hash(&batch)].map(u32::to_le_bytes);
            let written = file.write_all(prefix.as_flattened()).and_then(|()| file.write_all(&batch));
            written.map_err(StoreError::io(&path, "write"))?;
        }

        // The source is replaced last, because that drops the hold.
        file.rewind().map_err(StoreError::io(&path, "read"))?;
        *source = Source::Copy { file, path };
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Source> {
        // The source is replaced in a single step.
        self.source.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BackupLog for HeldLog {
    fn entries(&self, peer: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        match &mut *self.lock() {
            Source::Log { next, .. } => {
                debug_assert_eq!((peer, read.from), (self.peer, *next), "the held entries are read once and in order");
                let entries = self.store.read(peer, read)?;
                *next = Index(read.from.0 + entries.len() as u64);
                Ok(entries)
            }
            Source::Copy { file, path } => {
                read_batch(file).map_err(StoreError::io(path, "read the copy of the log in"))
            }
        }
    }

    fn component(&self, digest: Digest) -> Result<Bytes, StoreError> {
        self.store.component(digest)
    }
}

/// Creates a file that disappears when it is closed. If the process dies before unlinking it, the next start removes
/// it.
fn create_unnamed(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

fn read_batch(file: &mut File) -> io::Result<Vec<Entry>> {
    let mut prefix = [[0; 4]; 2];
    file.read_exact(prefix.as_flattened_mut())?;
    let [length, checksum] = prefix.map(u32::from_le_bytes);
    let mut batch = Vec::new();
    file.take(length.into()).read_to_end(&mut batch)?;
    if crc32fast::hash(&batch) != checksum {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match"));
    }
    codec::decode(&batch).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}
