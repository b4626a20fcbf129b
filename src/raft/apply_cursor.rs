//! Hands committed entries to the machine and tracks how far it has applied them.
//!
//! Only entries that are durable locally are handed out. Applying them earlier would help a leader with a slow disk,
//! but a snapshot could then be ahead of the log.

use crate::raft::cache::within;
use crate::raft::inflights::Inflights;
use crate::raft::log::Log;
use crate::raft::{Entry, LogRead, LogReadPurpose};
use crate::types::Index;

/// Tracks which entries have been handed to the machine, and which of them it has applied.
///
/// Invariants: `given <= log.may_apply()` and `applied <= given`; entries are given once, in order and without gaps;
/// the bytes given and not yet applied stay within `max_bytes`, except for a single entry that is larger.
#[derive(Clone, Debug)]
pub(super) struct ApplyCursor {
    given: Index,
    applied: Index,
    unapplied: Inflights,
    max_bytes: usize,
    /// The outstanding read from the store.
    reading: Option<LogRead>,
    /// Entries that were read from the store but not yet handed to the machine.
    fetched: Vec<Entry>,
}

/// What the machine needs next: entries to apply, or first a read from the store.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Entries(Vec<Entry>),
    Read(LogRead),
}

impl ApplyCursor {
    /// Starts with a machine that has applied entries up to `applied`.
    pub(super) fn new(applied: Index, max_bytes: usize) -> Self {
        Self { given: applied, applied, unapplied: Inflights::default(), max_bytes, reading: None, fetched: Vec::new() }
    }

