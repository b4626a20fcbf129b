//! Snapshot files, `snapshot_dir/<incarnation>/<index>-<term>.snap`. Their format is in
//! [`snapshot_format`](crate::store::snapshot::format).
//!
//! The state of a service is in a database beside them ([`state_database`](crate::store::state::database)), whose checkpoint takes
//! the place of the snapshot. It can be read like one. Where a file is needed, to send it to another node or for the
//! archive, it is written then: an *export*. Exports of a checkpoint are equal, so a transfer can go on with another one.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use super::archive::Archive;
use super::receiver::partial_position;
use crate::codec;
use crate::store::disk::chunked_delete;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files::{self, AtomicFile};
use crate::store::log::database::OWNER_FILE_NAME;
use crate::store::snapshot::format::{END_BYTES, MAX_BLOCK_BYTES, SnapshotEncoder, SnapshotHeader, SnapshotIdentity};
use crate::store::snapshot::reader::missing_or_io;
use crate::store::state;
use crate::store::state::compaction;
use crate::store::state::damage::DamageMark;
use crate::store::state::database::Checkpoint;
use crate::store::state::open::OpenStates;
use crate::store::{SnapshotReader, SnapshotReceiver, StateLoader, StoreError};
use crate::types::{Incarnation, Index, LogPosition, Term};

const SUFFIX: &str = ".snap";

/// A snapshot file that is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The last entry that it covers.
    pub position: LogPosition,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// Its path.
    pub path: PathBuf,
}

/// The snapshots of a node's peers. A handle: clones share the folder, and any thread may use them.
#[derive(Clone, Debug)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    root: Arc<Path>,
    archive: Archive,
    states: Arc<OpenStates>,
    /// Held while a state is exported, and until the file is open.
    exporting: Arc<Mutex<()>>,
}

impl Snapshots {
    /// Opens the folder. The snapshots that the logs refer to must exist; each is archived if a crash prevented that.
    /// Partially received later snapshots stay, and all other files are removed. The archive holds `archive_count`
    /// snapshots of each peer.
    pub(in crate::store) fn open_dir(
        disk: Arc<dyn Disk>,
        root: &Path,
        peers: &[(Incarnation, Option<LogPosition>)],
        archive_count: usize,
    ) -> Result<Self, StoreError> {
        let archive = Archive::open(Arc::clone(&disk), root, archive_count)?;
        let snapshots = Self { disk, root: root.into(), archive, states: Arc::default(), exporting: Arc::default() };
        let disk = snapshots.disk.as_ref();
        let referenced = || peers.iter().filter_map(|(incarnation, position)| Some((*incarnation, (*position)?)));
        for (incarnation, position) in referenced() {
            // The state of a service is looked at when its peer starts, and concerns that peer alone.
            if !snapshots.is_of_service(incarnation)? {
                snapshots.open(incarnation, position)?;
            }
        }
        let kept: BTreeMap<String, Option<LogPosition>> =
            peers.iter().map(|(peer, position)| (folder_name(*peer), *position)).collect();
        files::remove_files(disk, root, files::is_temporary)?;
        for folder in files::names(disk, root)?.iter().filter(|name| parse_folder_name(name).is_some()) {
            let dir = root.join(folder);
            match kept.get(folder) {
                Some(kept) => files::remove_files(disk, &dir, |name| is_ours(name) && !is_kept(name, *kept))?,
                None => remove_folder(disk, &dir)?,
            }
        }
        for (incarnation, position) in referenced() {
            // The node works without the copy. To export a state would take long.
            if !snapshots.is_of_service(incarnation)?
                && let Err(error) = snapshots.archive(incarnation, position)
            {
                tracing::warn!(%incarnation, %error, "cannot archive a snapshot");
            }
        }
        Ok(snapshots)
    }

    /// Whether the folder of any peer exists.
    pub(in crate::store) fn any(disk: &dyn Disk, root: &Path) -> Result<bool, StoreError> {
        Ok(files::names(disk, root)?.iter().any(|name| parse_folder_name(name).is_some()))
    }

