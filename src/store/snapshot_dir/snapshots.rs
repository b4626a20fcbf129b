//! The handle to the snapshot directory: opening and cleaning it, and creating, sending and removing snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use super::owner::{OWNER_FILE_NAME, read_owner};
use super::reader::SnapshotReader;
use crate::store::disk::file_system::{Disk, SystemDisk};
use crate::store::disk::{chunked_delete, files};
use crate::store::snapshot::archive::Archive;
use crate::store::snapshot::format::SnapshotIdentity;
use crate::store::snapshot::names::{file_name, path_in, position_of};
use crate::store::snapshot::reader::{FileReader, missing_or_io, read_identity};
use crate::store::snapshot::receiver::{SnapshotReceiver, partial_position};
use crate::store::snapshot::writer::SnapshotWriter;
use crate::store::state::open::OpenStates;
use crate::store::{SnapshotHeader, StoreError, peer_dir, state};
use crate::types::{Digest, Incarnation, LogPosition};

/// A handle to the snapshots of a node's peers. Clones share the directory and can be used from any thread.
#[derive(Clone, Debug)]
pub struct Snapshots {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) root: Arc<Path>,
    archive: Archive,
    pub(in crate::store) states: Arc<OpenStates>,
    /// Held from the start of an export until the exported file is open.
    pub(super) exporting: Arc<Mutex<()>>,
}

impl Snapshots {
    /// Opens the directory. The snapshots that the logs refer to are archived now if a crash prevented that earlier.
    /// Partially received newer snapshots are kept, and all other files are removed. The archive keeps `archive_count`
    /// snapshots per peer.
    pub(in crate::store) fn open_dir(
        disk: Arc<dyn Disk>,
        root: &Path,
        peers: &[(Incarnation, Option<LogPosition>)],
        archive_count: usize,
    ) -> Result<Self, StoreError> {
        let archive = Archive::open(Arc::clone(&disk), root, archive_count)?;
        let states = Arc::new(OpenStates::new(Arc::clone(&disk), root));
        let snapshots = Self { disk, root: root.into(), archive, states, exporting: Arc::default() };
        let disk = snapshots.disk.as_ref();

        // A damaged snapshot affects only its peer, which keeps all its files. But a directory that lacks both a
        // snapshot and an owner is the wrong one, or is not mounted.
        let has_owner = read_owner(disk, root)?.is_some();
        let referenced = || peers.iter().filter_map(|(incarnation, position)| Some((*incarnation, (*position)?)));
        let mut damaged = BTreeSet::new();
        for (incarnation, position) in referenced() {
            match snapshots.check_header(incarnation, position) {
                Err(_) if has_owner => drop(damaged.insert(incarnation)),
                result => result?,
            }
        }

        let kept: BTreeMap<Incarnation, Option<LogPosition>> = peers.iter().copied().collect();
        files::remove_files(disk, root, files::is_temporary)?;
        for peer in peer_dir::list(disk, root)? {
            let dir = peer_dir::path_in(root, peer);
            match kept.get(&peer) {
                Some(_) if damaged.contains(&peer) => {}
                Some(kept) => files::remove_files(disk, &dir, |name| is_ours(name) && !is_kept(name, *kept))?,
                None => remove_peer_dir(disk, &dir)?,
            }
        }

        for (incarnation, position) in referenced() {
            // A missing archive copy is not fatal. Services are skipped because an export would delay startup.
            if !snapshots.states.is_service(incarnation)?
                && let Err(error) = snapshots.archive(incarnation, position)
            {
                tracing::warn!(%incarnation, %error, "cannot archive a snapshot");
            }
        }
        Ok(snapshots)
    }

    #[cfg(feature = "server")]
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Sets the size of the page cache of each service's state that is opened from now on.
    #[cfg(feature = "server")]
    pub(crate) fn set_state_cache_bytes(&self, bytes: usize) {
        self.states.cache_bytes.store(bytes, std::sync::atomic::Ordering::Relaxed);
    }

    /// The size that was [set](Self::set_state_cache_bytes) for each page cache.
    #[cfg(feature = "server")]
    pub(crate) fn configured_state_cache_bytes(&self) -> u64 {
        self.states.cache_bytes.load(std::sync::atomic::Ordering::Relaxed) as u64
    }

    /// Lowers that size, or restores it with `None`. Returns whether it was lowered before.
    #[cfg(feature = "server")]
    pub(crate) fn limit_state_caches(&self, max_bytes: Option<u64>) -> bool {
        let max_bytes = max_bytes.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
        self.states.max_cache_bytes.swap(max_bytes, std::sync::atomic::Ordering::Relaxed) != usize::MAX
    }

