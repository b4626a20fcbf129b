//! The reads that are waiting for a read index, on a leader and on a follower. `read_index` has the protocol.

use std::collections::{BTreeMap, VecDeque};

use crate::raft::ReadId;
use crate::types::{Incarnation, Index};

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
        debug_assert!(!self.is_full(), "waiting reads are bounded");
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
        debug_assert!(!self.is_full(), "forwarded reads are bounded");
        debug_assert!(!self.waited.contains_key(&id), "a read ID is used once");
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
