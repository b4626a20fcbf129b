//! The leader role: begins its term, checks that it still has a quorum (thesis section 6.2), and advances the commit
//! index (section 3.6.2).

use crate::raft::inflights::Inflights;
use crate::raft::progress::Progress;
use crate::raft::quorum::{self, Tally};
use crate::raft::quorum_latency::QuorumLatency;
use crate::raft::read_queues::ReadRounds;
use crate::raft::role::{Leader, Quiescence, Role};
use crate::raft::{Entry, Envelope, Message, Payload, Raft};
use crate::types::{Incarnation, Index};

/// If the wall clock moves by more than this between two ticks, messages or proposals, it is assumed to have been
/// reset.
const MAX_CLOCK_STEP_MS: u64 = 10_000;

/// While the log's time is ahead of the leader's clock, the log's time advances this many times slower than the clock.
const SLOW_DOWN: u64 = 2;

impl Raft {
    /// Becomes leader. An empty entry of the new term commits the entries of older terms.
    pub(super) fn become_leader(&mut self) {
        assert!(matches!(self.role, Role::Candidate(_)), "only a candidate becomes leader");
        assert_eq!(self.log.vote(), Some(self.id), "a leader has voted for itself");
        assert!(!self.is_quarantined, "a peer in quarantine does not lead");

        self.contradiction = None;
        self.leader_wait_ticks = 0;
        self.first_leader_term.get_or_insert(self.log.term());

        let term_start = self.log.last().next();
        let members = self.log.configuration().members();
        let others = members.into_iter().filter(|member| *member != self.id);
        let progress = others.map(|member| (member, Progress::new(term_start))).collect();
        self.change_role(Role::Leader(Leader {
            progress,
            reads: ReadRounds::default(),
            uncommitted: Inflights::default(),
            term_start,
            heartbeat_ticks: 0,
            quorum_ticks: 0,
            quorum_latency: QuorumLatency::default(),
            transfer: None,
            quiescence: Quiescence::default(),
            flush: true,
            has_deferred: false,
            log_ahead_since: None,
        }));

        self.append_own(Payload::Noop);
    }

    /// Appends an entry in the leader's term.
    pub(super) fn append_own(&mut self, payload: Payload) {
        assert!(self.is_leader(), "only a leader creates entries");
        self.wake();
        let time_ms = self.next_time_ms();
        self.log.append(Entry { term: self.term(), index: self.log.last().next(), time_ms, payload });
    }

    /// Records the current wall-clock time. A jump means that the clock was reset, which invalidates the record of how
    /// long the log has been ahead of it.
    pub(super) fn set_clock(&mut self, now_ms: u64) {
        if now_ms.abs_diff(self.clock_ms) > MAX_CLOCK_STEP_MS
            && let Role::Leader(leader) = &mut self.role
        {
            leader.log_ahead_since = None;
        }
        self.clock_ms = now_ms;
    }

    /// Returns the timestamp that this peer would give an entry if it appended one now as leader.
    #[must_use]
    pub fn log_time_ms(&mut self) -> u64 {
        self.next_time_ms()
    }

    /// Returns the wall-clock time at which the log's time will reach `log_ms`, assuming that the clock is not reset.
    #[must_use]
    pub fn clock_at_log_time_ms(&self, log_ms: u64) -> u64 {
        let clock_ms = self.clock_ms;
        let last_ms = self.log.last_time_ms();
        let Role::Leader(leader) = &self.role else { return log_ms };
        if clock_ms >= last_ms {
            return log_ms;
        }
        let (since_clock_ms, since_log_ms) = leader.log_ahead_since.unwrap_or((clock_ms, last_ms));
        let slowly_ms = since_clock_ms.saturating_add(log_ms.saturating_sub(since_log_ms).saturating_mul(SLOW_DOWN));
        log_ms.min(slowly_ms)
    }

    /// Returns the timestamp for the next entry. Log time never goes backwards, whatever the leaders' clocks say. It
    /// also keeps advancing while this clock is behind an earlier leader's, because expiry would otherwise stall.
    fn next_time_ms(&mut self) -> u64 {
        let clock_ms = self.clock_ms;
        let last_ms = self.log.last_time_ms();
        let Role::Leader(leader) = &mut self.role else { return clock_ms.max(last_ms) };
        if clock_ms >= last_ms {
            leader.log_ahead_since = None;
            return clock_ms;
        }

        // Measure from the start of the lag, because less than a millisecond can pass between two entries.
        let since = leader.log_ahead_since.filter(|(since_ms, _)| *since_ms <= clock_ms);
        let (since_clock_ms, since_log_ms) = since.unwrap_or((clock_ms, last_ms));
        leader.log_ahead_since = Some((since_clock_ms, since_log_ms));
        last_ms.max(since_log_ms + (clock_ms - since_clock_ms) / SLOW_DOWN)
    }