    /// The files that may not have been synced, of all peers, and the file that names the node. A snapshot gets its final
    /// name only once it is synced.
    pub(in crate::store) fn unsynced_files(disk: &dyn Disk, root: &Path) -> Result<Vec<PathBuf>, StoreError> {
        let mut files = vec![root.join(OWNER_FILE_NAME)];
        let may_be_unsynced = |name: &&String| is_ours(name) && position_of(name).is_none();
        for folder in files::names(disk, root)?.iter().filter(|name| parse_folder_name(name).is_some()) {
            let dir = root.join(folder);
            files.extend(files::names(disk, &dir)?.iter().filter(may_be_unsynced).map(|name| dir.join(name)));
        }
        Ok(files)
    }

    /// Starts to write a snapshot of the peer.
    ///
    /// # Errors
    /// [`StoreError::Io`]; [`StoreError::WrongSize`] for a header of 4 GiB or more.
    pub fn create(&self, incarnation: Incarnation, header: &SnapshotHeader) -> Result<SnapshotWriter, StoreError> {
        let position = header.meta.position;
        let mut draft = self.draft(incarnation, position)?;
        let header = codec::encode(header);
        let mut encoder = SnapshotEncoder::default();
        let start = encoder.start(&header).ok_or_else(|| StoreError::WrongSize {
            path: draft.target().to_owned(),
            expected_bytes: u32::MAX.into(),
            found_bytes: header.len() as u64,
        })?;
        draft.write(&start)?;
        draft.write(&header)?;
        let size_bytes = (start.len() + header.len()) as u64;
        Ok(SnapshotWriter { draft, position, encoder, size_bytes, block: Vec::new() })
    }

    /// Opens a snapshot of the peer and checks its header. It may be a file or a [checkpoint](Self::checkpoint).
    ///
    /// # Errors
    /// [`StoreError::SnapshotMissing`], [`StoreError::Corrupt`], [`StoreError::UnknownVersion`], [`StoreError::Io`].
    pub fn open(&self, incarnation: Incarnation, position: LogPosition) -> Result<SnapshotReader, StoreError> {
        match self.open_file(incarnation, position) {
            Err(missing @ StoreError::SnapshotMissing { .. }) => {
                let checkpoint = self.checkpoint(incarnation, position)?;
                checkpoint.map(SnapshotReader::of_checkpoint).ok_or(missing)
            }
            opened => opened,
        }
    }

