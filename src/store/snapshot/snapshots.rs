//! Snapshot files, `snapshot_dir/<incarnation>/<index>-<term>.snap`. Their format is in
//! [`snapshot_format`](crate::store::snapshot::format).
//!
//! The state of a service is in a database beside them ([`state_database`](crate::store::state::database)), whose
//! checkpoint takes the place of the snapshot. It can be read like one. Where a file is needed, to send it to another
//! node or for the archive, it is written then: an *export*. Exports of a checkpoint are equal, so a transfer can go on
//! with another one.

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

/// A handle to the snapshots of a node's peers. Clones share the directory and can be used from any thread.
#[derive(Clone, Debug)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    root: Arc<Path>,
    archive: Archive,
    states: Arc<OpenStates>,
    /// Held from the start of an export until the exported file is open.
    exporting: Arc<Mutex<()>>,
}

impl Snapshots {
    /// Opens the directory. The snapshots that the logs refer to must exist, and are archived now if a crash prevented
    /// that earlier. Partially received newer snapshots are kept, and all other files are removed. The archive keeps
    /// `archive_count` snapshots per peer.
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
            // A service's state is checked when its peer starts, because damage affects only that peer.
            if !snapshots.is_of_service(incarnation)? {
                snapshots.open(incarnation, position)?;
            }
        }
        let kept: BTreeMap<String, Option<LogPosition>> =
            peers.iter().map(|(peer, position)| (dir_name(*peer), *position)).collect();
        files::remove_files(disk, root, files::is_temporary)?;
        for directory in files::names(disk, root)?.iter().filter(|name| parse_dir_name(name).is_some()) {
            let dir = root.join(directory);
            match kept.get(directory) {
                Some(kept) => files::remove_files(disk, &dir, |name| is_ours(name) && !is_kept(name, *kept))?,
                None => remove_peer_dir(disk, &dir)?,
            }
        }
        for (incarnation, position) in referenced() {
            // A missing archive copy is not fatal. Services are skipped because an export would delay startup.
            if !snapshots.is_of_service(incarnation)?
                && let Err(error) = snapshots.archive(incarnation, position)
            {
                tracing::warn!(%incarnation, %error, "cannot archive a snapshot");
            }
        }
        Ok(snapshots)
    }

    /// Whether any peer directory exists.
    pub(in crate::store) fn any(disk: &dyn Disk, root: &Path) -> Result<bool, StoreError> {
        Ok(files::names(disk, root)?.iter().any(|name| parse_dir_name(name).is_some()))
    }

    /// Lists the files that might not have been synced, including the owner file. Complete snapshots are left out,
    /// because they are synced before they get their final name.
    pub(in crate::store) fn unsynced_files(disk: &dyn Disk, root: &Path) -> Result<Vec<PathBuf>, StoreError> {
        let mut files = vec![root.join(OWNER_FILE_NAME)];
        let may_be_unsynced = |name: &&String| is_ours(name) && position_of(name).is_none();
        for directory in files::names(disk, root)?.iter().filter(|name| parse_dir_name(name).is_some()) {
            let dir = root.join(directory);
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

    /// Returns the size of a snapshot's file in bytes, or `None` if there is no file.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn file_bytes(&self, incarnation: Incarnation, position: LogPosition) -> Result<Option<u64>, StoreError> {
        files::size_bytes(self.disk.as_ref(), &self.path(incarnation, position))
    }

    fn open_file(&self, incarnation: Incarnation, position: LogPosition) -> Result<SnapshotReader, StoreError> {
        SnapshotReader::open(self.disk.as_ref(), &self.path(incarnation, position), position)
    }

    /// Returns a service's checkpoint if it is at `position`. A snapshot file with the same position but a different
    /// hash chain arrived later and supersedes the checkpoint, so the result is `None`.
    ///
    /// # Errors
    /// [`StoreError`] if the database cannot be opened or is damaged.
    pub fn checkpoint(
        &self,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<Option<Arc<Checkpoint>>, StoreError> {
        let database = match self.states.open(&self.disk, &self.dir(incarnation), incarnation) {
            Ok(None) => return Ok(None),
            database => database,
        };
        let file = match self.open_file(incarnation, position) {
            Err(StoreError::SnapshotMissing { .. }) => None,
            file => Some(file?),
        };
        let checkpoint = match database.and_then(|open| open.map(|database| database.checkpoint()).transpose()) {
            // The leader sent the file because the database is damaged.
            Err(error) if file.is_some() && error.damage().is_some() => None,
            checkpoint => checkpoint?,
        };
        let is_current = |found: &Checkpoint| {
            let (meta, chain) = (&found.header().meta, found.header().chain);
            meta.position == position && file.as_ref().is_none_or(|file| file.header().chain == chain)
        };
        Ok(checkpoint.filter(is_current).map(Arc::new))
    }

    /// Explains why a service's state is unavailable even though the log continues from it at `position`. Returns
    /// `None` if the state is available or the peer does not run a service.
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

    /// Sets the callback for damage in a service's state. It is called once per file, on the thread that found the
    /// damage, and must not use the store. Only the first callback that is set takes effect.
    pub fn on_damage(&self, listener: impl Fn(Incarnation) + Send + Sync + 'static) {
        self.states.damage_listener.set(Box::new(listener));
    }

    /// Describes any damage found in a service's state since it was last replaced.
    #[must_use]
    pub fn damage(&self, incarnation: Incarnation) -> Option<String> {
        self.damage_mark(incarnation).reason().map(str::to_owned)
    }

    /// Records that the snapshot at `position`, which was meant to replace a service's state, cannot be imported. The
    /// peer's state counts as damaged until it is replaced.
    pub fn reject_state(&self, incarnation: Incarnation, position: LogPosition, reason: &str) {
        let path = self.path(incarnation, position);
        self.damage_mark(incarnation).set(format!("{} cannot be imported: {reason}", path.display()));
    }

    /// Aborts service commits that are waiting for disk space, so that the node can stop.
    pub fn cancel_waiting_commits(&self) {
        self.states.cancel_waiting();
    }

    /// Whether a service's commit or migration is waiting for disk space. Does not block.
    #[must_use]
    pub fn is_waiting_for_space(&self, incarnation: Incarnation) -> bool {
        self.states.is_waiting_for_space(incarnation)
    }

    pub(in crate::store) fn damage_mark(&self, incarnation: Incarnation) -> Arc<DamageMark> {
        self.states.damage_mark(incarnation)
    }

    pub(in crate::store) fn state_path(&self, incarnation: Incarnation) -> PathBuf {
        self.dir(incarnation).join(state::database::FILE_NAME)
    }

    /// Returns a new path for a temporary file, which the next start removes.
    pub(in crate::store) fn temporary_path(&self) -> PathBuf {
        files::temporary_name(&self.root.join("backup"))
    }

    /// Lists the peers that have a state database.
    pub(in crate::store) fn peers_with_state(&self) -> Result<Vec<Incarnation>, StoreError> {
        let names = files::names(self.disk.as_ref(), &self.root)?;
        let peers = names.iter().filter_map(|name| parse_dir_name(name));
        Ok(peers.filter(|peer| self.has_state(*peer).unwrap_or_default()).collect())
    }

    /// Starts to write a new state database for a service.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn load_state(&self, incarnation: Incarnation) -> Result<StateLoader, StoreError> {
        let directory = self.dir(incarnation);
        files::create_dir(self.disk.as_ref(), &directory)?;
        self.states.load(&self.disk, &directory, incarnation, None)
    }

    /// Moves a service's state to a smaller file if most of the current file is free space, and returns the checkpoint
    /// to continue with. `checkpoint` must be the latest one, and `entries_bytes` the size of its entries.
    ///
    /// # Errors
    /// A [`StoreError`] if it is unknown whether the old or the new file is now the peer's database.
    pub fn shrink_state(
        &self,
        incarnation: Incarnation,
        checkpoint: Checkpoint,
        entries_bytes: u64,
    ) -> Result<Checkpoint, StoreError> {
        let directory = self.dir(incarnation);
        let begin = |original: &_| self.states.load(&self.disk, &directory, incarnation, Some(original));
        compaction::shrink(checkpoint, entries_bytes, begin)
    }

    /// Whether the peer runs a service. This is true even if its state is missing.
    fn is_of_service(&self, incarnation: Incarnation) -> Result<bool, StoreError> {
        let marker = self.dir(incarnation).join(state::database::MARKER_NAME);
        Ok(self.has_state(incarnation)? || files::size_bytes(self.disk.as_ref(), &marker)?.is_some())
    }

    fn has_state(&self, incarnation: Incarnation) -> Result<bool, StoreError> {
        Ok(files::size_bytes(self.disk.as_ref(), &self.state_path(incarnation))?.is_some())
    }

    /// Estimates how many bytes [`open_raw`](Self::open_raw) has to write to export the snapshot. Returns 0 if the file
    /// exists.
    ///
    /// # Errors
    /// The same errors as [`open`](Self::open).
    pub fn export_bytes(&self, incarnation: Incarnation, position: LogPosition) -> Result<u64, StoreError> {
        let reader = self.open(incarnation, position)?;
        Ok(if reader.is_file() { 0 } else { reader.left_bytes() })
    }

    /// Writes a checkpoint to a snapshot file, unless the file exists.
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

    /// Removes a snapshot file if the state database covers it. Readers that have the file open can still read all of
    /// it.
    ///
    /// # Errors
    /// [`StoreError`].
    pub fn remove_export(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        if !self.has_state(incarnation)? {
            return Ok(());
        }
        let _exporting = self.exporting.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = self.states.open(&self.disk, &self.dir(incarnation), incarnation)? else {
            return Ok(());
        };
        // A snapshot received from another node is not in the database yet.
        if database.checkpoint()?.header().meta.position.index < position.index {
            return Ok(());
        }
        let unwanted = file_name(position);
        files::remove_large_files(self.disk.as_ref(), &self.dir(incarnation), |name| name == unwanted)
    }

    /// Opens a peer's snapshot file for sending, exporting it first if necessary, and returns it with its identity. The
    /// content is not verified, because the receiver does that. The file is always opened on the real file system,
    /// regardless of the [`Disk`](crate::store::Disk), and stays readable even if it is removed.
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

    /// Starts or resumes receiving the file that [`open_raw`](Self::open_raw) returned on another node. Verifies the
    /// part that was already received. A peer must receive only one snapshot at a time.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn receive(
        &self,
        incarnation: Incarnation,
        identity: SnapshotIdentity,
    ) -> Result<SnapshotReceiver, StoreError> {
        let directory = self.dir(incarnation);
        files::create_dir(self.disk.as_ref(), &directory)?;
        SnapshotReceiver::open(&self.disk, &directory, self.path(incarnation, identity.position), identity)
    }

    /// The free space on the directory's disk, in bytes.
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
    /// [`StoreError::Corrupt`] if the snapshot or its copy is damaged, [`StoreError::SnapshotMissing`],
    /// [`StoreError::Io`]. On error, the archive is unchanged.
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

    /// Removes the peer's snapshots before `keep`, and partial ones up to `keep`. Call it once the write that refers to
    /// `keep` is durable. Newer snapshots stay, because the write that refers to a received snapshot might still be
    /// pending. Large files are removed gradually to keep the disk responsive.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn remove_before(&self, incarnation: Incarnation, keep: LogPosition) -> Result<(), StoreError> {
        let goes = |name: &str| {
            position_of(name).is_some_and(|position| position.index < keep.index)
                || partial_position(name).is_some_and(|position| position.index <= keep.index)
        };
        files::remove_large_files(self.disk.as_ref(), &self.dir(incarnation), goes)
    }

    /// Removes one snapshot of the peer. No write may refer to it.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn remove_one(&self, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
        let unwanted = file_name(position);
        files::remove_files(self.disk.as_ref(), &self.dir(incarnation), |name| name == unwanted)
    }

    /// Shares a snapshot with another peer. Durable on return. The file, or the database, is hard-linked if the file
    /// system allows it, so only one of the two peers may run afterwards.
    pub(in crate::store) fn link(
        &self,
        from: Incarnation,
        to: Incarnation,
        position: LogPosition,
    ) -> Result<(), StoreError> {
        files::create_dir(self.disk.as_ref(), &self.dir(to))?;
        for name in [&file_name(position)[..], state::database::FILE_NAME, state::database::MARKER_NAME] {
            let (source, target) = (self.dir(from).join(name), self.dir(to).join(name));
            if source.exists() && fs::hard_link(&source, &target).is_err() {
                let copied = fs::copy(&source, &target).and_then(|_| File::open(&target)?.sync_all());
                copied.map_err(StoreError::io(&target, "write"))?;
            }
        }
        files::sync_dir(self.disk.as_ref(), &self.dir(to))
    }

    /// Removes all snapshots of the peer, including unfinished ones.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn remove(&self, incarnation: Incarnation) -> Result<(), StoreError> {
        self.states.remove(&self.disk, &self.dir(incarnation), incarnation)?;
        remove_peer_dir(self.disk.as_ref(), &self.dir(incarnation))
    }

    fn draft(&self, incarnation: Incarnation, position: LogPosition) -> Result<AtomicFile, StoreError> {
        files::create_dir(self.disk.as_ref(), &self.dir(incarnation))?;
        AtomicFile::create(&self.disk, self.path(incarnation, position))
    }

    fn dir(&self, incarnation: Incarnation) -> PathBuf {
        dir_in(&self.root, incarnation)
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
    /// [`StoreError::Io`]. On error, the file is removed.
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
    dir_in(root, incarnation).join(file_name(position))
}

