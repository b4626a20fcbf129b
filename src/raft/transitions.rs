//! The transitions between roles and terms (thesis section 3.3).

use rand::RngExt;

use crate::raft::role::{Follower, Role};
use crate::raft::{HardState, Raft};
use crate::types::{Incarnation, Term};

impl Raft {
    /// Becomes a follower in `term`, with or without a known leader. A later term than the current one is entered
    /// without a vote.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<Incarnation>) {
        assert!(term >= self.term(), "the term never goes back");
        assert_ne!(leader, Some(self.id), "a peer does not follow itself");

        if term > self.term() {
            self.enter_term(term, None);
        }
        let timeout_ticks = self.election_timeout();
        self.change_role(Role::Follower(Follower { leader, timeout_ticks, ..Follower::default() }));
    }

    /// Enters a term. Drops the messages that wait for a write, since they belong to an older term.
    pub(super) fn enter_term(&mut self, term: Term, vote: Option<Incarnation>) {
        assert!(term > self.term(), "a term is entered once");
        // The marker is stored in place of the vote, so a new term would erase it.
        assert!(!self.is_rolled_back() && !self.is_excluded(), "a rolled-back or excluded peer enters no term");

        self.log.set_term(term, vote.or(self.contradiction.map(|_| HardState::CONTRADICTED)));
        self.held.clear();
    }

    pub(super) fn change_role(&mut self, role: Role) {
        let old = std::mem::replace(&mut self.role, role);
        self.out.reads_lost.extend(old.own_reads());
    }

    /// A random election timeout, so that split votes are rare and resolved quickly (thesis section 3.4).
    pub(super) fn election_timeout(&mut self) -> u32 {
        let ticks = self.config.election_ticks;
        self.rng.random_range(ticks..2 * ticks)
    }
}
