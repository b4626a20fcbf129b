//! An in-memory disk that can lose power. Its behaviour is fully determined by its seed.
//!
//! A power cut loses a random subset of the unsynced state: a file's written sectors and size changes, and a
//! directory's entries. The power fails in the middle of a change, when a countdown of changes runs out, and every
//! later operation returns an error. [`SimDisk::cut`] then puts the disk in the state that the next process finds. If a
//! process is merely killed, the next one sees all data, synced or not.
//!
//! A sync can fail, as on a thinly provisioned volume that is full. The affected pages are then marked clean. Until
//! they are rewritten, their content is still readable, but it is lost when the cache is dropped or the power fails.

mod content;
mod names;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use redb::{BackendError, StorageBackend};
use zraft::store::{Disk, DiskFile};

use content::Content;
use names::{FileId, Names};

/// A handle to the disk. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

struct State {
    rng: ChaCha8Rng,
    names: Names,
    contents: BTreeMap<FileId, Content>,
    /// The number of changes so far.
    changes: u64,
    /// The number of changes until the power fails.
    changes_left: Option<u64>,
    /// The change during which the power failed.
    went_off_at: Option<&'static str>,
    /// The number of file syncs until one fails.
    syncs_left: Option<u64>,
    has_failed_sync: bool,
    /// Whether requests to drop the page cache are ignored.
    keeps_cache: bool,
    /// Identifies the process that is using the disk. Handles opened by an earlier process are invalid.
    process_id: u64,
}

/// Describes how much unsynced state survives a power cut.
#[derive(Clone, Copy)]
pub struct Survival {
    /// The probability that each piece survives.
    share: f64,
    /// Whether the surviving directory changes form a prefix, as on a journaling file system.
    in_order: bool,
}

impl Survival {
    fn draw(rng: &mut ChaCha8Rng) -> Self {
        let share = [0.0, 0.1, 0.5, 0.5, 0.9, 1.0][rng.random_range(0..6)];
        Self { share, in_order: rng.random() }
    }
}

impl SimDisk {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng: ChaCha8Rng::seed_from_u64(seed),
            names: Names::default(),
            contents: BTreeMap::new(),
            changes: 0,
            changes_left: None,
            went_off_at: None,
            syncs_left: None,
            has_failed_sync: false,
            keeps_cache: false,
            process_id: 0,
        })))
    }

    /// Returns a copy of the disk that uses a different random seed from now on.
    pub fn fork(&self, seed: u64) -> Self {
        let state = self.state();
        let rng = ChaCha8Rng::seed_from_u64(seed);
        let (names, contents) = (state.names.clone(), state.contents.clone());
        Self(Arc::new(Mutex::new(State { rng, names, contents, ..*state })))
    }

    /// Returns the number of changes so far.
    pub fn changes(&self) -> u64 {
        self.state().changes
    }

    /// Schedules a power cut: `changes` more changes succeed, and the power fails during the next one.
    pub fn cut_after(&self, changes: u64) {
        self.state().changes_left = Some(changes);
    }

    /// Returns the change during which the power failed, or `None` if it is on.
    pub fn went_off_at(&self) -> Option<&'static str> {
        self.state().went_off_at
    }

    /// Schedules a failure: `syncs` more file syncs succeed and the next one fails, unless the process ends first.
    pub fn fail_sync_after(&self, syncs: u64) {
        self.state().syncs_left = Some(syncs);
    }

    /// Returns whether a sync has failed in the current process.
    pub fn has_failed_sync(&self) -> bool {
        self.state().has_failed_sync
    }

    /// Makes the disk silently ignore requests to drop or bypass the page cache.
    pub fn keep_cache(&self) {
        self.state().keeps_cache = true;
    }

    /// Cuts the power, unless it is already off, and restores it.
    pub fn cut(&self) {
        let mut state = self.state();
        let State { rng, names, contents, .. } = &mut *state;
        let survival = Survival::draw(rng);
        let reachable = names.cut(survival, rng);
        contents.retain(|id, _| reachable.contains(id));
        contents.values_mut().for_each(|content| content.cut(survival.share, rng));
        state.end_process();
    }

    /// Kills the process while the machine keeps running.
    pub fn kill(&self) {
        self.state().end_process();
    }

    /// Returns the content of a file.
    pub fn content(&self, path: &Path) -> Vec<u8> {
        let state = self.state();
        let id = state.names.file(path).expect("a file");
        state.contents[&id].bytes().to_vec()
    }

    /// Durably replaces the content of a file, without counting this as a change by the process.
    pub fn set_content(&self, path: &Path, bytes: &[u8]) {
        let mut state = self.state();
        let id = state.names.file(path).expect("a file");
        state.contents.insert(id, Content::durable(bytes));
    }

    /// Opens a database file, creating it if it does not exist.
    pub fn storage(&self, path: &Path) -> io::Result<impl StorageBackend + use<>> {
        let found = self.state().names.file(path);
        let id = match found {
            Ok(id) => id,
            Err(_) => {
                drop(self.create(path)?);
                self.state().names.file(path)?
            }
        };
        let is_log = path.extension().is_some();
        Ok(self.handle(id, is_log))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // redb can panic on damaged data, but not while it holds this lock.
        self.0.lock().expect("no panic within the disk")
    }

    fn handle(&self, id: FileId, is_log: bool) -> Handle {
        Handle { disk: self.clone(), id, process_id: self.state().process_id, position: 0, is_log }
    }
}

