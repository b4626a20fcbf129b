//! Linearizable reads without log entries (thesis section 6.4).

use std::collections::{BTreeMap, VecDeque};

use crate::raft::quorum::{self, Tally};
use crate::raft::role::Role;
use crate::raft::{Message, Raft, ReadError, ReadId, ReadReady};
use crate::types::{Incarnation, Index};
use crate::util::fault_injection::{self, Bug};

/// Maximum number of reads that can wait on a leader, or on a follower for its leader's reply.
pub const MAX_WAITING_READS: usize = 16_384;

/// The pending reads of a leader. Each waits for a heartbeat round that starts after it arrived: a quorum of replies
/// proves that no later leader had committed anything by then. All reads that arrive during one round share the next.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadRounds {
    started: u64,
    waiting: VecDeque<WaitingRead>,
}

/// A read that waits for its round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WaitingRead {
    /// The follower that asked; `None` for the leader's own reads.
    pub(super) requester: Option<Incarnation>,
    pub(super) id: ReadId,
    /// The index that the machine must have applied.
    pub(super) index: Index,
    round: u64,
}

impl ReadRounds {
    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= MAX_WAITING_READS
    }

    /// Whether any read is waiting.
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Adds a read that waits for the next round.
    pub(super) fn add(&mut self, requester: Option<Incarnation>, id: ReadId, index: Index) {
        self.waiting.push_back(WaitingRead { requester, id, index, round: self.started + 1 });
    }

    /// Whether reads are waiting and all of them need a new round.
    pub(super) fn is_round_due(&self) -> bool {
        self.waiting.front().is_some_and(|read| read.round > self.started)
    }

    /// Begins a round and returns its number.
    pub(super) fn start_round(&mut self) -> u64 {
        self.started += 1;
        self.started
    }

    /// The most recently started round.
    pub(super) fn started(&self) -> u64 {
        self.started
    }

    /// Removes the next read whose round is at most `round`, the latest one that a quorum has answered.
    pub(super) fn pop_confirmed(&mut self, round: u64) -> Option<WaitingRead> {
        self.waiting.pop_front_if(|read| read.round <= round)
    }

    /// The leader's own waiting reads.
    pub(super) fn own(&self) -> impl Iterator<Item = ReadId> {
        self.waiting.iter().filter(|read| read.requester.is_none()).map(|read| read.id)
    }
}

/// Reads that a follower has forwarded to its leader, with the ticks that each has waited.
#[derive(Clone, Debug, Default)]
pub(super) struct ForwardedReads {
    waited: BTreeMap<ReadId, u32>,
}

impl ForwardedReads {
    pub(super) fn is_empty(&self) -> bool {
        self.waited.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waited.len() >= MAX_WAITING_READS
    }

    pub(super) fn add(&mut self, id: ReadId) {
        self.waited.insert(id, 0);
    }

    /// Removes a read. Returns whether it was waiting.
    pub(super) fn remove(&mut self, id: ReadId) -> bool {
        self.waited.remove(&id).is_some()
    }

    /// Advances the timers by one tick. Removes and returns the reads that have waited for `max_ticks`.
    pub(super) fn tick(&mut self, max_ticks: u32) -> Vec<ReadId> {
        self.waited.values_mut().for_each(|ticks| *ticks += 1);
        let late: Vec<_> = self.waited.iter().filter(|(_, ticks)| **ticks >= max_ticks).map(|(id, _)| *id).collect();
        self.waited.retain(|_, ticks| *ticks < max_ticks);
        late
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ReadId> {
        self.waited.keys().copied()
    }
}

impl Raft {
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
        self.answer_read((Some(from), id), self.log.commit());
        if let Role::Leader(leader) = &mut self.role {
            leader.flush = true;
        }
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
        let Role::Leader(leader) = &self.role else { return 0 };
        let answered = |voter| match leader.progress.get(&voter) {
            _ if voter == self.id => u64::MAX,
            Some(progress) => progress.round,
            None => 0,
        };
        quorum::reached(self.log.configuration(), answered).unwrap_or(0)
    }

    /// Answers the reads that wait for the round `confirmed` or an earlier one, if the leader knows the commit index.
    fn answer_reads(&mut self, confirmed: u64) {
        while let Role::Leader(leader) = &mut self.role
            && self.log.commit() >= leader.term_start
            && let Some(read) = leader.reads.pop_confirmed(confirmed)
        {
            self.answer_read((read.requester, read.id), read.index);
        }
    }

    fn answer_read(&mut self, (requester, id): (Option<Incarnation>, ReadId), index: Index) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(to) = requester else { return self.out.reads.push(ReadReady { id, index }) };
        // The follower serves the read only after it has learned of this commit index.
        leader.progress.get_mut(&to).into_iter().for_each(|progress| progress.is_urgent = true);
        self.send(to, Message::ReadIndexReply { id, index });
    }

    /// Answers the reads whose round is confirmed, and begins the next round if reads wait for it.
    pub(super) fn serve_reads(&mut self) {
        if !matches!(&self.role, Role::Leader(leader) if leader.reads.is_waiting()) {
            return;
        }
        self.answer_reads(self.confirmed_round());
        if let Role::Leader(leader) = &self.role
            && leader.reads.is_round_due()
        {
            self.begin_read_round();
        }
    }

    /// Forwards a read on this peer to the leader.
    pub(super) fn forward_read(&mut self, id: ReadId) -> Result<(), ReadError> {
        self.wake();
        let Role::Follower(follower) = &mut self.role else { return Err(ReadError::NoLeader) };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_share_the_round_after_the_running_one() {
        let mut reads = ReadRounds::default();
        assert!(!reads.is_round_due());
        reads.add(None, ReadId(1), Index(5));
        assert!(reads.is_round_due());
        assert_eq!(reads.start_round(), 1);
        reads.add(Some(Incarnation(2)), ReadId(2), Index(5));
        reads.add(None, ReadId(3), Index(6));
        assert!(!reads.is_round_due(), "the first read waits for round 1");
        assert_eq!(reads.pop_confirmed(1).map(|read| read.id), Some(ReadId(1)));
        assert_eq!(reads.pop_confirmed(1), None, "round 1 began before these came");
        assert!(reads.is_round_due());
        assert_eq!(reads.start_round(), 2);
        assert_eq!(reads.own().collect::<Vec<_>>(), [ReadId(3)]);
        assert_eq!(reads.pop_confirmed(7).map(|read| read.id), Some(ReadId(2)));
        assert_eq!(reads.pop_confirmed(7).map(|read| read.index), Some(Index(6)));
    }

    #[test]
    fn a_forwarded_read_times_out() {
        let mut reads = ForwardedReads::default();
        reads.add(ReadId(1));
        assert_eq!(reads.tick(2), []);
        reads.add(ReadId(2));
        assert_eq!(reads.tick(2), [ReadId(1)]);
        assert!(!reads.remove(ReadId(1)) && reads.remove(ReadId(2)));
    }
}
