//! The protocol between the client of a session and its node.
//!
//! A session uses one number of a [multiplexed stream](super::MultiplexedRequest), called its session stream. It begins
//! with [`Request::Session`](super::Request::Session); then the client sends [`SessionRequest`]s and the node
//! [`SessionEvent`]s, each in a frame of its own.
//!
//! Only the leader serves sessions. When it steps down, it ends all session streams with [`SessionEvent::Detached`].
//! The sessions stay open: a client resumes its session at the new leader, resends its unanswered requests, and arms
//! its triggers again.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{CommandReply, GuestFault, RequestError};
use crate::codec;
use crate::types::{Digest, Index, SessionId};

/// Minimum timeout of a session, in milliseconds.
pub const MIN_SESSION_TIMEOUT_MS: u64 = 100;
/// Maximum timeout of a session, in milliseconds: one day.
pub const MAX_SESSION_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1000;
/// Maximum number of armed triggers on a session stream, and of unanswered queries.
pub const MAX_TRIGGERS: usize = 1024;
/// Maximum total size of the keys that the triggers of a session stream watch, in bytes.
pub const MAX_WATCHED_BYTES: usize = 1 << 20;

/// The only key of a trigger whose query has watched none, or was refused. Every entry that runs the component changes it.
/// Leaders before version 0.6.0 do not know it.
pub const ANY_CHANGE: &[u8] = b"\xffzraft: any change";

/// Whether a trigger with these keys is to fire after every entry that runs the component.
pub(crate) fn is_keyless(keys: &[Bytes]) -> bool {
    keys.is_empty() || keys == [ANY_CHANGE]
}

/// How the error for closing an orphaned session begins. Clients recognize it, so it must not change.
const ORPHANED: &str = "the session has ended, but its ephemeral data remains";

impl RequestError {
    /// The answer to closing a session whose data the backend has failed to remove. Released clients retry after any
    /// variant that would fit better.
    pub(crate) fn of_orphan(session: SessionId, fault: GuestFault) -> Self {
        let reason = format!(
            "{ORPHANED}: the backend failed to end session {session} ({fault}). `zraft logs` has the cause, and the \
             cluster tries again after an upgrade or a change of budgets"
        );
        Self::Invalid { reason }
    }

    /// Whether this is [such an answer](Self::of_orphan).
    #[cfg(feature = "client")]
    pub(crate) fn is_of_orphan(&self) -> bool {
        matches!(self, Self::Invalid { reason } if reason.starts_with(ORPHANED))
    }
}

/// Proves that a client opened a session: 128 random bits that only the client knows. Replicas store only a digest, so
/// the contents of a log or a snapshot are not enough to take over a session.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSecret(pub u128);

impl SessionSecret {
    /// The digest that replicas store.
    #[must_use]
    pub fn digest(self) -> Digest {
        Digest::of(&self.0.to_le_bytes())
    }
}

impl fmt::Debug for SessionSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a secret")
    }
}

/// The session that a client wants to use on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionStart {
    /// Opens a new session.
    Open {
        /// The session expires when the leader has not heard from its client for this time, in milliseconds, from
        /// [`MIN_SESSION_TIMEOUT_MS`] to [`MAX_SESSION_TIMEOUT_MS`].
        timeout_ms: u64,
        /// The secret that the client will need to resume the session.
        secret: SessionSecret,
    },
    /// Resumes a session that this client has opened. The stream that served it before ends.
    Resume {
        /// The session.
        session: SessionId,
        /// The secret from when the session was opened.
        secret: SessionSecret,
    },
    /// Resumes a session that moves between programs, unless the leader has served it in a higher epoch: then the
    /// answer is [`RequestError::Superseded`]. So a program that was cut off cannot take the session back from its
    /// successor. Nodes of earlier versions answer [`RequestError::Invalid`], in a [`Reply`](super::Reply).
    ResumeInEpoch {
        /// The session.
        session: SessionId,
        /// The secret from when the session was opened.
        secret: SessionSecret,
        /// 0 for the program that opened the session, and higher for each successor.
        epoch: u64,
    },
}

/// Identifies a trigger on its session stream. The client chooses it, and uses each value once for each stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TriggerId(pub u64);

