//! Replication by the leader (thesis section 3.5): sends each follower what it needs next, and handles the replies.

use crate::raft::cache::within;
use crate::raft::progress::ProgressState;
use crate::raft::role::Role;
use crate::raft::validate::InvalidMessage;
use crate::raft::{AppendReply, Entry, Envelope, LogRead, LogReadPurpose, Message, Raft};
use crate::types::{Incarnation, LogPosition};

/// Maximum size of the entries in a probe, in bytes. Each heartbeat reply repeats an unanswered probe, so copies of a
/// large one would pile up faster than a slow link carries them.
const MAX_PROBE_BYTES: usize = 1 << 10;

impl Raft {
    pub(super) fn on_append_reply(&mut self, from: Incarnation, reply: AppendReply) {
        let last = self.log.last();
        let base = self.log.base().index;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        if reply.is_rolled_back_reply() {
            return progress.rolled_back(from);
        }

        progress.unheard_ticks = 0;
        leader.flush = true;
        match reply {
            AppendReply::Accepted { matched: index } | AppendReply::Rejected { prev: index, .. } if index > last => {
                self.refuse(from, InvalidMessage::UnsolicitedReply);
            }
            AppendReply::Accepted { matched } => {
                progress.accepted(matched, base);
                self.advance_commit();
            }
            AppendReply::Rejected { prev, hint } => {
                progress.rejected(prev, self.log.last_not_after(hint.index, hint.term));
            }
        }
    }

    pub(super) fn on_heartbeat_reply(&mut self, from: Incarnation, round: u64) {
        let last = self.log.last();
        let base = self.log.base().index;
        let max_messages = self.config.max_inflight_messages;
        let max_bytes = self.config.max_inflight_bytes;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&from) else { return };
        if round > leader.reads.started() {
            return self.refuse(from, InvalidMessage::UnsolicitedReply);
        }

        progress.unheard_ticks = 0;
        progress.round = progress.round.max(round);
        progress.resume();
        leader.flush = true;

        // Appends in flight might have been lost. If so, the follower rejects an empty append that follows them.
        let lags = matches!(progress.state, ProgressState::Replicate(_)) && progress.matched < last;
        if !lags || (progress.next <= last && progress.may_send(max_messages, max_bytes)) {
            return;
        }
        // An append must name the entry before it, which might be compacted by now.
        if progress.next <= base {
            progress.restart();
        } else {
            self.send_append(from, Vec::new());
        }
    }

    pub(super) fn followers(&self) -> Vec<Incarnation> {
        self.role.expect_leader().progress.keys().copied().collect()
    }

    /// Sends a follower the next message that it needs, and returns whether more may follow.
    pub(super) fn send_next(&mut self, to: Incarnation) -> bool {
        let leader = self.role.expect_leader_mut();
        let Some(progress) = leader.progress.get_mut(&to) else { return false };
        if !progress.may_send(self.config.max_inflight_messages, self.config.max_inflight_bytes) {
            return false;
        }

        let from = progress.next;
        let last = self.log.last();
        let max_bytes = self.config.max_append_bytes;
        if from <= self.log.base().index {
            self.send_snapshot(to);
            return false;
        }

        let probing = matches!(progress.state, ProgressState::Probe { .. });
        let entries = match self.log.cached(from, last, max_bytes) {
            Some(entries) if probing && entries.iter().map(Entry::size_bytes).sum::<usize>() > MAX_PROBE_BYTES => {
                Vec::new()
            }
            Some(entries) => entries,
            // A probe will likely be rejected, which is not worth a disk read.
            None if from > last || probing => Vec::new(),
            None => {
                let to_index = self.log.first_cached().prev();
                let read = LogRead { purpose: LogReadPurpose::Replicate(to), from, to: to_index, max_bytes };
                progress.reading = Some(read);
                self.out.log_reads.push(read);
                return false;
            }
        };

        // An empty append is only worth sending as a probe, for a new commit index, or to notify a subscriber.
        let has_update =
            progress.sent_commit < self.log.commit() || progress.awaits_notice_of(self.apply_cursor.applied());
        if entries.is_empty() && !probing && !has_update {
            return false;
        }
        self.send_append(to, entries);
        !probing
    }

    /// Sends entries from the follower's `next` on.
    fn send_append(&mut self, to: Incarnation, entries: Vec<Entry>) {
        let leader = self.role.expect_leader_mut();
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        assert!(entries.first().is_none_or(|first| first.index == progress.next), "an append begins at `next`");
        let prev = progress.next.prev();
        let Some(prev_term) = self.log.term_at(prev) else { return };

        let commit = self.log.commit();
        progress.sent_commit = commit;
        if progress.subscription.is_some() {
            progress.sent_applied = self.apply_cursor.applied();
        }
        let last = entries.last().map_or(prev, |entry| entry.index);
        progress.sent(last, entries.iter().map(Entry::size_bytes).sum());
        progress.was_sent_entries |= self.config.is_quorum_first && !entries.is_empty();

        let prev = LogPosition::new(prev_term, prev);
        self.send(to, Message::Append { prev, entries, commit });
    }

    /// Sends the entries that were read for a follower.
    pub(super) fn send_read(&mut self, to: Incarnation, read: LogRead, mut entries: Vec<Entry>) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.progress.get_mut(&to).filter(|progress| progress.reading == Some(read)) else {
            return;
        };
        progress.reading = None;
        leader.flush = true;
        // A read that started before this peer became leader might return entries that were since overwritten.
        let fits = progress.next == read.from && self.log.holds_all(read.from, &entries);
        if fits && !entries.is_empty() {
            entries.truncate(within(entries.iter(), read.max_bytes).count());
            self.send_append(to, entries);
        }
    }

    /// Sends a snapshot to a follower that needs compacted entries, unless the follower is unresponsive.
    fn send_snapshot(&mut self, to: Incarnation) {
        let leader = self.role.expect_leader_mut();
        let Some(progress) = leader.progress.get_mut(&to) else { return };
        if progress.unheard_ticks >= self.config.election_ticks {
            return;
        }
        let Some(meta) = self.log.snapshot().cloned() else { return };
        progress.snapshot_started(meta.position.index);
        let message = Message::Snapshot { meta };
        self.out.snapshots.push(Envelope { from: self.id, to, term: self.log.term(), message });
    }
}
