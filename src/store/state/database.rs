//! The database of a service's state, `snapshot_dir/<incarnation>/state.redb`.
//!
//! It has the state as of one entry, a *checkpoint*, which takes the place of a snapshot file. The next checkpoint is one
//! transaction with what has changed since, so a crash leaves one of the two. The log has the rest.
//!
//! | table | row |
//! |---|---|
//! | `entries` | a key of the state, with its value |
//! | `request_ids` | a remembered write with a request ID (`state_request_ids`) |
//! | `meta` | `version` of these tables; `checkpoint`, the [`SnapshotHeader`]; `peak_bytes`, the most that the rows took; `request_ids_bytes` |
//!
//! The version is 2 while `request_ids` has rows, so that a release which would overlook them refuses the file. Otherwise it is
//! 1, and request IDs, if there are any, are in the header.
//!
//! A start must not read all of a large state, so each page is verified when it is read (`verified_storage`). A checksum in
//! front of each value also covers its time in the cache. Commits have two phases and keep the map of free pages, since redb
//! would otherwise read the whole file after a crash.
//!
//! An open file is shared by all who need it (`open_states`): the peer's machine, backups, and whoever sends it to another
//! node. Each holds a [`Checkpoint`], which stays as it is. Its pages are used again once nobody holds it, and
//! `state_space` gives them back if there are many.
//!
//! A database that is missing or damaged stops nobody: its peer gets the state from the leader (`state_damage`).
//!
//! redb cannot be used after a failed write, so a commit that finds the disk full waits for room (`space_wait`).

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

/// An empty file beside it. It tells that a peer without a database has lost it.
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

/// The page cache of each open database, in bytes. The system's cache has more where there is memory for it. In unit tests
/// it is so small that their reads reach the file.
const CACHE_BYTES: usize = if cfg!(test) { 64 << 10 } else { 32 << 20 };

/// A range returns no more entries once it has so many bytes: values may be large.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// The file is synced each time this much was written. One sync of all that a commit writes would delay those of the log.
const SYNC_STEP_BYTES: u64 = 2 << 20;

/// Up to this size, a file is not taken to have free pages.
const SMALL_FILE_BYTES: u64 = 32 << 20;

/// An open database.
pub(in crate::store) struct StateDatabase {
    /// None while it is being dropped.
    database: Option<Database>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// What is wrong with the file, once somebody has noticed it.
    damage: Arc<DamageMark>,
    space_wait: Arc<SpaceWait>,
    /// The entries of all checkpoints that somebody may still hold.
    readers: Mutex<Vec<Weak<EntryTable>>>,
    /// How much the file has grown in commits during which somebody held an older checkpoint, in bytes.
    pinned_bytes: AtomicU64,
    /// Tells the next one who wants to open the file when it is closed.
    _closing: Closing,
}

impl StateDatabase {
    /// Opens the file `present`, or creates it. Its final path is `path`.
    pub(in crate::store) fn open(
        disk: &Arc<dyn Disk>,
        present: &Path,
        path: &Path,
        closing: Closing,
    ) -> Result<Self, StoreError> {
        Self::open_with(disk, present, path, Arc::default(), closing)
    }

    /// Creates an empty database on the same disk, which is removed when it is closed. Its writes stop waiting for space
    /// when those of this one do, and its damage counts as this one's.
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

    /// Has damage recorded in this mark.
    pub(in crate::store) fn with_mark(mut self, mark: &Arc<DamageMark>) -> Self {
        self.damage = Arc::clone(mark);
        self
    }

    /// Has the writes of `work` wait while the disk is full.
    pub(in crate::store) fn waiting_for_space<T>(&self, work: impl FnOnce() -> T) -> T {
        self.space_wait.enable();
        let result = work();
        self.space_wait.disable();
        result
    }

    /// Controls whether its writes wait for room on the disk.
    pub(in crate::store) fn space_wait(&self) -> Arc<SpaceWait> {
        Arc::clone(&self.space_wait)
    }

    /// Opens the latest checkpoint in a file whose node is stopped, and writes nothing to it; none if there is no file. May
    /// check every page first.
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