    /// The size of a snapshot's file, in bytes. None if there is no file.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn file_bytes(&self, incarnation: Incarnation, position: LogPosition) -> Result<Option<u64>, StoreError> {
        files::size_bytes(self.disk.as_ref(), &self.path(incarnation, position))
    }

    fn open_file(&self, incarnation: Incarnation, position: LogPosition) -> Result<SnapshotReader, StoreError> {
        SnapshotReader::open(self.disk.as_ref(), &self.path(incarnation, position), position)
    }

    /// The state of a service at this position, if the peer's database has it. A snapshot of another state with the same
    /// position has come later, and takes its place.
    ///
    /// # Errors
    /// [`StoreError`] if the database cannot be opened or is damaged.
    pub fn checkpoint(
        &self,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<Option<Arc<Checkpoint>>, StoreError> {
        let database = match self.states.open(&self.disk, &self.folder(incarnation), incarnation) {
            Ok(None) => return Ok(None),
            database => database,
        };
        let file = match self.open_file(incarnation, position) {
            Err(StoreError::SnapshotMissing { .. }) => None,
            file => Some(file?),
        };
        let checkpoint = match database.and_then(|open| open.map(|database| database.checkpoint()).transpose()) {
            // The leader has sent the file because the database is damaged.
            Err(error) if file.is_some() && error.damage().is_some() => None,
            checkpoint => checkpoint?,
        };
        let is_current = |found: &Checkpoint| {
            let (meta, chain) = (&found.header().meta, found.header().chain);
            meta.position == position && file.as_ref().is_none_or(|file| file.header().chain == chain)
        };
        Ok(checkpoint.filter(is_current).map(Arc::new))
    }

    /// Why the state of a service is not here though the log goes on from it at this position. None if it is here, or if
    /// the peer runs no service.
    #[must_use]
    pub fn lost_state(&self, incarnation: Incarnation, position: LogPosition) -> Option<String> {
        if !self.is_of_service(incarnation).unwrap_or_default() {
            return None;
        }
        if let Some(damage) = self.damage(incarnation) {
            return Some(damage);
        }
        let path = self.state_path(incarnation);
        match self.open(incarnation, position) {
            Err(StoreError::SnapshotMissing { .. }) if path.exists() => {
                Some(format!("{} has another state than that at entry {}", path.display(), position.index))
            }
            Err(StoreError::SnapshotMissing { .. }) => Some(format!("{} is missing", path.display())),
            opened => opened.err()?.damage(),
        }
    }

    /// Sets the function that is called when the state of a peer's service is found damaged. It is called once for each file,
    /// on the thread that has found the damage, and must not use the store. Only the first function that is set counts.
    pub fn on_damage(&self, listener: impl Fn(Incarnation) + Send + Sync + 'static) {
        self.states.damage_listener.set(Box::new(listener));
    }

    /// What is wrong with the state of a peer's service, if it was found damaged since it was last replaced.
    #[must_use]
    pub fn damage(&self, incarnation: Incarnation) -> Option<String> {
        self.damage_mark(incarnation).reason().map(str::to_owned)
    }

    /// Records that the snapshot at `position`, which was to replace the state of a peer's service, cannot be imported. The
    /// peer's state counts as damaged until another one replaces it.
    pub fn reject_state(&self, incarnation: Incarnation, position: LogPosition, reason: &str) {
        let path = self.path(incarnation, position);
        self.damage_mark(incarnation).set(format!("{} cannot be imported: {reason}", path.display()));
    }

    /// Makes the commits of services fail that wait for room on the disk, so that the node can stop.
    pub fn cancel_waiting_commits(&self) {
        self.states.cancel_waiting();
    }

    /// Whether a commit or a migration of a service waits for room on the disk. Does not block.
    #[must_use]
    pub fn is_waiting_for_space(&self, incarnation: Incarnation) -> bool {
        self.states.is_waiting_for_space(incarnation)
    }

    pub(in crate::store) fn damage_mark(&self, incarnation: Incarnation) -> Arc<DamageMark> {
        self.states.damage_mark(incarnation)
    }

    pub(in crate::store) fn state_path(&self, incarnation: Incarnation) -> PathBuf {
        self.folder(incarnation).join(state::database::FILE_NAME)
    }

    /// A new name for a file that the next start removes.
    pub(in crate::store) fn temporary_path(&self) -> PathBuf {
        files::temporary_name(&self.root.join("backup"))
    }

    /// The peers that have the database of a service.
    pub(in crate::store) fn peers_with_state(&self) -> Result<Vec<Incarnation>, StoreError> {
        let names = files::names(self.disk.as_ref(), &self.root)?;
        let peers = names.iter().filter_map(|name| parse_folder_name(name));
        Ok(peers.filter(|peer| self.has_state(*peer).unwrap_or_default()).collect())
    }

    /// Starts to write the database for the state of a service.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn load_state(&self, incarnation: Incarnation) -> Result<StateLoader, StoreError> {
        let folder = self.folder(incarnation);
        files::create_dir(self.disk.as_ref(), &folder)?;
        self.states.load(&self.disk, &folder, incarnation, None)
    }

    /// Moves the state of a service to a smaller file if most of the present one is free, and returns the checkpoint to go
    /// on with. `checkpoint` is the latest, and its entries take `entries_bytes`.
    ///
    /// # Errors
    /// [`StoreError`] if nobody knows which file is the peer's.
    pub fn shrink_state(
        &self,
        incarnation: Incarnation,
        checkpoint: Checkpoint,
        entries_bytes: u64,
    ) -> Result<Checkpoint, StoreError> {
        let folder = self.folder(incarnation);
        let begin = |original: &_| self.states.load(&self.disk, &folder, incarnation, Some(original));
        compaction::shrink(checkpoint, entries_bytes, begin)
    }

    /// Whether the peer runs a service, whose state may be missing.
    fn is_of_service(&self, incarnation: Incarnation) -> Result<bool, StoreError> {
        let marker = self.folder(incarnation).join(state::database::MARKER_NAME);
        Ok(self.has_state(incarnation)? || files::size_bytes(self.disk.as_ref(), &marker)?.is_some())
    }

    fn has_state(&self, incarnation: Incarnation) -> Result<bool, StoreError> {
        Ok(files::size_bytes(self.disk.as_ref(), &self.state_path(incarnation))?.is_some())
    }

    /// How many bytes [`open_raw`](Self::open_raw) will write, if it has to export the snapshot first.
    ///
    /// # Errors
    /// Those of [`open`](Self::open).
    pub fn export_bytes(&self, incarnation: Incarnation, position: LogPosition) -> Result<u64, StoreError> {
        let reader = self.open(incarnation, position)?;
        Ok(if reader.is_file() { 0 } else { reader.left_bytes() })
    }

    /// Writes the file of a snapshot that is in the database alone.
    fn export(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        let mut reader = self.open(incarnation, position)?;
        if reader.is_file() {
            return Ok(());
        }
        let mut writer = self.create(incarnation, &reader.full_header()?)?;
        while let Some(chunk) = reader.next()? {
            writer.write(&chunk)?;
        }
        writer.finish().map(drop)
    }

    /// Removes the file of a snapshot if the database has it as well. Whoever has the file open can read it to its end.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn remove_export(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        if !self.has_state(incarnation)? {
            return Ok(());
        }
        let _exporting = self.exporting.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = self.states.open(&self.disk, &self.folder(incarnation), incarnation)? else {
            return Ok(());
        };
        // A snapshot that another node has sent is not in the database yet.
        if database.checkpoint()?.header().meta.position.index < position.index {
            return Ok(());
        }
        let unwanted = file_name(position);
        files::remove_large_files(self.disk.as_ref(), &self.folder(incarnation), |name| name == unwanted)
    }

    /// Opens a snapshot of the peer for sending, and writes its file first if there is none. It is not checked here, since
    /// the receiver checks it. Returns a file of this machine's file system, whatever the [`Disk`], and its identity. The
    /// file can be read to its end even if it is removed meanwhile.
    ///
    /// # Errors
    /// [`StoreError::SnapshotMissing`], [`StoreError::Corrupt`], [`StoreError::State`], [`StoreError::Io`].
    pub fn open_raw(
        &self,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<(File, SnapshotIdentity), StoreError> {
        if let Some(damage) = self.damage(incarnation) {
            return Err(StoreError::State(damage));
        }
        let path = self.path(incarnation, position);
        let exporting = self.exporting.lock().unwrap_or_else(PoisonError::into_inner);
        if !path.exists() && self.has_state(incarnation)? {
            self.export(incarnation, position)?;
        }
        let mut file = chunked_delete::open_pinned(&path).map_err(missing_or_io(&path))?;
        drop(exporting);
        let size_bytes = file.metadata().map_err(StoreError::io(&path, "measure"))?.len();
        let mut end = Vec::new();
        let mut read_end = || {
            file.seek(SeekFrom::Start(size_bytes.saturating_sub(END_BYTES as u64)))?;
            file.read_to_end(&mut end)?;
            file.rewind()
        };
        read_end().map_err(StoreError::io(&path, "read"))?;
        let identity = SnapshotIdentity::of(position, size_bytes, &end);
        Ok((file, identity.ok_or_else(|| StoreError::corrupt(&path, "it is cut short"))?))
    }

    /// Starts to receive a snapshot for the peer, or resumes an interrupted transfer: the file that
    /// [`open_raw`](Self::open_raw) returned on another node. Reads the part that is already here. Only one snapshot
    /// may be received for a peer at a time.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn receive(
        &self,
        incarnation: Incarnation,
        identity: SnapshotIdentity,
    ) -> Result<SnapshotReceiver, StoreError> {
        let folder = self.folder(incarnation);
        files::create_dir(self.disk.as_ref(), &folder)?;
        SnapshotReceiver::open(&self.disk, &folder, self.path(incarnation, identity.position), identity)
    }

    /// The free space on the folder's disk, in bytes.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn free_bytes(&self) -> Result<u64, StoreError> {
        self.disk.free_bytes(&self.root).map_err(StoreError::io(&self.root, "measure the free space of"))
    }

    /// Copies a snapshot of the peer to the archive, if the node has one, and removes the oldest copies beyond its
    /// limit. Call it once the write that refers to the snapshot is durable.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the snapshot or its copy is damaged, [`StoreError::SnapshotMissing`],
    /// [`StoreError::Io`]. The archive is unchanged then.
    pub fn archive(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        if !self.archive.is_on() {
            return Ok(());
        }
        let has_state = self.has_state(incarnation)?;
        if has_state {
            let _exporting = self.exporting.lock().unwrap_or_else(PoisonError::into_inner);
            self.export(incarnation, position)?;
        }
        self.archive.keep(incarnation, position, &self.path(incarnation, position))?;
        if has_state { self.remove_export(incarnation, position) } else { Ok(()) }
    }

    /// Removes the peer's snapshots before `keep`, and partially received ones up to it. Call it once the write that
    /// refers to `keep` is durable. Later snapshots stay: they may have been received already, with their write still
    /// to come. Large files are removed slowly, so that the disk can serve others.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn remove_before(&self, incarnation: Incarnation, keep: LogPosition) -> Result<(), StoreError> {
        let goes = |name: &str| {
            position_of(name).is_some_and(|position| position.index < keep.index)
                || partial_position(name).is_some_and(|position| position.index <= keep.index)
        };
        files::remove_large_files(self.disk.as_ref(), &self.folder(incarnation), goes)
    }

    /// Removes one snapshot of the peer. No write may refer to it.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn remove_one(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        let unwanted = file_name(position);
        files::remove_files(self.disk.as_ref(), &self.folder(incarnation), |name| name == unwanted)
    }

    /// Gives another peer this snapshot too, durably on return. Both share the bytes of the file, or of the database, if
    /// the file system allows. Only one of the two may run later.
    pub(in crate::store) fn link(
        &self,
        from: Incarnation,
        to: Incarnation,
        position: LogPosition,
    ) -> Result<(), StoreError> {
        files::create_dir(self.disk.as_ref(), &self.folder(to))?;
        for name in [&file_name(position)[..], state::database::FILE_NAME, state::database::MARKER_NAME] {
            let (source, target) = (self.folder(from).join(name), self.folder(to).join(name));
            if source.exists() && fs::hard_link(&source, &target).is_err() {
                let copied = fs::copy(&source, &target).and_then(|_| File::open(&target)?.sync_all());
                copied.map_err(StoreError::io(&target, "write"))?;
            }
        }
        files::sync_dir(self.disk.as_ref(), &self.folder(to))
    }

    /// Removes all snapshots of the peer, including unfinished ones.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn remove(&self, incarnation: Incarnation) -> Result<(), StoreError> {
        self.states.remove(&self.disk, &self.folder(incarnation), incarnation)?;
        remove_folder(self.disk.as_ref(), &self.folder(incarnation))
    }

    fn draft(&self, incarnation: Incarnation, position: LogPosition) -> Result<AtomicFile, StoreError> {
        files::create_dir(self.disk.as_ref(), &self.folder(incarnation))?;
        AtomicFile::create(&self.disk, self.path(incarnation, position))
    }

    fn folder(&self, incarnation: Incarnation) -> PathBuf {
        folder_in(&self.root, incarnation)
    }

    fn path(&self, incarnation: Incarnation, position: LogPosition) -> PathBuf {
        path_in(&self.root, incarnation, position)
    }
}

