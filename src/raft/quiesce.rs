//! Quiescence: the peers of an idle cluster stop sending messages and counting time.
//!
//! - Once a leader has had no requests for [`ConfigValues::quiesce_ticks`](crate::raft::ConfigValues::quiesce_ticks),
//!   and its followers have the whole log and know that it is committed, it sends [`Message::Quiesce`] in place of
//!   heartbeats. Each follower whose log ends with the same entry quiesces and replies. Once all have, the leader
//!   quiesces too.
//! - Every request and every message wakes a peer. If the message is not from its leader, the peer wakes its leader,
//!   whose heartbeats wake the rest.
//! - A quiesced follower does not notice the loss of its leader. The driver watches the leaders of all peers on a node,
//!   and calls [`Raft::suspect_leader`].
//!
//! The followers' replies cost one more round trip than in CockroachDB, whose leaders do not wait for them: there, a
//! follower that misses the message starts an election.
//!
//! Safety does not depend on quiescence. A quiesced peer keeps its term, vote and log, and a quiesced leader still asks
//! a majority before it answers a read. A peer that is quiesced by mistake does not help to elect a leader until it is
//! woken, which every request and every candidate does.

use crate::raft::progress::ProgressState;
use crate::raft::role::{Leader, Quiescence, Role};
use crate::raft::{Envelope, Message, Raft};
use crate::types::{Incarnation, LogPosition};

