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

/// A leader that was just elected, or woken from idleness (see `quiesce`), has this many election timeouts to hear from
/// a quorum. The usual single timeout could be too short on a slow link, because the first reply takes a whole round
/// trip. Later replies are only one heartbeat interval apart, since the leader sends each heartbeat without waiting for
/// the previous reply.
const FIRST_ANSWER_TIMEOUTS: u32 = 2;

/// A member counts as silent after this many election timeouts without an answer.
const SILENT_MEMBER_TIMEOUTS: u32 = 2;

impl Raft {
    /// Becomes leader and appends an empty entry, because entries of older terms can only be committed together with an
    /// entry of the new term.
    pub(super) fn become_leader(&mut self) {
        assert!(matches!(self.role, Role::Candidate(_)), "only a candidate becomes leader");
        assert_eq!(self.log.vote(), Some(self.id), "a leader has voted for itself");
        assert!(!self.is_quarantined, "a peer in quarantine does not lead");

        self.contradiction = None;
        self.leader_wait_ticks = 0;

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
            active_ticks: 0,
            quorum_latency: QuorumLatency::default(),
            transfer: None,
            quiescence: Quiescence::default(),
            flush: true,
            has_deferred: false,
        }));

        self.note_leader();
        self.append_own(Payload::Noop);
    }

    /// Appends an entry in the leader's term.
    pub(super) fn append_own(&mut self, payload: Payload) {
        assert!(self.is_leader(), "only a leader creates entries");
        self.wake();
        let time_ms = self.log_clock.stamp(self.clock_ms, self.log.last_time_ms());
        self.log.append(Entry { term: self.term(), index: self.log.last().next(), time_ms, payload });
    }

    /// Records the current wall clock and monotonic clock. Call this before each `tick` and before each `ready`.
    ///
    /// The clocks determine the *log's time*: the timestamp that a new entry gets. The log's time normally equals the
    /// wall clock, but must never go backwards. So if the wall clock falls behind, the monotonic clock keeps the log's
    /// time running until the wall clock has caught up: see `log_clock`.
    pub fn set_clocks(&mut self, wall_ms: u64, monotonic_ms: u64) {
        self.clock_ms = wall_ms;
        self.log_clock.advance(monotonic_ms, self.log.last_time_ms());
    }

    /// Reports that this computer was suspended for `asleep_ms` since the last input. The monotonic clock does not
    /// count time spent in suspension.
    pub fn host_resumed(&mut self, asleep_ms: u64) {
        // The log's time (the timestamp for new entries) normally follows the wall clock, which kept running during the
        // sleep. But while the log's time is ahead of the wall clock, it follows the monotonic clock, which stood
        // still. Only then must the sleep be added.
        if self.log_time_ms() > self.clock_ms {
            self.log_clock.skip(asleep_ms);
        }
    }

    /// Returns the timestamp that this peer would give an entry if it appended one now as leader. The timestamp never
    /// goes backwards, whatever the leaders' clocks say.
    #[must_use]
    pub fn log_time_ms(&self) -> u64 {
        self.clock_ms.max(self.log_clock.time_ms(self.log.last_time_ms()))
    }

    /// Returns the timestamp of the last entry.
    #[must_use]
    pub fn last_time_ms(&self) -> u64 {
        self.log.last_time_ms()
    }

    /// Returns how far the timestamp for a new entry ([`Raft::log_time_ms`]) is ahead of the wall clock.
    #[must_use]
    pub fn log_lead_ms(&self) -> u64 {
        self.log_time_ms() - self.clock_ms
    }

    /// Returns the last entry's timestamp, advanced by the monotonic clock up to `monotonic_ms`. Unlike `log_time_ms`,
    /// this ignores the wall clock.
    ///
    /// The caller passes the current `monotonic_ms`, because the reading that `set_clocks` has stored can be old: an
    /// idle (quiescent) peer gets no ticks.
    #[must_use]
    pub fn own_time_ms(&self, monotonic_ms: u64) -> u64 {
        self.log_clock.time_at_ms(monotonic_ms, self.log.last_time_ms())
    }

    /// Estimates the wall-clock time at which [`Raft::log_time_ms`] will reach `log_ms`, provided the wall clock does
    /// not jump.
    #[must_use]
    pub fn clock_at_log_time_ms(&self, log_ms: u64) -> u64 {
        log_ms.min(self.clock_ms.saturating_add(self.log_clock.wait_ms(log_ms, self.log.last_time_ms())))
    }

    pub(super) fn tick_leader(&mut self) {
        self.tick_quorum_latency();
        if self.is_disk_holding_up_others() {
            tracing::warn!(me = %self.id, "stepped down: the disk hangs, or is much slower than those of the other peers");
            return self.resign();
        }

        let leader = self.role.expect_leader_mut();
        leader.active_ticks = leader.active_ticks.saturating_add(1);
        for progress in leader.progress.values_mut() {
            progress.unheard_ticks = progress.unheard_ticks.saturating_add(1);
        }
        if !self.hears_quorum() {
            return self.resign();
        }

        self.send_deferred();
        self.tick_subscriptions();
        let leader = self.role.expect_leader_mut();
        leader.heartbeat_ticks += 1;
        leader.progress.values_mut().for_each(|progress| progress.ticks_since_sent += 1);
        let is_heartbeat_due = leader.heartbeat_ticks >= self.config.heartbeat_ticks;

        let is_idle = self.tick_quiescence();
        if is_heartbeat_due && is_idle {
            self.broadcast_quiesce();
        } else if is_heartbeat_due {
            self.send_due_heartbeats();
        }
        self.tick_transfer();
    }

    /// Whether this leader has heard from a quorum within the election timeout. Always true for the first
    /// `FIRST_ANSWER_TIMEOUTS` election timeouts after the leader was elected or woken.
    fn hears_quorum(&self) -> bool {
        let leader = self.role.expect_leader();
        let election_ticks = self.config.election_ticks;
        let is_recent = |progress: &Progress| progress.unheard_ticks <= election_ticks;
        let is_heard = |voter| Some(voter == self.id || leader.progress.get(&voter).is_some_and(is_recent));
        leader.active_ticks < FIRST_ANSWER_TIMEOUTS * election_ticks
            || quorum::tally(self.log.configuration(), is_heard) == Tally::Won
    }

    /// Steps down, and tells the followers, so that they campaign without waiting for an election timeout.
    fn resign(&mut self) {
        for follower in self.followers() {
            self.send(follower, Message::RESIGNATION);
        }
        self.become_follower(self.term(), None);
    }

    /// The members that this leader has not heard from for two election timeouts. Empty if this peer does not lead. An
    /// idle (quiescent) leader counts no ticks, so it returns the members that were silent when it became idle.
    pub fn silent_members(&self) -> impl Iterator<Item = Incarnation> + '_ {
        let leader = if let Role::Leader(leader) = &self.role { Some(leader) } else { None };
        let progress = leader.into_iter().flat_map(|leader| &leader.progress);
        let silent = progress.filter(|(_, progress)| progress.unheard_ticks >= self.silent_member_ticks());
        silent.map(|(member, _)| *member)
    }

    pub(super) fn silent_member_ticks(&self) -> u32 {
        SILENT_MEMBER_TIMEOUTS * self.config.election_ticks
    }

    pub(super) fn broadcast_heartbeat(&mut self) {
        self.role.expect_leader_mut().heartbeat_ticks = 0;
        self.begin_round(self.followers());
    }

    /// Sends a heartbeat to each of `followers`. These heartbeats form one numbered *round*. Answers to the round from
    /// a quorum confirm that this peer still leads. Reads wait for that confirmation.
    pub(super) fn begin_round(&mut self, followers: Vec<Incarnation>) {
        let leader = self.role.expect_leader_mut();
        let round = leader.reads.start_round();
        let from = self.id;
        let term = self.log.term();
        let committed = self.log.commit();

        for to in followers {
            let Some(progress) = leader.progress.get_mut(&to) else { continue };
            progress.ticks_since_sent = 0;
            // The follower's log is known to equal the leader's only up to `matched`, so the follower must not commit
            // any further.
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

    /// Sends the leader's pending messages. This runs once for a whole batch of inputs, so that entries, reads and the
    /// commit index share messages.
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