/// Writes a snapshot. Dropping it before [`finish`](Self::finish) removes the file.
#[derive(Debug)]
pub struct SnapshotWriter {
    draft: AtomicFile,
    position: LogPosition,
    encoder: SnapshotEncoder,
    size_bytes: u64,
    block: Vec<u8>,
}

impl SnapshotWriter {
    /// Appends data of any length.
    ///
    /// # Errors
    /// [`StoreError::Io`]. Drop the writer after an error.
    pub fn write(&mut self, mut data: &[u8]) -> Result<(), StoreError> {
        while !data.is_empty() {
            let (taken, rest) = data.split_at(data.len().min(MAX_BLOCK_BYTES - self.block.len()));
            self.block.extend_from_slice(taken);
            data = rest;
            if self.block.len() == MAX_BLOCK_BYTES {
                self.write_block()?;
            }
        }
        Ok(())
    }

    /// Completes the snapshot and makes it durable under its final name. It replaces a snapshot at the same position.
    ///
    /// # Errors
    /// [`StoreError::Io`]. The file is removed then.
    pub fn finish(mut self) -> Result<SnapshotFile, StoreError> {
        if !self.block.is_empty() {
            self.write_block()?;
        }
        let end = self.encoder.end();
        self.draft.write(&end)?;
        self.size_bytes += end.len() as u64;
        let path = self.draft.publish()?;
        Ok(SnapshotFile { position: self.position, size_bytes: self.size_bytes, path })
    }

