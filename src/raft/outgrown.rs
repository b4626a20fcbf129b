//! Handles a peer whose files were rolled back to a time when it was the only member of its cluster.
//!
//! Other rolled-back peers count as permanently crashed (see `rollback`). That would destroy a cluster that still has
//! only one peer, because no other peer has its state. But if the cluster has grown since, the other peers have
//! acknowledged entries that this one lacks, and it must not elect itself. Its log cannot distinguish the two cases, so
//! the driver makes it *doubt its configuration*:
//!
//! - It delays its campaign, to give other members time to contact it. Meanwhile it gives no vote either: a former
//!   member that does not know that its removal is committed would need no other.
//! - A message from a peer outside its configuration shows that the cluster has grown. From then on this peer is
//!   treated like any other rolled-back peer.
//!
//! A malicious peer could send such a message to destroy a single-member cluster. So a peer trusts the message only
//! while it doubts its configuration, and the driver causes that only with proof of a rollback.
//!
//! Before it learns any of this, the peer might have led alone and acknowledged entries that no other peer has. In that
//! case it does not ask to be replaced, which would delete its files. An operator decides what to do with them, as with
//! a `contradiction`.

use std::cmp::Ordering;

use crate::raft::role::Role;
use crate::raft::{Envelope, HardState, Message, Raft};
use crate::types::LogPosition;

impl Raft {
    /// Delays this peer's campaign by `ticks` while it is the only voter. If the cluster has grown, this gives its
    /// leader time to make contact.
    pub fn wait_for_other_leaders(&mut self, ticks: u32) {
        self.leader_wait_ticks = ticks;
        self.leader_silent_ticks = 0;
    }

    /// Makes this peer doubt its configuration and [wait for other leaders](Self::wait_for_other_leaders). A leader
    /// steps down. `has_led` says whether the peer might have led between the rollback of its files and this start. The
    /// doubt ends with the next membership change.
    pub fn doubt_configuration(&mut self, wait_ticks: u32, has_led: bool) {
        self.doubted_configuration = Some(self.log.configuration().clone());
        self.has_proposed |= has_led;
        self.wait_for_other_leaders(wait_ticks);
        if !matches!(self.role, Role::Follower(_)) {
            self.become_follower(self.term(), None);
        }
    }

    /// Whether this peer is withholding its campaign and its vote, in case the cluster has another leader.
    pub(super) fn waits_for_other_leaders(&self) -> bool {
        self.leader_silent_ticks < self.leader_wait_ticks && self.other_voters().next().is_none()
    }

    /// Whether the cluster might have grown without this peer's knowledge.
    #[must_use]
    pub fn doubts_configuration(&self) -> bool {
        self.doubted_configuration.as_ref().is_some_and(|doubted| doubted == self.log.configuration())
    }

    /// Marks this peer as rolled back if it doubts its configuration and this message shows that the cluster has grown.
    pub(super) fn check_growth(&mut self, envelope: &Envelope) {
        if self.doubts_configuration() && self.shows_growth(envelope) {
            self.mark_outgrown();
        }
    }

    /// Marks this peer as rolled back because its cluster has grown without its knowledge.
    pub fn mark_outgrown(&mut self) {
        if self.is_rolled_back() {
            return;
        }
        self.mark_rolled_back();
        if self.has_proposed {
            tracing::error!(me = %self.id, last = %self.log.last_position(),
                "this peer may have acknowledged entries that the others lack, and keeps them for an operator");
            self.log.mark_vote(Some(HardState::FORKED));
        }
    }

    /// Whether a message can only come from a member of a later configuration.
    ///
    /// Former members, which had already left when this peer became the only member, can send messages too. But their
    /// logs lack the entry that removed them. They can lead only in that entry's term, until it is committed, or with
    /// this peer's vote.
    fn shows_growth(&self, Envelope { from, term, message, .. }: &Envelope) -> bool {
        let index = self.log.configuration_index();
        let alone_since = LogPosition::new(self.log.term_at(index).unwrap_or_default(), index);

        let is_of_later_member = match message {
            Message::PreVote { last } | Message::Vote { last, .. } => *last > alone_since,
            Message::Append { .. }
            | Message::Heartbeat { .. }
            | Message::Quiesce { .. }
            | Message::TimeoutNow
            | Message::Snapshot { .. } => match term.cmp(&self.term()) {
                // The sender will enter this peer's term, and might then lead in a later one.
                Ordering::Less => false,
                Ordering::Equal if self.is_leader() => true,
                Ordering::Equal => *term > alone_since.term && self.log.vote() != Some(*from),
                Ordering::Greater => true,
            },
            _ => false,
        };

        is_of_later_member && !self.log.configuration().contains(*from)
    }

    /// Whether this peer was rolled back and might hold the only copy of entries that it has acknowledged.
    #[must_use]
    pub fn has_forked(&self) -> bool {
        self.log.vote() == Some(HardState::FORKED)
    }
}
