//! The state databases that are open, by their peers.
//!
//! redb opens a file once, so all who need it share what is open. Whoever wants to open it while the last one closes it waits
//! for that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;

use crate::machine::Key;
use crate::service::{Change, State};
use crate::store::disk::file_system::Disk;
use crate::store::disk::files;
use crate::store::disk::space_wait::SpaceWait;
use crate::store::state::damage::{DamageListener, DamageMark};
use crate::store::state::database::{Checkpoint, FILE_NAME, MARKER_NAME, StateDatabase};
use crate::store::{SnapshotHeader, StoreError};
use crate::types::Incarnation;

/// How many bytes of a new database are written in one transaction. They are in memory until then.
const LOAD_STEP_BYTES: usize = 8 << 20;

/// The open databases of a node.
#[derive(Debug, Default)]
pub(in crate::store) struct OpenStates {
    slots: Mutex<BTreeMap<Incarnation, Arc<Slot>>>,
    pub(in crate::store) damage_listener: Arc<DamageListener>,
}

/// The database of one peer.
#[derive(Debug)]
pub(in crate::store) struct Slot(Mutex<CurrentFile>);

/// The file that is a peer's state now.
#[derive(Debug)]
struct CurrentFile {
    database: Weak<StateDatabase>,
    gate: Arc<Gate>,
    damage: Arc<DamageMark>,
    space_wait: Arc<SpaceWait>,
}

/// Whether the file is open.
#[derive(Debug, Default)]
struct Gate {
    is_open: Mutex<bool>,
    closed: Condvar,
}

/// Part of an open database. Dropping it tells that the file is closed.
pub(in crate::store) struct Closing(Arc<Gate>);

impl OpenStates {
    /// The database of a peer whose folder is `dir`; none if there is no file.
    pub(in crate::store) fn open(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        peer: Incarnation,
    ) -> Result<Option<Arc<StateDatabase>>, StoreError> {
        let (path, slot) = (dir.join(FILE_NAME), self.slot(peer));
        let mut open = slot.lock();
        if let Some(reason) = open.damage.reason() {
            return Err(StoreError::State(reason.to_owned()));
        }
        if let Some(database) = open.database.upgrade() {
            return Ok(Some(database));
        }
        open.gate.wait_until_closed();
        match files::size_bytes(disk.as_ref(), &path)? {
            None => return Ok(None),
            // redb would treat it as a new database.
            Some(0) => return open.damage.note(Err(StoreError::corrupt(&path, "it is empty"))),
            Some(_) => {}
        }
        let closing = Closing::new();
        let gate = Arc::clone(&closing.0);
        let database = open.damage.note(StateDatabase::open(disk, &path, &path, closing))?;
        let database = Arc::new(database.with_mark(&open.damage));
        (open.database, open.gate, open.space_wait) = (Arc::downgrade(&database), gate, database.space_wait());
        Ok(Some(database))
    }

    /// The mark of a peer's current file.
    pub(in crate::store) fn damage_mark(&self, peer: Incarnation) -> Arc<DamageMark> {
        Arc::clone(&self.slot(peer).lock().damage)
    }

    /// Makes the commits that wait for room on the disk fail.
    pub(in crate::store) fn cancel_waiting(&self) {
        let slots: Vec<_> = self.lock().values().cloned().collect();
        slots.iter().for_each(|slot| slot.lock().space_wait.cancel());
    }

    /// Whether a write to a peer's database waits for room on the disk. Does not block.
    pub(in crate::store) fn is_waiting_for_space(&self, peer: Incarnation) -> bool {
        // The slot is locked for long only while a file is opened or replaced.
        self.lock().get(&peer).is_some_and(|slot| slot.0.try_lock().is_ok_and(|open| open.space_wait.is_waiting()))
    }