    fn write_block(&mut self) -> Result<(), StoreError> {
        let prefix = self.encoder.block(&self.block);
        self.draft.write(&prefix)?;
        self.draft.write(&self.block)?;
        self.size_bytes += (prefix.len() + self.block.len()) as u64;
        self.block.clear();
        Ok(())
    }
}

/// The path of a peer's own snapshot.
pub(in crate::store) fn path_in(root: &Path, incarnation: Incarnation, position: LogPosition) -> PathBuf {
    folder_in(root, incarnation).join(file_name(position))
}

/// The path of a peer's folder.
pub(in crate::store) fn folder_in(root: &Path, incarnation: Incarnation) -> PathBuf {
    root.join(folder_name(incarnation))
}

/// The name of a peer's folder.
pub(in crate::store) fn folder_name(incarnation: Incarnation) -> String {
    format!("{:016x}", incarnation.0)
}

/// The peer that a folder belongs to; `None` if the name is not that of a peer's folder.
pub(in crate::store) fn parse_folder_name(name: &str) -> Option<Incarnation> {
    let incarnation = Incarnation(u64::from_str_radix(name, 16).ok()?);
    (folder_name(incarnation) == name).then_some(incarnation)
}

pub(in crate::store) fn file_name(position: LogPosition) -> String {
    format!("{}-{}{SUFFIX}", position.index, position.term)
}

