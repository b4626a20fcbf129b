//! Quorum-first replication: a leader sends entries immediately only to the followers that it needs for a quorum. (The
//! Paxos literature calls such leaders thrifty.)
//!
//! An append costs the receiving node a packet, wake-ups, a disk sync and a call into the state machine, even if the
//! commit does not depend on that node. So the leader sends at once only to the *first group*: the followers that are
//! furthest ahead, just enough of them for a quorum. Entries for the other followers are *deferred*: they accumulate
//! until [`Raft::send_deferred`] sends them, at each tick or when the event loop calls it.
//!
//! The leader does not need to detect that a follower in the first group is slow or has failed. Another follower will
//! acknowledge its deferred entries, and so get further ahead and take the slow follower's place in the group.
//!
//! The drawback is that fewer followers have all committed entries when a leader dies. A follower that lacks a
//! committed entry cannot win an election. If that follower campaigns first, the cluster needs a second election
//! attempt.
//!
//! Two kinds of follower get entries without delay, because their clients are waiting: a follower whose read request
//! the leader has just answered, and a follower that has asked to get every entry at once (see `subscription`).
//!
//! This mode saves other messages too:
//! - A new commit index is deferred even for the first group, because the next append carries it anyway.
//! - Entries also show that the leader is alive, so followers that acknowledge them promptly get no heartbeats.
//! - Before it answers reads, a leader confirms with a round of heartbeats that it still leads. That round goes to just
//!   enough followers for a quorum: those that answered the latest rounds. If a read is still waiting at the next
//!   `send_deferred`, all followers get a heartbeat.

use std::cmp::Reverse;

use crate::raft::Raft;
use crate::raft::progress::{Progress, ProgressState};
use crate::raft::role::Role;
use crate::types::{Incarnation, PeerId};

/// Once more than this many entries are deferred for a follower, the leader sends them without further delay. This many
/// small entries still fit in one append and one disk sync.
const MAX_DEFERRED_ENTRIES: u64 = 1024;

impl Raft {
    /// Whether quorum-first replication is enabled. In that mode, a leader defers messages that no client waits for.
    #[must_use]
    pub fn is_quorum_first(&self) -> bool {
        self.config.is_quorum_first
    }

