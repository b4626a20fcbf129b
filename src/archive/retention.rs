//! Deletes what no moment within the retention needs.
//!
//! A writer first records the new boundary in a segment, and deletes only then. So verification can tell an expired
//! object from a lost one, and the seal covers that too. Only on a target that takes no segment does it delete first.
//!
//! A node cannot tell a long pause from a clock that has jumped ahead. So a step in the archive's time counts towards
//! the retention only after a probation, in which an operator can correct the clock. That needs no state but the names
//! of the objects, and so holds across restarts.

use super::names::{BaseName, ComponentName, Name, Place, SegmentName};
use super::objects::EVERYWHERE;
use super::{Archive, ArchiveError};

/// A step up to this size counts at once.
const MAX_TRUSTED_STEP_MS: u64 = 300_000;

/// The probation is a quarter of the retention, up to this.
const MAX_PROBATION_MS: u64 = 86_400_000;

/// Returns the oldest moment to retain at `now_ms`, given the times of some archived entries.
pub(super) fn oldest_retained_ms(archived_ms: impl Iterator<Item = u64>, now_ms: u64, retention_ms: u64) -> u64 {
    let mut times: Vec<_> = archived_ms.filter(|time_ms| *time_ms < now_ms).chain([now_ms]).collect();
    times.sort_unstable();

    let probation_ms = MAX_PROBATION_MS.min(retention_ms / 4);
    let doubted =
        times.windows(2).find(|step| step[1] - step[0] > MAX_TRUSTED_STEP_MS && now_ms - step[1] < probation_ms);
    doubted.map_or(now_ms, |step| step[0]).saturating_sub(retention_ms)
}

impl Archive {
    /// Lists the bases in order.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target cannot be listed.
    pub fn bases(&self) -> Result<Vec<BaseName>, ArchiveError> {
        Ok(self.list(EVERYWHERE)?.into_iter().map(|(name, _)| name).collect())
    }

    /// Returns the place before which no object is needed for the moments from `oldest_ms` on. That is the last of
    /// `bases` which is no younger. Nothing before the place `known` is looked at again.
    pub(super) fn expiry(&self, bases: &[BaseName], oldest_ms: u64, known: Place) -> Result<Place, ArchiveError> {
        let mut boundary = known;
        for base in bases.iter().filter(|base| base.place > known).take_while(|base| base.time_ms <= oldest_ms) {
            if base.place.timeline != boundary.timeline {
                // Former members of a recovered cluster can have continued the earlier timeline for a while.
                let earlier = self.list::<SegmentName>(boundary..base.place)?;
                if earlier.iter().any(|(segment, _)| segment.time_ms >= oldest_ms) {
                    break;
                }
            }
            boundary = base.place;
        }
        Ok(boundary)
    }

    /// Deletes all objects before a place. Bases go first, so that no window remains whose entries are missing.
    ///
    /// # Errors
    /// [`ArchiveError`]. Another call deletes the rest.
    pub fn delete_before(&self, place: Place) -> Result<(), ArchiveError> {
        self.delete::<BaseName>(place)?;
        self.delete::<SegmentName>(place)?;
        self.delete::<ComponentName>(place)
    }

    fn delete<N: Name>(&self, before: Place) -> Result<(), ArchiveError> {
        let expired = self.list::<N>(EVERYWHERE.start..before)?;
        self.target.delete(expired.iter().map(|(name, _)| name.path()).collect())
    }
}
