//! Receives a snapshot file from another node, if necessary in several transfers.
//!
//! Received data is checked block by block and stored in a *partial* file, `<index>-<term>-<size>-<checksum>.part`,
//! whose name identifies the sender's file. After a lost connection or a restart of either process, the transfer
//! resumes after the last intact block. A peer has one partial file at most.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{Checker, FormatError, SnapshotIdentity};
use super::writer::SnapshotFile;
use crate::store::StoreError;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files::{self, AtomicFile};
use crate::store::disk::page_cache;
use crate::types::{Index, LogPosition, Term};

const SUFFIX: &str = ".part";

/// Receives a snapshot file. Dropping it before [`finish`](Self::finish) keeps the partial file; after an error the
/// file is removed.
#[derive(Debug)]
pub struct SnapshotReceiver {
    draft: AtomicFile,
    identity: SnapshotIdentity,
    checker: Checker,
    /// Received bytes that are not in the file yet: zero or more whole pieces, followed by an incomplete one.
    arrived: Vec<u8>,
    /// How many of these bytes were checked.
    checked: usize,
    /// The size of the partial file. All of it was checked, and it ends between two blocks.
    stored_bytes: u64,
}

impl SnapshotReceiver {
    /// Resumes the partial file in a directory, if it belongs to the same snapshot file. Removes other partial files.
    pub(in crate::store) fn open(
        disk: &Arc<dyn Disk>,
        directory: &Path,
        target: PathBuf,
        identity: SnapshotIdentity,
    ) -> Result<Self, StoreError> {
        let name = partial_name(&identity);
        files::remove_files(disk.as_ref(), directory, |other| partial_position(other).is_some() && other != name)?;
        // Without this sync, a power cut could bring a removed file back beside the new one.
        files::sync_dir(disk.as_ref(), directory)?;

        let path = directory.join(name);
        let (checker, stored_bytes) = check_stored(disk.as_ref(), &path, &identity)?;
        assert!(stored_bytes <= identity.size_bytes, "no more than the announced bytes are kept");
        assert!(stored_bytes == 0 || checker.is_between_blocks(), "a transfer resumes between two blocks");
        let draft = AtomicFile::resume(disk, path, target, stored_bytes)?;
        Ok(Self { draft, identity, checker, arrived: Vec::new(), checked: 0, stored_bytes })
    }

    /// Number of bytes received so far. The sender resumes at this offset.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        self.stored_bytes + self.arrived.len() as u64
    }

    /// Appends the next bytes of the file.
    ///
    /// # Errors
    /// [`StoreError::WrongSize`] when there are more than announced, [`StoreError::WrongContent`] when they do not
    /// belong to a snapshot at the announced position, [`StoreError::UnknownVersion`], [`StoreError::Io`]. Drop the
    /// receiver after an error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let result = self.take(bytes);
        if result.is_err() {
            self.draft.discard();
        }
        result
    }

    fn take(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        if self.received_bytes().saturating_add(bytes.len() as u64) > self.identity.size_bytes {
            return Err(self.wrong_size(self.received_bytes().saturating_add(bytes.len() as u64)));
        }

        while !bytes.is_empty() {
            let missing = self.checker.next_piece_bytes() - (self.arrived.len() - self.checked);
            let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
            if self.checker.is_done() {
                return Err(self.wrong_content("something follows its end"));
            }
            self.arrived.extend_from_slice(taken);
            bytes = rest;
            if taken.len() == missing {
                self.take_piece()?;
            }
        }
        Ok(())
    }

    /// Checks a piece that has arrived completely.
    fn take_piece(&mut self) -> Result<(), StoreError> {
        self.checker.take(&self.arrived[self.checked..]).map_err(|error| match error {
            FormatError::Damaged(reason) => self.wrong_content(&reason),
            error => error.at(self.draft.target()),
        })?;
        self.checked = self.arrived.len();
        if self.checker.is_between_blocks() {
            self.draft.write(&self.arrived)?;
            self.stored_bytes += self.arrived.len() as u64;
            self.arrived.clear();
            self.checked = 0;
        }
        Ok(())
    }

    /// Checks that the file is complete, and makes it durable under its final name.
    ///
    /// # Errors
    /// [`StoreError::WrongSize`] if the file is shorter than announced, [`StoreError::WrongContent`] if it is not a
    /// complete snapshot at the announced position, [`StoreError::Io`]. On error, the file is removed.
    pub fn finish(mut self) -> Result<SnapshotFile, StoreError> {
        if let Err(error) = self.check_end() {
            self.draft.discard();
            return Err(error);
        }

        assert!(self.arrived.is_empty(), "all received bytes are in the file");
        let SnapshotIdentity { position, size_bytes, .. } = self.identity;
        Ok(SnapshotFile { position, size_bytes, path: self.draft.publish()? })
    }

    fn check_end(&self) -> Result<(), StoreError> {
        if self.received_bytes() != self.identity.size_bytes {
            return Err(self.wrong_size(self.received_bytes()));
        }
        if !self.checker.is_done() {
            return Err(self.wrong_content("it is cut short"));
        }
        if self.checker.checksum() != self.identity.checksum {
            return Err(self.wrong_content("its checksum is not the announced one"));
        }
        Ok(())
    }

    fn wrong_content(&self, reason: &str) -> StoreError {
        StoreError::WrongContent { position: self.identity.position, reason: reason.to_owned() }
    }

    fn wrong_size(&self, found_bytes: u64) -> StoreError {
        let expected_bytes = self.identity.size_bytes;
        StoreError::WrongSize { path: self.draft.target().to_owned(), expected_bytes, found_bytes }
    }
}

