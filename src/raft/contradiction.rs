//! Handles a leader whose log conflicts with entries that this peer has committed.
//!
//! Raft rules this out as long as every peer keeps what it has acknowledged. But if the files of several peers were
//! rolled back to older copies, and no reachable peer knows it, they can elect a leader that lacks those entries. The
//! cluster then continues without them, and this peer might hold the last copy. It therefore preserves its log: it
//! accepts no snapshot, and does not vote for candidates that lack the entries. An operator must decide how to proceed.
//!
//! A malicious peer could fake such a conflict. The contradiction therefore ends as soon as a leader proves that it has
//! the entries committed here, and candidates whose last entry is from an earlier term than the conflicting one still
//! get votes.
//!
//! A restarted peer might not know that its last entries were committed, since the commit index is only written along
//! with other changes. Such entries are overwritten like any others.

use crate::raft::validate::InvalidMessage;
use crate::raft::{HardState, Raft};
use crate::types::{Incarnation, LogPosition, Term};

/// Evidence that the cluster has lost an entry that is committed here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contradiction {
    /// The committed entry. Those after it are lost as well, and possibly some before it.
    pub committed: LogPosition,
    /// The term of the leader's entry at that index. `None` if the contradiction was found before this peer restarted.
    pub(super) leader_entry_term: Option<Term>,
    /// The term of the leader that has the conflicting entry.
    pub(super) leader_term: Term,
}

impl Raft {
    /// Set if the cluster has continued without entries that are committed here.
    #[must_use]
    pub fn contradiction(&self) -> Option<Contradiction> {
        self.contradiction
    }

    /// Records that the leader's entry at `other` conflicts with a committed entry.
    pub(super) fn contradicted(&mut self, leader: Incarnation, other: LogPosition) {
        self.refuse(leader, InvalidMessage::ContradictsCommitted(other.index));
        let committed = LogPosition::new(self.log.term_at(other.index).unwrap_or_default(), other.index);
        let leader_entry_term = Some(other.term);
        let leader_term = self.term();
        let before = self.contradiction.replace(Contradiction { committed, leader_entry_term, leader_term });
        // This may replace a vote of this term. That is safe: `lacks_committed` refuses all other candidates in it.
        self.log.mark_vote(Some(HardState::CONTRADICTED));
        if before.is_none() {
            tracing::error!(me = %self.id, %committed, %other, %leader,
                "the cluster has lost an entry that is committed here, because files of other nodes were rolled back \
                 to older copies; this peer keeps its log as it is, and an operator must decide how to proceed");
        }
    }

    /// Restores the contradiction after a restart, from the marker that is stored in place of the vote.
    pub(super) fn remember_contradiction(&mut self) {
        if self.log.vote() == Some(HardState::CONTRADICTED) {
            let committed = self.committed();
            let leader_term = self.term();
            self.contradiction = Some(Contradiction { committed, leader_entry_term: None, leader_term });
        }
    }

    /// Whether the leader of the current term lacks entries that this peer has committed.
    pub(super) fn is_contradicted_in_term(&self) -> bool {
        self.contradiction.is_some_and(|contradiction| contradiction.leader_term == self.term())
    }

    /// Whether a candidate whose log ends at `last` might lack entries that this peer has committed.
    pub(super) fn lacks_committed(&self, last: LogPosition) -> bool {
        self.contradiction.is_some_and(|contradiction| {
            contradiction.leader_term == self.term()
                || contradiction.leader_entry_term.is_none_or(|term| last.term >= term)
        })
    }

    /// Ends the contradiction. Called when the leader of a later term has this peer's last committed entry, and
    /// therefore all earlier ones.
    pub(super) fn settle_contradiction(&mut self) {
        // Clearing the marker within that term would allow a second vote in it.
        assert!(!self.is_contradicted_in_term(), "only a later term ends a contradiction");
        if self.contradiction.take().is_some() {
            tracing::info!(me = %self.id, "the contradiction has ended: the leader has every entry committed here");
            if self.log.vote() == Some(HardState::CONTRADICTED) {
                self.log.mark_vote(None);
            }
        }
    }
}
