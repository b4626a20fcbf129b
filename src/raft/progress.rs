//! The state of one follower's log, as known to the leader.

use crate::raft::LogRead;
use crate::raft::inflights::Inflights;
use crate::types::{Incarnation, Index};

/// How a leader sends to a follower.
#[derive(Clone, Debug)]
pub(super) enum ProgressState {
    /// Searches for the last entry that both logs share, one append at a time.
    Probe {
        /// An append is in flight. Its reply, or a heartbeat reply, ends the wait.
        waiting: bool,
    },
    /// Pipelines appends without waiting for replies (thesis section 10.2.1).
    Replicate(Inflights),
    /// Waits until the follower has the snapshot at this index.
    Snapshot(Index),
}

/// How well a peer could serve clients, from worst to best. Safety never depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// It applies no entries, or is about to stop.
    Blocked,
    /// It applies entries, but late.
    Degraded,
    /// It keeps up.
    #[default]
    Healthy,
}

/// A follower's exemption from deferral: see `subscription`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subscription {
    pub(super) ticks_left: u32,
    /// The leader's commit index when `ticks_left` was set.
    pub(super) commit: Index,
}

/// A follower as its leader sees it.
///
/// Invariants:
/// - `matched < next`, and `matched` is within the leader's log.
/// - `matched` never decreases, because it counts only durable entries.
/// - While appends are pipelined, each begins after the one before.
/// - No append is sent during a snapshot transfer, and no second snapshot.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The last entry known to be durable on the follower and to match the leader's log.
    pub(super) matched: Index,
    /// The next entry to send.
    pub(super) next: Index,
    pub(super) state: ProgressState,
    pub(super) health: Health,
    /// Ticks since the follower has last responded, or since the leader has begun to send to it.
    pub(super) unheard_ticks: u32,
    /// The latest heartbeat round that the follower has answered.
    pub(super) round: u64,
    /// The latest commit index sent.
    pub(super) sent_commit: Index,
    /// The last entry that the leader had applied when it last sent an append to this follower as a subscriber.
    pub(super) sent_applied: Index,
    pub(super) subscription: Option<Subscription>,
    /// The outstanding read of entries for this follower.
    pub(super) reading: Option<LogRead>,
    /// Whether entries and commit updates for this follower must be sent without deferral.
    pub(super) is_urgent: bool,
    /// Whether entries were sent to the follower since the last
    /// [`Raft::send_deferred`](crate::raft::Raft::send_deferred).
    pub(super) was_sent_entries: bool,
    /// Ticks since the leader last sent the follower a heartbeat, or an append that stands in for one.
    pub(super) ticks_since_sent: u32,
    /// Whether the follower's last reply rejected entries that it had acknowledged. Either the reply is stale, or the
    /// follower has lost entries. It does not count toward quorums until it accepts an append again.
    pub(super) may_have_lost_entries: bool,
    /// Whether the follower or its node has reported that its files were rolled back or lost.
    pub(super) is_rolled_back: bool,
}

impl Progress {
    /// Creates the progress of a follower whose log is unknown. Probing begins at `next`.
    pub(super) fn new(next: Index) -> Self {
        assert!(next > Index::ZERO, "the first entry has index 1");
        Self {
            matched: Index::ZERO,
            next,
            state: ProgressState::Probe { waiting: false },
            health: Health::Healthy,
            unheard_ticks: 0,
            round: 0,
            sent_commit: Index::ZERO,
            sent_applied: Index::ZERO,
            subscription: None,
            reading: None,
            is_urgent: false,
            was_sent_entries: false,
            ticks_since_sent: 0,
            may_have_lost_entries: false,
            is_rolled_back: false,
        }
    }

    /// Records that the follower has lost entries that it had acknowledged. The leader stops replicating to it.
    pub(super) fn rolled_back(&mut self, follower: Incarnation) {
        if !std::mem::replace(&mut self.is_rolled_back, true) {
            tracing::error!(peer = %follower, acknowledged = %self.matched,
                "a follower has lost its files or part of them: it no longer counts for quorums, and a new peer has to \
                 replace it");
            self.restart();
        }
    }

