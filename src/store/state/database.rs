//! The database that holds a service's state, `snapshot_dir/<incarnation>/state.redb`.
//!
//! It holds one checkpoint. The next checkpoint is a single transaction with the changes since then, so a crash leaves
//! one or the other.
//!
//! | table | row |
//! |---|---|
//! | `entries` | a key of the state, with its value |
//! | `request_ids` | a remembered write with a request ID (`state_request_ids`) |
//! | `meta` | `version` of these tables; `checkpoint`, the [`SnapshotHeader`]; `peak_bytes`, the most that the rows took; `request_ids_bytes` |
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
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use redb::{Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};

use crate::codec;
use crate::machine::{Key, RequestIdChanges};
use crate::service::{Base, Change, KeyRange, Order, Scratch, State};
use crate::store::disk::copy_on_write::CopyOnWriteFile;
use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::files;
use crate::store::disk::forward::forward_locks;
use crate::store::disk::page_cache;
use crate::store::disk::space_wait::{SpaceWait, SpaceWaitStorage};
use crate::store::disk::verified_storage;
use crate::store::log::database::{META, catch_panics};
use crate::store::log::read_only;
use crate::store::snapshot::format::{extend_checksum, number};
use crate::store::snapshot::snapshots;
use crate::store::state::damage::DamageMark;
use crate::store::state::open::Closing;
use crate::store::state::request_ids::{self, RequestIdTable};
use crate::store::state::scratch::ScratchDatabase;
use crate::store::{SnapshotHeader, StoreError, StoredPeer};
use crate::types::LogPosition;

pub(in crate::store) const FILE_NAME: &str = "state.redb";

/// An empty marker file beside the database. A peer that has the marker but no database has lost its state.
pub(in crate::store) const MARKER_NAME: &str = "service";

pub(in crate::store) const ENTRIES_NAME: &str = "entries";
const ENTRIES: TableDefinition<&[u8], &[u8]> = TableDefinition::new(ENTRIES_NAME);
const META_VERSION: &str = "version";
const META_CHECKPOINT: &str = "checkpoint";
const META_PEAK_BYTES: &str = "peak_bytes";

/// The versions of the tables, without and with rows of request IDs.
const FIRST_VERSION: u32 = 1;
const VERSION: u32 = 2;

const CHECKSUM_BYTES: usize = 4;

/// Size of each open database's page cache, in bytes. The OS page cache adds to it if memory allows. Unit tests use a
/// tiny cache so that their reads reach the file.
const CACHE_BYTES: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// A range read stops once its values total this many bytes, because values can be large.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// The file is synced after every this many written bytes. Syncing a whole commit in one go would delay the log's
/// syncs.
const SYNC_STEP_BYTES: u64 = 2 << 20;

/// A file up to this size is assumed to have no free pages.
const SMALL_FILE_BYTES: u64 = 32 << 20;

/// An open database.
pub(in crate::store) struct StateDatabase {
    /// `None` only during `drop`.
    database: Option<Database>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Records any damage found in the file.
    damage: Arc<DamageMark>,
    space_wait: Arc<SpaceWait>,
    /// The entry tables of all checkpoints that might still be in use.
    readers: Mutex<Vec<Weak<EntryTable>>>,
    /// How much the file has grown during commits while an older checkpoint was in use, in bytes.
    pinned_bytes: AtomicU64,
    /// Wakes a thread that is waiting to reopen the file once it is closed.
    _closing: Closing,
}

impl StateDatabase {
    /// Opens or creates the file at `present`. Its final path is `path`.
    pub(in crate::store) fn open(
        disk: &Arc<dyn Disk>,
        present: &Path,
        path: &Path,
        closing: Closing,
    ) -> Result<Self, StoreError> {
        Self::open_with(disk, present, path, Arc::default(), closing)
    }

