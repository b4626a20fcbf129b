//! Tracks the open state database of each peer, and replaces it with a new one.
//!
//! redb can open a file only once, so all users share the open database. A thread that opens it while the last user is
//! closing it waits until it is closed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

use super::checkpoint::Checkpoint;
use super::closing::{Closing, Gate, remove_once_closed};
use super::damage::{DamageListener, DamageMark};
use super::database::{DEFAULT_STATE_CACHE_BYTES, FILE_NAME, MARKER_NAME, StateDatabase};
use crate::machine::Key;
use crate::service::{Change, State};
use crate::store::disk::file_system::Disk;
use crate::store::disk::files;
use crate::store::disk::space_wait::SpaceWait;
use crate::store::{SnapshotHeader, StoreError, peer_dir};
use crate::types::Incarnation;

/// Number of bytes that a new database buffers in memory and then writes in one transaction.
const LOAD_STEP_BYTES: usize = 8 << 20;

/// The state databases of a node.
#[derive(Debug)]
pub(in crate::store) struct OpenStates {
    disk: Arc<dyn Disk>,
    /// The snapshot directory.
    root: Arc<Path>,
    slots: Mutex<BTreeMap<Incarnation, Arc<Slot>>>,
    /// The configured size of each database's page cache.
    pub(in crate::store) cache_bytes: AtomicUsize,
    /// The most that the node can spare for each of them.
    pub(in crate::store) max_cache_bytes: AtomicUsize,
    pub(in crate::store) damage_listener: Arc<DamageListener>,
}

/// The database of one peer.
#[derive(Debug)]
pub(super) struct Slot(Mutex<CurrentFile>);

/// The file that currently holds a peer's state.
#[derive(Debug)]
struct CurrentFile {
    database: Weak<StateDatabase>,
    gate: Arc<Gate>,
    damage: Arc<DamageMark>,
    space_wait: Arc<SpaceWait>,
}

impl OpenStates {
    pub(in crate::store) fn new(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self {
            disk,
            root: root.into(),
            slots: Mutex::default(),
            cache_bytes: AtomicUsize::new(DEFAULT_STATE_CACHE_BYTES),
            max_cache_bytes: AtomicUsize::new(usize::MAX),
            damage_listener: Arc::default(),
        }
    }

    /// The size of the page cache of a database that is opened now.
    pub(in crate::store) fn next_cache_bytes(&self) -> usize {
        self.cache_bytes.load(Ordering::Relaxed).min(self.max_cache_bytes.load(Ordering::Relaxed))
    }

    /// The path of a peer's database.
    pub(in crate::store) fn path(&self, peer: Incarnation) -> PathBuf {
        self.dir(peer).join(FILE_NAME)
    }

    /// Whether a peer has a database.
    pub(in crate::store) fn exists(&self, peer: Incarnation) -> Result<bool, StoreError> {
        Ok(files::size_bytes(self.disk.as_ref(), &self.path(peer))?.is_some())
    }

    /// Whether a peer runs a service. This is true even if its database is missing.
    pub(in crate::store) fn is_service(&self, peer: Incarnation) -> Result<bool, StoreError> {
        let marker = self.dir(peer).join(MARKER_NAME);
        Ok(self.exists(peer)? || files::size_bytes(self.disk.as_ref(), &marker)?.is_some())
    }

    /// Lists the peers that have a database.
    pub(super) fn peers(&self) -> Result<Vec<Incarnation>, StoreError> {
        let peers = peer_dir::list(self.disk.as_ref(), &self.root)?;
        Ok(peers.into_iter().filter(|peer| self.exists(*peer).unwrap_or_default()).collect())
    }