    /// The last entry that counts as durable on the follower for quorums.
    pub(super) fn acknowledged(&self) -> Index {
        if self.may_have_lost_entries { Index::ZERO } else { self.matched }
    }

    /// Whether the follower is a subscriber that was sent no append since the leader has applied this entry.
    pub(super) fn awaits_notice_of(&self, applied: Index) -> bool {
        self.subscription.is_some() && self.sent_applied < applied
    }

    /// Whether the follower needs a heartbeat.
    pub(super) fn is_due(&self, heartbeat_ticks: u32) -> bool {
        // Only a heartbeat shows a follower that it has lost entries which it had acknowledged; an append does not.
        self.may_have_lost_entries || self.is_rolled_back || self.ticks_since_sent >= heartbeat_ticks
    }

    /// Returns the appends in flight, if they are being pipelined.
    pub(super) fn inflights(&self) -> Option<&Inflights> {
        match &self.state {
            ProgressState::Replicate(inflights) => Some(inflights),
            ProgressState::Probe { .. } | ProgressState::Snapshot(_) => None,
        }
    }

    /// Whether an append may be sent.
    pub(super) fn may_send(&self, max_messages: usize, max_bytes: usize) -> bool {
        match &self.state {
            _ if self.is_rolled_back => false,
            ProgressState::Probe { waiting } => !waiting,
            ProgressState::Replicate(inflights) => {
                self.reading.is_none() && inflights.count() < max_messages && inflights.bytes() < max_bytes
            }
            ProgressState::Snapshot(_) => false,
        }
    }

    /// Records that an append with entries up to `last` was sent; without entries, `bytes` is 0.
    pub(super) fn sent(&mut self, last: Index, bytes: usize) {
        debug_assert!(!matches!(self.state, ProgressState::Snapshot(_)), "appends wait for the snapshot");
        // Heartbeats overtake queued appends. An append behind unanswered ones can take seconds on a slow link, so it
        // does not stand in for a heartbeat.
        if self.inflights().is_some_and(|inflights| inflights.count() == 0) {
            self.ticks_since_sent = 0;
        }

        match &mut self.state {
            ProgressState::Probe { waiting } => *waiting = true,
            ProgressState::Replicate(inflights) if bytes > 0 => {
                debug_assert!(last >= self.next, "pipelined entries are sent once");
                inflights.add(last, bytes);
                self.next = last.next();
            }
            ProgressState::Replicate(_) | ProgressState::Snapshot(_) => {}
        }
    }

