//! The database that holds a service's state, `snapshot_dir/<incarnation>/state.redb`.
//!
//! It holds one checkpoint. The next checkpoint is a single transaction with the changes since then, so a crash leaves
//! one or the other.
//!
//! | table | row |
//! |---|---|
//! | `entries` | a key of the state, with its value |
//! | `request_ids` | a remembered write with a request ID (`request_ids`) |
//! | `meta` | `version` of these tables; `checkpoint`, the [`SnapshotHeader`]; `peak_bytes`, the peak size of the rows; `request_ids_bytes` |
//!
//! The version is 2 while `request_ids` has rows, so that a release that would ignore them refuses the file. Otherwise
//! it is 1, and any request IDs are in the header.
//!
//! Startup must not read a large state in full, so each page is verified when it is read (`verified_storage`). A
//! checksum in front of each value also protects it while it is cached. Commits use two phases and persist the map of
//! free pages, because redb would otherwise scan the whole file after a crash.
//!
//! The peer's machine, backups and snapshot transfers share one open database (`open`). Each holds an immutable
//! [`Checkpoint`](crate::store::Checkpoint). redb reuses a checkpoint's pages once it is dropped, and `compaction`
//! returns them to the file system if there are many.
//!
//! A missing or damaged database does not stop the node: the peer fetches the state from the leader (`damage`).
//!
//! redb cannot be used after a failed write, so a commit that finds the disk full waits for space (`space_wait`).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use redb::{
    BackendError, Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
};

use super::changes::apply_changes;
use super::closing::Closing;
use super::damage::DamageMark;
use super::request_ids::{self, RequestIdTable};
use super::sealed::{seal, unseal};
use crate::codec;
use crate::service::Change;
use crate::store::disk::copy_on_write::CopyOnWriteFile;
use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::forward::forward_locks;
use crate::store::disk::redb_file::{self, META, catch_panics};
use crate::store::disk::space_wait::{SpaceWait, SpaceWaitStorage};
use crate::store::disk::{files, page_cache, verified_storage};
use crate::store::{SnapshotHeader, StoreError};

pub(in crate::store) const FILE_NAME: &str = "state.redb";

/// An empty marker file beside the database. A peer that has the marker but no database has lost its state.
pub(in crate::store) const MARKER_NAME: &str = "service";

pub(super) const ENTRIES_NAME: &str = "entries";
const ENTRIES: TableDefinition<&[u8], &[u8]> = TableDefinition::new(ENTRIES_NAME);
const META_VERSION: &str = "version";
const META_CHECKPOINT: &str = "checkpoint";
const META_PEAK_BYTES: &str = "peak_bytes";

/// The versions of the tables, without and with rows of request IDs.
const FIRST_VERSION: u32 = 1;
const VERSION: u32 = 2;

/// The default size of each open database's page cache, in bytes. The OS page cache adds to it if memory allows. Unit tests use a
/// tiny cache so that their reads reach the file.
pub(crate) const DEFAULT_STATE_CACHE_BYTES: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// The file is synced after every this many written bytes. Syncing a whole commit in one go would delay the log's
/// syncs.
const SYNC_STEP_BYTES: u64 = 2 << 20;

/// An open database.
pub(in crate::store) struct StateDatabase {
    /// `None` only during `drop`.
    database: Option<Database>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    /// Records any damage found in the file.
    pub(super) damage: Arc<DamageMark>,
    space_wait: Arc<SpaceWait>,
    /// The entry tables of all checkpoints that might still be in use.
    readers: Mutex<Vec<Weak<EntryTable>>>,
    /// How much the file has grown during commits while an older checkpoint was in use, in bytes.
    pub(super) pinned_bytes: AtomicU64,
    /// The size of its page cache. Zero if the database is not a running node's.
    pub(super) cache_bytes: usize,
    /// Wakes a thread that is waiting to reopen the file once it is closed.
    _closing: Closing,
}

