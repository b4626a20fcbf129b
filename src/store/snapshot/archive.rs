//! The archive: copies of the latest snapshots of each peer, `snapshot_dir/archive/<cluster>/<incarnation>/`.
//!
//! The store removes a peer's own snapshot when a newer one replaces it or when the peer is removed. An archived copy
//! stays until the archive holds enough newer copies for the same peer, even if the peer has been removed. Archiving
//! copies the file instead of hard-linking it, so damage to one file does not affect the other, and the archive can be
//! on another file system.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::format::MAX_BLOCK_BYTES;
use super::names::{file_name, position_of};
use super::reader::FileReader;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files::{self, AtomicFile};
use crate::store::{StoreError, peer_dir};
use crate::types::{ClusterId, Digest, Incarnation, LogPosition};

pub(in crate::store) const DIR_NAME: &str = "archive";

/// The archive of a node.
#[derive(Clone, Debug)]
pub(in crate::store) struct Archive {
    disk: Arc<dyn Disk>,
    root: Arc<Path>,
    count: usize,
    components: Arc<Mutex<BTreeMap<PathBuf, Digest>>>,
}

/// The directory of a peer in the archive.
pub(in crate::store) struct PeerDir {
    pub(in crate::store) cluster: ClusterId,
    pub(in crate::store) incarnation: Incarnation,
    pub(in crate::store) dir: PathBuf,
}

impl Archive {
    /// Opens the archive in a snapshot directory and removes unfinished files. It keeps `count` snapshots per peer. If
    /// `count` is 0, it accepts no new snapshots and leaves the existing ones alone.
    pub(in crate::store) fn open(disk: Arc<dyn Disk>, snapshot_dir: &Path, count: usize) -> Result<Self, StoreError> {
        let mut components = BTreeMap::new();
        for PeerDir { dir, .. } in peer_dirs(disk.as_ref(), snapshot_dir)? {
            files::remove_files(disk.as_ref(), &dir, files::is_temporary)?;
            for name in files::names(disk.as_ref(), &dir)? {
                let path = dir.join(&name);
                // A damaged copy cannot be restored, so it needs no component.
                if let Some(position) = position_of(&name)
                    && let Ok(reader) = FileReader::open(disk.as_ref(), &path, position)
                {
                    components.insert(path, reader.header().backend);
                }
            }
        }
        Ok(Self { disk, root: snapshot_dir.join(DIR_NAME).into(), count, components: Arc::new(Mutex::new(components)) })
    }

    /// The component that wrote each copy, by the copy's path.
    pub(crate) fn components(&self) -> MutexGuard<'_, BTreeMap<PathBuf, Digest>> {
        self.components.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether archiving is enabled.
    pub(in crate::store) fn is_on(&self) -> bool {
        self.count > 0
    }

    /// Copies a peer's snapshot, unless the copy exists, and removes the peer's oldest copies beyond the count.
    pub(in crate::store) fn keep(
        &self,
        incarnation: Incarnation,
        position: LogPosition,
        snapshot: &Path,
    ) -> Result<(), StoreError> {
        if self.count == 0 {
            return Ok(());
        }
        let reader = FileReader::open(self.disk.as_ref(), snapshot, position)?;
        let cluster = self.root.join(reader.header().cluster.to_string());
        let dir = cluster.join(peer_dir::name(incarnation));
        let name = file_name(position);
        files::create_dir(self.disk.as_ref(), &dir)?;
        if !files::names(self.disk.as_ref(), &dir)?.contains(&name) {
            self.copy(snapshot, position, dir.join(&name))?;
            self.components().insert(dir.join(name), reader.header().backend);
        }
        self.prune(&dir)
    }

    /// Copies the bytes and checks the copy before it gets its final name.
    fn copy(&self, snapshot: &Path, position: LogPosition, target: PathBuf) -> Result<(), StoreError> {
        let mut file = self.disk.open(snapshot).map_err(StoreError::io(snapshot, "open"))?;
        let mut draft = AtomicFile::create(&self.disk, target)?;
        let mut buffer = vec![0; MAX_BLOCK_BYTES];
        loop {
            match file.read(&mut buffer).map_err(StoreError::io(snapshot, "read"))? {
                0 => break,
                length => draft.write(&buffer[..length])?,
            }
        }
        FileReader::new(draft.reopen()?, draft.target(), position)?.verify()?;
        draft.publish().map(drop)
    }

    fn prune(&self, dir: &Path) -> Result<(), StoreError> {
        let names = files::names(self.disk.as_ref(), dir)?;
        let mut positions: Vec<_> = names.iter().filter_map(|name| position_of(name)).collect();
        positions.sort_unstable_by_key(|position| (position.index, position.term));
        let surplus = positions.len().saturating_sub(self.count);
        for position in &positions[..surplus] {
            let path = dir.join(file_name(*position));
            files::remove_file(self.disk.as_ref(), &path)?;
            self.components().remove(&path);
        }
        Ok(())
    }
}

/// Lists the peer directories in the archive. Directories with other names do not belong to the node and are skipped.
pub(in crate::store) fn peer_dirs(disk: &dyn Disk, snapshot_dir: &Path) -> Result<Vec<PeerDir>, StoreError> {
    let root = snapshot_dir.join(DIR_NAME);
    let mut directories = Vec::new();
    for cluster_name in files::names(disk, &root)? {
        let Some(cluster) = parse_cluster(&cluster_name) else { continue };
        let dir = root.join(&cluster_name);
        for name in files::names(disk, &dir)? {
            if let Some(incarnation) = peer_dir::parse_name(&name) {
                directories.push(PeerDir { cluster, incarnation, dir: dir.join(name) });
            }
        }
    }
    Ok(directories)
}

fn parse_cluster(name: &str) -> Option<ClusterId> {
    let cluster = ClusterId(u128::from_str_radix(name, 16).ok()?);
    (cluster.to_string() == name).then_some(cluster)
}