/// The position of a snapshot file; `None` if the name is not that of a snapshot.
pub(in crate::store) fn position_of(name: &str) -> Option<LogPosition> {
    let (index, term) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let position = LogPosition::new(Term(term.parse().ok()?), Index(index.parse().ok()?));
    (file_name(position) == name).then_some(position)
}

/// Whether this module created a file of that name in a peer's folder.
fn is_ours(name: &str) -> bool {
    is_state(name) || position_of(name).is_some() || partial_position(name).is_some() || files::is_temporary(name)
}

/// Whether a file is the peer's current snapshot, part of a later one, or the state of a service.
fn is_kept(name: &str, snapshot: Option<LogPosition>) -> bool {
    let index = snapshot.map(|position| position.index);
    is_state(name)
        || snapshot.is_some_and(|position| name == file_name(position))
        || partial_position(name).is_some_and(|position| Some(position.index) > index)
}

fn is_state(name: &str) -> bool {
    name == state::database::FILE_NAME || name == state::database::MARKER_NAME
}

/// Removes the files that this module created in a peer's folder, and the folder, if it is empty then.
fn remove_folder(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    files::remove_files(disk, dir, is_ours)?;
    match disk.remove_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
            tracing::warn!(path = %dir.display(), "cannot remove the folder of a removed peer: it holds other files");
            Ok(())
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StoreError::io(dir, "remove")(error)),
        _ => Ok(()),
    }
}
