//! The file that ties a snapshot directory to its node.

use std::path::Path;
use std::sync::Arc;

use crate::store::disk::file_system::Disk;
use crate::store::disk::files::{self, AtomicFile};
use crate::store::{StoreError, peer_dir};
use crate::types::NodeAddr;

/// A file in the snapshot directory that names the owning node. It is written after the log is created, so a node that
/// has lost its log reports an error instead of starting as a new node.
pub(in crate::store) const OWNER_FILE_NAME: &str = "node";

/// Whether a node has used the directory for its snapshots.
pub(in crate::store) fn has_snapshots(disk: &dyn Disk, snapshot_dir: &Path) -> Result<bool, StoreError> {
    Ok(read_owner(disk, snapshot_dir)?.is_some() || !peer_dir::list(disk, snapshot_dir)?.is_empty())
}

/// Checks that the snapshot directory belongs to this node or names no owner.
pub(in crate::store) fn check_owner(disk: &dyn Disk, snapshot_dir: &Path, node: &NodeAddr) -> Result<(), StoreError> {
    read_owner(disk, snapshot_dir)?.map_or(Ok(()), |found| StoreError::check_node(snapshot_dir, found, node))
}

pub(in crate::store) fn read_owner(disk: &dyn Disk, snapshot_dir: &Path) -> Result<Option<String>, StoreError> {
    let content = files::read(disk, &snapshot_dir.join(OWNER_FILE_NAME))?;
    Ok(content.map(|bytes| String::from_utf8_lossy(&bytes).trim_end().to_owned()))
}

pub(in crate::store) fn write_owner(
    disk: &Arc<dyn Disk>,
    snapshot_dir: &Path,
    node: &NodeAddr,
) -> Result<(), StoreError> {
    let mut draft = AtomicFile::create(disk, snapshot_dir.join(OWNER_FILE_NAME))?;
    draft.write(format!("{node}\n").as_bytes())?;
    draft.publish()?;
    Ok(())
}
