//! A peer's persistent state (Figure 2 of the Raft paper), including pending writes, and how much of it is durable.
//!
//! The terms and configurations of the log stay in memory, as runs; only entries are read from disk. So consistency
//! checks never wait for the disk.

use std::collections::VecDeque;

use crate::raft::cache::Cache;
use crate::raft::{Configuration, Entry, HardState, PersistentState, SnapshotMeta, Verdict, Write, WriteToken};
use crate::types::{Digest, Incarnation, Index, LogPosition, PeerId, Term};

/// Term, vote and log.
///
/// Invariants, each with a test below:
/// 1. `base <= stable <= submitted <= last` and `base <= commit <= last`.
/// 2. The commit index never shrinks, and nothing at or before it is truncated.
/// 3. Every entry after `stable` is in the cache; apart from those, the cache stays within its limit.
/// 4. `stable` counts only entries that are still in the log: a late report of a write does not count entries that were
///    overwritten in the meantime.
/// 5. Replaying the submitted writes gives the state kept here, except for the commit index, which is only written
///    along with other changes, and for [`PersistentState::moved`].
/// 6. The term of every entry is known without reading the disk.
/// 7. The term never goes back, and has at most one vote. Only a marker replaces a vote.
/// 8. Snapshots only advance, and one of the local machine covers only committed and durable entries.
#[derive(Clone, Debug)]
pub(super) struct Log {
    state: PersistentState,
    cache: Cache,
    max_cached_bytes: usize,
    /// The hard state in the latest write.
    written: HardState,
    /// The last entry that is part of a write and was not truncated since.
    submitted: Index,
    /// The last entry known to be durable.
    stable: Index,
    /// Changes that the next write must include besides the hard state and new entries.
    snapshot_changed: bool,
    base_changed: bool,
    truncate_from: Option<Index>,
    /// Submitted writes that are not reported durable yet, oldest first.
    writes: VecDeque<PendingWrite>,
    next_token: WriteToken,
}

#[derive(Clone, Debug)]
struct PendingWrite {
    token: WriteToken,
    /// The last entry that this write makes durable. Truncations reduce it.
    last: Index,
}

impl Log {
    /// Maximum size of the cached entries that no follower is known to need, in bytes. They serve peers that reconnect
    /// after a brief outage. Keeping more would pollute the CPU caches, because a node's clusters write to this memory
    /// in turn.
    const MAX_UNNEEDED_BYTES: usize = 2 << 10;

    pub(super) fn new(restored: PersistentState, max_cached_bytes: usize) -> Self {
        let mut state = restored;
        let snapshot = state.snapshot.as_ref().map_or(Index::ZERO, |meta| meta.position.index);
        let written = state.hard_state;
        // The stored commit index is only a lower bound, and whatever a snapshot covers is committed.
        state.hard_state.commit = written.commit.min(state.last).max(snapshot).max(state.base.index);

        Self {
            written,
            submitted: state.last,
            stable: state.last,
            cache: Cache::default(),
            max_cached_bytes,
            snapshot_changed: false,
            base_changed: false,
            truncate_from: None,
            writes: VecDeque::new(),
            next_token: WriteToken(1),
            state,
        }
    }

    pub(super) fn term(&self) -> Term {
        self.state.hard_state.term
    }

    pub(super) fn vote(&self) -> Option<Incarnation> {
        self.state.hard_state.vote
    }

    pub(super) fn commit(&self) -> Index {
        self.state.hard_state.commit
    }

    pub(super) fn stable(&self) -> Index {
        self.stable
    }

    pub(super) fn base(&self) -> LogPosition {
        self.state.base
    }

    pub(super) fn last(&self) -> Index {
        self.state.last
    }

    pub(super) fn last_position(&self) -> LogPosition {
        self.state.last_position()
    }

    pub(super) fn last_time_ms(&self) -> u64 {
        self.state.last_time_ms
    }

