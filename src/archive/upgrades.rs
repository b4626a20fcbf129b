//! Finds the upgrades in an archive by the names of their components, without reading a segment.

use super::objects::EVERYWHERE;
use super::{Archive, ArchiveError, ComponentName, Place};

impl Archive {
    /// Lists the entries that propose an upgrade, oldest first. The cluster can have refused any of them.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target cannot be listed.
    pub fn upgrades(&self) -> Result<Vec<Place>, ArchiveError> {
        Ok(self.list::<ComponentName>(EVERYWHERE)?.into_iter().map(|(name, _)| name.place).collect())
    }
}
