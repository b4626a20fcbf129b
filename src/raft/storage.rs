//! The durable state of a peer: what a store returns at startup, and how writes change it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::raft::{Configuration, Entry, HardState, Payload, SnapshotMeta, Verdict, Write};
use crate::types::{Digest, Incarnation, Index, LogPosition, NodeAddr, Term};

/// The state from which a peer starts: everything Raft needs except the entries, which stay in the store.
///
/// Every store computes it by replaying its writes through [`PersistentState::replay`], so that all stores agree on the
/// meaning of a [`Write`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersistentState {
    /// The term, the vote and a lower bound of the commit index.
    pub hard_state: HardState,
    /// The latest snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// The position just before the first entry of the log.
    pub base: LogPosition,
    /// The last entry's index; equals `base.index` when the log is empty.
    pub last: Index,
    /// The last entry's time; for an empty log, the time at `base`.
    pub last_time_ms: u64,
    /// The first position of each term in the log, oldest first.
    pub terms: Vec<LogPosition>,
    /// The configurations in the log with their indexes, oldest first.
    pub configurations: Vec<(Index, Configuration)>,
    /// The verdicts in the log with their indexes, oldest first.
    pub verdicts: Vec<(Index, Verdict)>,
    /// The upgrades in the log: the index of each, and the component that it needs, oldest first.
    pub upgrades: Vec<(Index, Digest)>,
    /// The current addresses of peers whose nodes have moved. The configurations here have these addresses. The entries
    /// of the log keep the old ones, since the hash chain covers them.
    pub moved: Arc<BTreeMap<Incarnation, NodeAddr>>,
}

/// A write that is inconsistent with the current state. During recovery this means that the store is corrupt; at any
/// other time it is a bug in the caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidWrite {
    /// The entries do not follow the last one.
    #[error("entry {found} cannot follow entry {last}")]
    Gap {
        /// The last index in the log.
        last: Index,
        /// The index of the entry that should have followed.
        found: Index,
    },
    /// The log already begins after a later entry.
    #[error("the log already begins after entry {base}: it cannot be cut back to begin after entry {found}")]
    Backwards {
        /// The index just before the log.
        base: Index,
        /// The index that the write names.
        found: Index,
    },
}

impl PersistentState {
    /// Applies one write.
    ///
    /// # Errors
    /// [`InvalidWrite`]; the state is then undefined and must not be used.
    pub fn replay(&mut self, write: &Write) -> Result<(), InvalidWrite> {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(snapshot) = &write.snapshot {
            self.snapshot = Some((**snapshot).clone());
        }
        if let Some(base) = write.discard_through {
            if base.index < self.base.index {
                return Err(InvalidWrite::Backwards { base: self.base.index, found: base.index });
            }
            self.discard_through(base);
        }
        if let Some(from) = write.truncate_from {
            self.truncate_from(from);
        }
        write.entries.iter().try_for_each(|entry| self.append(entry))
    }

    /// Overrides the addresses in the log for peers whose nodes have moved.
    #[must_use]
    pub fn with_moved(mut self, moved: Arc<BTreeMap<Incarnation, NodeAddr>>) -> Self {
        self.configurations.iter_mut().for_each(|(_, configuration)| configuration.move_members(&moved));
        self.moved = moved;
        self.snapshot = self.snapshot.take().map(|meta| self.at_present_nodes(meta));
        self
    }

    /// Returns a snapshot's metadata with the members' current addresses.
    #[must_use]
    pub fn at_present_nodes(&self, mut meta: SnapshotMeta) -> SnapshotMeta {
        meta.configuration.move_members(&self.moved);
        meta
    }

