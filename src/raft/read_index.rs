//! Linearizable reads without log entries (thesis section 6.4).

use crate::raft::quorum::{self, Tally};
use crate::raft::role::Role;
use crate::raft::{Message, Raft, ReadError, ReadId, ReadReady};
use crate::types::{Incarnation, Index};
use crate::util::fault_injection::{self, Bug};

impl Raft {
    /// Whether reads had better go to another peer: for an election timeout, this one has neither led nor heard a leader,
    /// or its disk has finished no write.
    #[must_use]
    pub fn holds_up_reads(&self) -> bool {
        !self.is_leader() && (self.leader_silent_ticks >= self.config.election_ticks || self.is_disk_stalled())
    }

    /// Adds a read on the leader, its own or a follower's.
    pub(super) fn read_at_leader(&mut self, requester: Option<Incarnation>, id: ReadId) -> Result<(), ReadError> {
        self.wake();
        let Role::Leader(leader) = &mut self.role else { return Err(ReadError::NoLeader) };
        if leader.reads.is_full() {
            return Err(ReadError::TooManyReads);
        }
        // Until an entry of its term is committed, the leader does not know the commit index.
        leader.reads.add(requester, id, self.log.commit().max(leader.term_start));
        leader.flush = true;
        if fault_injection::is_injected(Bug::ReadWithoutReadIndex) {
            self.answer_reads(u64::MAX);
        }
        Ok(())
    }

    pub(super) fn on_read_index(&mut self, from: Incarnation, id: ReadId) {
        if !self.is_confirmed_by_request(from) {
            if let Err(error) = self.read_at_leader(Some(from), id) {
                tracing::debug!(me = %self.id, %from, %error, "dropped a follower's read; the follower will ask again");
            }
            return;
        }
        self.wake();
        self.answer_read(Some(from), id, self.log.commit());
        self.role.expect_leader_mut().flush = true;
    }

    /// Whether a follower's read request itself confirms the leader. The request carries the leader's term, which
    /// proves that the follower had not voted in a later one, as a heartbeat reply would. With three voters, the two
    /// are a quorum. The leader must know the commit index.
    fn is_confirmed_by_request(&self, requester: Incarnation) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let confirms = |voter| Some(voter == self.id || voter == requester);
        self.log.commit() >= leader.term_start && quorum::tally(self.log.configuration(), confirms) == Tally::Won
    }

    /// The latest heartbeat round that a quorum has answered.
    fn confirmed_round(&self) -> u64 {
        let leader = self.role.expect_leader();
        let answered = |voter| match leader.progress.get(&voter) {
            _ if voter == self.id => u64::MAX,
            Some(progress) => progress.round,
            None => 0,
        };
        quorum::reached(self.log.configuration(), answered).unwrap_or(0)
    }

    /// Answers the reads that wait for the round `confirmed` or an earlier one, if the leader knows the commit index.
    fn answer_reads(&mut self, confirmed: u64) {
        if self.log.commit() < self.role.expect_leader().term_start {
            return;
        }
        while let Some(read) = self.role.expect_leader_mut().reads.pop_confirmed(confirmed) {
            self.answer_read(read.requester, read.id, read.index);
        }
    }

    fn answer_read(&mut self, requester: Option<Incarnation>, id: ReadId, index: Index) {
        let leader = self.role.expect_leader_mut();
        assert!(index >= leader.term_start, "a read sees all that earlier leaders have committed");
        assert!(index <= self.log.commit(), "a read index is committed");
        let Some(to) = requester else { return self.out.reads.push(ReadReady { id, index }) };
        // The follower serves the read only after it has learned of this commit index.
        if let Some(progress) = leader.progress.get_mut(&to) {
            progress.is_urgent = true;
        }
        self.send(to, Message::ReadIndexReply { id, index });
    }

    /// Answers the reads whose round is confirmed, and begins the next round if reads wait for it.
    pub(super) fn serve_reads(&mut self) {
        if !self.role.expect_leader().reads.is_waiting() {
            return;
        }
        self.answer_reads(self.confirmed_round());
        if self.role.expect_leader().reads.is_round_due() {
            self.begin_read_round();
        }
    }

    /// Forwards a read on this peer to the leader.
    pub(super) fn forward_read(&mut self, id: ReadId) -> Result<(), ReadError> {
        self.wake();
        let follower = self.role.expect_follower_mut();
        let leader = follower.leader.ok_or(ReadError::NoLeader)?;
        if follower.reads.is_full() {
            return Err(ReadError::TooManyReads);
        }
        follower.reads.add(id);
        self.send(leader, Message::ReadIndex { id });
        Ok(())
    }

    pub(super) fn on_read_index_reply(&mut self, from: Incarnation, id: ReadId, index: Index) {
        if let Role::Follower(follower) = &mut self.role
            && follower.leader == Some(from)
            && follower.reads.remove(id)
        {
            self.out.reads.push(ReadReady { id, index });
        }
    }
}
