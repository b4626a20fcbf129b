//! Keeps a cluster working on disks whose syncs take longer than the election timeout.
//!
//! A leader applies only what its own disk has stored, while its heartbeats prevent an election. So it steps down if its
//! disk stalls, but only if a quorum of others is much faster. That they have stored an entry first proves nothing: on
//! equal disks, a write takes one sync or two, depending on whether another sync is in progress.
//!
//! An election takes two syncs in a row, the candidate's and the voter's. Three rules keep the next election from
//! interrupting it, and none of them delays one whose syncs are fast:
//! - A peer whose vote is not durable yet, or whose disk is stalled, takes no part in pre-votes.
//! - Neither does a candidate until voters with disks like its own can have answered. Only then does its timeout begin.
//! - Its voters' disks can be slower than that, so their votes still count during its next pre-vote.

use crate::raft::role::Role;
use crate::raft::{Message, Raft, quorum};
use crate::types::{Incarnation, Index};

/// A leader steps down once its disk has taken this many times as long as a quorum of others.
const MAX_SLOWDOWN: u32 = 4;

/// A leader waits for its disk, and a candidate for those of its voters, for at most this many election timeouts. The
/// others might be able to continue without a leader that cannot tell, because it does not reach all of them.
const MAX_WAIT_TIMEOUTS: u32 = 40;

/// A voter answers within this many syncs: one that is in progress, and that of its vote.
const VOTER_SYNCS: u32 = 2;

impl Raft {
    /// Whether this leader's disk holds up a cluster that would do better without it.
    pub(super) fn is_disk_holding_up_others(&self) -> bool {
        if !self.is_disk_stalled() {
            return false;
        }

        let others_ticks = self.role.expect_leader().quorum_latency.ticks();
        let is_overtaken = self.stored_by_others() > self.log.stable();
        let is_much_slower = self.disk_silent_ticks >= others_ticks.saturating_mul(MAX_SLOWDOWN);
        (is_overtaken && is_much_slower) || self.disk_silent_ticks >= self.max_disk_wait_ticks()
    }

    pub(super) fn tick_quorum_latency(&mut self) {
        let stored = self.stored_by_others();
        let last = self.log.last();
        self.role.expect_leader_mut().quorum_latency.tick(stored, last);
    }

    /// Whether this peer neither starts nor answers pre-votes for now.
    pub(super) fn waits_for_disks(&self) -> bool {
        self.is_disk_stalled() || self.is_election_waiting()
    }

    /// Whether this peer takes part in an election that waits for a disk.
    pub(super) fn is_election_waiting(&self) -> bool {
        self.is_storing_vote() || matches!(&self.role, Role::Candidate(candidacy) if candidacy.voter_wait_ticks > 0)
    }

    /// Counts a tick in which this candidate waits for its own disk, or for those of its voters.
    pub(super) fn tick_waiting_election(&mut self) {
        let is_storing = self.is_storing_vote();
        let max_ticks = self.max_disk_wait_ticks();
        let wait_ticks = &mut self.role.expect_candidacy_mut().voter_wait_ticks;
        *wait_ticks = if is_storing { wait_ticks.saturating_add(VOTER_SYNCS).min(max_ticks) } else { *wait_ticks - 1 };
    }

    /// Asks a voter again that has started a pre-vote. It does not wait for its disk, so a message was lost.
    pub(super) fn repeat_vote_request(&mut self, voter: Incarnation) {
        let is_unanswered = matches!(&self.role, Role::Candidate(candidacy) if candidacy.vote(voter).is_none());
        if is_unanswered && !self.is_storing_vote() {
            self.send_durable(voter, Message::Vote { last: self.log.last_position(), appointed: false });
        }
    }

    /// Whether a write has been pending for an election timeout.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.disk_silent_ticks >= self.config.election_ticks
    }

    /// Whether this peer has cast a vote that is not durable yet.
    fn is_storing_vote(&self) -> bool {
        self.held.iter().any(|(_, held)| matches!(held.message, Message::Vote { .. } | Message::VoteReply { .. }))
    }

    /// The last entry that is durable on a quorum without this leader.
    fn stored_by_others(&self) -> Index {
        let leader = self.role.expect_leader();
        let stored = |voter| leader.progress.get(&voter).map_or(Index::ZERO, |progress| progress.acknowledged());
        quorum::reached(self.log.configuration(), stored).unwrap_or_default()
    }

    fn max_disk_wait_ticks(&self) -> u32 {
        self.config.election_ticks.saturating_mul(MAX_WAIT_TIMEOUTS)
    }
}
