//! Dispatches a message: first by its term (thesis section 3.3), then by its type.

use std::cmp::Ordering;

use crate::raft::role::Role;
use crate::raft::validate::InvalidMessage;
use crate::raft::{Envelope, Message, Raft, ReadId};
use crate::types::{Incarnation, Term};

impl Raft {
    /// Handles a message that has passed validation.
    pub(super) fn step_checked(&mut self, envelope: Envelope) {
        match envelope.term.cmp(&self.term()) {
            Ordering::Less => return self.reply_to_old_term(envelope.from, &envelope.message),
            Ordering::Greater if self.is_disruption(&envelope.message) => return,
            Ordering::Greater if carries_entered_term(&envelope.message) => self.become_follower(envelope.term, None),
            Ordering::Greater | Ordering::Equal => {}
        }

        let Envelope { from, term, message, .. } = envelope;
        match message {
            Message::Append { .. } | Message::Heartbeat { .. } | Message::Quiesce { .. } if self.is_overtaken() => {}
            Message::PreVote { last } => self.on_pre_vote(from, term, last),
            Message::PreVoteReply { granted } => self.on_pre_vote_reply(from, term, granted),
            Message::Vote { last, .. } => self.on_vote(from, last),
            Message::VoteReply { granted } => self.on_vote_reply(from, granted),
            Message::Append { .. }
            | Message::Heartbeat { .. }
            | Message::Quiesce { .. }
            | Message::TimeoutNow
            | Message::Snapshot { .. } => {
                self.step_from_leader(from, term, message);
            }
            Message::AppendReply(reply) => self.on_append_reply(from, reply),
            Message::HeartbeatReply { round } => self.on_heartbeat_reply(from, round),
            Message::RESIGNATION if self.leader().is_none_or(|leader| leader == from) => self.on_resignation(),
            Message::QuiesceReply { round } => self.on_quiesce_reply(from, round),
            Message::ReadIndex { id: ReadId::SUBSCRIBE } => self.on_subscribe(from),
            Message::ReadIndex { id } => self.on_read_index(from, id),
            Message::ReadIndexReply { id, index } => self.on_read_index_reply(from, id, index),
        }
    }

    fn step_from_leader(&mut self, from: Incarnation, term: Term, message: Message) {
        match self.leader() {
            Some(leader) if leader != from => return self.refuse(from, InvalidMessage::SecondLeader(leader)),
            Some(_) => self.leader_heard(),
            None => {
                if matches!(self.role, Role::PreCandidate(_)) {
                    // This peer gave up on a leader that was still alive.
                    self.longest_silence.observe(self.leader_silent_ticks, self.config.election_ticks);
                }
                self.become_follower(term, Some(from));
            }
        }
        self.note_leader();
        self.leader_silent_ticks = 0;

        debug_assert_eq!((self.term(), self.leader()), (term, Some(from)), "the peer follows the sender");
        match message {
            Message::Append { prev, entries, commit } => self.on_append(from, prev, entries, commit),
            Message::Heartbeat { commit, round } => self.on_heartbeat(from, commit, round),
            Message::Quiesce { last, round } => self.on_quiesce(from, last, round),
            Message::TimeoutNow => self.on_timeout_now(),
            Message::Snapshot { meta } => self.on_snapshot(from, meta),
            _ => {}
        }
    }

    /// Whether to ignore a vote request because this peer still hears from its leader (thesis sections 4.2.3 and 6.2).
    /// Requests from a candidate that the leader appointed are exempt.
    fn is_disruption(&self, message: &Message) -> bool {
        let leader_is_alive = match &self.role {
            Role::Follower(follower) => follower.leader.is_some() && follower.silent_ticks < self.leader_timeout(),
            Role::PreCandidate(_) | Role::Candidate(_) => false,
            Role::Leader(_) => true,
        };
        leader_is_alive && asks_for_a_vote(message)
    }

    /// Replies to a message from an older term with the current term. This is how a deposed leader learns of the new
    /// term; without the reply, a candidate with a later term could neither win nor follow.
    fn reply_to_old_term(&mut self, from: Incarnation, message: &Message) {
        match message {
            Message::PreVote { .. } => self.send(from, Message::PreVoteReply { granted: false }),
            Message::Vote { .. } => self.send(from, Message::VoteReply { granted: false }),
            Message::Append { .. } | Message::Heartbeat { .. } | Message::Quiesce { .. } | Message::Snapshot { .. } => {
                self.send(from, Message::HeartbeatReply { round: 0 });
            }
            _ => {}
        }
    }
}

/// Whether the message is a vote request from a candidate that the leader did not appoint.
fn asks_for_a_vote(message: &Message) -> bool {
    matches!(message, Message::PreVote { .. } | Message::Vote { appointed: false, .. })
}

/// Whether the sender has entered the message's term. Pre-votes and their grants carry the sender's next term.
fn carries_entered_term(message: &Message) -> bool {
    !matches!(message, Message::PreVote { .. } | Message::PreVoteReply { granted: true })
}