    /// Opens a peer's database, or shares the open one. Returns `None` if there is no file.
    pub(in crate::store) fn open(&self, peer: Incarnation) -> Result<Option<Arc<StateDatabase>>, StoreError> {
        let disk = &self.disk;
        let path = self.path(peer);
        let slot = self.slot(peer);
        let mut open = slot.lock();
        if let Some(reason) = open.damage.reason() {
            return Err(StoreError::State(reason.to_owned()));
        }
        if let Some(database) = open.database.upgrade() {
            return Ok(Some(database));
        }

        // The last user may still be closing the file, and redb can open it only once.
        open.gate.wait_until_closed();
        match files::size_bytes(disk.as_ref(), &path)? {
            None => return Ok(None),
            // redb would treat it as a new database.
            Some(0) => return open.damage.note(Err(StoreError::corrupt(&path, "it is empty"))),
            Some(_) => {}
        }
        // A process can have died right after it renamed the file. A power cut would undo that, with all later commits.
        files::sync_dir(disk.as_ref(), &self.dir(peer))?;

        let closing = Closing::new();
        let gate = closing.gate();
        let cache_bytes = self.next_cache_bytes();
        let database = open.damage.note(StateDatabase::open(disk, &path, &path, cache_bytes, closing))?;
        let database = Arc::new(database.with_mark(&open.damage));
        open.database = Arc::downgrade(&database);
        open.gate = gate;
        open.space_wait = database.space_wait();
        Ok(Some(database))
    }

    /// The damage mark of a peer's current file.
    pub(in crate::store) fn damage_mark(&self, peer: Incarnation) -> Arc<DamageMark> {
        Arc::clone(&self.slot(peer).lock().damage)
    }

    /// Aborts all commits that are waiting for disk space.
    pub(in crate::store) fn cancel_waiting(&self) {
        let slots: Vec<_> = self.lock().values().cloned().collect();
        slots.iter().for_each(|slot| slot.lock().space_wait.cancel());
    }

    /// Whether a write to a peer's database is waiting for disk space. Does not block.
    pub(in crate::store) fn is_waiting_for_space(&self, peer: Incarnation) -> bool {
        // The slot is locked for a long time only while a file is being opened or replaced.
        self.lock().get(&peer).is_some_and(|slot| slot.0.try_lock().is_ok_and(|open| open.space_wait.is_waiting()))
    }

    /// Starts a new database for a peer, whose directory must exist. `original` is set if it will be a compacted copy.
    pub(in crate::store) fn load(
        &self,
        peer: Incarnation,
        original: Option<&Arc<StateDatabase>>,
    ) -> Result<StateLoader, StoreError> {
        let disk = &self.disk;
        let dir = self.dir(peer);
        let marker = dir.join(MARKER_NAME);
        disk.create(&marker).map_err(StoreError::io(&marker, "create"))?;

        // A new state can arrive during a copy, so the two need different names.
        let kind = if original.is_some() { ".copy" } else { "" };
        let temporary = dir.join(format!("{FILE_NAME}{kind}{}", files::TEMPORARY_SUFFIX));
        files::remove_file(disk.as_ref(), &temporary)?;

        let closing = Closing::new();
        let gate = closing.gate();
        let damage = DamageMark::new(&self.damage_listener, peer);
        let cache_bytes = self.next_cache_bytes();
        let database = StateDatabase::open(disk, &temporary, &dir.join(FILE_NAME), cache_bytes, closing)?;
        let database = Arc::new(database.with_mark(&damage));

        Ok(StateLoader {
            disk: Arc::clone(disk),
            slot: self.slot(peer),
            database,
            gate,
            damage,
            dir,
            temporary: Some(temporary),
            original: original.map(Arc::downgrade),
            waiting: Vec::new(),
            waiting_request_ids: Vec::new(),
            waiting_bytes: 0,
            total_bytes: 0,
            is_complete: false,
        })
    }

    /// Removes a peer's database. If it is open, it stays readable until it is closed.
    pub(in crate::store) fn remove(&self, peer: Incarnation) -> Result<(), StoreError> {
        let disk = &self.disk;
        let dir = self.dir(peer);
        let slot = self.lock().remove(&peer);
        if let Some(slot) = &slot {
            slot.lock().space_wait.cancel();
        }
        let gate = slot.map(|slot| Arc::clone(&slot.lock().gate)).unwrap_or_default();
        let path = dir.join(FILE_NAME);
        if files::size_bytes(disk.as_ref(), &path)?.is_some() {
            let discarded = discarded_path(&dir);
            files::rename(disk.as_ref(), &path, &discarded)?;
            remove_once_closed(disk, discarded, gate);
        }
        Ok(())
    }

    fn dir(&self, peer: Incarnation) -> PathBuf {
        peer_dir::path_in(&self.root, peer)
    }