impl State {
    fn end_process(&mut self) {
        self.process_id += 1;
        self.changes_left = None;
        self.went_off_at = None;
        self.syncs_left = None;
        self.has_failed_sync = false;
    }

    /// Syncs a file, or injects a scheduled sync failure.
    fn sync_file(&mut self, id: FileId) -> io::Result<()> {
        let content = self.contents.get_mut(&id).expect("an open file has content");
        match &mut self.syncs_left {
            Some(0) => {
                self.syncs_left = None;
                self.has_failed_sync = true;
                content.fail_sync(Survival::draw(&mut self.rng).share, &mut self.rng);
                return Err(io::Error::other("the disk has failed a sync"));
            }
            Some(left) => *left -= 1,
            None => {}
        }
        content.sync();
        Ok(())
    }

    /// Returns an error if the power is off.
    fn need_power(&self) -> io::Result<()> {
        match self.went_off_at {
            Some(_) => Err(io::Error::other("the power is off")),
            None => Ok(()),
        }
    }

    /// Counts a change described by `what`. Returns false if the power fails during it.
    fn count(&mut self, what: &'static str) -> io::Result<bool> {
        self.need_power()?;
        self.changes += 1;
        match &mut self.changes_left {
            Some(0) => {
                self.went_off_at = Some(what);
                Ok(false)
            }
            Some(left) => {
                *left -= 1;
                Ok(true)
            }
            None => Ok(true),
        }
    }

    /// Makes a change that a power cut can undo. Returns an error if the power fails during it.
    fn change(&mut self, what: &'static str, act: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        let stays_on = self.count(what)?;
        act(self)?;
        if stays_on { Ok(()) } else { self.need_power() }
    }

