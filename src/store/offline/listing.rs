//! Lists all snapshot files in a directory, including those that the log does not refer to.

use std::path::{Path, PathBuf};

use crate::store::disk::file_system::Disk;
use crate::store::disk::files;
use crate::store::snapshot::reader::FileReader;
use crate::store::snapshot::{archive, names};
use crate::store::{SnapshotHeader, StoreError, peer_dir, state};
use crate::types::{ClusterId, Incarnation, LogPosition};

/// The files in a snapshot directory.
#[derive(Default)]
pub(super) struct SnapshotListing {
    pub(super) snapshots: Vec<FoundSnapshot>,
    /// The state databases of services, with their peers.
    pub(super) states: Vec<(Incarnation, PathBuf)>,
    pub(super) leftovers: Vec<PathBuf>,
}

/// A file with the name of a snapshot.
pub(super) struct FoundSnapshot {
    pub(super) incarnation: Incarnation,
    pub(super) position: LogPosition,
    pub(super) path: PathBuf,
    /// The cluster whose archive it is in; `None` for a peer's own snapshot.
    pub(super) archived: Option<ClusterId>,
}

impl SnapshotListing {
    pub(super) fn list(disk: &dyn Disk, snapshot_dir: &Path) -> Result<Self, StoreError> {
        let mut found = Self::default();
        for name in files::names(disk, snapshot_dir)? {
            if files::is_temporary(&name) {
                found.leftovers.push(snapshot_dir.join(name));
            } else if let Some(incarnation) = peer_dir::parse_name(&name) {
                found.add_dir(disk, &snapshot_dir.join(name), incarnation, None)?;
            }
        }
        for directory in archive::peer_dirs(disk, snapshot_dir)? {
            found.add_dir(disk, &directory.dir, directory.incarnation, Some(directory.cluster))?;
        }

        found.leftovers.sort_unstable();
        found.states.sort_unstable();
        found.snapshots.sort_unstable_by_key(|snapshot| {
            (snapshot.archived, snapshot.incarnation, snapshot.position.index, snapshot.position.term)
        });
        Ok(found)
    }

    fn add_dir(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        incarnation: Incarnation,
        archived: Option<ClusterId>,
    ) -> Result<(), StoreError> {
        for name in files::names(disk, dir)? {
            let path = dir.join(&name);
            if files::is_temporary(&name) {
                self.leftovers.push(path);
            } else if name == state::database::FILE_NAME {
                self.states.push((incarnation, path));
            } else if let Some(position) = names::position_of(&name) {
                self.snapshots.push(FoundSnapshot { incarnation, position, path, archived });
            }
        }
        Ok(())
    }
}

impl FoundSnapshot {
    /// Reads and checks all of the file.
    pub(super) fn verify(&self, disk: &dyn Disk) -> Result<SnapshotHeader, StoreError> {
        let reader = FileReader::open(disk, &self.path, self.position)?;
        let header = reader.header().clone();
        reader.verify()?;
        match self.archived {
            Some(cluster) if cluster != header.cluster => {
                Err(StoreError::corrupt(&self.path, format!("it belongs to cluster {}", header.cluster)))
            }
            _ => Ok(header),
        }
    }
}
