//! The messages between peers.

use serde::{Deserialize, Serialize};

use crate::raft::{Entry, SnapshotMeta};
use crate::types::{Incarnation, Index, LogPosition, Term};

/// A message from one peer to another of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender.
    pub from: Incarnation,
    /// The receiver. A node without that peer's files does not answer.
    pub to: Incarnation,
    /// The sender's term; for a pre-vote and its grant, the term that the candidate would enter.
    pub term: Term,
    /// The content.
    pub message: Message,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Asks whether the receiver would vote for the sender. Changes nothing at the receiver (thesis section 9.6).
    PreVote {
        /// The last entry of the candidate's log.
        last: LogPosition,
    },
    /// The answer to a pre-vote.
    PreVoteReply {
        /// Whether the receiver would vote for the candidate.
        granted: bool,
    },
    /// Requests a vote (RequestVote, thesis section 3.4).
    Vote {
        /// The last entry of the candidate's log.
        last: LogPosition,
        /// Set if the leader asked the candidate to campaign. Peers then vote even if they still hear from the leader.
        appointed: bool,
    },
    /// The answer to a vote request. Sent only after the vote is durable.
    VoteReply {
        /// Whether the sender votes for the candidate.
        granted: bool,
    },
    /// Entries to append (AppendEntries, thesis section 3.5).
    Append {
        /// The entry before the first of `entries`.
        prev: LogPosition,
        /// The entries, without gaps. Empty for a probe or a commit index update.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The answer to an append or a snapshot. An acceptance is sent only after the entries are durable.
    AppendReply(AppendReply),
    /// Asserts leadership (thesis section 3.4) and asks the receiver to confirm that it still follows (section 6.4).
    Heartbeat {
        /// The leader's commit index, but at most the last entry that the receiver is known to have.
        commit: Index,
        /// The number of the heartbeat round in the leader's term. The reply echoes it.
        round: u64,
    },
    /// Asks the receiver to campaign immediately, for a leadership transfer (thesis section 3.10).
    TimeoutNow,
    /// The answer to a heartbeat.
    HeartbeatReply {
        /// The round of the heartbeat.
        round: u64,
    },
    /// Asks at which index reads may be served (thesis section 6.4, "leader's role in processing reads").
    ReadIndex {
        /// Identifies the attempt. A peer never reuses an ID while its process runs.
        id: ReadId,
    },
    /// The answer to a read-index request.
    ReadIndexReply {
        /// The ID of the request.
        id: ReadId,
        /// A state that has applied this index is current as of the request.
        index: Index,
    },
    /// Sends a snapshot in place of entries that the leader has compacted (InstallSnapshot, thesis section 5.3). The
    /// snapshot's bytes are transferred separately; Raft gets the message once they are complete and verified.
    Snapshot {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
    },
    /// The heartbeat of an idle leader. It asks the receiver to quiesce if its log ends with the same entry.
    Quiesce {
        /// The last entry of the leader's log. It is committed, and the receiver is known to have it.
        last: LogPosition,
        /// The number of the heartbeat round in the leader's term. The reply echoes it.
        round: u64,
    },
    /// The answer of a follower that has quiesced. One that has not sends a heartbeat reply. From a leader, it says that
    /// the sender has stepped down.
    QuiesceReply {
        /// The round of the request.
        round: u64,
    },
}

impl Message {
    /// Tells a follower that its leader has stepped down. A leader sends no other reply of this kind in its term, and
    /// followers before version 0.6.0 ignore it.
    pub(super) const RESIGNATION: Self = Self::QuiesceReply { round: 0 };

    /// Whether the receiver relies on the sender's vote or entries being durable.
    pub(super) fn promises_durable_state(&self) -> bool {
        matches!(
            self,
            Self::Vote { .. } | Self::VoteReply { granted: true } | Self::AppendReply(AppendReply::Accepted { .. })
        )
    }

    /// Tries to merge `other`, a message of the same term to the same peer, into this one. Returns whether it
    /// succeeded.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        match (&mut *self, other) {
            (
                Self::AppendReply(AppendReply::Accepted { matched }),
                Self::AppendReply(AppendReply::Accepted { matched: other }),
            ) => {
                *matched = (*matched).max(*other);
                true
            }
            (this, other) => this == other,
        }
    }
}

impl AppendReply {
    /// The reply of a peer whose files were rolled back. Every log holds the position before its first entry, so no
    /// other reply rejects `prev` zero; leaders of versions that do not know this reply ignore it.
    pub(super) fn rolled_back(last: LogPosition) -> Self {
        Self::Rejected { prev: Index::ZERO, hint: last }
    }

    /// Whether the sender's files were rolled back.
    pub(super) fn is_rolled_back_reply(&self) -> bool {
        matches!(self, Self::Rejected { prev: Index::ZERO, .. })
    }
}

/// The answer to [`Message::Append`] and [`Message::Snapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReply {
    /// The follower's log matches the leader's up to `matched`.
    Accepted {
        /// The last index known to match.
        matched: Index,
    },
    /// The follower's log does not hold `prev`.
    Rejected {
        /// The index of the rejected `prev`, by which the leader recognizes a late answer. Zero means that the
        /// follower's files were rolled back.
        prev: Index,
        /// The last position where the logs may agree: the leader backtracks by whole terms (thesis section 3.5).
        hint: LogPosition,
    },
}

/// Identifies one request for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReadId(pub u64);

impl ReadId {
    /// Marks a request as a [subscription](crate::raft::Raft::subscribe). A read that draws this ID is lost, and retried.
    pub const SUBSCRIBE: Self = Self(u64::MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acceptances_are_merged_and_votes_are_not() {
        let accepted = |index| Message::AppendReply(AppendReply::Accepted { matched: Index(index) });
        let mut merged = accepted(3);
        assert!(merged.merge(&accepted(5)) && merged.merge(&accepted(4)));
        assert_eq!(merged, accepted(5));
        let vote = |granted| Message::VoteReply { granted };
        assert!(!merged.merge(&vote(true)) && !vote(true).merge(&accepted(3)) && !vote(true).merge(&vote(false)));
        assert!(vote(true).merge(&vote(true)));
    }
}
