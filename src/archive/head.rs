//! Decides when a writer updates the head.
//!
//! Object stores limit the writes to one key, charge for each, and can keep every version or refuse to overwrite. So
//! there the head trails the segments, and no entry ever depends on it. In a directory it follows each segment.

use std::time::{Duration, Instant};

use super::{Archive, ArchiveError, Location, SegmentName};

/// The usual time between two writes of the head to an object store, and the pause after a failure on any target.
const HEAD_INTERVAL: Duration = Duration::from_secs(60);

/// The time between two writes while a client waits. R2 and Google Cloud Storage allow one per second.
const MIN_HEAD_INTERVAL: Duration = Duration::from_secs(2);

/// What a writer knows about the head.
pub(super) struct Head {
    pub(super) name: Option<SegmentName>,
    /// Why the last write has failed, if it has.
    pub(super) failure: Option<ArchiveError>,
    last_attempt: Instant,
    is_rate_limited: bool,
}

impl Head {
    /// The previous writer might just have written it.
    pub(super) fn found(archive: &Archive, name: Option<SegmentName>) -> Self {
        let is_rate_limited = matches!(archive.location(), Location::S3 { .. });
        Self { name, failure: None, last_attempt: Instant::now(), is_rate_limited }
    }

    /// The earliest time for the next write.
    pub(super) fn next_write(&self, is_urgent: bool) -> Instant {
        if self.failure.is_none() && (!self.is_rate_limited || self.name.is_none()) {
            return self.last_attempt;
        }
        self.last_attempt + if is_urgent { MIN_HEAD_INTERVAL } else { HEAD_INTERVAL }
    }

    pub(super) fn write(&mut self, archive: &Archive, latest: SegmentName) {
        self.failure = archive.put_head(&latest).err();
        self.last_attempt = Instant::now();
        if self.failure.is_none() {
            self.name = Some(latest);
        }
    }
}
