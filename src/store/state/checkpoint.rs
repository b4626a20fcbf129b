//! Checkpoints: reading a service's committed state, and committing the next one.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::{fmt, io};

use bytes::Bytes;
use redb::ReadableTable;

use super::database::{CheckpointRows, EntryTable, StateDatabase};
use super::request_ids::{self, RequestIdTable};
use super::scratch::ScratchDatabase;
use super::sealed::unseal;
use crate::machine::{HostPart, Key, RequestIdChanges};
use crate::service::{Base, KeyRange, Order, Scratch, State};
use crate::store::disk::files;
use crate::store::disk::redb_file::catch_panics;
use crate::store::{SnapshotHeader, StoreError};
use crate::types::Index;

/// A range read stops once its values total this many bytes, because values can be large.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// A file up to this size is assumed to have no free pages.
const SMALL_FILE_BYTES: u64 = 32 << 20;

/// An immutable view of a service's state as of one log entry. Later commits do not affect it.
pub struct Checkpoint {
    // These read the database, so they are dropped first.
    request_ids: Option<RequestIdTable>,
    entries: Arc<EntryTable>,
    header: SnapshotHeader,
    peak_bytes: u64,
    database: Arc<StateDatabase>,
}

impl Checkpoint {
    /// Opens the latest checkpoint in a database.
    pub(in crate::store) fn latest(database: &Arc<StateDatabase>) -> Result<Self, StoreError> {
        let CheckpointRows { header, peak_bytes, entries, request_ids } = database.latest_rows()?;
        Ok(Self { entries, request_ids, header, peak_bytes, database: Arc::clone(database) })
    }

    /// Opens the latest checkpoint in the file of a stopped node, without writing to it. Returns `None` if there is no
    /// file. With `is_checked`, every page is verified first.
    pub(in crate::store) fn open_stopped(path: &Path, is_checked: bool) -> Result<Option<Self>, StoreError> {
        if !path.exists() {
            return Ok(None);
        }
        Self::latest(&Arc::new(StateDatabase::open_read_only(path, is_checked)?)).map(Some)
    }

    /// The header, without the request IDs that are stored as rows. A snapshot needs
    /// [`full_header`](Self::full_header).
    #[must_use]
    pub fn header(&self) -> &SnapshotHeader {
        &self.header
    }

    /// The size of the database in bytes.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn size_bytes(&self) -> Result<u64, StoreError> {
        Ok(files::size_bytes(self.database.disk.as_ref(), &self.database.path)?.unwrap_or_default())
    }

    /// Describes any damage that has been found in the database.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.database.damage.reason()
    }

    /// Marks the database as damaged because its entries do not form a valid state, and returns the error.
    pub(super) fn reject(&self, reason: &str) -> StoreError {
        self.database.damage.set(format!("{} is damaged: {reason}", self.database.path.display()));
        StoreError::State(self.damage().unwrap_or(reason).to_owned())
    }

    /// How much the file has grown while older checkpoints pinned its pages, in bytes.
    pub(super) fn pinned_bytes(&self) -> u64 {
        self.database.pinned_bytes.load(Ordering::Relaxed)
    }

    /// The peak size of the rows since the file was created, in bytes.
    pub(super) fn peak_bytes(&self) -> u64 {
        self.peak_bytes
    }

    pub(in crate::store) fn database(&self) -> &Arc<StateDatabase> {
        &self.database
    }

    /// The size of its database's page cache.
    #[must_use]
    pub fn cache_bytes(&self) -> u64 {
        self.database.cache_bytes as u64
    }

    /// The free space of the disk, in bytes.
    pub(in crate::store) fn free_bytes(&self) -> Result<u64, StoreError> {
        let dir = self.database.path.parent().unwrap_or(&self.database.path);
        self.database.disk.free_bytes(dir).map_err(StoreError::io(dir, "measure the free space of"))
    }

    /// Checks that the disk has space for a state's [frozen](State::freeze) changes and for the request IDs.
    ///
    /// Only their size counts. The number of pages that a commit rewrites is not known in advance, and the worst case
    /// is a hundred times the usual one. A file that is much larger than its entries is assumed to have free pages. A
    /// commit that needs more space waits for it.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`] or [`StoreError::Io`]. Nothing was changed.
    pub fn check_room(&self, state: &State, request_ids: &RequestIdChanges) -> Result<(), StoreError> {
        let unused_bytes = self.size_bytes()?.saturating_sub(3 * state.stored_bytes() + SMALL_FILE_BYTES);
        let has_room =
            state.frozen_bytes() + request_ids.added_bytes() <= self.free_bytes()?.saturating_add(unused_bytes);
        if has_room { Ok(()) } else { Err(StoreError::DiskFull { path: self.database.path.clone() }) }
    }

    /// Commits a state's [frozen](State::freeze) changes as the next checkpoint, which is durable on return.
    ///
    /// While the disk is full, the commit waits, and all checkpoints stay readable. It gives up when the store is
    /// closed or the peer's state is removed or replaced.
    ///
    /// # Errors
    /// Any [`StoreError`] except [`StoreError::DiskFull`]. It is then unknown what is durable, and the database must be
    /// closed and reopened.
    pub fn commit(
        &self,
        state: &State,
        header: &SnapshotHeader,
        request_ids: &RequestIdChanges,
    ) -> Result<Self, StoreError> {
        let database = &self.database;
        let committed = database.waiting_for_space(|| self.commit_without_waiting(state, header, request_ids));
        committed.map_err(|error| match error {
            StoreError::DiskFull { path } => {
                let error = StoreError::Io { path, action: "write", source: io::ErrorKind::StorageFull.into() };
                // As after any other disk failure, the state must be replaced.
                database.damage.set(error.to_string());
                error
            }
            error => error,
        })
    }

    /// Like [`commit`](Self::commit), but fails if the disk is full. Use it for a database that can be discarded.
    ///
    /// # Errors
    /// [`StoreError`]. The database can no longer be used.
    pub fn commit_without_waiting(
        &self,
        state: &State,
        header: &SnapshotHeader,
        request_ids: &RequestIdChanges,
    ) -> Result<Self, StoreError> {
        let peak_bytes = self.peak_bytes.max(state.stored_bytes() + self.request_ids_bytes());
        let changes = state.frozen().map(|change| change.map_err(|error| error.to_string()));

        // If a reader were dropped during the commit, redb would free its pages in a follow-up commit that stays in the
        // write buffer. Reads would then lock that buffer during the next commit, and block with it if the disk is
        // full.
        let readers: Vec<_> = self.database.readers().iter().filter_map(Weak::upgrade).collect();
        let before_bytes = self.size_bytes()?;
        self.database.write(changes, request_ids::table_changes(request_ids), Some((header, peak_bytes)))?;

        // Growth while an older checkpoint pins its pages counts towards the next compaction.
        if readers.first().is_some_and(|oldest| !Arc::ptr_eq(oldest, &self.entries)) {
            let grown_bytes = self.size_bytes()?.saturating_sub(before_bytes);
            self.database.pinned_bytes.fetch_add(grown_bytes, Ordering::Relaxed);
        }
        Self::latest(&self.database)
    }

    fn read<T>(&self, read: impl FnOnce() -> Result<T, redb::StorageError>) -> Result<T, String> {
        let path = &self.database.path;
        let read = catch_panics(path, || read().map_err(StoreError::database(path)));
        self.database.note(read).map_err(describe)
    }

    fn value(&self, key: &[u8], sealed: &[u8]) -> Result<Bytes, String> {
        let damaged = || StoreError::corrupt(&self.database.path, "the checksum of an entry does not match");
        let value = unseal(key, sealed).map(Bytes::copy_from_slice).ok_or_else(damaged);
        self.database.note(value).map_err(describe)
    }
}