/// A client's request on its session stream. Each one keeps the session alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionRequest {
    /// Runs a command exactly once. The answer is [`SessionEvent::Written`].
    Write {
        /// The command's number in the session: 1, 2, 3 and so on.
        seq: u64,
        /// The client has the replies up to this number, so the replicas forget them.
        acked_up_to: u64,
        /// Whether the data that the command writes is deleted when the session ends.
        is_ephemeral: bool,
        /// The command for the backend.
        #[serde(with = "codec::shared")]
        data: Bytes,
    },
    /// Reads linearizably. The answer is [`SessionEvent::Answered`].
    Query {
        /// The client's identifier for the query and its trigger.
        id: TriggerId,
        /// The query for the backend.
        #[serde(with = "codec::shared")]
        request: Bytes,
        /// Whether to arm a trigger on the keys that the answer depends on.
        watch: bool,
    },
    /// Arms a trigger that was armed on an earlier stream. It fires immediately if one of its keys has changed since,
    /// or if the leader does not know whether one has.
    Rearm {
        /// The trigger.
        id: TriggerId,
        /// The keys that it watches.
        #[serde(deserialize_with = "crate::codec::long_list")]
        keys: Vec<Bytes>,
        /// The index of the answer that the client has.
        since: Index,
    },
    /// Disarms a trigger. There is no answer, and a trigger that was firing already may still arrive.
    Disarm {
        /// The trigger.
        id: TriggerId,
    },
    /// Asks whether the session is alive. The answer is [`SessionEvent::Pong`].
    Ping {
        /// The client's number for this ping.
        number: u64,
    },
    /// Ends the session. The answer is [`SessionEvent::Ended`], or [`SessionEvent::Detached`] if its data remains.
    Close,
}

/// A node's message on a session stream. Replies and triggers arrive in log order: a client that has received anything
/// about an index has received everything about earlier ones. Only the answer to a service's query can arrive later,
/// because its queries run concurrently with its commands. A trigger armed by such a query fires for any change since
/// the answer's index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEvent {
    /// The node serves the session on this stream. This is the first event, unless the request is refused.
    Attached {
        /// The session.
        session: SessionId,
    },
    /// The result of a write.
    Written {
        /// The command's number.
        seq: u64,
        /// The index of the command's entry and the result, or why the command was not run.
        result: Result<(Index, CommandReply), SessionRefusal>,
    },
    /// The answer to a query.
    Answered {
        /// The query.
        id: TriggerId,
        /// The answer reflects the state after this entry.
        index: Index,
        /// The backend's reply or refusal, or why the query failed. A query that failed arms no trigger.
        result: Result<Result<Bytes, String>, RequestError>,
        /// The keys that the trigger watches; empty if none was armed.
        watched: Vec<Bytes>,
    },
    /// A trigger has fired. It is disarmed.
    Fired {
        /// The trigger.
        id: TriggerId,
        /// Why it has fired.
        reason: TriggerReason,
    },
    /// The session was alive when the ping arrived. A majority has confirmed that.
    Pong {
        /// The ping.
        number: u64,
    },
    /// The session has ended. If it was closed, its ephemeral data is deleted. This is the last event.
    Ended(SessionEnd),
    /// The stream has ended, and the session stays open unless the error says otherwise. This is the last event.
    Detached(RequestError),
}

/// Why a trigger has fired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TriggerReason {
    /// A key that the answer depended on has changed.
    DataChanged,
    /// A key might have changed: the leader or the component was replaced, so the changes since the answer are unknown.
    LeaderChanged,
    /// The session has ended.
    SessionExpired,
}

impl fmt::Display for TriggerReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DataChanged => "data-changed",
            Self::LeaderChanged => "leader-changed",
            Self::SessionExpired => "session-expired",
        })
    }
}

/// Why a session's command was not run. It is the same on every replica. If the client had sent the command before,
/// [`AlreadyAcknowledged`](Self::AlreadyAcknowledged) means that the earlier attempt ran, and
/// [`Expired`](Self::Expired) that it might have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum SessionRefusal {
    /// The session has ended, or never existed.
    #[error("the session has ended")]
    Expired,
    /// The command ran earlier, and the client has acknowledged the reply.
    #[error("the reply to this command was acknowledged and is forgotten")]
    AlreadyAcknowledged,
    /// Earlier commands are missing. Send again, starting with `expected`.
    #[error("commands of a session run in order, and {expected} comes next")]
    OutOfOrder {
        /// The number of the next command to run.
        expected: u64,
    },
    /// Too many replies are unacknowledged. Acknowledge some, then send the command again.
    #[error("too many replies of the session are not acknowledged")]
    TooManyUnacknowledged,
    /// The cluster has as many sessions as its settings allow.
    #[error("the cluster has as many sessions as it may have")]
    TooManySessions,
    /// This client has as many sessions as the cluster's settings allow for one identity.
    #[error("this client has as many sessions on the cluster as one may have")]
    TooManyOfIdentity,
}

/// Why a session has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionEnd {
    /// Its client closed it.
    Closed,
    /// The leader heard nothing from the client for the session's timeout, or there is no such session.
    Expired,
}

impl fmt::Display for SessionEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closed => "closed",
            Self::Expired => "expired",
        })
    }
}
