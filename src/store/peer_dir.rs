//! The directory of each peer, `snapshot_dir/<incarnation>`. It holds the peer's snapshot files or its state database.

use std::path::{Path, PathBuf};

use super::StoreError;
use super::disk::file_system::Disk;
use super::disk::files;
use crate::types::Incarnation;

/// The path of a peer's directory.
pub(super) fn path_in(root: &Path, incarnation: Incarnation) -> PathBuf {
    root.join(name(incarnation))
}

/// The name of a peer's directory.
pub(super) fn name(incarnation: Incarnation) -> String {
    format!("{:016x}", incarnation.0)
}

/// The peer that a directory belongs to; `None` if the name is not that of a peer's directory.
pub(super) fn parse_name(dir_name: &str) -> Option<Incarnation> {
    let incarnation = Incarnation(u64::from_str_radix(dir_name, 16).ok()?);
    (name(incarnation) == dir_name).then_some(incarnation)
}

/// Lists the peers that have a directory.
pub(super) fn list(disk: &dyn Disk, root: &Path) -> Result<Vec<Incarnation>, StoreError> {
    Ok(files::names(disk, root)?.iter().filter_map(|name| parse_name(name)).collect())
}