    pub(super) fn given(&self) -> Index {
        self.given
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    /// Records that the machine has applied all entries up to `index`.
    pub(super) fn set_applied(&mut self, index: Index) {
        self.applied = self.applied.max(index.min(self.given));
        self.unapplied.release_through(self.applied);
    }

    /// Continues after a newly installed snapshot. Drops an outstanding read.
    pub(super) fn install(&mut self, position: Index) {
        assert!(position > self.given, "an installed snapshot is ahead of the machine");
        self.continue_after(position);
    }

    /// Continues after a snapshot that is older than the machine's position.
    pub(super) fn rewind(&mut self, position: Index) {
        self.continue_after(position);
        self.applied = self.applied.min(position);
        self.unapplied = Inflights::default();
    }

    fn continue_after(&mut self, position: Index) {
        self.given = position;
        self.reading = None;
        self.fetched.clear();
    }

    pub(super) fn has_next(&self, log: &Log) -> bool {
        self.reading.is_none() && self.given < log.may_apply() && self.unapplied.bytes() < self.max_bytes
    }

    /// Returns what the machine may apply next.
    pub(super) fn next(&mut self, log: &Log) -> Option<Next> {
        debug_assert!(self.applied <= self.given, "only given entries are applied");
        if !self.has_next(log) {
            return None;
        }

        let from = self.given.next();
        let to = log.may_apply();
        let max_bytes = self.max_bytes - self.unapplied.bytes();

        if self.fetched.is_empty() {
            let Some(entries) = log.cached(from, to, max_bytes) else {
                let to = to.min(log.first_cached().prev());
                let read = LogRead { purpose: LogReadPurpose::Apply, from, to, max_bytes };
                self.reading = Some(read);
                return Some(Next::Read(read));
            };
            return Some(Next::Entries(self.give(log, entries)));
        }

        // The store might have returned more than the machine may take now.
        let count = within(self.fetched.iter(), max_bytes).count();
        let rest = self.fetched.split_off(count);
        let entries = std::mem::replace(&mut self.fetched, rest);
        Some(Next::Entries(self.give(log, entries)))
    }

    fn give(&mut self, log: &Log, entries: Vec<Entry>) -> Vec<Entry> {
        assert!(entries.first().is_none_or(|first| first.index == self.given.next()), "entries are given without gaps");
        self.given = entries.last().map_or(self.given, |entry| entry.index);
        assert!(self.given <= log.may_apply(), "only committed and durable entries are given");
        self.unapplied.add(self.given, entries.iter().map(Entry::size_bytes).sum());
        entries
    }

    /// Accepts the result of a read from the store. Drops it unless it belongs to the outstanding read.
    pub(super) fn log_read(&mut self, log: &Log, read: LogRead, entries: Vec<Entry>) {
        if self.reading != Some(read) {
            return;
        }
        self.reading = None;
        if log.holds_all(read.from, &entries) {
            self.fetched = entries;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::raft::{Configuration, Payload, PersistentState, SnapshotMeta};
    use crate::types::{LogPosition, Term};

    const ENTRY_BYTES: usize = Entry::OVERHEAD_BYTES + 8;

    fn log(entries: u64, cached_bytes: usize) -> Log {
        let mut log = Log::new(PersistentState::default(), cached_bytes);
        (1..=entries).for_each(|index| log.append(entry(index)));
        log.commit_to(Index(entries));
        log
    }

    fn entry(index: u64) -> Entry {
        let payload = Payload::Data(Bytes::from_static(b"12345678"));
        Entry { term: Term(1), index: Index(index), time_ms: 0, payload }
    }

    fn persist(log: &mut Log) {
        let write = log.take_write().unwrap();
        log.persisted(write.token);
    }

    fn indexes(next: Option<Next>) -> Vec<u64> {
        match next {
            Some(Next::Entries(entries)) => entries.iter().map(|entry| entry.index.0).collect(),
            other => panic!("not entries: {other:?}"),
        }
    }

    #[test]
    fn only_durable_entries_within_the_limit_are_given() {
        let mut log = log(5, usize::MAX);
        let mut apply_cursor = ApplyCursor::new(Index(0), 2 * ENTRY_BYTES);
        assert_eq!(apply_cursor.next(&log), None);
        persist(&mut log);
        assert_eq!(indexes(apply_cursor.next(&log)), [1, 2]);
        assert_eq!(apply_cursor.next(&log), None, "two entries are not applied yet");
        apply_cursor.set_applied(Index(2));
        assert_eq!(indexes(apply_cursor.next(&log)), [3, 4]);
    }

    #[test]
    fn uncached_entries_are_read_and_stale_answers_are_dropped() {
        let mut log = log(5, 2 * ENTRY_BYTES);
        persist(&mut log);
        let mut apply_cursor = ApplyCursor::new(Index(0), 2 * ENTRY_BYTES);
        let Some(Next::Read(read)) = apply_cursor.next(&log) else { panic!("nothing is cached") };
        assert_eq!((read.from, read.to), (Index(1), Index(3)));
        assert!(!apply_cursor.has_next(&log), "one read at a time");
        apply_cursor.log_read(&log, LogRead { from: Index(2), ..read }, vec![entry(2)]);
        assert!(!apply_cursor.has_next(&log));
        apply_cursor.log_read(&log, read, vec![entry(1), entry(2), entry(3)]);
        assert_eq!(indexes(apply_cursor.next(&log)), [1, 2]);
        apply_cursor.set_applied(Index(2));
        assert_eq!(indexes(apply_cursor.next(&log)), [3]);
        assert_eq!(indexes(apply_cursor.next(&log)), [4], "the rest of the limit");
    }

    #[test]
    fn a_snapshot_cancels_an_outstanding_read() {
        let mut log = log(5, 0);
        persist(&mut log);
        let mut apply_cursor = ApplyCursor::new(Index(0), 2 * ENTRY_BYTES);
        let Some(Next::Read(read)) = apply_cursor.next(&log) else { panic!("nothing is cached") };
        let position = LogPosition::new(Term(1), Index(9));
        log.install(SnapshotMeta { position, time_ms: 0, configuration: Configuration::default() });
        apply_cursor.install(Index(9));
        apply_cursor.log_read(&log, read, vec![entry(1)]);
        assert_eq!(apply_cursor.next(&log), None);
        log.append(entry(10));
        log.commit_to(Index(10));
        persist(&mut log);
        let Some(Next::Read(read)) = apply_cursor.next(&log) else { panic!("nothing is cached") };
        assert_eq!(read.from, Index(10));
    }
}
