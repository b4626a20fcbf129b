//! Handles a peer whose files were rolled back, because they were replaced with an older copy or a virtual machine
//! snapshot was restored.
//!
//! Such a peer has forgotten entries that it acknowledged and votes that it cast, so quorums that counted it no longer
//! intersect. The reachable peers might not know everything that it forgot: it could have voted in a term that only an
//! absent peer has seen. It is therefore treated as permanently crashed, which Raft tolerates, and never again sends
//! anything that could count toward a quorum. A new peer with another [`Incarnation`] replaces it.
//!
//! A rollback is detected by the other nodes, which remember each opening of this node's store, or by the leader, which
//! never sends a follower a commit index beyond what that follower has acknowledged.

use crate::raft::role::Role;
use crate::raft::validate::InvalidMessage;
use crate::raft::{AppendReply, Envelope, HardState, Message, Raft};
use crate::types::{Incarnation, LogPosition};

impl Raft {
    /// Marks this peer as rolled back. It no longer votes, campaigns or counts toward any quorum, and ignores all
    /// messages. The marker is written with the next [`Ready`](crate::raft::Ready), so it survives restarts and lasts
    /// as long as this incarnation. The call is idempotent.
    pub fn mark_rolled_back(&mut self) {
        if self.is_rolled_back() {
            return;
        }
        tracing::error!(me = %self.id, last = %self.log.last(),
            "the files of this peer were rolled back to an older copy: it no longer votes, and a new peer has to \
             replace it");
        self.become_follower(self.term(), None);
        self.log.mark_vote(Some(HardState::ROLLED_BACK));
        // Unsent messages might contradict what this peer sent before the rollback.
        self.held.clear();
        self.out.messages.clear();
        self.out.snapshots.clear();
    }

    /// Whether this peer has stopped participating because its files were rolled back.
    #[must_use]
    pub fn is_rolled_back(&self) -> bool {
        matches!(self.log.vote(), Some(HardState::ROLLED_BACK | HardState::FORKED))
    }

    /// The voters whose files were rolled back or are gone, as far as this leader knows.
    pub fn rolled_back_voters(&self) -> impl Iterator<Item = Incarnation> + '_ {
        let progress = match &self.role {
            Role::Leader(leader) => Some(&leader.progress),
            _ => None,
        };
        let lost = progress.into_iter().flatten().filter(|(_, progress)| progress.is_rolled_back).map(|(id, _)| *id);
        lost.filter(|id| self.log.configuration().is_voter(*id))
    }

    /// Records that this peer leads, or has heard its leader.
    pub(super) fn note_leader(&mut self) {
        self.first_leader_term.get_or_insert(self.log.term());
        self.roll_call = None;
        if self.is_leader() {
            self.followed_ticks = u32::MAX;
        } else if self.leader_silent_ticks > 0 {
            self.followed_ticks = self.followed_ticks.saturating_add(1);
        }
    }

    /// Whether the leader might have been elected before this peer started, and so know more of its log than its files do.
    /// That need not be the first leader that it hears, whose message might be old.
    pub(super) fn may_leader_predate_start(&self) -> bool {
        self.first_leader_term == Some(self.term()) || self.followed_ticks < self.config.election_ticks
    }

    /// Handles a message that shows that the leader counts entries as acknowledged which this peer does not have.
    ///
    /// Files are rolled back only while no process has them open. A malicious peer therefore cannot disable a peer that
    /// has since led, or followed another leader for a while.
    pub(super) fn on_lost_entries(&mut self, leader: Incarnation) {
        if !self.may_leader_predate_start() {
            return self.refuse(leader, InvalidMessage::CommitBeyondLog);
        }
        self.mark_rolled_back();
        self.send(leader, Message::AppendReply(AppendReply::rolled_back(self.log.last_position())));
    }

    /// Notifies a leader that this peer was rolled back. The leader then replaces this peer, which deletes its files,
    /// so a peer that might hold the only copy of some entries does not reply.
    pub(super) fn reply_rolled_back(&mut self, envelope: &Envelope) {
        if !self.has_forked() {
            self.out.messages.extend(Self::rolled_back_reply(envelope, self.log.last_position()));
        }
    }

    /// Returns the reply of a rolled-back peer whose log ends at `last`. A node sends the same reply for a peer whose
    /// files are lost. Only messages from a leader get a reply.
    #[must_use]
    pub fn rolled_back_reply(envelope: &Envelope, last: LogPosition) -> Option<Envelope> {
        let Envelope { from, to, term, message } = envelope;
        let is_from_leader = matches!(
            message,
            Message::Append { .. } | Message::Heartbeat { .. } | Message::Quiesce { .. } | Message::Snapshot { .. }
        );
        // The reply carries the leader's term, because this peer no longer enters new terms.
        let message = Message::AppendReply(AppendReply::rolled_back(last));
        is_from_leader.then_some(Envelope { from: *to, to: *from, term: *term, message })
    }
}