impl StateDatabase {
    /// Opens or creates the file at `present`. Its final path is `path`.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        present: &Path,
        path: &Path,
        cache_bytes: usize,
        closing: Closing,
    ) -> Result<Self, StoreError> {
        Self::open_with(disk, present, path, cache_bytes, Arc::default(), closing)
    }

    /// Creates an empty database on the same disk, which is removed when it is closed. It shares this database's space
    /// wait and damage mark.
    pub(super) fn create_temporary(&self) -> Result<Self, StoreError> {
        let path = files::temporary_name(self.path.parent().unwrap_or(&self.path));
        let closing = Closing::removing(&self.disk, path.clone());
        Ok(Self::open_with(&self.disk, &path, &path, DEFAULT_STATE_CACHE_BYTES, Arc::clone(&self.space_wait), closing)?
            .with_mark(&self.damage))
    }

    fn open_with(
        disk: &Arc<dyn Disk>,
        present: &Path,
        path: &Path,
        cache_bytes: usize,
        space_wait: Arc<SpaceWait>,
        closing: Closing,
    ) -> Result<Self, StoreError> {
        drop_stale(disk.as_ref(), present)?;
        let database = catch_panics(path, || {
            let storage = disk.open_large_storage(present).map_err(StoreError::io(present, "open"))?;
            let storage = Box::new(SpaceWaitStorage::new(storage, Arc::clone(&space_wait)));
            let storage = SyncedInSteps { storage, unsynced_bytes: AtomicU64::new(0) };
            verified_storage::open(storage, cache_bytes).map_err(StoreError::database(path))
        })?;
        let mut opened = Self::new(database, Arc::clone(disk), path, space_wait, closing);
        opened.cache_bytes = cache_bytes;
        Ok(opened)
    }

    fn new(database: Database, disk: Arc<dyn Disk>, path: &Path, space_wait: Arc<SpaceWait>, closing: Closing) -> Self {
        Self {
            database: Some(database),
            disk,
            path: path.to_owned(),
            damage: Arc::default(),
            space_wait,
            readers: Mutex::default(),
            pinned_bytes: AtomicU64::new(0),
            cache_bytes: 0,
            _closing: closing,
        }
    }

    /// Records damage in `mark` from now on.
    pub(super) fn with_mark(mut self, mark: &Arc<DamageMark>) -> Self {
        self.damage = Arc::clone(mark);
        self
    }

    /// Runs `work`, whose writes wait while the disk is full.
    pub(super) fn waiting_for_space<T>(&self, work: impl FnOnce() -> T) -> T {
        self.space_wait.enable();
        let result = work();
        self.space_wait.disable();
        result
    }

    /// Returns the handle that controls whether writes wait for disk space.
    pub(in crate::store) fn space_wait(&self) -> Arc<SpaceWait> {
        Arc::clone(&self.space_wait)
    }

    /// Opens the file of a stopped node without writing to it. With `is_checked`, every page is verified first.
    pub(super) fn open_read_only(path: &Path, is_checked: bool) -> Result<Self, StoreError> {
        let database = catch_panics(path, || redb_file::open_read_only(path, is_checked))?;
        Ok(Self::new(database, Arc::new(SystemDisk), path, Arc::default(), Closing::new()))
    }

    /// Opens the tables of the latest checkpoint, and registers them as a reader.
    pub(super) fn latest_rows(&self) -> Result<CheckpointRows, StoreError> {
        let rows = self.note(read(self.database(), &self.path))?;
        let mut readers = self.readers();
        readers.retain(|reader| reader.strong_count() > 0);
        readers.push(Arc::downgrade(&rows.entries));
        Ok(rows)
    }

    /// Applies changes to the entries and the request IDs in one transaction. If `header` is given, the result becomes
    /// the checkpoint with that header. The number beside it is the peak size of the rows in this file, in bytes.
    pub(in crate::store) fn write(
        &self,
        changes: impl Iterator<Item = Result<Change, String>>,
        request_ids: impl Iterator<Item = Change>,
        header: Option<(&SnapshotHeader, u64)>,
    ) -> Result<(), StoreError> {
        let write = || -> Result<(), redb::Error> {
            // Holding a reader keeps redb from freeing pages after the commit: see
            // `Checkpoint::commit_without_waiting`.
            let _reader = header.map(|_| self.database().begin_read()).transpose()?;
            let mut transaction = self.database().begin_write()?;
            transaction.set_durability(Durability::Immediate)?;
            transaction.set_quick_repair(true);

            apply_changes(&mut transaction.open_table(ENTRIES)?, changes)?;
            let has_request_ids = request_ids::write(&transaction, request_ids)?;

            if let Some((header, peak_bytes)) = header {
                let version = if has_request_ids { VERSION } else { FIRST_VERSION };
                let mut meta = transaction.open_table(META)?;
                meta.insert(META_VERSION, version.to_le_bytes().as_slice())?;
                meta.insert(META_CHECKPOINT, &seal(META_CHECKPOINT.as_bytes(), &codec::encode(header))[..])?;
                meta.insert(META_PEAK_BYTES, peak_bytes.to_le_bytes().as_slice())?;
            }
            Ok(transaction.commit()?)
        };
        self.note(catch_panics(&self.path, || write().map_err(StoreError::database(&self.path))))
    }

    /// Marks the file as damaged if the result shows damage.
    pub(super) fn note<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        self.damage.note(result)
    }

    pub(super) fn readers(&self) -> MutexGuard<'_, Vec<Weak<EntryTable>>> {
        // A panic cannot leave the list half updated.
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn database(&self) -> &Database {
        self.database.as_ref().expect("it is there until the drop")
    }
}