// Request IDs that are stored as rows.
impl Checkpoint {
    /// Returns the header for a snapshot of this state, with all request IDs. Reads all of their rows.
    ///
    /// # Errors
    /// [`StoreError::State`] if the database is damaged.
    pub fn full_header(&self) -> Result<SnapshotHeader, StoreError> {
        let mut header = self.header().clone();
        if self.request_ids.is_some() {
            let mut host = HostPart::decode(&header.host).map_err(|error| self.reject(&error.to_string()))?;
            self.read_request_ids(&mut host)?;
            header.host = host.encode();
        }
        Ok(header)
    }

    /// Adds the request IDs that are stored as rows to the host part of the [header](Self::header).
    ///
    /// # Errors
    /// [`StoreError::State`] if the database is damaged.
    pub fn read_request_ids(&self, host: &mut HostPart) -> Result<(), StoreError> {
        if self.request_ids.is_none() {
            return Ok(());
        }
        self.request_id_rows().and_then(|rows| host.read_request_ids(rows)).map_err(|reason| self.reject(&reason))
    }

    /// The index of the entry as of which the rows hold the request IDs. Zero if there are no rows, in which case any
    /// IDs are in the header.
    #[must_use]
    pub fn request_ids_stored_at(&self) -> Index {
        if self.request_ids.is_some() { self.header().meta.position.index } else { Index::ZERO }
    }

    /// The size of the rows of request IDs, in bytes.
    pub(super) fn request_ids_bytes(&self) -> u64 {
        self.request_ids.as_ref().map_or(0, |table| table.size_bytes)
    }

    /// Iterates over the request ID rows. The caller must stop at the first error.
    pub(super) fn request_id_rows(&self) -> Result<impl Iterator<Item = Result<(Key, Bytes), String>>, String> {
        let mut rows = self.read(|| self.request_ids.as_ref().map(|table| table.rows.iter()).transpose())?;
        let mut next = move || {
            let row = self.read(|| rows.as_mut().and_then(Iterator::next).transpose())?;
            row.map(|(key, value)| Ok((Key::copy_from_slice(key.value()), self.value(key.value(), value.value())?)))
                .transpose()
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

impl Base for Checkpoint {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, String> {
        let row = self.read(|| ReadableTable::get(&*self.entries, key))?;
        row.map(|row| self.value(key, row.value())).transpose()
    }

    fn range(&self, range: &KeyRange, order: Order, limit: usize) -> Result<Vec<(Key, Bytes)>, String> {
        if range.is_empty() {
            return Ok(Vec::new());
        }

        let start = &range.start[..];
        let mut rows = self.read(|| match &range.end {
            Some(end) => self.entries.range(start..&end[..]),
            None => self.entries.range(start..),
        })?;

        let mut page = Vec::new();
        let mut page_bytes = 0;
        while page.len() < limit && page_bytes < MAX_PAGE_BYTES {
            let next = match order {
                Order::Ascending => self.read(|| rows.next().transpose())?,
                Order::Descending => self.read(|| rows.next_back().transpose())?,
            };
            let Some((key, value)) = next else { break };
            let value = self.value(key.value(), value.value())?;
            page_bytes += value.len();
            page.push((Key::copy_from_slice(key.value()), value));
        }
        Ok(page)
    }

    fn scratch(&self) -> Result<Option<Box<dyn Scratch>>, String> {
        Ok(Some(Box::new(ScratchDatabase::beside(self).map_err(|error| error.to_string())?)))
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoint").field("at", &self.header.meta.position).finish_non_exhaustive()
    }
}

/// Describes a read error without the usual advice for damaged files, because a state is replaced automatically.
fn describe(error: StoreError) -> String {
    error.damage().unwrap_or_else(|| error.to_string())
}
