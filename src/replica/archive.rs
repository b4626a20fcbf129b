//! The part of the log that the cluster's archive still needs.
//!
//! Only the leader uploads, but every replica keeps the entries that are not archived yet, because it might lead next.
//! It keeps no more than it would for a follower, and no more than its disk still has room for, so that the clusters of a
//! node together cannot fill it. Beyond that, the archive has a gap.

use crate::codec::DecodeError;
use crate::machine::Ruling;
use crate::replica::Replica;
use crate::settings::TargetName;
use crate::types::{HashChain, Index, LogPosition};

/// Entries that only advance the clock are uploaded once there are this many, so that the log can be compacted.
const MAX_CLOCK_ONLY_ENTRIES: u64 = 50_000;

/// The entries that a replica has applied. They are committed and durable here, and so are the verdicts on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettledLog {
    /// The first entry that the log still holds.
    pub first: Index,
    /// The last entry applied.
    pub last: LogPosition,
    /// Its time.
    pub time_ms: u64,
    /// The hash chain there.
    pub chain: HashChain,
    /// The rulings on the entries from `first` to `last`.
    pub rulings: Vec<(Index, Ruling)>,
}

impl Replica {
    /// The target to which this replica should upload: the cluster has one, this replica leads, and its machine has
    /// caught up.
    #[must_use]
    pub fn archive_duty(&self) -> Option<TargetName> {
        self.settings.extended.archive_target.filter(|_| self.visible_index().is_some())
    }

    /// Reports that the archive has the entries up to `index`. Those that a snapshot covers are discarded right away: while
    /// this cluster is idle, the store would have to keep moving them for the busy ones.
    pub fn set_archived(&mut self, index: Index) {
        self.archived = index;
        // A replica that is still restoring its machine does not know yet that it must keep the later entries.
        if self.settings.extended.archive_target.is_some() {
            self.discard_unneeded_log();
        }
    }

    /// Reports how many more bytes the disk can take before it is full.
    pub fn set_disk_room(&mut self, room_bytes: u64) {
        self.snapshots.disk_room_bytes = room_bytes;
    }

    /// The last entry that is known to be archived.
    #[must_use]
    pub fn archived(&self) -> Index {
        self.archived
    }

    /// The last applied entry that is worth an upload. Those after it only advance the clock, and wait for the next write.
    #[must_use]
    pub fn archive_needs(&self) -> Index {
        let waiting = self.applied.0.saturating_sub(self.archived.0);
        match self.deadlines.proposed {
            Some((term, last))
                if term == self.raft.term() && last >= self.applied && waiting < MAX_CLOCK_ONLY_ENTRIES =>
            {
                self.applied.min(Index(last.0 - self.deadlines.clock_only_count))
            }
            _ => self.applied,
        }
    }

    /// The time of the last entry applied.
    #[must_use]
    pub fn applied_time_ms(&self) -> u64 {
        self.apply_queue.reported_time_ms()
    }

    /// Describes the entries that can be archived.
    ///
    /// # Errors
    /// [`DecodeError`] if this version does not know one of the rulings.
    pub fn settled_log(&self) -> Result<SettledLog, DecodeError> {
        let first = self.raft.status().first;
        let last = self.apply_queue.reported();
        let rulings = self.raft.rulings(first..=last.index).map(|(on, ruling)| Ok((on, Ruling::decode(ruling)?)));
        let rulings = rulings.collect::<Result<_, _>>()?;
        Ok(SettledLog { first, last, time_ms: self.apply_queue.reported_time_ms(), chain: self.chain, rulings })
    }

    /// Reports that the target answers again, so that the entries from here on are needed even if a gap precedes them.
    pub fn archive_resumes(&mut self) {
        if self.has_archive_gap() {
            self.archived = Index::ZERO;
        }
    }

    fn has_archive_gap(&self) -> bool {
        self.archived > Index::ZERO && self.raft.status().first > self.archived.next()
    }

    /// The number of entries to retain for the archive before a snapshot at `at`. That includes the last archived one,
    /// by which a new leader recognizes the archive as a part of its own history.
    pub(super) fn kept_for_archive(&self, at: Index) -> u64 {
        // After a gap, the archive continues with a base of the latest state.
        if self.settings.extended.archive_target.is_none() || self.has_archive_gap() {
            return 0;
        }
        at.0.saturating_sub(self.archived.prev().0).min(self.snapshots.max_unarchived_count(at))
    }
}