impl Drop for StateDatabase {
    fn drop(&mut self) {
        // Close the database before waiting threads are woken. A damaged one might not close cleanly, which does not
        // matter.
        let database = self.database.take();
        let close = || {
            drop(database);
            Ok(())
        };
        let _ = catch_panics(&self.path, close);
    }
}

impl fmt::Debug for StateDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateDatabase").field("path", &self.path).finish_non_exhaustive()
    }
}

/// The tables and metadata of one checkpoint.
pub(super) struct CheckpointRows {
    pub(super) header: SnapshotHeader,
    pub(super) peak_bytes: u64,
    pub(super) entries: Arc<EntryTable>,
    pub(super) request_ids: Option<RequestIdTable>,
}

pub(super) type EntryTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// Evicts a file from the OS page cache unless it was closed cleanly: see [`page_cache`].
fn drop_stale(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    if page_cache::was_closed(disk, path) { Ok(()) } else { page_cache::drop_file(disk, path) }
}

/// Reads the checkpoint header from a file that is not open, without writing to it.
pub(in crate::store) fn read_header(disk: &dyn Disk, path: &Path) -> Result<SnapshotHeader, StoreError> {
    drop_stale(disk, path)?;
    catch_panics(path, || {
        let storage = disk.open_large_storage(path).map_err(StoreError::io(path, "open"))?;
        let storage = SyncedInSteps { storage, unsynced_bytes: AtomicU64::new(0) };
        let overlay = CopyOnWriteFile::new(storage).map_err(StoreError::io(path, "measure"))?;
        let database = verified_storage::open(overlay, DEFAULT_STATE_CACHE_BYTES);
        read(&database.map_err(StoreError::database(path))?, path).map(|rows| rows.header)
    })
}

fn read(database: &Database, path: &Path) -> Result<CheckpointRows, StoreError> {
    catch_panics(path, || {
        let transaction = database.begin_read().map_err(StoreError::database(path))?;
        let meta = transaction.open_table(META).map_err(StoreError::database(path))?;
        let row = |name| {
            let row = ReadableTable::get(&meta, name).map_err(StoreError::database(path))?;
            row.map(|row| row.value().to_vec()).ok_or_else(|| StoreError::corrupt(path, format!("it has no {name}")))
        };

        let request_ids = match row(META_VERSION)?.first_chunk().map(|version| u32::from_le_bytes(*version)) {
            Some(FIRST_VERSION) => None,
            Some(VERSION) => Some(RequestIdTable::open(&transaction).map_err(StoreError::database(path))?),
            found => {
                let found = found.unwrap_or_default();
                return Err(StoreError::UnknownVersion { path: path.to_owned(), found, supported: VERSION });
            }
        };

        let sealed = row(META_CHECKPOINT)?;
        let header = unseal(META_CHECKPOINT.as_bytes(), &sealed)
            .ok_or_else(|| StoreError::corrupt(path, "the checksum of its header does not match"))?;
        let header = codec::decode(header).map_err(|error| StoreError::corrupt(path, error.to_string()))?;

        let peak_bytes = ReadableTable::get(&meta, META_PEAK_BYTES).map_err(StoreError::database(path))?;
        // This only affects when the next compaction happens.
        let peak_bytes = peak_bytes.and_then(|row| row.value().try_into().ok()).map_or(0, u64::from_le_bytes);

        let entries = Arc::new(transaction.open_table(ENTRIES).map_err(StoreError::database(path))?);
        Ok(CheckpointRows { header, peak_bytes, entries, request_ids })
    })
}

/// A file that is synced at intervals during large writes.
#[derive(Debug)]
struct SyncedInSteps {
    storage: Box<dyn StorageBackend>,
    unsynced_bytes: AtomicU64,
}

impl StorageBackend for SyncedInSteps {
    fn len(&self) -> Result<u64, BackendError> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.storage.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.storage.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        self.storage.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.storage.write(offset, data)?;
        let unsynced_bytes = self.unsynced_bytes.fetch_add(data.len() as u64, Ordering::Relaxed) + data.len() as u64;
        if unsynced_bytes < SYNC_STEP_BYTES { Ok(()) } else { self.sync_data() }
    }

    fn close(&self) -> Result<(), BackendError> {
        self.storage.close()
    }

    forward_locks!(storage);
}