    /// Begins a new database for a peer whose folder, `dir`, exists. It may be a copy of another one.
    pub(in crate::store) fn load(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        peer: Incarnation,
        original: Option<&Arc<StateDatabase>>,
    ) -> Result<StateLoader, StoreError> {
        let marker = dir.join(MARKER_NAME);
        disk.create(&marker).map_err(StoreError::io(&marker, "create"))?;
        // While a copy is made, a new state may arrive.
        let kind = if original.is_some() { ".copy" } else { "" };
        let temporary = dir.join(format!("{FILE_NAME}{kind}{}", files::TEMPORARY_SUFFIX));
        files::remove_file(disk.as_ref(), &temporary)?;
        let closing = Closing::new();
        let gate = Arc::clone(&closing.0);
        let damage = DamageMark::new(&self.damage_listener, peer);
        let database =
            Arc::new(StateDatabase::open(disk, &temporary, &dir.join(FILE_NAME), closing)?.with_mark(&damage));
        Ok(StateLoader {
            disk: Arc::clone(disk),
            slot: self.slot(peer),
            database,
            gate,
            damage,
            dir: dir.to_owned(),
            temporary: Some(temporary),
            original: original.map(Arc::downgrade),
            waiting: Vec::new(),
            waiting_request_ids: Vec::new(),
            waiting_bytes: 0,
            total_bytes: 0,
        })
    }

    /// Removes the database of a peer whose folder is `dir`. If somebody has it open, it can be read until it is closed.
    pub(in crate::store) fn remove(
        &self,
        disk: &Arc<dyn Disk>,
        dir: &Path,
        peer: Incarnation,
    ) -> Result<(), StoreError> {
        let slot = self.lock().remove(&peer);
        slot.iter().for_each(|slot| slot.lock().space_wait.cancel());
        let gate = slot.map(|slot| Arc::clone(&slot.lock().gate)).unwrap_or_default();
        let path = dir.join(FILE_NAME);
        if files::size_bytes(disk.as_ref(), &path)?.is_some() {
            let discarded = discarded_path(dir);
            files::rename(disk.as_ref(), &path, &discarded)?;
            remove_once_closed(disk, discarded, gate);
        }
        Ok(())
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
        // Each change is a single step.
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    fn lock(&self) -> MutexGuard<'_, CurrentFile> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Gate {
    fn wait_until_closed(&self) {
        let is_open = self.is_open.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.closed.wait_while(is_open, |is_open| *is_open));
    }
}

impl Closing {
    pub(in crate::store) fn new() -> Self {
        Self(Arc::new(Gate { is_open: Mutex::new(true), closed: Condvar::new() }))
    }

    /// For a file that is to be removed once it is closed.
    pub(in crate::store) fn removing(disk: &Arc<dyn Disk>, path: PathBuf) -> Self {
        let closing = Self::new();
        remove_once_closed(disk, path, Arc::clone(&closing.0));
        closing
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        *self.0.is_open.lock().unwrap_or_else(PoisonError::into_inner) = false;
        self.0.closed.notify_all();
    }
}

/// Writes a new state database. It takes the place of the peer's present one when it is [finished](Self::finish); dropping
/// it before removes the file.
#[derive(Debug)]
pub struct StateLoader {
    disk: Arc<dyn Disk>,
    slot: Arc<Slot>,
    database: Arc<StateDatabase>,
    gate: Arc<Gate>,
    damage: Arc<DamageMark>,
    dir: PathBuf,
    /// None once the file has its final name.
    temporary: Option<PathBuf>,
    /// The database of which this one is a copy.
    original: Option<Weak<StateDatabase>>,
    waiting: Vec<(Key, Bytes)>,
    waiting_request_ids: Vec<(Key, Bytes)>,
    waiting_bytes: usize,
    /// The size of all rows.
    total_bytes: u64,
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
    /// As [`Self::insert`].
    pub fn insert_request_id(&mut self, key: Key, value: Bytes) -> Result<(), StoreError> {
        let row_bytes = key.len() + value.len();
        self.waiting_request_ids.push((key, value));
        self.added(row_bytes)
    }

    fn added(&mut self, row_bytes: usize) -> Result<(), StoreError> {
        self.waiting_bytes += row_bytes;
        self.total_bytes += row_bytes as u64;
        if self.waiting_bytes < LOAD_STEP_BYTES { Ok(()) } else { self.write(None) }
    }

    /// Adds the entries of a [frozen](State::freeze) state that has no base.
    ///
    /// # Errors
    /// As [`Self::insert`].
    pub fn insert_frozen(&mut self, state: &State) -> Result<(), StoreError> {
        state.frozen().try_for_each(|change| match change.map_err(|error| StoreError::State(error.to_string()))? {
            Change::Put(key, value) => self.insert(key, value),
            Change::Delete(..) => Err(StoreError::State("it is not a new state".to_owned())),
        })
    }