    pub(super) fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.state.snapshot.as_ref()
    }

    pub(super) fn term_at(&self, index: Index) -> Option<Term> {
        self.state.term_at(index)
    }

    /// Whether the log holds the entry, or begins just after it.
    pub(super) fn holds(&self, position: LogPosition) -> bool {
        self.term_at(position.index) == Some(position.term)
    }

    pub(super) fn last_not_after(&self, index: Index, term: Term) -> Index {
        self.state.last_not_after(index, term)
    }

    /// The configuration in effect at an index not before the snapshot.
    pub(super) fn configuration_at(&self, index: Index) -> &Configuration {
        static EMPTY: Configuration = Configuration::EMPTY;
        self.state.configuration_at(index).unwrap_or(&EMPTY)
    }

    /// The newest configuration in the log, committed or not (thesis section 4.1).
    pub(super) fn configuration(&self) -> &Configuration {
        self.configuration_at(self.last())
    }

    /// A peer's name and node, from the newest configuration in the log that contains it.
    pub(super) fn address(&self, peer: Incarnation) -> Option<&PeerId> {
        let in_log = self.state.configurations.iter().rev().map(|(_, configuration)| configuration);
        let in_snapshot = self.snapshot().map(|meta| &meta.configuration);
        in_log.chain(in_snapshot).find_map(|configuration| configuration.address(peer))
    }

    /// The index of the newest configuration. For the configuration of a snapshot, the index of the snapshot.
    pub(super) fn configuration_index(&self) -> Index {
        let snapshot = self.snapshot().map_or(Index::ZERO, |meta| meta.position.index);
        self.state.configurations.last().map_or(snapshot, |(index, _)| *index)
    }

    /// The verdicts in the log with their indexes, oldest first.
    pub(super) fn verdicts(&self) -> &[(Index, Verdict)] {
        &self.state.verdicts
    }

    /// The upgrades in the log: the index of each, and the component that it needs, oldest first.
    pub(super) fn upgrades(&self) -> &[(Index, Digest)] {
        &self.state.upgrades
    }

    /// The last index that the machine may apply: committed, and durable here.
    pub(super) fn may_apply(&self) -> Index {
        self.commit().min(self.stable)
    }

    /// The first cached entry, or the index after the last entry.
    pub(super) fn first_cached(&self) -> Index {
        self.cache.first().unwrap_or(self.last().next())
    }

    /// Cached entries `from..=to`, limited to `max_bytes` but at least one. `None` if they must be read from the store.
    pub(super) fn cached(&self, from: Index, to: Index, max_bytes: usize) -> Option<Vec<Entry>> {
        self.cache.range(from, to, max_bytes)
    }

    /// Whether `entries` match the log, starting at `from`.
    pub(super) fn holds_all(&self, from: Index, entries: &[Entry]) -> bool {
        (from.0..).zip(entries).all(|(index, entry)| entry.index.0 == index && self.holds(entry.position()))
    }

    /// Enters a term, with or without a vote in it.
    pub(super) fn set_term(&mut self, term: Term, vote: Option<Incarnation>) {
        let may_replace = |old| Some(old) == vote || old == HardState::CONTRADICTED;
        assert!(term >= self.term(), "the term never goes back");
        assert!(term > self.term() || self.vote().is_none_or(may_replace), "a peer votes once in a term");

        self.state.hard_state.term = term;
        self.state.hard_state.vote = vote;
    }

    /// Writes a marker in place of the vote: see [`HardState::ROLLED_BACK`] and [`HardState::CONTRADICTED`].
    pub(super) fn mark_vote(&mut self, mark: Option<Incarnation>) {
        assert!(mark.is_some() || self.vote() == Some(HardState::CONTRADICTED), "a vote is never withdrawn");
        self.state.hard_state.vote = mark;
    }

    /// Moves the commit index forward, never back and never beyond the last entry.
    pub(super) fn commit_to(&mut self, index: Index) {
        self.state.hard_state.commit = self.commit().max(index.min(self.last()));
    }

    /// Appends the entry after the last one.
    pub(super) fn append(&mut self, entry: Entry) {
        self.state.append(&entry).expect("entries are appended without gaps");
        self.cache.push(entry);
    }

    /// Removes the entries from `from` on, which must not be committed.
    pub(super) fn truncate_from(&mut self, from: Index) {
        assert!(from > self.commit(), "a committed entry is never truncated");
        if from <= self.submitted {
            self.truncate_from = Some(self.truncate_from.map_or(from, |earlier| earlier.min(from)));
        }
        self.state.truncate_from(from);
        self.cache.truncate_from(from);
        self.clamp(from.prev());
    }

    /// Replaces the whole log by a snapshot that is ahead of the commit index (thesis section 5.3).
    pub(super) fn install(&mut self, meta: SnapshotMeta) {
        assert!(meta.position.index > self.commit(), "a snapshot that is behind is not installed");
        let base = meta.position;

        // The store must drop the entries after the snapshot as well: they belong to another history.
        if self.submitted > base.index || self.truncate_from.is_some() {
            self.truncate_from = Some(base.index.next());
        }

        self.state.snapshot = Some(self.state.at_present_nodes(meta));
        self.state.discard_through(base);
        self.state.truncate_from(base.index.next());
        self.cache = Cache::default();

        self.clamp(base.index);
        self.submitted = base.index;
        self.stable = base.index;

        self.snapshot_changed = true;
        self.base_changed = true;
        self.commit_to(base.index);
    }

    /// Records a snapshot of the local machine, and discards the prefix that it covers except for the last `keep`
    /// entries (thesis section 5.1).
    pub(super) fn compact(&mut self, meta: SnapshotMeta, keep: u64) {
        let position = meta.position;
        assert!(position.index <= self.may_apply(), "a snapshot covers only committed and durable entries");
        assert!(self.holds(position), "a snapshot is of this log");
        assert!(self.snapshot().is_none_or(|old| old.position.index < position.index), "snapshots only advance");

        self.state.snapshot = Some(meta);
        self.snapshot_changed = true;
        self.discard_covered(keep);
    }

    /// Discards the prefix that the snapshot covers, except for its last `keep` entries.
    pub(super) fn discard_covered(&mut self, keep: u64) {
        let Some(covered) = self.snapshot().map(|snapshot| snapshot.position.index) else { return };
        let through = Index(covered.0.saturating_sub(keep));
        if let Some(term) = self.term_at(through).filter(|_| through > self.base().index) {
            self.state.discard_through(LogPosition::new(term, through));
            self.cache.discard_through(through);
            self.base_changed = true;
        }
    }

    fn clamp(&mut self, last: Index) {
        self.submitted = self.submitted.min(last);
        self.stable = self.stable.min(last);
        self.writes.iter_mut().for_each(|write| write.last = write.last.min(last));
    }

    fn assert_order(&self) {
        assert!(self.stable <= self.submitted, "only submitted entries are durable");
        assert!(self.submitted <= self.last(), "truncated entries do not count as submitted");
    }

    pub(super) fn has_write(&self) -> bool {
        let now = self.state.hard_state;
        let written = self.written;
        (now.term, now.vote) != (written.term, written.vote)
            || self.submitted < self.last()
            || self.truncate_from.is_some()
            || self.snapshot_changed
            || self.base_changed
    }

    /// Returns all changes since the last write, or `None` if at most the commit index has changed.
    pub(super) fn take_write(&mut self) -> Option<Write> {
        if !self.has_write() {
            return None;
        }

        self.assert_order();
        let mut write = Write::new(self.next_token);
        self.next_token.0 += 1;
        write.hard_state = Some(self.state.hard_state).filter(|now| *now != self.written);
        write.snapshot = self.state.snapshot.as_ref().filter(|_| self.snapshot_changed).cloned().map(Box::new);
        write.discard_through = self.base_changed.then(|| self.base());
        write.truncate_from = self.truncate_from.take();
        if self.submitted < self.last() {
            let entries = self.cached(self.submitted.next(), self.last(), usize::MAX);
            write.entries = entries.expect("entries that were not written are in the cache");
        }

        self.written = self.state.hard_state;
        self.submitted = self.last();
        self.snapshot_changed = false;
        self.base_changed = false;
        self.writes.push_back(PendingWrite { token: write.token, last: self.last() });
        Some(write)
    }

    /// Returns the write that makes the current state durable, or `None` if it already is.
    pub(super) fn durable_after(&self) -> Option<WriteToken> {
        let last_submitted = self.writes.back().map(|write| write.token);
        if self.has_write() { Some(self.next_token) } else { last_submitted }
    }

    /// Evicts cached entries up to `through`, which no follower is known to need, except for the last few.
    pub(super) fn evict_unneeded(&mut self, through: Index) {
        self.cache.shrink(Self::MAX_UNNEEDED_BYTES, self.stable.min(through));
    }

    /// Evicts all durable entries.
    pub(super) fn forget_cached(&mut self) {
        self.cache.shrink(0, self.stable);
    }

    /// Whether a submitted write is not reported durable yet.
    pub(super) fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Records that a write and those before it are durable.
    pub(super) fn persisted(&mut self, token: WriteToken) {
        while let Some(write) = self.writes.pop_front_if(|write| write.token <= token) {
            self.stable = self.stable.max(write.last);
        }
        self.assert_order();
        self.cache.shrink(self.max_cached_bytes, self.stable);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::raft::{MemStorage, Payload};

    const CACHED_BYTES: usize = 100;

    fn log() -> Log {
        Log::new(PersistentState::default(), CACHED_BYTES)
    }

    #[test]
    fn holds_all_detects_entries_that_differ_from_the_log() {
        let mut log = log();
        append(&mut log, 1, 3);
        append(&mut log, 2, 2);
        let held = log.cached(Index(2), Index(4), usize::MAX).unwrap();
        assert!(log.holds_all(Index(2), &held));
        assert!(!log.holds_all(Index(1), &held), "the entries begin later");
        assert!(!log.holds_all(Index(2), &[held[0].clone(), held[2].clone()]), "entry 3 is missing");
        let mut other = held;
        other[2].term = Term(1);
        assert!(!log.holds_all(Index(2), &other), "the last has another term");
    }

    #[test]
    fn unneeded_entries_are_evicted_before_needed_ones() {
        let mut log = Log::new(PersistentState::default(), usize::MAX);
        for _ in 0..4 {
            let payload = Payload::Data(vec![0; Log::MAX_UNNEEDED_BYTES / 2].into());
            log.append(Entry { term: Term(1), index: log.last().next(), time_ms: 0, payload });
        }
        log.evict_unneeded(Index(4));
        assert_eq!(log.first_cached(), Index(1), "none is durable");
        persist(&mut log);
        log.evict_unneeded(Index(1));
        assert_eq!(log.first_cached(), Index(2), "the rest is needed");
        log.evict_unneeded(Index(4));
        assert_eq!(log.first_cached(), Index(4), "one entry fits the limit");
    }

    fn append(log: &mut Log, term: u64, count: usize) {
        for _ in 0..count {
            let payload = Payload::Data(Bytes::from_static(b"12345678"));
            log.append(Entry { term: Term(term), index: log.last().next(), time_ms: log.last().0, payload });
        }
    }

    fn persist(log: &mut Log) {
        if let Some(write) = log.take_write() {
            log.persisted(write.token);
        }
    }

    fn meta(term: u64, index: u64) -> SnapshotMeta {
        let position = LogPosition::new(Term(term), Index(index));
        SnapshotMeta { position, time_ms: 0, configuration: Configuration::default() }
    }

    #[test]
    fn a_late_write_report_does_not_count_overwritten_entries() {
        let mut log = log();
        append(&mut log, 1, 5);
        let first = log.take_write().unwrap();
        log.truncate_from(Index(3));
        append(&mut log, 2, 3);
        let second = log.take_write().unwrap();
        assert_eq!((second.truncate_from, second.entries.len()), (Some(Index(3)), 3));
        log.persisted(first.token);
        assert_eq!(log.stable(), Index(2), "entries 3 to 5 of term 1 are gone");
        log.persisted(second.token);
        assert_eq!(log.stable(), Index(5));
    }

    #[test]
    fn a_late_write_report_after_an_install_is_ignored() {
        let mut log = log();
        append(&mut log, 1, 9);
        let first = log.take_write().unwrap();
        log.install(meta(2, 5));
        append(&mut log, 2, 2);
        log.persisted(first.token);
        assert_eq!((log.stable(), log.last()), (Index(5), Index(7)));
    }

    #[test]
    fn entries_are_evicted_only_when_durable_and_over_the_limit() {
        let mut log = log();
        append(&mut log, 1, 9);
        assert_eq!(log.first_cached(), Index(1));
        persist(&mut log);
        assert_eq!(log.first_cached(), Index(8), "two entries of 40 bytes fit 100");
        assert_eq!(log.cached(Index(7), Index(9), usize::MAX), None);
        assert_eq!(log.cached(Index(8), Index(9), 1).unwrap().len(), 1);
    }

    #[test]
    fn the_commit_index_is_written_only_with_something_else() {
        let mut log = log();
        append(&mut log, 1, 2);
        persist(&mut log);
        log.commit_to(Index(2));
        assert_eq!((log.take_write(), log.durable_after()), (None, None));
        append(&mut log, 1, 1);
        assert_eq!(log.take_write().unwrap().hard_state.unwrap().commit, Index(2));
        log.commit_to(Index(1));
        assert_eq!(log.commit(), Index(2), "the commit index never shrinks");
    }

    #[test]
    #[should_panic(expected = "a committed entry is never truncated")]
    fn a_committed_entry_is_never_truncated() {
        let mut log = log();
        append(&mut log, 1, 2);
        log.commit_to(Index(2));
        log.truncate_from(Index(2));
    }

    #[test]
    #[should_panic(expected = "a peer votes once in a term")]
    fn a_term_has_one_vote() {
        let mut log = log();
        log.set_term(Term(1), Some(Incarnation(1)));
        log.set_term(Term(1), Some(Incarnation(2)));
    }

    #[test]
    #[should_panic(expected = "a snapshot covers only committed and durable entries")]
    fn a_snapshot_is_never_ahead_of_the_disk() {
        let mut log = log();
        append(&mut log, 1, 2);
        log.commit_to(Index(2));
        log.compact(meta(1, 2), 0);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Append(usize),
        Truncate(u64),
        Commit(u64),
        Install(u64),
        Compact(u64),
        Vote,
        Write,
        Persist,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (1..5_usize).prop_map(Step::Append),
            2 => (0..6_u64).prop_map(Step::Truncate),
            2 => (0..6_u64).prop_map(Step::Commit),
            1 => (1..9_u64).prop_map(Step::Install),
            1 => (0..6_u64).prop_map(Step::Compact),
            1 => Just(Step::Vote),
            3 => Just(Step::Write),
            3 => Just(Step::Persist),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        #[test]
        fn invariants_hold_after_any_steps(steps in prop::collection::vec(step(), 1..60)) {
            let mut log = log();
            let mut store = MemStorage::default();
            let mut term = 1;
            let mut unreported = VecDeque::new();
            let mut model: std::collections::BTreeMap<Index, Term> = std::collections::BTreeMap::new();
            let mut durable_model;

            for step in steps {
                let before = log.commit();
                let commit = log.commit();
                match step {
                    Step::Append(count) => {
                        append(&mut log, term, count);
                        let first = log.last().0 + 1 - count as u64;
                        model.extend((first..=log.last().0).map(|index| (Index(index), Term(term))));
                    }
                    Step::Truncate(back) => {
                        let from = Index(log.last().0.saturating_sub(back)).max(commit.next());
                        log.truncate_from(from);
                        model.split_off(&from);
                        term += 1;
                        append(&mut log, term, 1);
                        model.insert(log.last(), Term(term));
                    }
                    Step::Commit(ahead) => log.commit_to(Index(commit.0 + ahead)),
                    Step::Install(ahead) => {
                        term += 1;
                        log.install(meta(term, commit.0 + ahead));
                        model.clear();
                    }
                    Step::Compact(keep) => {
                        let index = log.may_apply();
                        if log.snapshot().is_none_or(|old| old.position.index < index) && index > log.base().index {
                            log.compact(meta(log.term_at(index).unwrap().0, index.0), keep);
                            model = model.split_off(&log.base().index.next());
                        }
                    }
                    Step::Vote => log.set_term(log.term().next(), Some(Incarnation(1))),
                    Step::Write => unreported.extend(log.take_write()),
                    Step::Persist => {
                        if let Some(write) = unreported.pop_front() {
                            store.write(&write).unwrap();
                            log.persisted(write.token);
                        }
                    }
                }

                prop_assert!(log.base().index <= log.stable && log.stable <= log.submitted);
                prop_assert!(log.submitted <= log.last());
                prop_assert!(log.base().index <= log.commit() && log.commit() <= log.last() && before <= log.commit());
                prop_assert!(log.first_cached() <= log.stable().next());
                for (index, term) in &model {
                    prop_assert_eq!(log.term_at(*index), Some(*term));
                }
                prop_assert_eq!(log.last(), model.keys().last().copied().unwrap_or(log.base().index));

                // The store holds what counts as durable, unless a later truncation or discard is pending.
                durable_model = store.restored();
                for index in log.base().index.next().0..=log.stable().0 {
                    prop_assert_eq!(durable_model.term_at(Index(index)), log.term_at(Index(index)));
                }
            }

            unreported.extend(log.take_write());
            for write in unreported {
                store.write(&write).unwrap();
                log.persisted(write.token);
            }
            let mut durable = store.restored();
            durable.hard_state.commit = log.commit();
            prop_assert_eq!(&durable, &log.state);
            prop_assert_eq!(log.stable(), log.last());
        }
    }
}