    /// Makes earlier changes durable. If the power fails during the sync, it has no effect and returns an error.
    fn sync(&mut self, what: &'static str, act: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        if self.count(what)? { act(self) } else { self.need_power() }
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut created = None;
        self.state().change("cut at the creation of a file", |state| {
            let id = state.names.create_file(path)?;
            state.contents.entry(id).or_default().resize(0);
            created = Some(id);
            Ok(())
        })?;
        Ok(Box::new(self.handle(created.expect("it was created"), false)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.state().need_power()?;
        let id = self.state().names.file(path)?;
        Ok(Box::new(self.handle(id, false)))
    }

    fn resume(&self, path: &Path, size_bytes: u64) -> io::Result<Box<dyn DiskFile>> {
        self.state().need_power()?;
        let id = self.state().names.file(path)?;
        let handle = Handle { position: size_bytes, ..self.handle(id, false) };
        handle.change(["cut at the resumption of a file"; 2], |content| content.resize(size_bytes as usize))?;
        Ok(Box::new(handle))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.state().change("cut at the renaming of a file", |state| state.names.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.state().change("cut at the removal of a file", |state| state.names.remove_file(path))
    }

    fn is_dir(&self, path: &Path) -> bool {
        self.state().names.is_dir(path)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.state().change("cut at the creation of a folder", |state| state.names.create_dir(dir))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.state().change("cut at the removal of a folder", |state| state.names.remove_dir(dir))
    }

    fn names(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let state = self.state();
        state.need_power()?;
        state.names.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.state().sync("cut at the sync of a folder", |state| state.names.sync(dir))
    }

    fn open_storage(&self, path: &Path) -> io::Result<Box<dyn StorageBackend>> {
        Ok(Box::new(self.storage(path)?))
    }

    fn drop_cache(&self, path: &Path) -> io::Result<()> {
        let id = self.state().names.file(path)?;
        if self.state().keeps_cache {
            return Ok(());
        }
        self.state().sync("cut at the sync of a file", |state| {
            state.sync_file(id)?;
            state.contents.get_mut(&id).expect("a file has content").drop_cache();
            Ok(())
        })
    }

    fn read_uncached(&self, path: &Path, out: &mut [u8]) -> io::Result<usize> {
        let state = self.state();
        state.need_power()?;
        let content = &state.contents[&state.names.file(path)?];
        let bytes = if state.keeps_cache { content.bytes() } else { content.on_disk() };
        let count = bytes.len().min(out.len());
        out[..count].copy_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

/// An open file, used either by redb or for sequential reads and writes.
#[derive(Debug)]
struct Handle {
    disk: SimDisk,
    id: FileId,
    process_id: u64,
    position: u64,
    is_log: bool,
}

impl Handle {
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state();
        if state.process_id != self.process_id {
            return Err(io::Error::other("the process that opened this file is gone"));
        }
        Ok(state)
    }

    fn look<T>(&self, look: impl FnOnce(&Content) -> io::Result<T>) -> io::Result<T> {
        let state = self.state()?;
        state.need_power()?;
        look(&state.contents[&self.id])
    }

    fn change(&self, what: [&'static str; 2], change: impl FnOnce(&mut Content)) -> io::Result<()> {
        self.state()?.change(what[usize::from(self.is_log)], |state| {
            change(state.contents.get_mut(&self.id).expect("an open file has content"));
            Ok(())
        })
    }

    fn sync_content(&self) -> io::Result<()> {
        self.state()?
            .sync(["cut at the sync of a file", "cut at the sync of the log"][usize::from(self.is_log)], |state| {
                state.sync_file(self.id)
            })
    }
}

impl StorageBackend for Handle {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.look(|content| Ok(content.bytes().len() as u64))?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.look(|content| {
            let part = content.bytes().get(offset as usize..offset as usize + out.len());
            out.copy_from_slice(part.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
        .map_err(BackendError::Io)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.change(["cut at the resizing of a file", "cut at the resizing of the log"], |content| {
            content.resize(len as usize)
        })
        .map_err(BackendError::Io)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.sync_content()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(["cut at a write of a file", "cut at a write of the log"], |content| {
            content.write(offset as usize, data)
        })
        .map_err(BackendError::Io)
    }
}

impl Read for Handle {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let position = self.position as usize;
        let count = self.look(|content| {
            let rest = content.bytes().get(position..).unwrap_or_default();
            let count = rest.len().min(out.len());
            out[..count].copy_from_slice(&rest[..count]);
            Ok(count)
        })?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Write for Handle {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let position = self.position as usize;
        self.change(["cut at a write of a file", "cut at a write of the log"], |content| {
            content.write(position, data)
        })?;
        self.position += data.len() as u64;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl DiskFile for Handle {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(StorageBackend::len(self)?)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_content()
    }
}