    /// Creates an empty database on the same disk, which is removed when it is closed. It shares this database's space
    /// wait and damage mark.
    pub(in crate::store) fn create_temporary(&self) -> Result<Self, StoreError> {
        let path = files::temporary_name(self.path.parent().unwrap_or(&self.path));
        let closing = Closing::removing(&self.disk, path.clone());
        Ok(Self::open_with(&self.disk, &path, &path, Arc::clone(&self.space_wait), closing)?.with_mark(&self.damage))
    }

    fn open_with(
        disk: &Arc<dyn Disk>,
        present: &Path,
        path: &Path,
        space_wait: Arc<SpaceWait>,
        closing: Closing,
    ) -> Result<Self, StoreError> {
        drop_stale(disk.as_ref(), present)?;
        let database = catch_panics(path, || {
            let storage = disk.open_large_storage(present).map_err(StoreError::io(present, "open"))?;
            let storage = Box::new(SpaceWaitStorage::new(storage, Arc::clone(&space_wait)));
            let storage = SyncedInSteps { storage, unsynced_bytes: AtomicU64::new(0) };
            verified_storage::open(storage, CACHE_BYTES).map_err(StoreError::database(path))
        })?;
        Ok(Self::new(database, Arc::clone(disk), path, space_wait, closing))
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
            _closing: closing,
        }
    }

    /// Records damage in `mark` from now on.
    pub(in crate::store) fn with_mark(mut self, mark: &Arc<DamageMark>) -> Self {
        self.damage = Arc::clone(mark);
        self
    }

    /// Runs `work`, whose writes wait while the disk is full.
    pub(in crate::store) fn waiting_for_space<T>(&self, work: impl FnOnce() -> T) -> T {
        self.space_wait.enable();
        let result = work();
        self.space_wait.disable();
        result
    }

    /// Returns the handle that controls whether writes wait for disk space.
    pub(in crate::store) fn space_wait(&self) -> Arc<SpaceWait> {
        Arc::clone(&self.space_wait)
    }

    /// Opens the latest checkpoint in the file of a stopped node, without writing to it. Returns `None` if there is no
    /// file. With `is_checked`, every page is verified first.
    pub(in crate::store) fn open_stopped(path: &Path, is_checked: bool) -> Result<Option<Checkpoint>, StoreError> {
        if !path.exists() {
            return Ok(None);
        }
        let database = catch_panics(path, || read_only::open(path, is_checked))?;
        Arc::new(Self::new(database, Arc::new(SystemDisk), path, Arc::default(), Closing::new())).checkpoint().map(Some)
    }

    /// The latest checkpoint.
    pub(in crate::store) fn checkpoint(self: &Arc<Self>) -> Result<Checkpoint, StoreError> {
        let CheckpointRows { header, peak_bytes, entries, request_ids } =
            self.note(read(self.database(), &self.path))?;
        let (entries, mut readers) = (Arc::new(entries), self.readers());
        readers.retain(|reader| reader.strong_count() > 0);
        readers.push(Arc::downgrade(&entries));
        Ok(Checkpoint { entries, request_ids, header, peak_bytes, database: Arc::clone(self) })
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
            {
                let mut table = transaction.open_table(ENTRIES)?;
                for change in changes {
                    match change.map_err(io::Error::other)? {
                        Change::Put(key, value) => drop(table.insert(&key[..], &seal(&key, &value)[..])?),
                        Change::Delete(start, end) => {
                            table.retain_in::<&[u8], _>(&start[..]..&end[..], |_, _| false)?
                        }
                    }
                }
            }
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
    fn note<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        self.damage.note(result)
    }

    fn readers(&self) -> MutexGuard<'_, Vec<Weak<EntryTable>>> {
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

/// An immutable view of a service's state as of one log entry. Later commits do not affect it.
pub struct Checkpoint {
    // These read the database, so they are dropped first.
    pub(in crate::store) request_ids: Option<RequestIdTable>,
    entries: Arc<EntryTable>,
    header: SnapshotHeader,
    peak_bytes: u64,
    database: Arc<StateDatabase>,
}

/// The tables and metadata of one checkpoint.
struct CheckpointRows {
    header: SnapshotHeader,
    peak_bytes: u64,
    entries: EntryTable,
    request_ids: Option<RequestIdTable>,
}

type EntryTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

impl Checkpoint {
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
    pub(in crate::store) fn reject(&self, reason: &str) -> StoreError {
        self.database.damage.set(format!("{} is damaged: {reason}", self.database.path.display()));
        StoreError::State(self.damage().unwrap_or(reason).to_owned())
    }

    /// How much the file has grown while older checkpoints pinned its pages, in bytes.
    pub(in crate::store) fn pinned_bytes(&self) -> u64 {
        self.database.pinned_bytes.load(Ordering::Relaxed)
    }

    /// The peak size of the rows since the file was created, in bytes.
    pub(in crate::store) fn peak_bytes(&self) -> u64 {
        self.peak_bytes
    }

    pub(in crate::store) fn database(&self) -> &Arc<StateDatabase> {
        &self.database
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
        let unused_bytes = self.size_bytes()?.saturating_sub(3 * state.size_bytes() + SMALL_FILE_BYTES);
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
    /// [`StoreError`]. The database cannot be used any more.
    pub fn commit_without_waiting(
        &self,
        state: &State,
        header: &SnapshotHeader,
        request_ids: &RequestIdChanges,
    ) -> Result<Self, StoreError> {
        let peak_bytes = self.peak_bytes.max(state.size_bytes() + self.request_ids_bytes());
        let changes = state.frozen().map(|change| change.map_err(|error| error.to_string()));
        // If a reader were dropped during the commit, redb would free its pages in a follow-up commit that stays in the
        // write buffer. Reads would then lock that buffer during the next commit, and block with it if the disk is
        // full.
        let readers: Vec<_> = self.database.readers().iter().filter_map(Weak::upgrade).collect();
        let before_bytes = self.size_bytes()?;
        self.database.write(changes, request_ids::table_changes(request_ids), Some((header, peak_bytes)))?;
        if readers.first().is_some_and(|oldest| !Arc::ptr_eq(oldest, &self.entries)) {
            let grown_bytes = self.size_bytes()?.saturating_sub(before_bytes);
            self.database.pinned_bytes.fetch_add(grown_bytes, Ordering::Relaxed);
        }
        self.database.checkpoint()
    }

    pub(in crate::store) fn read<T>(&self, read: impl FnOnce() -> Result<T, redb::StorageError>) -> Result<T, String> {
        let path = &self.database.path;
        let read = catch_panics(path, || read().map_err(StoreError::database(path)));
        self.database.note(read).map_err(describe)
    }

    pub(in crate::store) fn value(&self, key: &[u8], sealed: &[u8]) -> Result<Bytes, String> {
        let damaged = || StoreError::corrupt(&self.database.path, "the checksum of an entry does not match");
        let value = unseal(key, sealed).map(Bytes::copy_from_slice).ok_or_else(damaged);
        self.database.note(value).map_err(describe)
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
            Some(end) => ReadableTable::range::<&[u8]>(&*self.entries, start..&end[..]),
            None => ReadableTable::range::<&[u8]>(&*self.entries, start..),
        })?;
        let (mut page, mut page_bytes) = (Vec::new(), 0);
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

/// Evicts a file from the OS page cache unless it was closed cleanly: see [`page_cache`].
fn drop_stale(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    if page_cache::was_closed(disk, path) { Ok(()) } else { page_cache::drop_file(disk, path) }
}

/// Reads the checkpoint header from a file that is not open, without writing to it.
fn read_header(disk: &dyn Disk, path: &Path) -> Result<SnapshotHeader, StoreError> {
    drop_stale(disk, path)?;
    catch_panics(path, || {
        let storage = disk.open_large_storage(path).map_err(StoreError::io(path, "open"))?;
        let storage = SyncedInSteps { storage, unsynced_bytes: AtomicU64::new(0) };
        let overlay = CopyOnWriteFile::new(storage).map_err(StoreError::io(path, "measure"))?;
        let database = verified_storage::open(overlay, CACHE_BYTES);
        read(&database.map_err(StoreError::database(path))?, path).map(|rows| rows.header)
    })
}

/// Adopts each checkpoint that is newer than the snapshot in its peer's log. That happens if the node crashed after the
/// commit but before the log recorded it.
///
/// If the snapshot that the log refers to exists as a file, another node might have sent it to replace the state. The
/// file then takes precedence over the database.
pub(in crate::store) fn adopt_checkpoints(
    disk: &dyn Disk,
    snapshot_dir: &Path,
    peers: &mut [StoredPeer],
) -> Result<(), StoreError> {
    for StoredPeer { incarnation, restored, .. } in peers {
        let path = snapshots::dir_in(snapshot_dir, *incarnation).join(FILE_NAME);
        let recorded = restored.snapshot.as_ref().map(|meta| meta.position);
        let recorded_file = recorded.map(|position| snapshots::path_in(snapshot_dir, *incarnation, position));
        let has_file = recorded_file.map(|path| files::size_bytes(disk, &path)).transpose()?.flatten().is_some();
        if has_file || files::size_bytes(disk, &path)?.is_none() {
            continue;
        }
        match read_header(disk, &path) {
            Ok(SnapshotHeader { meta, .. }) => {
                let LogPosition { term, index } = meta.position;
                let is_ahead = index > recorded.unwrap_or_default().index;
                if is_ahead && restored.term_at(index) == Some(term) {
                    restored.snapshot = Some(restored.at_present_nodes(meta));
                }
            }
            // This affects only one peer, which reports the details when it starts.
            Err(error) => tracing::debug!(peer = %incarnation, %error, "the state of a service cannot be opened"),
        }
    }
    Ok(())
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
                let (path, found) = (path.to_owned(), found.unwrap_or_default());
                return Err(StoreError::UnknownVersion { path, found, supported: VERSION });
            }
        };
        let sealed = row(META_CHECKPOINT)?;
        let header = unseal(META_CHECKPOINT.as_bytes(), &sealed)
            .ok_or_else(|| StoreError::corrupt(path, "the checksum of its header does not match"))?;
        let header = codec::decode(header).map_err(|error| StoreError::corrupt(path, error.to_string()))?;
        let peak_bytes = ReadableTable::get(&meta, META_PEAK_BYTES).map_err(StoreError::database(path))?;
        // This only affects when the next compaction happens.
        let peak_bytes = peak_bytes.and_then(|row| row.value().try_into().ok()).map_or(0, u64::from_le_bytes);
        let entries = transaction.open_table(ENTRIES).map_err(StoreError::database(path))?;
        Ok(CheckpointRows { header, peak_bytes, entries, request_ids })
    })
}