    pub(super) fn tick_leader(&mut self) {
        self.tick_quorum_latency();
        if self.is_disk_holding_up_others() {
            tracing::warn!(me = %self.id, "stepped down: the disk hangs, or is much slower than those of the other peers");
            return self.become_follower(self.term(), None);
        }

        self.send_deferred();
        self.tick_subscriptions();
        let leader = self.role.expect_leader_mut();
        leader.heartbeat_ticks += 1;
        leader.progress.values_mut().for_each(|progress| progress.ticks_since_sent += 1);
        leader.quorum_ticks += 1;
        let is_heartbeat_due = leader.heartbeat_ticks >= self.config.heartbeat_ticks;

        if leader.quorum_ticks >= self.config.election_ticks && !self.check_quorum() {
            return self.become_follower(self.term(), None);
        }

        let is_idle = self.tick_quiescence();
        if is_heartbeat_due && is_idle {
            self.broadcast_quiesce();
        } else if is_heartbeat_due {
            self.send_due_heartbeats();
        }
        self.tick_transfer();
    }

    /// Whether this leader has heard from a quorum since the last check.
    fn check_quorum(&mut self) -> bool {
        let leader = self.role.expect_leader_mut();
        leader.quorum_ticks = 0;
        let heard = |voter| voter == self.id || leader.progress.get(&voter).is_some_and(|progress| progress.heard);
        let tally = quorum::tally(self.log.configuration(), |voter| Some(heard(voter)));
        leader.progress.values_mut().for_each(|progress| progress.was_heard = std::mem::take(&mut progress.heard));
        tally == Tally::Won
    }

    /// The members that this leader has not heard from in the last two quorum checks. Empty on other peers. On a
    /// quiesced leader the result dates from before it quiesced.
    pub fn silent_members(&self) -> impl Iterator<Item = Incarnation> + '_ {
        let leader = if let Role::Leader(leader) = &self.role { Some(leader) } else { None };
        let progress = leader.into_iter().flat_map(|leader| &leader.progress);
        progress.filter(|(_, progress)| !progress.heard && !progress.was_heard).map(|(member, _)| *member)
    }

    pub(super) fn broadcast_heartbeat(&mut self) {
        self.role.expect_leader_mut().heartbeat_ticks = 0;
        self.begin_round(self.followers());
    }

    /// Begins a heartbeat round with these followers.
    pub(super) fn begin_round(&mut self, followers: Vec<Incarnation>) {
        let leader = self.role.expect_leader_mut();
        let round = leader.reads.start_round();
        let from = self.id;
        let term = self.log.term();
        let committed = self.log.commit();

        for to in followers {
            let Some(progress) = leader.progress.get_mut(&to) else { continue };
            progress.ticks_since_sent = 0;
            // Beyond `matched`, the follower might hold other entries, which it must not commit.
            let commit = committed.min(progress.matched);
            self.out.messages.push(Envelope { from, to, term, message: Message::Heartbeat { commit, round } });
        }
    }

    /// Commits the entries that are durable on a quorum, counting this peer's own disk. Entries of older terms are
    /// committed only through a later entry of the current term (thesis section 3.6.2).
    pub(super) fn advance_commit(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let held = |voter| match leader.progress.get(&voter) {
            _ if voter == self.id => self.log.stable(),
            Some(progress) => progress.acknowledged(),
            None => Index::ZERO,
        };
        let Some(index) = quorum::reached(self.log.configuration(), held) else { return };
        assert!(index <= self.log.last(), "a quorum has no entry that its leader lacks");
        if index > self.log.commit() && self.log.term_at(index) == Some(self.log.term()) {
            self.log.commit_to(index);
            leader.uncommitted.release_through(index);
            leader.flush = true;
        }
    }

    /// Sends pending messages. It runs once for a whole batch of inputs, so that entries, reads and the commit index
    /// share messages.
    pub(super) fn flush(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        if !std::mem::take(&mut leader.flush) {
            return;
        }
        self.continue_membership();
        self.serve_reads();
        self.send_to_all();
        self.continue_transfer();
        self.finish_membership();
    }
}