    pub(super) fn discard_through(&mut self, base: LogPosition) {
        let term_after = self.term_at(base.index.next());
        self.terms.retain(|start| start.index > base.index);
        if let Some(term) = term_after {
            let start = LogPosition::new(term, base.index.next());
            if self.terms.first().is_none_or(|first| first.index > start.index) {
                self.terms.insert(0, start);
            }
        }
        self.configurations.retain(|(index, _)| *index > base.index);
        self.verdicts.retain(|(index, _)| *index > base.index);
        self.upgrades.retain(|(index, _)| *index > base.index);
        self.base = base;
        self.last = self.last.max(base.index);
        self.take_time_of_base();
    }

    pub(super) fn truncate_from(&mut self, from: Index) {
        self.terms.retain(|start| start.index < from);
        self.configurations.retain(|(index, _)| *index < from);
        self.verdicts.retain(|(index, _)| *index < from);
        self.upgrades.retain(|(index, _)| *index < from);
        self.last = self.last.min(from.prev()).max(self.base.index);
        self.take_time_of_base();
    }

    /// Sets the time of an empty log to that of the snapshot before it. (A truncation that leaves entries is followed
    /// by an append in the same write, which has its own time.)
    fn take_time_of_base(&mut self) {
        let at_base = self.snapshot.as_ref().filter(|snapshot| snapshot.position == self.base);
        if self.last == self.base.index
            && let Some(snapshot) = at_base
        {
            self.last_time_ms = snapshot.time_ms;
        }
    }

    pub(super) fn append(&mut self, entry: &Entry) -> Result<(), InvalidWrite> {
        if entry.index != self.last.next() {
            return Err(InvalidWrite::Gap { last: self.last, found: entry.index });
        }

        if self.terms.last().is_none_or(|start| start.term != entry.term) {
            self.terms.push(entry.position());
        }
        match &entry.payload {
            Payload::Membership(configuration) => {
                let mut configuration = (**configuration).clone();
                configuration.move_members(&self.moved);
                self.configurations.push((entry.index, configuration));
            }
            Payload::Verdict(verdict) => self.verdicts.push((entry.index, (**verdict).clone())),
            Payload::Upgrade(upgrade) => self.upgrades.push((entry.index, upgrade.to)),
            Payload::Noop | Payload::Data(_) => {}
        }

        self.last = entry.index;
        self.last_time_ms = entry.time_ms;
        Ok(())
    }