    fn slot(&self, peer: Incarnation) -> Arc<Slot> {
        let closed = || {
            let damage = DamageMark::new(&self.damage_listener, peer);
            Arc::new(Slot(Mutex::new(CurrentFile {
                database: Weak::new(),
                gate: Arc::default(),
                damage,
                space_wait: Arc::default(),
            })))
        };
        Arc::clone(self.lock().entry(peer).or_insert_with(closed))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Incarnation, Arc<Slot>>> {
        // A panic cannot leave the map half updated.
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    fn lock(&self) -> MutexGuard<'_, CurrentFile> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes a new state database, which replaces the peer's current one on [`finish`](Self::finish). Dropping the loader
/// before that removes the file.
#[derive(Debug)]
pub struct StateLoader {
    disk: Arc<dyn Disk>,
    slot: Arc<Slot>,
    database: Arc<StateDatabase>,
    gate: Arc<Gate>,
    damage: Arc<DamageMark>,
    dir: PathBuf,
    /// `None` once the file has its final name.
    temporary: Option<PathBuf>,
    /// The database that is being copied, if any.
    original: Option<Weak<StateDatabase>>,
    waiting: Vec<(Key, Bytes)>,
    waiting_request_ids: Vec<(Key, Bytes)>,
    waiting_bytes: usize,
    /// The size of all rows.
    total_bytes: u64,
    /// Whether the checkpoint is committed. Rows are added only before that, and the file is installed only afterwards.
    is_complete: bool,
}

impl StateLoader {
    /// Adds an entry.
    ///
    /// # Errors
    /// [`StoreError`]. Drop the loader after an error.
    pub fn insert(&mut self, key: Key, value: Bytes) -> Result<(), StoreError> {
        let row_bytes = key.len() + value.len();
        self.waiting.push((key, value));
        self.added(row_bytes)
    }

    /// Adds the [row](crate::machine::RequestIdChanges::added) of a request ID.
    ///
    /// # Errors
    /// The same errors as [`Self::insert`].
    pub fn insert_request_id(&mut self, key: Key, value: Bytes) -> Result<(), StoreError> {
        let row_bytes = key.len() + value.len();
        self.waiting_request_ids.push((key, value));
        self.added(row_bytes)
    }

    fn added(&mut self, row_bytes: usize) -> Result<(), StoreError> {
        assert!(!self.is_complete, "rows are added before the checkpoint is committed");
        self.waiting_bytes += row_bytes;
        self.total_bytes += row_bytes as u64;
        if self.waiting_bytes < LOAD_STEP_BYTES { Ok(()) } else { self.write(None) }
    }

    /// Adds the entries of a [frozen](State::freeze) state that has no base.
    ///
    /// # Errors
    /// The same errors as [`Self::insert`].
    pub fn insert_frozen(&mut self, state: &State) -> Result<(), StoreError> {
        state.frozen().try_for_each(|change| match change.map_err(|error| StoreError::State(error.to_string()))? {
            Change::Put(key, value) => self.insert(key, value),
            Change::Delete(..) => Err(StoreError::State("it is not a new state".to_owned())),
        })
    }

    /// Durably installs the inserted entries as the peer's checkpoint with this header.
    ///
    /// # Errors
    /// After a [`StoreError`], the peer has either its old database or the new one.
    pub fn finish(mut self, header: &SnapshotHeader) -> Result<Checkpoint, StoreError> {
        let checkpoint = self.complete(header)?;
        self.publish()?;
        Ok(checkpoint)
    }

    /// Commits the inserted entries as a checkpoint with this header. It is durable but not yet installed.
    pub(in crate::store) fn complete(&mut self, header: &SnapshotHeader) -> Result<Checkpoint, StoreError> {
        self.write(Some((header, self.total_bytes)))?;
        self.is_complete = true;
        Checkpoint::latest(&self.database)
    }

    /// Installs the new database as the peer's. Returns false if it is a copy whose original has been replaced in the
    /// meantime.
    ///
    /// A crash leaves either the old database or the new one.
    pub(in crate::store) fn publish(mut self) -> Result<bool, StoreError> {
        assert!(self.is_complete, "only a database with a checkpoint is installed");

        let slot = Arc::clone(&self.slot);
        let mut open = slot.lock();
        if self.original.as_ref().is_some_and(|original| !original.ptr_eq(&open.database)) {
            return Ok(false);
        }

        if let Some(temporary) = &self.temporary {
            let path = self.dir.join(FILE_NAME);
            let discarded = discarded_path(&self.dir);
            // Freeing a large file is slow, so the old one keeps a link until a background thread removes it.
            let is_kept = self.disk.link(&path, &discarded).is_ok();
            files::rename(self.disk.as_ref(), temporary, &path)?;
            if is_kept {
                remove_once_closed(&self.disk, discarded, Arc::clone(&open.gate));
            }
        }
        self.temporary = None;

        // Remaining users of the old database now read a file that is no longer the peer's.
        open.space_wait.cancel();
        *open = CurrentFile {
            database: Arc::downgrade(&self.database),
            gate: Arc::clone(&self.gate),
            damage: Arc::clone(&self.damage),
            space_wait: self.database.space_wait(),
        };
        drop(open);

        files::sync_dir(self.disk.as_ref(), &self.dir)?;
        Ok(true)
    }

    fn write(&mut self, header: Option<(&SnapshotHeader, u64)>) -> Result<(), StoreError> {
        self.waiting_bytes = 0;
        let puts = |rows: &mut Vec<_>| std::mem::take(rows).into_iter().map(|(key, value)| Change::Put(key, value));
        self.database.write(puts(&mut self.waiting).map(Ok), puts(&mut self.waiting_request_ids), header)
    }
}

/// The path for a database that awaits removal. It is outside the peer's directory `dir`, which might be removed first.
/// The next start removes any leftovers.
fn discarded_path(dir: &Path) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!("{name}{}", files::TEMPORARY_SUFFIX))
}

impl Drop for StateLoader {
    fn drop(&mut self) {
        // If this fails, the next open of the store removes the file.
        if let Some(temporary) = &self.temporary
            && files::remove_file(self.disk.as_ref(), temporary).is_err()
        {
            tracing::warn!(path = %temporary.display(), "cannot remove an unfinished file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Configuration, SnapshotMeta};
    use crate::store::disk::file_system::SystemDisk;
    use crate::types::{ClusterId, Digest, HashChain, Index, LogPosition, Term};

    fn header(index: u64) -> SnapshotHeader {
        let position = LogPosition::new(Term(1), Index(index));
        let meta = SnapshotMeta { position, time_ms: 0, configuration: Configuration::default() };
        let cluster = ClusterId(1);
        let backend = Digest::of(b"a service");
        let chain = HashChain(1);
        SnapshotHeader { cluster, meta, backend, chain, host: Bytes::new() }
    }

    #[test]
    fn a_scrub_leaves_nothing_of_a_peer_that_was_removed_meanwhile() {
        let directory = tempfile::tempdir().unwrap();
        let peer = Incarnation(1);
        let states = Arc::new(OpenStates::new(Arc::new(SystemDisk), directory.path()));
        files::create_dir(&SystemDisk, &states.dir(peer)).unwrap();
        drop(states.load(peer, None).unwrap().finish(&header(1)).unwrap());

        let mut scrub = crate::store::state::scrub::StateScrub::begin(&states).unwrap();
        states.remove(peer).unwrap();
        assert_eq!(scrub.step(), Some(0));
        assert!(states.lock().is_empty());
    }

    #[test]
    #[should_panic(expected = "with a checkpoint")]
    fn an_incomplete_database_is_never_installed() {
        let directory = tempfile::tempdir().unwrap();
        let peer = Incarnation(1);
        let states = OpenStates::new(Arc::new(SystemDisk), directory.path());
        files::create_dir(&SystemDisk, &states.dir(peer)).unwrap();
        states.load(peer, None).unwrap().publish().unwrap();
    }

    #[test]
    fn a_copy_replaces_only_its_original() {
        let directory = tempfile::tempdir().unwrap();
        let peer = Incarnation(1);
        let states = OpenStates::new(Arc::new(SystemDisk), directory.path());
        files::create_dir(&SystemDisk, &states.dir(peer)).unwrap();
        let load = |original| states.load(peer, original).unwrap();
        let original = load(None).finish(&header(1)).unwrap();
        let mut copy = load(Some(original.database()));
        let copied = copy.complete(&header(2)).unwrap();
        assert!(copy.publish().unwrap());
        // Another state arrives during a copy.
        let mut copy = load(Some(copied.database()));
        copy.complete(&header(3)).unwrap();
        let later = load(None).finish(&header(4)).unwrap();
        assert!(!copy.publish().unwrap());
        let open = states.open(peer).unwrap().unwrap();
        assert_eq!(Checkpoint::latest(&open).unwrap().header(), later.header());
    }
}