    /// Makes changes to the entries and to the request IDs. If there is a header, the result is the checkpoint with it, and
    /// the number is the most bytes that the rows have taken in this file.
    pub(in crate::store) fn write(
        &self,
        changes: impl Iterator<Item = Result<Change, String>>,
        request_ids: impl Iterator<Item = Change>,
        header: Option<(&SnapshotHeader, u64)>,
    ) -> Result<(), StoreError> {
        let write = || -> Result<(), redb::Error> {
            // As in a commit, redb must not free pages afterwards.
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

    /// Remembers what is wrong with the file, if a result tells that.
    fn note<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        self.damage.note(result)
    }

    fn readers(&self) -> MutexGuard<'_, Vec<Weak<EntryTable>>> {
        // Each change is a single step.
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn database(&self) -> &Database {
        self.database.as_ref().expect("it is there until the drop")
    }
}

impl Drop for StateDatabase {
    fn drop(&mut self) {
        // Before the others are told that it is closed. What is damaged may not be closed cleanly, and nobody needs that.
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

/// The state of a service at one entry. It stays as it is, also after later commits.
pub struct Checkpoint {
    // These read the database, so they are dropped first.
    pub(in crate::store) request_ids: Option<RequestIdTable>,
    entries: Arc<EntryTable>,
    header: SnapshotHeader,
    peak_bytes: u64,
    database: Arc<StateDatabase>,
}

/// What the tables have.
struct CheckpointRows {
    header: SnapshotHeader,
    peak_bytes: u64,
    entries: EntryTable,
    request_ids: Option<RequestIdTable>,
}

type EntryTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

impl Checkpoint {
    /// Its header, without the request IDs that are in rows. A snapshot needs the [full](Self::full_header) one.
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

    /// What is wrong with the database, if anybody has met damage in it.
    #[must_use]
    pub fn damage(&self) -> Option<&str> {
        self.database.damage.reason()
    }

    /// Marks the database as damaged, since its entries are no whole state, and returns the error.
    pub(in crate::store) fn reject(&self, reason: &str) -> StoreError {
        self.database.damage.set(format!("{} is damaged: {reason}", self.database.path.display()));
        StoreError::State(self.damage().unwrap_or(reason).to_owned())
    }

    /// How much the file has grown, in bytes, while somebody kept pages from being used again.
    pub(in crate::store) fn pinned_bytes(&self) -> u64 {
        self.database.pinned_bytes.load(Ordering::Relaxed)
    }

    /// The most bytes that the rows have taken since the file was made.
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

    /// Checks that the disk has room for what a state has [set aside](State::freeze), and for the request IDs.
    ///
    /// Only their bytes count. How many pages a commit rewrites is not known before, and the worst case is a hundred times the
    /// usual one. A file that is much larger than its entries has free pages. A commit that needs more waits for room.
    ///
    /// # Errors
    /// [`StoreError::DiskFull`], and nothing was changed; [`StoreError::Io`].
    pub fn check_room(&self, state: &State, request_ids: &RequestIdChanges) -> Result<(), StoreError> {
        let unused_bytes = self.size_bytes()?.saturating_sub(3 * state.size_bytes() + SMALL_FILE_BYTES);
        let has_room =
            state.frozen_bytes() + request_ids.added_bytes() <= self.free_bytes()?.saturating_add(unused_bytes);
        if has_room { Ok(()) } else { Err(StoreError::DiskFull { path: self.database.path.clone() }) }
    }

    /// Makes the next checkpoint with what a state has [set aside](State::freeze). It is durable on return.
    ///
    /// While the disk is full it waits, and all checkpoints can still be read. It gives up when the store is closed, or the
    /// peer's state is removed or replaced.
    ///
    /// # Errors
    /// [`StoreError`], but never [`StoreError::DiskFull`]. Nobody knows then what is durable, and the database must be closed
    /// and opened again.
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
                // Another state has to replace it, as after any other failure of the disk.
                database.damage.set(error.to_string());
                error
            }
            error => error,
        })
    }

    /// As [`commit`](Self::commit), for a database that is given up if the disk is full.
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
        // If a reader ended during the commit, redb would free its pages afterwards, in a commit that stays in its write
        // buffer. Reads would then lock that buffer during the next commit, and wait with it for room on the disk.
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

/// An error of a read, without the advice for other damaged files: a state is replaced by itself.
fn describe(error: StoreError) -> String {
    error.damage().unwrap_or_else(|| error.to_string())
}

/// Drops what the system's cache has of a file that was not closed: see [`page_cache`].
fn drop_stale(disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
    if page_cache::was_closed(disk, path) { Ok(()) } else { page_cache::drop_file(disk, path) }
}

/// Reads the header of the checkpoint in a file that nobody has open, and writes nothing to it.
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

/// Takes checkpoints for the snapshots of their peers if they are ahead of those: the node has died between the commit and
/// the log's record of it.
///
/// If the snapshot to which the log refers is there as a file, it may have come from another node, to replace the state. So
/// it counts, and the database does not.
pub(in crate::store) fn adopt_checkpoints(
    disk: &dyn Disk,
    snapshot_dir: &Path,
    peers: &mut [StoredPeer],
) -> Result<(), StoreError> {
    for StoredPeer { incarnation, restored, .. } in peers {
        let path = snapshots::folder_in(snapshot_dir, *incarnation).join(FILE_NAME);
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
            // It concerns this peer alone, which tells more when it starts.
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
        // Only the time of the next copy depends on it.
        let peak_bytes = peak_bytes.and_then(|row| row.value().try_into().ok()).map_or(0, u64::from_le_bytes);
        let entries = transaction.open_table(ENTRIES).map_err(StoreError::database(path))?;
        Ok(CheckpointRows { header, peak_bytes, entries, request_ids })
    })
}

/// A value behind a checksum of it and its key.
pub(in crate::store) fn seal(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut sealed = Vec::with_capacity(CHECKSUM_BYTES + value.len());
    sealed.extend_from_slice(&extend_checksum(0, &[key, value]).to_le_bytes());
    sealed.extend_from_slice(value);
    sealed
}

/// The value, if the checksum matches.
pub(in crate::store) fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> Option<&'a [u8]> {
    let (checksum, value) = sealed.split_at_checked(CHECKSUM_BYTES)?;
    (number(checksum) == extend_checksum(0, &[key, value])).then_some(value)
}

/// A file that is synced again and again while much is written.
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