/// Checks a partial file. Returns the size of its intact part, which may be 0: after a power cut any part of the data
/// that was not synced may be missing.
fn check_stored(disk: &dyn Disk, path: &Path, identity: &SnapshotIdentity) -> Result<(Checker, u64), StoreError> {
    let mut checker = Checker::new(identity.position);
    // After a failed sync, the cache may show blocks that the disk lacks.
    page_cache::drop_file(disk, path)?;
    let mut file = match disk.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((checker, 0)),
        Err(error) => return Err(StoreError::io(path, "open")(error)),
    };

    let mut left_bytes = file.size_bytes().map_err(StoreError::io(path, "measure"))?.min(identity.size_bytes);
    let mut read_bytes = 0;
    let mut whole_bytes = 0;
    let mut mark = checker.mark();
    let mut piece = Vec::new();
    while !checker.is_done() && checker.next_piece_bytes() as u64 <= left_bytes {
        piece.resize(checker.next_piece_bytes(), 0);
        file.read_exact(&mut piece).map_err(StoreError::io(path, "read"))?;
        left_bytes -= piece.len() as u64;
        read_bytes += piece.len() as u64;
        if checker.take(&piece).is_err() {
            break;
        }
        if checker.is_between_blocks() {
            whole_bytes = read_bytes;
            mark = checker.mark();
        }
    }

    // The transfer resumes after the last whole block, so the checker forgets what it has seen of the next one.
    checker.rewind_to(mark);
    Ok((checker, whole_bytes))
}

fn partial_name(identity: &SnapshotIdentity) -> String {
    let SnapshotIdentity { position, size_bytes, checksum } = identity;
    format!("{}-{}-{size_bytes}-{checksum:08x}{SUFFIX}", position.index, position.term)
}

/// The position of the snapshot that a partial file belongs to; `None` if the name is not that of a partial file.
pub(in crate::store) fn partial_position(name: &str) -> Option<LogPosition> {
    let mut parts = name.strip_suffix(SUFFIX)?.split('-');
    let index = parts.next()?.parse().ok()?;
    let term = parts.next()?.parse().ok()?;
    let size_bytes = parts.next()?.parse().ok()?;
    let checksum = u32::from_str_radix(parts.next()?, 16).ok()?;
    let identity = SnapshotIdentity { position: LogPosition::new(Term(term), Index(index)), size_bytes, checksum };
    (partial_name(&identity) == name).then_some(identity.position)
}
