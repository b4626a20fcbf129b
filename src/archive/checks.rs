//! The checks that nodes run before a command vouches for an archive. Unlike a verification, they read little of it.

use bytes::Bytes;

use super::error::unless_lost;
use super::names::{BaseName, ComponentName, Name as _, Place, SegmentName};
use super::{Archive, ArchiveError, Catalog, SealedBase};
use crate::types::Index;

/// How many of the newest segments a check reads. It only lists the others.
const CHECKED_SEGMENTS: usize = 16;

impl Archive {
    /// Whether the target has this base, and the segments from there to the entry `last`.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target fails.
    pub fn can_restore(&self, base: &SealedBase, last: Index) -> Result<bool, ArchiveError> {
        let start = base.name.place;
        let places = start..Place { index: last.next(), ..start };
        let catalog = Catalog { bases: self.list(places.clone())?, segments: self.list(places)?, ..Catalog::default() };
        let mut needed = catalog.segments_after(start);
        let reached = needed.last().map_or(start.index, |(name, _)| name.last.index);
        if reached < last || !catalog.bases.contains(&(base.name, base.size_bytes)) {
            return Ok(false);
        }

        for (_, segment) in self.segments(needed.split_off(needed.len().saturating_sub(CHECKED_SEGMENTS))) {
            let Some(segment) = unless_lost(segment)? else { return Ok(false) };
            for (place, digest) in segment.upgrades().filter(|(place, _)| *place > start) {
                if !self.target.has(&ComponentName { place, digest }.path())? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Checks that this process could continue the archive, whose leader has uploaded a base at the entry `base`.
    /// `nonce` makes the names of the test objects unique.
    ///
    /// # Errors
    /// [`ArchiveError`] with what it cannot do.
    pub fn probe(&self, base: Index, nonce: &str) -> Result<(), ArchiveError> {
        let Some(found) = self.bases()?.into_iter().rfind(|name| name.place.index >= base) else {
            let reason = "it lacks the leader's base, so it is not the same storage".to_owned();
            return Err(ArchiveError::Target { action: "continue", object: self.location().to_string(), reason });
        };
        self.target.has(&found.path())?;
        unless_lost(self.head())?;

        for directory in [BaseName::DIRECTORY, SegmentName::DIRECTORY] {
            let path = format!("{directory}/.probe-{nonce}");
            self.target.put(&path, Bytes::from_static(b"\n"))?;
            // A locked bucket keeps it, and readers ignore it.
            let _ = self.target.delete(vec![path]);
        }
        Ok(())
    }
}
