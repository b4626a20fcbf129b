//! Validation of received messages. A message that no correct peer sends is refused, counted and logged, and changes
//! nothing.
//!
//! This prevents a damaged or hostile peer from stopping others by a panic or an overflow. It does not make Raft safe
//! against lies: the transport decides who may send messages at all.

use crate::raft::{Entry, Envelope, HardState, Message, Payload, SnapshotMeta};
use crate::types::{Incarnation, Index, LogPosition, Term};

/// The largest accepted term or index. No cluster reaches it, and arithmetic below it cannot overflow.
const MAX_COUNTER: u64 = u64::MAX / 2;

/// Why a message is invalid. The sender is to blame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidMessage {
    #[error("a term or index that no cluster reaches")]
    TooLarge,
    #[error("a sender's ID that no peer has")]
    MarkerAsSender,
    #[error("entries with gaps, or with terms or times that go back")]
    Unordered,
    #[error("entries or a snapshot of a later term than the message")]
    LaterTerm,
    #[error("a configuration that no leader makes")]
    InvalidConfiguration,
    #[error("a verdict on an entry that does not come before it")]
    VerdictAhead,
    #[error("an entry that contradicts the committed entry {0}")]
    ContradictsCommitted(Index),
    #[error("the commit of an entry that was never sent")]
    CommitBeyondLog,
    #[error("an answer to what was never sent")]
    UnsolicitedReply,
    #[error("a second leader in the term of {0}")]
    SecondLeader(Incarnation),
}

/// Performs the checks that do not depend on the peer's state.
pub(super) fn check(envelope: &Envelope) -> Result<(), InvalidMessage> {
    let term = envelope.term;
    let fits = |value: u64| if value <= MAX_COUNTER { Ok(()) } else { Err(InvalidMessage::TooLarge) };
    fits(term.0)?;
    // A vote for such a sender would be stored as one of the markers.
    if envelope.from >= HardState::FORKED {
        return Err(InvalidMessage::MarkerAsSender);
    }

    match &envelope.message {
        Message::PreVote { last } | Message::Vote { last, .. } | Message::Quiesce { last, .. } => {
            check_position(*last, term)
        }
        Message::Append { prev, entries, commit } => {
            fits(commit.0)?;
            check_position(*prev, term)?;
            check_entries(*prev, entries, term)
        }
        Message::Snapshot { meta } => check_snapshot(meta, term),
        Message::Heartbeat { commit: index, .. } | Message::ReadIndexReply { index, .. } => fits(index.0),
        // Replies are compared with the requests later.
        Message::AppendReply(_) | Message::HeartbeatReply { .. } | Message::QuiesceReply { .. } => Ok(()),
        Message::PreVoteReply { .. } | Message::VoteReply { .. } | Message::ReadIndex { .. } | Message::TimeoutNow => {
            Ok(())
        }
    }
}

fn check_position(position: LogPosition, term: Term) -> Result<(), InvalidMessage> {
    match position {
        LogPosition { index, .. } if index.0 > MAX_COUNTER => Err(InvalidMessage::TooLarge),
        position if position.term > term => Err(InvalidMessage::LaterTerm),
        _ => Ok(()),
    }
}

fn check_entries(prev: LogPosition, entries: &[Entry], term: Term) -> Result<(), InvalidMessage> {
    let mut before = prev;
    let mut time_ms = 0;
    for entry in entries {
        check_position(entry.position(), term)?;
        if entry.index != before.index.next() || entry.term < before.term || entry.time_ms < time_ms {
            return Err(InvalidMessage::Unordered);
        }

        match &entry.payload {
            Payload::Membership(configuration) if !configuration.is_valid() => {
                return Err(InvalidMessage::InvalidConfiguration);
            }
            Payload::Verdict(verdict) if verdict.on >= entry.index => return Err(InvalidMessage::VerdictAhead),
            Payload::Noop | Payload::Membership(_) | Payload::Data(_) | Payload::Verdict(_) | Payload::Upgrade(_) => {}
        }

        before = entry.position();
        time_ms = entry.time_ms;
    }
    Ok(())
}

fn check_snapshot(meta: &SnapshotMeta, term: Term) -> Result<(), InvalidMessage> {
    if !meta.configuration.is_valid() {
        return Err(InvalidMessage::InvalidConfiguration);
    }
    check_position(meta.position, term)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_accepted_up_to_the_maximum() {
        let check = |term, message| {
            super::check(&Envelope { from: Incarnation(1), to: Incarnation(2), term: Term(term), message })
        };
        let vote = |index| Message::PreVote { last: LogPosition::new(Term(1), Index(index)) };
        assert_eq!(check(MAX_COUNTER, vote(MAX_COUNTER)), Ok(()));
        assert_eq!(check(MAX_COUNTER + 1, vote(1)), Err(InvalidMessage::TooLarge));
        assert_eq!(check(1, vote(MAX_COUNTER + 1)), Err(InvalidMessage::TooLarge));
        let heartbeat = |index| Message::Heartbeat { commit: Index(index), round: 1 };
        assert_eq!(check(1, heartbeat(MAX_COUNTER)), Ok(()));
        assert_eq!(check(1, heartbeat(MAX_COUNTER + 1)), Err(InvalidMessage::TooLarge));
    }

    #[test]
    fn no_marker_can_ask_for_a_vote() {
        for from in [HardState::ROLLED_BACK, HardState::CONTRADICTED, HardState::EXCLUDED, HardState::FORKED] {
            let message = Message::Vote { last: LogPosition::new(Term(1), Index(1)), appointed: true };
            let envelope = Envelope { from, to: Incarnation(2), term: Term(2), message };
            assert_eq!(check(&envelope), Err(InvalidMessage::MarkerAsSender));
        }
    }
}