    /// Whether [`Raft::send_deferred`] has something to send.
    #[must_use]
    pub fn has_deferred(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.has_deferred) || self.has_unanswered_round()
    }

    /// Releases deferred messages into the next `Ready`. Some may stay deferred until a later call.
    ///
    /// Whenever [`Raft::has_deferred`] returns true, the caller must call this method a few milliseconds later.
    /// Messages are deferred only if [`is_quorum_first`](crate::raft::ConfigValues::is_quorum_first) is set.
    pub fn send_deferred(&mut self) {
        if self.has_unanswered_round() {
            self.broadcast_heartbeat();
        }
        if let Role::Leader(leader) = &mut self.role
            && leader.has_deferred
        {
            for progress in leader.progress.values_mut() {
                // Setting `is_urgent` releases the follower's deferred messages. Skip a follower that was sent entries
                // since the last call: more entries will probably follow soon, and their append will carry the deferred
                // commit index.
                progress.is_urgent |= !std::mem::take(&mut progress.was_sent_entries);
            }
            leader.flush = true;
        }
    }

    /// Whether a read is waiting for followers to answer the heartbeats that confirm this peer's leadership. Always
    /// false outside quorum-first mode.
    ///
    /// Those heartbeats may have gone to only some followers. So while this is true, `send_deferred` sends new
    /// heartbeats to all followers.
    fn has_unanswered_round(&self) -> bool {
        self.config.is_quorum_first && matches!(&self.role, Role::Leader(leader) if leader.reads.is_waiting())
    }

    /// Sends the periodic heartbeats. In quorum-first mode, skips each follower that was recently sent a heartbeat, or
    /// an append that counts as one (see `Progress::sent`).
    ///
    /// A skipped follower does not time out, because it is still sent a message at least every two heartbeat intervals.
    pub(super) fn send_due_heartbeats(&mut self) {
        if !self.config.is_quorum_first {
            return self.broadcast_heartbeat();
        }
        let leader = self.role.expect_leader_mut();
        leader.heartbeat_ticks = 0;
        let is_due = |progress: &Progress| progress.is_due(self.config.heartbeat_ticks);
        let due: Vec<_> = leader.progress.iter().filter(|(_, progress)| is_due(progress)).map(|(to, _)| *to).collect();
        if !due.is_empty() {
            self.begin_round(due);
        }
    }

    /// Sends the heartbeats by which this leader confirms, for waiting reads, that it still leads. In quorum-first mode
    /// they go to just enough followers for a quorum, unless a membership change is under way.
    pub(super) fn begin_read_round(&mut self) {
        if !self.config.is_quorum_first || !self.log.configuration().is_settled() {
            return self.broadcast_heartbeat();
        }
        let mut followers = self.followers();
        followers.retain(|follower| self.is_needed_for_quorum(*follower, |progress| progress.round));
        self.begin_round(followers);
    }

    /// Sends each follower its pending messages, or defers them.
    pub(super) fn send_to_all(&mut self) {
        let mut has_deferred = false;
        for to in self.followers() {
            if self.may_defer(to) {
                has_deferred = true;
                continue;
            }

            while self.send_next(to) {}
            if let Some(progress) = self.role.expect_leader_mut().progress.get_mut(&to) {
                progress.is_urgent = false;
            }
        }

        self.role.expect_leader_mut().has_deferred = has_deferred;
    }

    /// Whether a follower has pending messages that can be deferred.
    fn may_defer(&self, to: Incarnation) -> bool {
        let leader = self.role.expect_leader();
        let Some(progress) = leader.progress.get(&to).filter(|progress| !progress.is_urgent) else { return false };
        let is_steady = matches!(progress.state, ProgressState::Replicate(_))
            && leader.transfer.is_none()
            && self.log.configuration().is_settled();
        let entries = self.log.last().next().0 - progress.next.0;
        if (entries > 0 && progress.subscription.is_some()) || progress.awaits_notice_of(self.apply_cursor.applied()) {
            return false;
        }

        let has_pending = entries > 0 || progress.sent_commit < self.log.commit();
        let can_wait = || {
            entries == 0
                || (entries <= MAX_DEFERRED_ENTRIES && !self.is_needed_for_quorum(to, |progress| progress.matched))
        };
        self.config.is_quorum_first && is_steady && has_pending && can_wait()
    }

    /// Ranks the voting followers by `measure`, and returns whether `follower` is among the best ones that the leader
    /// needs for a quorum. For example, with five voters the leader needs the best two followers. Always true if the
    /// leader is not a voter.
    fn is_needed_for_quorum<T: Ord>(&self, follower: Incarnation, measure: impl Fn(&Progress) -> T) -> bool {
        let leader = self.role.expect_leader();
        let configuration = self.log.configuration();
        if !configuration.is_voter(self.id) {
            return true;
        }
        let measure =
            |voter: Incarnation| leader.progress.get(&voter).map(|progress| (measure(progress), progress.health));
        let node = |voter: Incarnation| configuration.voters.get(&voter).map(PeerId::node);
        let preference = |voter| (preference(node(self.id), node(voter)), voter);
        let is_ahead = |other: Incarnation| {
            let order = measure(other).cmp(&measure(follower));
            order.then_with(|| preference(other).cmp(&preference(follower))).is_gt()
        };
        let others = configuration.voters.keys().filter(|voter| **voter != self.id && **voter != follower);
        others.filter(|voter| is_ahead(**voter)).count() < configuration.voters.len() / 2
    }
}

/// A sort key that decides which of several equally advanced followers get entries first: the highest key wins. The
/// arguments are the addresses of the leader's node and the follower's node.
///
/// Think of the sorted addresses as a ring: the first follower after the leader gets the highest key. With nodes 1, 2
/// and 3, leader 2 prefers node 3, and leader 3 prefers node 1. All clusters that one node leads thus prefer the same
/// nodes, so their appends share packets and disk syncs.
pub(super) fn preference<T: Ord>(leader: T, follower: T) -> (bool, Reverse<T>) {
    (follower > leader, Reverse(follower))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_leader_prefers_the_next_node_in_a_ring() {
        let preferred = |leader| (1..=3).filter(|node| *node != leader).max_by_key(|node| preference(leader, *node));
        assert_eq!([1, 2, 3].map(preferred), [Some(2), Some(3), Some(1)]);
    }
}
