//! Deadlines: times at which a component has work to do, even if no client writes.
//!
//! The machine knows its next deadline ([`Machine::next_deadline_ms`]), and the driver reports it to the replica. Once
//! the timestamp of the next entry would reach the deadline, the leader proposes [`Command::AdvanceTime`], or
//! [`Command::RunTimers`] with the count that its service has chosen. Only one such entry is in flight at a time. The leader
//! proposes none until its machine has applied an entry of its own term, because an earlier leader might already have met
//! the deadline.
//!
//! A cluster whose deadline is near stays awake. If it is far, the cluster can quiesce, and the driver of the leader
//! wakes it in time ([`Replica::wakes_at_ms`]). The replica also knows the deadline of a machine that was unloaded.
//!
//! [`Command::AdvanceTime`]: crate::machine::Command::AdvanceTime
//! [`Command::RunTimers`]: crate::machine::Command::RunTimers
//! [`Machine::next_deadline_ms`]: crate::machine::Machine::next_deadline_ms

use crate::feature_level::FeatureLevel;
use crate::machine::FAR_AHEAD_MS;
use crate::replica::{Now, Replica};
use crate::types::{Index, Term};

/// A deadline within this many election timeouts is near: quiescing and waking again would cost more messages than
/// staying awake.
const NEAR_TIMEOUTS: u64 = 4;

/// A log that is far ahead gets an entry this often while it has a deadline. Its time continues from the last entry after
/// a restart, so frequent restarts could otherwise keep a distant deadline from ever being reached.
const RECORD_TIME_INTERVAL_MS: u64 = 300_000;

impl Replica {
    /// Reports the machine's next deadline. The driver must call this before the next tick after startup,
    /// [`Replica::restored`] and [`Replica::applied`], unless the deadline is unchanged.
    pub fn deadline_changed(&mut self, next_ms: Option<u64>) {
        self.deadlines.next_ms = next_ms;
    }

    /// Reports [`Machine::timers_per_entry`](crate::machine::Machine::timers_per_entry), like the deadline. It also changes
    /// with [`Replica::apply_failed`].
    pub fn timers_per_entry_changed(&mut self, count: Option<u32>) {
        self.deadlines.timers_per_entry = count;
    }

    /// When the driver must [wake](Replica::wake) this replica if it is quiescent, by the wall clock of
    /// [`Now::wall_ms`]; `None` unless it leads and has a deadline.
    #[must_use]
    pub fn wakes_at_ms(&self) -> Option<u64> {
        let deadline_ms = self.next_advance_ms().filter(|_| self.raft.is_leader())?;
        Some(self.raft.clock_at_log_time_ms(deadline_ms).saturating_sub(self.clock.election_timeout_ms))
    }

    /// See [`Raft::host_resumed`](crate::raft::Raft::host_resumed).
    pub fn host_resumed(&mut self, asleep_ms: u64) {
        self.raft.host_resumed(asleep_ms);
    }

    /// Proposes to advance the log's time if the deadline has passed or a query needs the current time.
    pub(super) fn advance_time_if_due(&mut self, now: Now) {
        let is_due = self.next_advance_ms().is_some_and(|at_ms| at_ms <= self.raft.log_time_ms());
        if !is_due && !self.awaits_present_time() {
            return;
        }
        let is_current = self.raft.is_leader() && self.apply_queue.reported().term == self.raft.term();
        let waits = |(term, index): (Term, Index)| term == self.raft.term() && index > self.applied;
        if !is_current || !self.may_advance_time() || self.deadlines.proposed.is_some_and(waits) {
            return;
        }
        // The overdue timers of a restored cluster might draw random numbers.
        if self.awaits_seed() {
            return;
        }
        // If the log has no room for the entry, the next tick tries again.
        if let Ok(indexes) = self.raft.propose(vec![self.deadlines.command().encode()], now.wall_ms) {
            let term = self.raft.term();
            let index = *indexes.start();
            let previous = self.deadlines.proposed.replace((term, index));

            // An entry that is not applied yet could still set an earlier deadline.
            let is_clock_only = self.applied == index.prev() && !self.deadlines.is_due(self.raft.log_time_ms());
            let earlier = if previous == Some((term, index.prev())) { self.deadlines.clock_only_count } else { 0 };
            self.deadlines.clock_only_count = if is_clock_only { earlier + 1 } else { 0 };
            debug_assert!(self.deadlines.clock_only_count <= index.0, "the counted entries end at this one");
        }
    }

    /// Whether a leader must stay awake for its deadline.
    pub(super) fn is_deadline_near(&self) -> bool {
        let Some(deadline_ms) = self.next_advance_ms() else { return false };
        let near_ms = NEAR_TIMEOUTS.saturating_mul(self.clock.election_timeout_ms);
        deadline_ms <= self.raft.log_time_ms().saturating_add(near_ms)
    }

    /// The log's time at which the deadline needs the next entry.
    fn next_advance_ms(&self) -> Option<u64> {
        let deadline_ms = self.deadlines.next_ms.filter(|_| self.may_advance_time())?;
        if self.raft.log_lead_ms() <= FAR_AHEAD_MS {
            return Some(deadline_ms);
        }
        Some(deadline_ms.min(self.raft.last_time_ms().saturating_add(RECORD_TIME_INTERVAL_MS)))
    }

    /// Whether all peers support entries that advance the time.
    pub(super) fn may_advance_time(&self) -> bool {
        self.feature_level() >= FeatureLevel::SERVICES
    }
}