    /// Records that the follower has everything up to `matched`. `base` is the position after which the leader's log
    /// begins.
    pub(super) fn accepted(&mut self, matched: Index, base: Index) {
        self.may_have_lost_entries &= matched < self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());
        match &mut self.state {
            ProgressState::Probe { .. } => self.replicate(),
            ProgressState::Replicate(inflights) => inflights.release_through(matched),
            ProgressState::Snapshot(_) if self.matched >= base => self.replicate(),
            ProgressState::Snapshot(_) => {}
        }
    }

    fn replicate(&mut self) {
        self.next = self.matched.next();
        self.state = ProgressState::Replicate(Inflights::default());
    }

    /// Records that the follower does not have the entry at `prev`; the logs may agree at `guess`. Replies to older
    /// appends are ignored.
    pub(super) fn rejected(&mut self, prev: Index, guess: Index) {
        match self.state {
            ProgressState::Probe { .. } if prev == self.next.prev() => {
                self.may_have_lost_entries = guess < self.matched;
                let next = prev.min(guess.next()).max(self.matched.next());
                // A follower that rejects what it has acknowledged would reject the next append as well.
                self.probe(next, self.may_have_lost_entries);
            }
            ProgressState::Replicate(_) if prev > self.matched => self.probe(self.matched.next(), false),
            _ => {}
        }
    }

    /// Restarts probing after the last matched entry, because the entries in flight might be lost and have since been
    /// compacted.
    pub(super) fn restart(&mut self) {
        self.probe(self.matched.next(), false);
    }

    fn probe(&mut self, next: Index, waiting: bool) {
        assert!(next > self.matched, "a probe never goes back before what is matched");
        self.next = next;
        self.reading = None;
        self.state = ProgressState::Probe { waiting };
    }

    /// Allows another probe after the follower has responded, in case the last probe was lost.
    pub(super) fn resume(&mut self) {
        if let ProgressState::Probe { waiting } = &mut self.state {
            *waiting = false;
        }
    }

    /// Returns the index after which the follower might need the log. Returns `None` for one that has not
    /// responded for `silent_ticks`, which is not sent entries.
    pub(super) fn needs_log_after(&self, silent_ticks: u32) -> Option<Index> {
        match &self.state {
            // The end of the transfer is always reported, even if the follower dies.
            ProgressState::Snapshot(index) => Some(*index),
            _ if self.is_rolled_back || self.unheard_ticks >= silent_ticks => None,
            ProgressState::Probe { .. } => Some(self.next.prev()),
            ProgressState::Replicate(_) => Some(self.matched),
        }
    }

    pub(super) fn snapshot_started(&mut self, index: Index) {
        debug_assert!(!matches!(self.state, ProgressState::Snapshot(_)), "one snapshot is sent at a time");
        self.reading = None;
        self.state = ProgressState::Snapshot(index);
    }

    /// Ends a snapshot transfer. The next append waits for a response from the follower, so that a dead follower is not
    /// sent one snapshot after another.
    pub(super) fn snapshot_ended(&mut self, ok: bool) {
        if let ProgressState::Snapshot(index) = self.state {
            let known = if ok { index.max(self.matched) } else { self.matched };
            self.probe(known.next(), true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_backtracks_and_then_appends_are_pipelined() {
        let mut progress = Progress::new(Index(10));
        assert!(progress.may_send(2, 100));
        progress.sent(Index(12), 30);
        assert!(!progress.may_send(2, 100), "one probe at a time");
        progress.rejected(Index(8), Index(3));
        assert_eq!(progress.next, Index(10), "the answer to an older probe");
        progress.rejected(Index(9), Index(3));
        assert_eq!(progress.next, Index(4));
        progress.accepted(Index(3), Index(0));
        progress.sent(Index(5), 10);
        assert!(progress.may_send(2, 100));
        progress.sent(Index(6), 10);
        assert!(!progress.may_send(2, 100), "two messages");
        progress.accepted(Index(5), Index(0));
        assert!(progress.may_send(2, 100));
        progress.sent(Index(9), 90);
        assert!(!progress.may_send(9, 100), "100 bytes");
        assert_eq!((progress.matched, progress.next), (Index(5), Index(10)));
    }

    #[test]
    fn a_rejection_while_replicating_restarts_after_the_matched_entry() {
        let mut progress = Progress::new(Index(4));
        progress.accepted(Index(3), Index(0));
        progress.sent(Index(9), 10);
        progress.rejected(Index(3), Index(0));
        assert_eq!(progress.next, Index(10), "3 is matched: the answer is old");
        progress.rejected(Index(9), Index(7));
        assert_eq!(progress.next, Index(4));
        assert!(matches!(progress.state, ProgressState::Probe { waiting: false }));
    }

    #[test]
    fn a_snapshot_ends_by_acceptance_or_by_report() {
        let mut progress = Progress::new(Index(4));
        progress.snapshot_started(Index(20));
        progress.accepted(Index(10), Index(15));
        assert!(matches!(progress.state, ProgressState::Snapshot(Index(20))), "the log begins at 16");
        progress.accepted(Index(20), Index(15));
        assert!(matches!(progress.state, ProgressState::Replicate(_)));
        assert_eq!(progress.next, Index(21));

        let mut progress = Progress::new(Index(4));
        progress.snapshot_started(Index(20));
        progress.snapshot_ended(false);
        assert_eq!(progress.next, Index(1));
        assert!(!progress.may_send(1, 1));
        progress.resume();
        assert!(progress.may_send(1, 1));
    }
}