/// The path of a peer's directory.
pub(in crate::store) fn dir_in(root: &Path, incarnation: Incarnation) -> PathBuf {
    root.join(dir_name(incarnation))
}

/// The name of a peer's directory.
pub(in crate::store) fn dir_name(incarnation: Incarnation) -> String {
    format!("{:016x}", incarnation.0)
}

/// The peer that a directory belongs to; `None` if the name is not that of a peer's directory.
pub(in crate::store) fn parse_dir_name(name: &str) -> Option<Incarnation> {
    let incarnation = Incarnation(u64::from_str_radix(name, 16).ok()?);
    (dir_name(incarnation) == name).then_some(incarnation)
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

/// Whether the store creates files with this name in a peer's directory.
fn is_ours(name: &str) -> bool {
    is_state(name) || position_of(name).is_some() || partial_position(name).is_some() || files::is_temporary(name)
}

/// Whether a file is the peer's current snapshot, part of a newer one, or a service's state.
fn is_kept(name: &str, snapshot: Option<LogPosition>) -> bool {
    let index = snapshot.map(|position| position.index);
    is_state(name)
        || snapshot.is_some_and(|position| name == file_name(position))
        || partial_position(name).is_some_and(|position| Some(position.index) > index)
}

fn is_state(name: &str) -> bool {
    name == state::database::FILE_NAME || name == state::database::MARKER_NAME
}

/// Removes the store's files from a peer's directory, and then the directory itself if it is empty.
fn remove_peer_dir(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    files::remove_files(disk, dir, is_ours)?;
    match disk.remove_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
            tracing::warn!(path = %dir.display(), "cannot remove the directory of a removed peer: it holds other files");
            Ok(())
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StoreError::io(dir, "remove")(error)),
        _ => Ok(()),
    }
}
