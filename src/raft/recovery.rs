//! Recovery of a cluster that has permanently lost its majority: one peer continues alone with the log that it has.
//!
//! That log might lack acknowledged entries that only the lost peers had, and its last entries might never have been
//! acknowledged. This violates Raft's guarantees, so an operator must request it while the peer is stopped.
//!
//! The lost peers might come back. They must neither disrupt the recovered cluster nor serve clients alongside it:
//!
//! - The recovered peer has a new [`Incarnation`], so their messages are not delivered to it. Its first entry has a
//!   term that they never reach, so every peer of the recovered cluster can tell that their terms are older.
//! - They are notified that the cluster was recovered without them, and stop participating ([`Raft::exclude`]).
//! - One of them might have the last copy of acknowledged entries. It finds out by comparing its log with an outline of
//!   the log that was recovered ([`Raft::first_missing_in`]).

use serde::{Deserialize, Serialize};

use crate::raft::{Configuration, Entry, HardState, Payload, PersistentState, Raft, Write, WriteToken};
use crate::types::{Incarnation, Index, LogPosition, PeerId, Term};

/// How many terms a recovery skips. Elections cannot close this gap, because each takes an election timeout.
const RECOVERY_TERMS: u64 = 1 << 20;

/// A summary of a recovered cluster's log, which former members compare with their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOutline {
    /// The last entry that was known to be committed.
    committed: Index,
    /// The last entry.
    last: Index,
    /// The first positions of the latest terms, oldest first.
    terms: Vec<LogPosition>,
}

impl LogOutline {
    /// Maximum number of terms in an outline. Entries of earlier terms count as missing, unless they are known to be
    /// committed.
    const MAX_TERMS: usize = 64;

    /// The outline of a stopped peer's log.
    #[must_use]
    pub fn of(state: &PersistentState) -> Self {
        let mut terms: Vec<_> = std::iter::once(state.base).chain(state.terms.iter().copied()).collect();
        terms.drain(..terms.len().saturating_sub(Self::MAX_TERMS));
        Self { committed: state.committed(), last: state.last, terms }
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        let start = self.terms.iter().rev().find(|start| start.index <= index)?;
        (index <= self.last).then_some(start.term)
    }
}

impl PersistentState {
    /// The last entry that is known to be committed.
    #[must_use]
    pub fn committed(&self) -> Index {
        let snapshot = self.snapshot.as_ref().map_or(Index::ZERO, |meta| meta.position.index);
        self.hard_state.commit.min(self.last).max(snapshot).max(self.base.index)
    }
}

impl Write {
    /// Returns the write that makes a stopped peer the only member of its cluster, as `peer` with the new ID `id`. It
    /// commits all entries in the peer's log.
    #[must_use]
    pub fn recovery(state: &PersistentState, id: Incarnation, peer: PeerId) -> Self {
        let before = state.hard_state.term.max(state.last_position().term);
        let term = Term(before.0 + RECOVERY_TERMS);
        let index = state.last.next();
        let configuration = Configuration::of([(id, peer)].into());
        let payload = Payload::Membership(configuration.into());
        Self {
            hard_state: Some(HardState { term, vote: None, commit: index }),
            entries: vec![Entry { term, index, time_ms: state.last_time_ms, payload }],
            ..Self::new(WriteToken::default())
        }
    }
}

impl Raft {
    /// Whether the cluster was recovered between two terms. This allows for former members having held further
    /// elections.
    #[must_use]
    pub fn is_recovered_between(earlier: Term, later: Term) -> bool {
        later.0.saturating_sub(earlier.0) >= RECOVERY_TERMS / 2
    }

    /// Marks this peer as excluded because its cluster was recovered without it. It no longer votes, leads or follows.
    /// The marker is written with the next [`Ready`](crate::raft::Ready) and survives restarts. The call is idempotent.
    pub fn exclude(&mut self) {
        if self.is_excluded() {
            return;
        }
        tracing::error!(me = %self.id, last = %self.log.last(),
            "the cluster of this peer was recovered from the files of another one: this peer no longer participates");
        self.become_follower(self.term(), None);
        self.log.mark_vote(Some(HardState::EXCLUDED));
        self.held.clear();
        self.out.messages.clear();
        self.out.snapshots.clear();
    }

    /// Whether this peer has stopped participating because its cluster was recovered without it.
    #[must_use]
    pub fn is_excluded(&self) -> bool {
        self.log.vote() == Some(HardState::EXCLUDED)
    }

