//! Finds and reports damage in the snapshot files of backends.

use super::reader::SnapshotReader;
use super::snapshots::Snapshots;
use crate::store::StoreError;
use crate::types::{Incarnation, LogPosition};

/// The error of a disk that cannot read a block, on Linux and macOS.
const EIO: i32 = 5;

impl Snapshots {
    /// Reads a backend's whole snapshot, and describes what is wrong with it. `None` if it is intact, or a service's.
    #[must_use]
    pub fn file_damage(&self, incarnation: Incarnation, position: LogPosition) -> Option<String> {
        if self.states.is_service(incarnation).unwrap_or_default() {
            return None;
        }
        let error = self.open_file(incarnation, position).and_then(SnapshotReader::verify).err()?;
        Some(match error {
            StoreError::SnapshotMissing { path } => format!("{} is missing", path.display()),
            // No checksum precedes the version.
            StoreError::UnknownVersion { path, found, .. } => {
                format!("{} is damaged, or of a later release: its format version is {found}", path.display())
            }
            // Other errors, such as too many open files, say nothing about the file.
            StoreError::Io { ref source, .. } if source.raw_os_error() == Some(EIO) => error.to_string(),
            error => error.damage()?,
        })
    }

    /// Asks the [listener](Self::on_damage) to look at a peer's snapshot. Only the peer knows which one it still needs.
    pub fn suspect(&self, incarnation: Incarnation) {
        self.states.damage_listener.notify(incarnation);
    }

    /// Checks that a backend's snapshot can be opened. A service's state is not looked at, since that takes long.
    pub(in crate::store) fn check_header(
        &self,
        incarnation: Incarnation,
        position: LogPosition,
    ) -> Result<(), StoreError> {
        if !self.states.is_service(incarnation)? {
            self.open_file(incarnation, position)?;
        }
        Ok(())
    }
}
