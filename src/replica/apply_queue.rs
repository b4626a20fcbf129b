//! Committed entries that the machine has yet to apply.

use std::collections::VecDeque;

use crate::raft::{Entry, SnapshotMeta};
use crate::types::{Index, LogPosition};

/// The entries that the machine has not reported as applied, and the position that it will have after its current jobs.
///
/// The entries are in order, without gaps, and follow the last one reported. Their size is bounded by Raft, which
/// limits the bytes that it hands out before they are reported as applied.
pub(super) struct ApplyQueue {
    /// Committed entries that are not reported as applied, oldest first.
    entries: VecDeque<Entry>,
    /// The number of those entries that have been handed to the machine.
    given: usize,
    /// The last entry reported as applied, and its time.
    reported: (LogPosition, u64),
    /// The log size of the entries reported since the machine started or was restored.
    reported_bytes: u64,
    /// The log size of the entries that were given to the machine.
    given_bytes: u64,
    /// The log size of the entries that have not been handed to the machine.
    waiting_bytes: u64,
    /// Whether a tick has passed since the machine was last given entries.
    is_due: bool,
}

impl ApplyQueue {
    /// Maximum size of the entries that wait for the next tick, in bytes. Applying this much takes a few milliseconds,
    /// which delays the first read on this replica.
    const MAX_WAITING_BYTES: u64 = 256 << 10;

    pub(super) fn new(snapshot: Option<&SnapshotMeta>) -> Self {
        let reported = snapshot.map_or((LogPosition::ZERO, 0), |meta| (meta.position, meta.time_ms));
        let entries = VecDeque::new();
        Self { entries, given: 0, reported, reported_bytes: 0, given_bytes: 0, waiting_bytes: 0, is_due: true }
    }

    /// Resets the queue because the machine will be restored from a snapshot.
    pub(super) fn install(&mut self, meta: &SnapshotMeta) {
        *self = Self::new(Some(meta));
    }

    pub(super) fn push(&mut self, entries: Vec<Entry>) {
        if let Some(first) = entries.first() {
            assert_eq!(first.index, self.last().next(), "committed entries arrive without gaps");
        }

        self.waiting_bytes += entries.iter().map(size_bytes).sum::<u64>();
        self.entries.extend(entries);
    }

    /// The last entry that is committed and durable here, as far as Raft has handed it over.
    pub(super) fn last(&self) -> Index {
        self.entries.back().map_or(self.reported().index, |entry| entry.index)
    }

    /// After a tick, waiting entries are given to the machine without delay.
    pub(super) fn tick(&mut self) {
        self.is_due = true;
    }

    /// Whether the queued entries can wait for the next tick, provided that no request needs them sooner. A large batch
    /// costs the machine little more than a small one.
    pub(super) fn may_defer(&self) -> bool {
        !self.is_due && self.waiting_bytes < Self::MAX_WAITING_BYTES
    }

    /// The position and time that the machine will have after its current jobs.
    pub(super) fn position(&self) -> (LogPosition, u64) {
        let last = self.given.checked_sub(1).and_then(|last| self.entries.get(last));
        last.map_or(self.reported, |entry| (entry.position(), entry.time_ms))
    }

    /// The last entry that the machine has reported as applied.
    pub(super) fn reported(&self) -> LogPosition {
        self.reported.0
    }

    /// The timestamp of the last entry that the machine has reported as applied.
    pub(super) fn reported_time_ms(&self) -> u64 {
        self.reported.1
    }

    /// The log size of the entries from where the machine started, or was restored, to where it will be after its
    /// current jobs, in bytes.
    pub(super) fn log_bytes(&self) -> u64 {
        self.reported_bytes + self.given_bytes
    }

    /// Whether the machine has reported all entries that it was given.
    pub(super) fn is_idle(&self) -> bool {
        self.given == 0
    }

    /// The first entry that the machine has not reported.
    pub(super) fn first(&self) -> Option<&Entry> {
        self.entries.front()
    }

    /// Marks the waiting entries up to `limit` as given to the machine, and returns them.
    pub(super) fn give(&mut self, limit: Index) -> Vec<Entry> {
        let count = self.entries.range(self.given..).take_while(|entry| entry.index <= limit).count();
        let entries: Vec<_> = self.entries.range(self.given..self.given + count).cloned().collect();
        let bytes = entries.iter().map(size_bytes).sum::<u64>();
        self.given += entries.len();
        self.given_bytes += bytes;
        self.waiting_bytes -= bytes;
        self.is_due &= entries.is_empty();
        entries
    }

    /// Removes the entries up to `last`, which the machine has applied.
    pub(super) fn applied(&mut self, last: Index) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= last) {
            if self.given > 0 {
                self.given -= 1;
                self.given_bytes -= size_bytes(&entry);
            } else {
                self.waiting_bytes -= size_bytes(&entry);
            }
            self.reported_bytes += size_bytes(&entry);
            self.reported = (entry.position(), entry.time_ms);
        }

        debug_assert!(self.given <= self.entries.len(), "given entries stay queued until they are reported");
        debug_assert_eq!(self.given == 0, self.given_bytes == 0, "the bytes of given entries add up");
        debug_assert_eq!(self.given == self.entries.len(), self.waiting_bytes == 0, "the bytes of the others add up");
    }

    /// Requeues the entries that the machine was given but did not report as applied.
    pub(super) fn requeue(&mut self) {
        self.waiting_bytes += std::mem::take(&mut self.given_bytes);
        self.given = 0;
        self.is_due = true;
    }
}

fn size_bytes(entry: &Entry) -> u64 {
    entry.size_bytes() as u64
}