    /// Returns the first local entry, if any, that the recovered log lacks and that might have been acknowledged.
    #[must_use]
    pub fn first_missing_in(&self, recovered: &LogOutline) -> Option<Index> {
        let base = self.log.base().index;
        let last = self.log.last();
        let terms_at = |index| (self.log.term_at(index), recovered.term_at(index));
        let is_equal = |index| matches!(terms_at(index), (Some(here), Some(there)) if here == there);

        // The recovered log lacks nothing up to `equal`.
        let mut equal = recovered.committed;
        if last <= equal {
            return None;
        }
        // Entries that follow a conflict with a committed entry cannot have been committed.
        if matches!(terms_at(equal), (Some(here), Some(there)) if here != there) {
            return None;
        }

        // Compacted entries cannot be compared, but an equal base implies that they are equal (Log Matching).
        if base > equal {
            if !is_equal(base) {
                return Some(equal.next());
            }
            equal = base;
        }

        while equal < last && is_equal(equal.next()) {
            equal = equal.next();
        }
        (equal < last).then(|| equal.next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Config, Envelope, MemStorage, Message};

    const ME: Incarnation = Incarnation(1);
    const OTHER: Incarnation = Incarnation(2);

    fn peer(id: Incarnation) -> PeerId {
        format!("p{}@h:1", id.0).parse().unwrap()
    }

    /// Returns a log with a bootstrap entry and one entry for each of `terms`, committed up to `committed`.
    fn disk(terms: &[u64], committed: u64) -> MemStorage {
        let voters = Configuration::of([ME, OTHER].map(|id| (id, peer(id))).into());
        let mut disk = MemStorage::default();
        disk.write(&Write::bootstrap(voters, 7)).unwrap();
        let entry = |(index, term): (u64, &u64)| Entry {
            term: Term(*term),
            index: Index(index),
            time_ms: 7,
            payload: Payload::Noop,
        };
        let entries: Vec<_> = (2..).zip(terms).map(entry).collect();
        let term = entries.last().map_or(Term(1), |entry| entry.term);
        let hard_state = Some(HardState { term, vote: Some(OTHER), commit: Index(committed) });
        disk.write(&Write { hard_state, entries, ..Write::new(WriteToken(1)) }).unwrap();
        disk
    }

    fn first_missing(here: &[u64], recovered: &[u64], committed: u64) -> Option<u64> {
        let raft = Raft::new(ME, Config::default(), disk(here, 1).restored(), 7);
        raft.first_missing_in(&LogOutline::of(disk(recovered, committed).state())).map(|index| index.0)
    }

    #[test]
    fn a_former_member_finds_the_first_entry_that_the_recovered_log_lacks() {
        assert_eq!(first_missing(&[1, 1, 1], &[1, 1, 1], 1), None, "equal logs");
        assert_eq!(first_missing(&[1, 1], &[1, 1, 2], 1), None, "a part of the recovered log");
        assert_eq!(first_missing(&[1, 1, 1, 2], &[1, 1], 3), Some(4), "more entries");
        assert_eq!(first_missing(&[1, 2, 2], &[1, 1, 1], 2), Some(3), "others instead of uncommitted ones");
        assert_eq!(first_missing(&[1, 1], &[1, 2, 2], 4), None, "entries that were never committed");
        assert_eq!(first_missing(&[1, 1, 1, 1], &[1, 2], 3), None, "the same with more of them");
    }

    #[test]
    fn compacted_entries_count_as_missing_unless_the_recovered_log_holds_the_base() {
        let compacted = |index: u64, term: u64| {
            let mut disk = disk(&[1, 1, 1, 1], 5);
            let base = LogPosition::new(Term(term), Index(index));
            disk.write(&Write { discard_through: Some(base), ..Write::new(WriteToken(2)) }).unwrap();
            Raft::new(ME, Config::default(), disk.restored(), 7)
        };
        let missing = |raft: Raft, terms: &[u64]| raft.first_missing_in(&LogOutline::of(disk(terms, 1).state()));
        assert_eq!(missing(compacted(4, 1), &[1, 1, 1, 1]), None);
        assert_eq!(missing(compacted(4, 1), &[1, 1, 1]), Some(Index(5)));
        assert_eq!(missing(compacted(4, 1), &[1]), Some(Index(2)), "what lies before the log is lost there as well");
    }

    #[test]
    fn a_recovered_peer_leads_alone_and_keeps_its_log() {
        let mut disk = disk(&[1, 3], 1);
        let alone = Incarnation(9);
        disk.write(&Write::recovery(disk.state(), alone, peer(alone))).unwrap();
        assert_eq!(disk.entries().count(), 4);
        let mut raft = Raft::new(alone, Config::default(), disk.restored(), 7);
        assert_eq!(raft.committed(), LogPosition::new(Term(3 + RECOVERY_TERMS), Index(4)));
        raft.campaign_if_leaderless();
        let write = raft.ready().write.unwrap();
        raft.persisted(write.token);
        assert!(raft.is_leader());
        assert!(Raft::is_recovered_between(Term(99), raft.term()));
        assert!(!Raft::is_recovered_between(raft.term(), Term(raft.term().0 + 99)));
    }

    #[test]
    fn an_excluded_peer_stays_inactive_after_a_restart() {
        let mut disk = disk(&[1], 1);
        let mut raft = Raft::new(ME, Config::default(), disk.restored(), 7);
        raft.exclude();
        disk.write(&raft.ready().write.unwrap()).unwrap();
        for mut raft in [raft, Raft::new(ME, Config::default(), disk.restored(), 7)] {
            let last = LogPosition::new(Term(9), Index(9));
            for message in [Message::PreVote { last }, Message::Vote { last, appointed: true }, Message::TimeoutNow] {
                raft.step(Envelope { from: OTHER, to: ME, term: Term(9), message }, 0);
            }
            (0..1000).for_each(|_| raft.tick(0));
            raft.campaign_if_leaderless();
            assert!(raft.is_excluded() && raft.ready().messages.is_empty() && !raft.is_leader());
        }
    }
}