    /// The term of the entry at `index`, if the log holds it or begins just after it.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index < self.base.index || index > self.last {
            return None;
        }
        let run = self.terms.partition_point(|start| start.index <= index);
        Some(self.terms[run - 1].term)
    }

    /// The last entry's position, or the base.
    #[must_use]
    pub fn last_position(&self) -> LogPosition {
        LogPosition::new(self.terms.last().map_or(self.base.term, |start| start.term), self.last)
    }

    /// The last index up to `index` whose entry is not of a later term than `term`. If both peers backtrack this way,
    /// they skip whole terms at a time (thesis section 3.5). Before the base the terms are unknown, and the result is
    /// only an upper bound.
    pub(super) fn last_not_after(&self, index: Index, term: Term) -> Index {
        let later_run = self.terms.partition_point(|start| start.term <= term);
        let bound = self.terms.get(later_run).map_or(self.last, |start| start.index.prev());
        let all_later = bound <= self.base.index && self.base.term > term;
        index.min(if all_later { self.base.index.prev() } else { bound })
    }

    /// The configuration in effect at `index`, which must not be before the snapshot: the newest in the log up to
    /// there, or else the snapshot's (thesis section 4.1). `None` on a peer that has received none yet.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> Option<&Configuration> {
        let in_log = self.configurations.iter().rev().find(|(at, _)| *at <= index);
        in_log.map(|(_, configuration)| configuration).or(self.snapshot.as_ref().map(|meta| &meta.configuration))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::raft::{LogRead, MemStorage, Upgrade, WriteToken};
    use crate::types::Incarnation;

    #[test]
    fn new_addresses_also_apply_to_later_entries() {
        let membership = |index| entry(1, index, true);
        let node = |state: &PersistentState, index| {
            let configuration = state.configuration_at(Index(index)).unwrap();
            configuration.address(Incarnation(index)).unwrap().to_string()
        };
        let mut disk = MemStorage::default();
        disk.write(&Write { entries: vec![membership(1)], ..Write::new(WriteToken(1)) }).unwrap();
        let moved = [1, 2].map(|id| (Incarnation(id), "new:1".parse().unwrap())).into();
        let mut state = disk.restored().with_moved(Arc::new(moved));
        let later = Write { entries: vec![membership(2), membership(3)], ..Write::new(WriteToken(2)) };
        state.replay(&later).unwrap();
        assert_eq!([1, 2, 3].map(|index| node(&state, index)), ["p@new:1", "p@new:1", "p@h:1"]);
    }

    /// A reference model: a plain list that never discards entries.
    #[derive(Default)]
    struct Naive {
        base: Index,
        entries: Vec<Entry>,
    }

    impl Naive {
        fn last(&self) -> Index {
            self.entries.last().map_or(self.base, |entry| entry.index)
        }

        fn term_at(&self, index: Index) -> Option<Term> {
            self.entries.iter().find(|entry| entry.index == index).map(|entry| entry.term)
        }

        fn last_not_after(&self, index: Index, term: Term) -> Option<Index> {
            let fits = |entry: &&Entry| entry.index <= index && entry.term <= term;
            self.entries.iter().rev().find(fits).map(|entry| entry.index)
        }
    }

    fn entry(term: u64, index: u64, is_membership: bool) -> Entry {
        let voters = [(Incarnation(index), "p@h:1".parse().expect("a peer"))].into();
        let payload = if is_membership { Payload::Membership(Configuration::of(voters).into()) } else { Payload::Noop };
        Entry { term: Term(term), index: Index(index), time_ms: index * 10, payload }
    }

    /// How far from the end to truncate, how far after the base to discard, and what to append.
    type Step = (Option<u64>, Option<u64>, Vec<(u64, bool)>);

    fn step() -> impl Strategy<Value = Step> {
        let truncate = prop::option::weighted(0.3, 0..4_u64);
        let discard = prop::option::weighted(0.3, 0..5_u64);
        (truncate, discard, prop::collection::vec((0..2_u64, prop::bool::weighted(0.2)), 1..5))
    }

    proptest! {
        #[test]
        fn replay_agrees_with_a_plain_list(steps in prop::collection::vec(step(), 1..15)) {
            let mut store = MemStorage::default();
            let mut naive = Naive::default();
            let mut term = 1;

            for (number, (truncate, discard, appends)) in (1..).zip(steps) {
                let mut write = Write::new(WriteToken(number));
                if let Some(forward) = discard {
                    let index = Index(naive.base.0 + forward).min(naive.last());
                    if let Some(term) = naive.term_at(index) {
                        write.discard_through = Some(LogPosition::new(term, index));
                        naive.base = index;
                    }
                }
                if let Some(back) = truncate {
                    let from = Index(naive.last().0.saturating_sub(back)).max(naive.base.next());
                    write.truncate_from = Some(from);
                    naive.entries.retain(|entry| entry.index < from);
                    term += 1;
                }
                for (newer, is_membership) in appends {
                    term += newer;
                    let entry = entry(term, naive.last().0 + 1, is_membership);
                    naive.entries.push(entry.clone());
                    write.entries.push(entry);
                }
                store.write(&write).expect("writes fit");

                let restored = store.restored();
                prop_assert_eq!((restored.base.index, restored.last), (naive.base, naive.last()));
                prop_assert_eq!(restored.last_time_ms, naive.last().0 * 10);
                prop_assert!(restored.terms.is_sorted_by(|run, next| run.term < next.term && run.index < next.index));
                for index in (naive.base.0..=naive.last().0 + 1).map(Index) {
                    let term = naive.term_at(index).unwrap_or_default();
                    prop_assert_eq!(restored.term_at(index).unwrap_or_default(), term);
                    if let Some(expected) = naive.last_not_after(index, Term(4)).filter(|at| *at >= naive.base) {
                        prop_assert_eq!(restored.last_not_after(index, Term(4)), expected);
                    } else if naive.base > Index::ZERO {
                        prop_assert!(restored.last_not_after(index, Term(4)) < naive.base);
                    }
                }

                let configurations = naive.entries.iter().filter(|entry| entry.index > naive.base);
                let is_membership = |entry: &&Entry| matches!(entry.payload, Payload::Membership(_));
                let expected: Vec<_> = configurations.filter(is_membership).map(|entry| entry.index).collect();
                let found: Vec<_> = restored.configurations.iter().map(|(index, _)| *index).collect();
                prop_assert_eq!(found, expected);

                let read = LogRead {
                    purpose: crate::raft::LogReadPurpose::Apply,
                    from: naive.base.next(),
                    to: naive.last(),
                    max_bytes: usize::MAX,
                };
                let kept = naive.entries.iter().filter(|entry| entry.index > naive.base);
                prop_assert_eq!(store.read(&read), kept.cloned().collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn verdicts_are_removed_with_their_entries() {
        let mut restored = PersistentState::default();
        for index in 1..=5 {
            let verdict = Verdict { on: Index(index - 1), ruling: bytes::Bytes::new() };
            restored.append(&Entry { payload: Payload::Verdict(verdict.into()), ..entry(1, index, false) }).unwrap();
        }
        restored.discard_through(LogPosition::new(Term(1), Index(2)));
        restored.truncate_from(Index(5));
        assert_eq!(restored.verdicts.iter().map(|(index, _)| index.0).collect::<Vec<_>>(), [3, 4]);
    }

    #[test]
    fn upgrades_are_removed_with_their_entries() {
        let mut restored = PersistentState::default();
        let component = |index: u64| Digest::of(&index.to_le_bytes());
        for index in 1..=5 {
            let upgrade = Upgrade { from: component(0), to: component(index), migration: None };
            restored.append(&Entry { payload: Payload::Upgrade(upgrade.into()), ..entry(1, index, false) }).unwrap();
        }
        restored.discard_through(LogPosition::new(Term(1), Index(2)));
        restored.truncate_from(Index(5));
        assert_eq!(restored.upgrades, [3, 4].map(|index| (Index(index), component(index))));
    }

    #[test]
    fn writes_that_do_not_fit_are_refused() {
        let mut store = MemStorage::default();
        let mut write = Write::new(WriteToken(1));
        write.entries = vec![entry(1, 2, false)];
        assert_eq!(store.write(&write), Err(InvalidWrite::Gap { last: Index(0), found: Index(2) }));

        let mut store = MemStorage::default();
        let mut write = Write::new(WriteToken(1));
        write.discard_through = Some(LogPosition::new(Term(1), Index(5)));
        store.write(&write).unwrap();
        write.discard_through = Some(LogPosition::new(Term(1), Index(4)));
        assert_eq!(store.write(&write), Err(InvalidWrite::Backwards { base: Index(5), found: Index(4) }));
    }

    #[test]
    fn a_snapshot_beyond_the_log_restarts_it_at_the_snapshots_position_and_time() {
        let mut store = MemStorage::default();
        let mut write = Write::new(WriteToken(1));
        write.entries = vec![entry(1, 1, true), entry(1, 2, false)];
        store.write(&write).unwrap();
        let position = LogPosition::new(Term(3), Index(9));
        let mut write = Write::new(WriteToken(2));
        write.snapshot = Some(SnapshotMeta { position, time_ms: 77, configuration: Configuration::default() }.into());
        write.discard_through = Some(position);
        write.truncate_from = Some(Index(10));
        store.write(&write).unwrap();
        let restored = store.restored();
        assert_eq!((restored.last_position(), restored.last_time_ms), (position, 77));
        assert_eq!(restored.configuration_at(Index(9)), Some(&Configuration::default()));
        assert_eq!(store.entries().count(), 0);
    }
}