    /// Makes all entries the peer's checkpoint with this header, durably.
    ///
    /// # Errors
    /// [`StoreError`]. The peer has its present database or the new one then.
    pub fn finish(mut self, header: &SnapshotHeader) -> Result<Checkpoint, StoreError> {
        let checkpoint = self.complete(header)?;
        self.publish()?;
        Ok(checkpoint)
    }

    /// Makes all entries a checkpoint with this header, which is durable, but not the peer's yet.
    pub(in crate::store) fn complete(&mut self, header: &SnapshotHeader) -> Result<Checkpoint, StoreError> {
        self.write(Some((header, self.total_bytes)))?;
        self.database.checkpoint()
    }

    /// Makes the new database the peer's. Returns false if it is a copy and another one has taken the original's place.
    ///
    /// After a crash the peer has one of the two.
    pub(in crate::store) fn publish(mut self) -> Result<bool, StoreError> {
        let slot = Arc::clone(&self.slot);
        let mut open = slot.lock();
        if self.original.as_ref().is_some_and(|original| !original.ptr_eq(&open.database)) {
            return Ok(false);
        }
        if let Some(temporary) = &self.temporary {
            let (path, discarded) = (self.dir.join(FILE_NAME), discarded_path(&self.dir));
            // To free a large file takes long, so the old one keeps a name until that is done in the background.
            let is_kept = self.disk.link(&path, &discarded).is_ok();
            files::rename(self.disk.as_ref(), temporary, &path)?;
            if is_kept {
                remove_once_closed(&self.disk, discarded, Arc::clone(&open.gate));
            }
        }
        self.temporary = None;
        // Whoever still has the old database open reads a file that has no name any more.
        open.space_wait.cancel();
        let (gate, damage) = (Arc::clone(&self.gate), Arc::clone(&self.damage));
        *open = CurrentFile {
            database: Arc::downgrade(&self.database),
            gate,
            damage,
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

/// The name of a database that is to be removed. It is beside the folders of the peers, since that of its peer, `dir`, may
/// be about to go. The next start removes what is left there.
fn discarded_path(dir: &Path) -> PathBuf {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    dir.with_file_name(format!("{name}{}", files::TEMPORARY_SUFFIX))
}

/// Removes a database in the background once it is closed: to free a large file takes long.
fn remove_once_closed(disk: &Arc<dyn Disk>, discarded: PathBuf, gate: Arc<Gate>) {
    let disk = Arc::clone(disk);
    let remove = move || {
        gate.wait_until_closed();
        if let Err(error) = disk.remove_in_chunks(&discarded) {
            tracing::warn!(path = %discarded.display(), %error, "cannot remove the state of a service");
        }
    };
    // Without a thread, the next start removes the file.
    let _ = std::thread::Builder::new().name("zraft-remove".to_owned()).spawn(remove);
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
        let (cluster, backend, chain) = (ClusterId(1), Digest::of(b"a service"), HashChain(1));
        SnapshotHeader { cluster, meta, backend, chain, host: Bytes::new() }
    }

    #[test]
    fn a_copy_takes_no_place_but_that_of_its_original() {
        let folder = tempfile::tempdir().unwrap();
        let (disk, dir, peer) = (Arc::new(SystemDisk) as Arc<dyn Disk>, folder.path().join("peer"), Incarnation(1));
        files::create_dir(disk.as_ref(), &dir).unwrap();
        let states = OpenStates::default();
        let load = |original| states.load(&disk, &dir, peer, original).unwrap();
        let original = load(None).finish(&header(1)).unwrap();
        let mut copy = load(Some(original.database()));
        let copied = copy.complete(&header(2)).unwrap();
        assert!(copy.publish().unwrap());
        // Another state arrives while a copy is made.
        let mut copy = load(Some(copied.database()));
        copy.complete(&header(3)).unwrap();
        let later = load(None).finish(&header(4)).unwrap();
        assert!(!copy.publish().unwrap());
        let open = states.open(&disk, &dir, peer).unwrap().unwrap();
        assert_eq!(open.checkpoint().unwrap().header(), later.header());
    }
}
