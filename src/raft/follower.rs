//! The follower role: keeps the log equal to the leader's (thesis section 3.5).

use crate::raft::{AppendReply, Entry, Message, Raft, SnapshotMeta};
use crate::types::{Incarnation, Index, LogPosition};

impl Raft {
    pub(super) fn tick_follower(&mut self) {
        let follower = self.role.expect_follower_mut();
        follower.silent_ticks = follower.silent_ticks.saturating_add(1);
        follower.has_subscribed_in_tick = false;
        let lost = follower.reads.tick(self.config.election_ticks);
        self.out.reads_lost.extend(lost);
        self.longest_silence.tick(self.config.election_ticks);
        if self.is_campaign_due() {
            self.pre_campaign();
        }
    }

    pub(super) fn leader_heard(&mut self) {
        let follower = self.role.expect_follower_mut();
        if !follower.is_leader_suspect {
            self.longest_silence.observe(follower.silent_ticks, self.config.election_ticks);
        }
        follower.silent_ticks = 0;
        follower.is_leader_suspect = false;
    }

    pub(super) fn on_append(&mut self, leader: Incarnation, prev: LogPosition, entries: Vec<Entry>, commit: Index) {
        let committed = self.log.commit();
        let contradicts =
            |at: &LogPosition| at.index <= committed && self.log.term_at(at.index).is_some_and(|term| term != at.term);
        let mut positions = std::iter::once(prev).chain(entries.iter().map(Entry::position));
        if let Some(position) = positions.find(contradicts) {
            return self.contradicted(leader, position);
        }
        if self.is_contradicted_in_term() {
            return;
        }

        // The consistency check. Committed entries need none: they were compared above, or are compacted.
        if prev.index > committed && !self.log.holds(prev) {
            return self.reject_append(leader, prev);
        }

        let end = entries.last().map_or(prev, Entry::position);
        if end.index >= committed {
            self.settle_contradiction();
        }

        // The leader has every entry that is committed here (Leader Completeness), including compacted ones.
        let matched = if self.contradiction.is_none() { end.index.max(committed) } else { end.index };
        self.append_missing(entries);
        debug_assert!(end.index <= committed || self.log.holds(end), "the log holds what it acknowledges");
        self.log.commit_to(commit.min(matched));
        self.accept(leader, matched);
    }

    /// Appends the entries that are not in the log yet. Only a conflict truncates the log: a delayed message must not
    /// remove the entries after it.
    fn append_missing(&mut self, entries: Vec<Entry>) {
        assert!(!self.is_leader(), "a leader takes no entries from others");

        let committed = self.log.commit();
        let is_held = |entry: &Entry| entry.index <= committed || self.log.holds(entry.position());
        let held = entries.iter().take_while(|entry| is_held(entry)).count();
        let mut missing = entries.into_iter().skip(held).peekable();
        if let Some(first) = missing.peek()
            && first.index <= self.log.last()
        {
            self.log.truncate_from(first.index);
        }
        missing.for_each(|entry| self.log.append(entry));
    }

    fn reject_append(&mut self, leader: Incarnation, prev: LogPosition) {
        let index = self.log.last_not_after(prev.index, prev.term).max(self.log.base().index);
        let term = self.log.term_at(index).unwrap_or_default();
        let hint = LogPosition::new(term, index);
        self.send(leader, Message::AppendReply(AppendReply::Rejected { prev: prev.index, hint }));
    }

    fn accept(&mut self, leader: Incarnation, matched: Index) {
        self.send_durable(leader, Message::AppendReply(AppendReply::Accepted { matched }));
    }

    pub(super) fn on_heartbeat(&mut self, leader: Incarnation, commit: Index, round: u64) {
        if commit > self.log.last() {
            return self.on_lost_entries(leader);
        }
        if self.is_contradicted_in_term() {
            return;
        }
        // The leader's commit index assumes that this peer still has what it acknowledged, but files that were rolled
        // back before startup might hold other entries. A log that ends in the current term is known to match the
        // leader's. Until then, only appends advance the commit index.
        if !self.may_leader_predate_start() || self.log.last_position().term == self.term() {
            self.log.commit_to(commit);
        }
        self.send(leader, Message::HeartbeatReply { round });
    }

    /// Replaces the log with the snapshot, unless the log already holds what the snapshot covers (thesis section 5.3).
    pub(super) fn on_snapshot(&mut self, leader: Incarnation, meta: SnapshotMeta) {
        let position = meta.position;
        if self.contradiction.is_some() {
            // This log might be the last copy of entries that the other peers have lost.
            return;
        }

        if self.replace_state(&meta) {
            tracing::info!(me = %self.id, %position, "replacing the machine's state by a snapshot");
        } else if position.index <= self.log.commit() {
            tracing::debug!(me = %self.id, %position, "ignored a snapshot of entries that are committed here already");
        } else if self.log.holds(position) {
            self.log.commit_to(position.index);
        } else {
            self.is_quarantined = false;
            self.log.install(meta.clone());
            self.apply_cursor.install(position.index);
            self.out.install = Some(meta.into());
        }

        self.accept(leader, position.index.max(self.log.commit()));
    }
}