impl Raft {
    /// Whether this peer is quiesced: it needs no ticks and sends nothing by itself.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        match &self.role {
            Role::Follower(follower) => follower.is_quiescent,
            Role::PreCandidate(_) | Role::Candidate(_) => false,
            Role::Leader(leader) => leader.quiescence.is_quiescent,
        }
    }

    /// Wakes this peer and its leader for a pending or expected request. On a leader, this resets the idle timer.
    pub fn wake(&mut self) {
        match &mut self.role {
            Role::Follower(follower) if follower.is_quiescent => {
                let leader = follower.leader;
                self.wake_follower();
                // Round 0 answers no heartbeat.
                if let Some(leader) = leader {
                    self.send(leader, Message::HeartbeatReply { round: 0 });
                }
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => {
                if std::mem::take(&mut leader.quiescence).is_quiescent {
                    leader.active_ticks = 0;
                    // Makes the next tick send a heartbeat.
                    leader.heartbeat_ticks = self.config.heartbeat_ticks;
                }
            }
        }
    }

    /// Reports that the leader might be down. A quiesced follower wakes as if it had not heard from its leader for the
    /// minimum election timeout, and waits for a random remainder. This keeps followers that lose their leaders
    /// together from campaigning simultaneously.
    pub fn suspect_leader(&mut self) {
        if !matches!(&self.role, Role::Follower(follower) if follower.is_quiescent) {
            return;
        }
        self.wake();
        let timeout_ticks = self.election_timeout();
        let follower = self.role.expect_follower_mut();
        follower.silent_ticks = self.config.election_ticks;
        follower.timeout_ticks = timeout_ticks;
        follower.is_leader_suspect = true;
    }

    /// Wakes the other voters when a quarantined peer has no leader. The peer needs a leader to get a snapshot, but it
    /// sends no pre-votes. Without this, a quiesced leader would not learn that the peer has restarted, and quiesced
    /// followers would not learn that it has stepped down.
    pub(super) fn wake_voters(&mut self) {
        for to in self.other_voters() {
            self.send(to, Message::HeartbeatReply { round: 0 });
        }
    }

    fn wake_follower(&mut self) {
        let follower = self.role.expect_follower_mut();
        follower.is_quiescent = false;
        follower.silent_ticks = 0;
    }

    /// Wakes this peer for a received message, unless the message is part of quiescing.
    pub(super) fn wake_by(&mut self, envelope: &Envelope) {
        match (&self.role, &envelope.message) {
            _ if !self.is_quiescent() => {}
            (Role::Leader(_), Message::QuiesceReply { .. }) | (Role::Follower(_), Message::Quiesce { .. }) => {}
            // The leader is already awake.
            (Role::Follower(follower), _) if follower.leader == Some(envelope.from) => self.wake_follower(),
            // Only voters count: a removed peer that has not learned of its removal never hears from a leader.
            (Role::Follower(_), Message::PreVote { .. }) if self.log.configuration().is_voter(envelope.from) => {
                self.wake();
                self.expect_heartbeat();
            }
            _ => self.wake(),
        }
    }

    /// Shortens the leader timeout after another voter has timed out and this peer has asked the leader to wake. A live
    /// leader soon sends a heartbeat. Otherwise this peer becomes ready to vote while the other is still asking.
    fn expect_heartbeat(&mut self) {
        let silent_ticks = self.leader_timeout().saturating_sub(2 * self.config.heartbeat_ticks);
        let follower = self.role.expect_follower_mut();
        follower.silent_ticks = silent_ticks;
        follower.is_leader_suspect = true;
    }

    /// Counts a leader's tick. Returns whether heartbeats should ask the followers to quiesce.
    pub(super) fn tick_quiescence(&mut self) -> bool {
        if self.config.quiesce_ticks == 0 {
            return false;
        }
        let may_quiesce = self.may_quiesce();
        let leader = self.role.expect_leader_mut();
        if !may_quiesce {
            leader.quiescence = Quiescence::default();
            return false;
        }
        leader.quiescence.idle_ticks = leader.quiescence.idle_ticks.saturating_add(1);
        leader.quiescence.idle_ticks >= self.config.quiesce_ticks
    }

    /// Whether no work is pending on this leader or its followers.
    fn may_quiesce(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let last = self.log.last();
        let configuration = self.log.configuration();
        let is_done = self.log.commit() == last && leader.term_start <= last && self.has_finished_log();
        let is_stable = leader.transfer.is_none() && configuration.is_settled() && configuration.is_voter(self.id);
        is_done
            && is_stable
            && !leader.reads.is_waiting()
            && leader.progress.values().all(|progress| {
                let has_all = matches!(progress.state, ProgressState::Replicate(_)) && progress.matched == last;
                has_all && progress.reading.is_none()
            })
    }

    /// Whether the whole log is durable and applied here.
    fn has_finished_log(&self) -> bool {
        let last = self.log.last();
        !self.log.has_write()
            && !self.log.is_writing()
            && self.log.stable() == last
            && self.apply_cursor.applied() == last
    }

    /// Asks the followers to quiesce. The message is also a heartbeat.
    pub(super) fn broadcast_quiesce(&mut self) {
        // Followers commit the entry that the message names.
        assert_eq!(self.log.commit(), self.log.last(), "a leader quiesces only with a committed log");

        let from = self.id;
        let term = self.log.term();
        let last = self.log.last_position();
        let leader = self.role.expect_leader_mut();
        leader.heartbeat_ticks = 0;
        let round = leader.reads.start_round();
        leader.quiescence.asked_round.get_or_insert(round);
        let ask = |to: &Incarnation| Envelope { from, to: *to, term, message: Message::Quiesce { last, round } };
        self.out.messages.extend(leader.progress.keys().map(ask));
        quiesce_with_followers(leader);
    }

    pub(super) fn on_quiesce(&mut self, leader: Incarnation, last: LogPosition, round: u64) {
        if last.index > self.log.last() {
            return self.on_lost_entries(leader);
        }
        if self.is_contradicted_in_term() {
            return;
        }

        let is_equal = last == self.log.last_position();
        if is_equal {
            self.log.commit_to(last.index);
        }

        let can_quiesce = is_equal && self.config.quiesce_ticks > 0 && self.has_finished_log() && !self.is_quarantined;
        let follower = self.role.expect_follower_mut();
        follower.is_quiescent = can_quiesce && follower.reads.is_empty();
        let is_quiescent = follower.is_quiescent;
        let answer = if is_quiescent { Message::QuiesceReply { round } } else { Message::HeartbeatReply { round } };
        self.send(leader, answer);
    }

    pub(super) fn on_quiesce_reply(&mut self, from: Incarnation, round: u64) {
        self.on_heartbeat_reply(from, round);
        let may_quiesce = self.may_quiesce();
        let Role::Leader(leader) = &mut self.role else { return };
        // A reply from before the last wake-up does not count: its sender might have been woken since.
        if may_quiesce
            && leader.quiescence.asked_round.is_some_and(|asked| (asked..=leader.reads.started()).contains(&round))
        {
            leader.quiescence.agreed.insert(from);
            quiesce_with_followers(leader);
        }
    }
}

/// Quiesces the leader once all its followers have quiesced.
fn quiesce_with_followers(leader: &mut Leader) {
    if leader.progress.keys().all(|follower| leader.quiescence.agreed.contains(follower)) {
        leader.quiescence.is_quiescent = true;
    }
}