    /// The size of the page cache of a state that is opened now.
    #[cfg(feature = "server")]
    pub(crate) fn state_cache_bytes(&self) -> u64 {
        self.states.next_cache_bytes() as u64
    }

    /// Opens an empty directory that belongs to no node, for states that are only needed for a while.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn open_scratch(root: &Path) -> Result<Self, StoreError> {
        Self::open_dir(Arc::new(SystemDisk), root, &[], 0)
    }

    /// Lists the files that might not have been synced, including the owner file. Complete snapshots are left out,
    /// because they are synced before they get their final name.
    pub(in crate::store) fn unsynced_files(disk: &dyn Disk, root: &Path) -> Result<Vec<PathBuf>, StoreError> {
        let mut files = vec![root.join(OWNER_FILE_NAME)];
        let may_be_unsynced = |name: &&String| is_ours(name) && position_of(name).is_none();
        for peer in peer_dir::list(disk, root)? {
            let dir = peer_dir::path_in(root, peer);
            files.extend(files::names(disk, &dir)?.iter().filter(may_be_unsynced).map(|name| dir.join(name)));
        }
        Ok(files)
    }

    /// Starts to write a snapshot of the peer.
    ///
    /// # Errors
    /// [`StoreError::Io`]; [`StoreError::WrongSize`] for a header of 4 GiB or more.
    pub fn create(&self, incarnation: Incarnation, header: &SnapshotHeader) -> Result<SnapshotWriter, StoreError> {
        files::create_dir(self.disk.as_ref(), &self.dir(incarnation))?;
        SnapshotWriter::create(&self.disk, self.path(incarnation, header.meta.position), header)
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

    pub(super) fn open_file(
        &self,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<SnapshotReader, StoreError> {
        FileReader::open(self.disk.as_ref(), &self.path(incarnation, position), position).map(SnapshotReader::of_file)
    }

    /// Returns a new path for a temporary file, which the next start removes.
    pub(in crate::store) fn temporary_path(&self) -> PathBuf {
        files::temporary_name(&self.root.join("backup"))
    }

    /// Opens a peer's snapshot file for sending, exporting it first if necessary, and returns it with its identity. The
    /// content is not verified, because the receiver does that. The file is always opened on the real file system,
    /// regardless of the [`Disk`], and stays readable even if it is removed.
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
        if !path.exists() && self.states.exists(incarnation)? {
            self.export(incarnation, position)?;
        }
        let mut file = chunked_delete::open_pinned(&path).map_err(missing_or_io(&path))?;
        drop(exporting);
        let identity = read_identity(&mut file, &path, position)?;
        Ok((file, identity))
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
        let has_state = self.states.exists(incarnation)?;
        if has_state {
            let _exporting = self.exporting.lock().unwrap_or_else(PoisonError::into_inner);
            self.export(incarnation, position)?;
        }
        self.archive.keep(incarnation, position, &self.path(incarnation, position))?;
        if has_state { self.remove_export(incarnation, position) } else { Ok(()) }
    }

    /// The components that restoring the archived copies needs. Does no I/O.
    #[must_use]
    pub fn archived_components(&self) -> BTreeSet<Digest> {
        self.archive.components().values().copied().collect()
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
        assert_ne!(from, to, "a snapshot is never copied onto itself");
        files::create_dir(self.disk.as_ref(), &self.dir(to))?;
        for name in [&file_name(position)[..], state::database::FILE_NAME, state::database::MARKER_NAME] {
            let source = self.dir(from).join(name);
            let target = self.dir(to).join(name);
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
        self.states.remove(incarnation)?;
        remove_peer_dir(self.disk.as_ref(), &self.dir(incarnation))
    }

    /// Removes the files of a peer that is no longer in the log. If that fails, the next open removes them.
    pub fn remove_or_warn(&self, incarnation: Incarnation) {
        if let Err(error) = self.remove(incarnation) {
            tracing::warn!(%incarnation, %error, "cannot remove the snapshots of a removed peer");
        }
    }

    pub(super) fn dir(&self, incarnation: Incarnation) -> PathBuf {
        peer_dir::path_in(&self.root, incarnation)
    }

    pub(super) fn path(&self, incarnation: Incarnation, position: LogPosition) -> PathBuf {
        path_in(&self.root, incarnation, position)
    }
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