/// Prefixes a value with a checksum of the key and the value.
pub(in crate::store) fn seal(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(CHECKSUM_BYTES + value.len());
    sealed.extend_from_slice(&extend_checksum(0, &[key, value]).to_le_bytes());
    sealed.extend_from_slice(value);
    sealed
}

/// Returns the value if its checksum matches.
pub(in crate::store) fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> Option<&'a [u8]> {
    let (checksum, value) = sealed.split_at_checked(CHECKSUM_BYTES)?;
    (number(checksum) == extend_checksum(0, &[key, value])).then_some(value)
}

/// A file that is synced at intervals during large writes.
#[derive(Debug)]
struct SyncedInSteps {
    storage: Box<dyn StorageBackend>,
    unsynced_bytes: AtomicU64,
}

impl StorageBackend for SyncedInSteps {
    fn len(&self) -> io::Result<u64> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.storage.read(offset, out)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.storage.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        self.storage.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.storage.write(offset, data)?;
        let unsynced_bytes = self.unsynced_bytes.fetch_add(data.len() as u64, Ordering::Relaxed) + data.len() as u64;
        if unsynced_bytes < SYNC_STEP_BYTES { Ok(()) } else { self.sync_data() }
    }

    fn close(&self) -> io::Result<()> {
        self.storage.close()
    }

    forward_locks!(storage);
}
