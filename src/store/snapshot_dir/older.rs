//! Finds the snapshot files from before an entry, for an erasure.

use std::path::{Path, PathBuf};

use super::snapshots::Snapshots;
use crate::store::StoreError;
use crate::store::disk::files;
use crate::store::snapshot::archive::peer_dirs;
use crate::store::snapshot::names::position_of;
use crate::store::snapshot::receiver::partial_position;
use crate::types::{ClusterId, Incarnation, Index};

impl Snapshots {
    /// The peer's own snapshots from before `index`, including partially received ones.
    pub(crate) fn files_before(&self, incarnation: Incarnation, index: Index) -> Result<Vec<PathBuf>, StoreError> {
        self.list_before(&self.dir(incarnation), index)
    }

    /// The archived copies from before `index`, of all peers that the cluster has had on this node.
    pub(crate) fn copies_before(&self, cluster: ClusterId, index: Index) -> Result<Vec<PathBuf>, StoreError> {
        let mut copies = Vec::new();
        for peer in peer_dirs(self.disk.as_ref(), &self.root)?.iter().filter(|peer| peer.cluster == cluster) {
            copies.extend(self.list_before(&peer.dir, index)?);
        }
        Ok(copies)
    }

    fn list_before(&self, dir: &Path, index: Index) -> Result<Vec<PathBuf>, StoreError> {
        let mut names = files::names(self.disk.as_ref(), dir)?;
        names.retain(|name| position_of(name).or_else(|| partial_position(name)).is_some_and(|at| at.index < index));
        Ok(names.iter().map(|name| dir.join(name)).collect())
    }
}
