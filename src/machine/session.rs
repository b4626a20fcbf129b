//! Client sessions: commands run exactly once and in order, and replies are remembered until the client has them
//! (thesis section 6.3).
//!
//! A client numbers its commands 1, 2, 3 and so on, and each command acknowledges the replies that the client has
//! received. A retried command gets the same reply again. A command that arrives out of order, or after its reply was
//! acknowledged, is refused and does not run. Only log entries open and end sessions, so all replicas agree on them at
//! every index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::access::{ANONYMOUS, client_of};
use crate::protocol::{CommandReply, SessionRefusal, SessionSecret};
use crate::types::{Digest, Index, SessionId};
use crate::util::id_map::IdMap;

/// Marks a session as revoked, which means that no client may resume it. The session stores this value in place of its
/// secret's digest. No secret has this digest, so even older nodes that know nothing of revocation refuse to resume the
/// session.
const REVOKED: Digest = Digest([0; 32]);

/// The owner of a session, and its timeout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTerms {
    /// The identity in the certificate of the client that opened the session.
    pub identity: String,
    /// The digest of the session's secret. Only the digest is stored, so a reader of the log or of a snapshot cannot
    /// take over the session.
    pub secret: Digest,
    /// The session expires if the leader does not hear from its client for this long, in milliseconds.
    pub timeout_ms: u64,
}

impl SessionTerms {
    fn is_anonymous(&self) -> bool {
        client_of(&self.identity) == Some(ANONYMOUS)
    }

    /// Whether the session was revoked when the cluster was restored from a backup. A revoked session cannot be
    /// resumed, but stays open until it expires.
    pub(crate) fn is_revoked(&self) -> bool {
        self.secret == REVOKED
    }

    /// Whether the session belongs to the client that presents `identity` and `secret`. Both must match.
    #[must_use]
    pub fn is_owner(&self, identity: &str, secret: SessionSecret) -> bool {
        self.identity == identity && self.secret == secret.digest()
    }
}

/// The sessions of a cluster. Part of the machine's state.
///
/// # Invariants
/// - A session's ID is the index of the entry that opened the session, so no ID is used twice.
/// - No session is in both `open` and `orphaned`.
/// - `count_by_identity` and `anonymous_count` agree with the sessions in `open`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sessions {
    open: IdMap<SessionId, Session>,
    /// Ended sessions whose ephemeral data remains, because the backend faulted while ending them.
    orphaned: BTreeSet<SessionId>,
    /// The number of open sessions for each identity. An identity without open sessions is not in the map.
    #[serde(skip)]
    count_by_identity: BTreeMap<String, u64>,
    /// The number of open sessions of anonymous callers.
    #[serde(skip)]
    anonymous_count: usize,
}

/// One open session.
///
/// # Invariants
/// - `next` is the number of the next command to run. All commands with lower numbers have run.
/// - The client has acknowledged the replies up to `acked_up_to`, which is less than `next`.
/// - `replies` holds the replies of all commands after `acked_up_to` and before `next`, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    /// The session's owner and timeout. Writes rarely need them, so they are boxed. That makes a `Session` smaller, and
    /// more sessions fit in the CPU caches.
    terms: Box<SessionTerms>,
    next: u64,
    acked_up_to: u64,
    replies: Replies,
}

/// The replies that a session remembers until its client acknowledges them. Most sessions remember only one reply, so
/// the newest reply is stored outside the `VecDeque`, which saves a memory access.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Replies {
    /// All replies except the newest, oldest first.
    earlier: VecDeque<Remembered>,
    last: Option<Remembered>,
}

/// The remembered reply of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    seq: u64,
    /// The entry that ran the command.
    index: Index,
    reply: KeptReply,
}

/// A remembered reply. Most replies are short, and are stored inline and not on the heap. A reply on the heap usually
/// causes a cache miss later, when the session's next write frees that reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "CommandReply", into = "CommandReply")]
pub(super) enum KeptReply {
    /// A successful reply, in the first `len` bytes of `bytes`. The other bytes are zero.
    Short {
        len: u8,
        bytes: [u8; Self::MAX_SHORT_BYTES],
    },
    Other(Box<CommandReply>),
}

impl KeptReply {
    /// Chosen so that a `KeptReply` has the size of three pointers.
    const MAX_SHORT_BYTES: usize = 22;

    pub(super) fn of(reply: &CommandReply) -> Self {
        match reply {
            Ok(reply) if reply.len() <= Self::MAX_SHORT_BYTES => {
                let mut bytes = [0; Self::MAX_SHORT_BYTES];
                bytes[..reply.len()].copy_from_slice(reply);
                Self::Short { len: reply.len() as u8, bytes }
            }
            reply => Self::Other(Box::new(reply.clone())),
        }
    }
}

impl From<CommandReply> for KeptReply {
    fn from(reply: CommandReply) -> Self {
        Self::of(&reply)
    }
}

impl From<KeptReply> for CommandReply {
    fn from(reply: KeptReply) -> Self {
        match reply {
            KeptReply::Short { len, bytes } => Ok(Bytes::copy_from_slice(&bytes[..usize::from(len)])),
            KeptReply::Other(reply) => *reply,
        }
    }
}

impl Replies {
    /// The replies, oldest first. Their sequence numbers are consecutive.
    fn iter(&self) -> impl Iterator<Item = &Remembered> {
        self.earlier.iter().chain(&self.last)
    }

    fn push(&mut self, reply: Remembered) {
        self.earlier.extend(self.last.replace(reply));
    }

    fn forget(&mut self, acked_up_to: u64) {
        while self.earlier.pop_front_if(|reply| reply.seq <= acked_up_to).is_some() {}
        self.last.take_if(|reply| reply.seq <= acked_up_to);
    }

    fn get(&self, seq: u64) -> Option<&Remembered> {
        let earlier = || self.earlier.get(self.earlier.binary_search_by_key(&seq, |reply| reply.seq).ok()?);
        self.last.as_ref().filter(|reply| reply.seq == seq).or_else(earlier)
    }
}

/// Encodes the replies as a sequence, oldest first.
impl Serialize for Replies {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for Replies {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut earlier = VecDeque::deserialize(deserializer)?;
        let last = earlier.pop_back();
        Ok(Self { earlier, last })
    }
}

impl Session {
    /// Whether this session's state is consistent, and could exist in a machine that has applied entries up to `last`.
    /// Each command needs its own entry. So the session cannot have run more commands than there are entries between
    /// its opening (index `id`) and `last`.
    fn is_valid(&self, id: SessionId, last: Index) -> bool {
        let (Some(have_run), Some(entries_since)) = (self.next.checked_sub(1), last.0.checked_sub(id.0)) else {
            return false;
        };
        id != SessionId::ZERO
            && have_run <= entries_since
            && self.acked_up_to <= have_run
            && self.replies.iter().map(|reply| reply.seq).eq(self.acked_up_to + 1..=have_run)
    }

    /// Records the client's acknowledgement, and decides whether command `seq` runs. If it runs, increments `next`.
    fn admit(&mut self, seq: u64, acked_up_to: u64, max_unacknowledged: u64) -> Result<Admission, SessionRefusal> {
        assert!(self.acked_up_to < self.next, "only a command that has run is acknowledged");
        self.acked_up_to = self.acked_up_to.max(acked_up_to.min(self.next - 1));
        if seq <= self.acked_up_to {
            Err(SessionRefusal::AlreadyAcknowledged)
        } else if seq < self.next {
            Ok(Admission::Duplicate)
        } else if seq > self.next {
            Err(SessionRefusal::OutOfOrder { expected: self.next })
        } else if self.next - 1 - self.acked_up_to >= max_unacknowledged {
            Err(SessionRefusal::TooManyUnacknowledged)
        } else {
            self.next += 1;
            Ok(Admission::Run)
        }
    }

    fn cursor(&self, id: SessionId) -> SessionCursor {
        SessionCursor { session: id, next: self.next, acked_up_to: self.acked_up_to }
    }
}

/// What to do with a session's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The command is new: run it.
    Run,
    /// The command has run before: return its remembered reply.
    Duplicate,
}

/// The decision about a command of an open session.
pub(super) struct Admitted<'a> {
    pub(super) admission: Result<Admission, SessionRefusal>,
    /// The state of the session after this decision.
    pub(super) cursor: SessionCursor,
    /// The session's terms, which include its owner's identity.
    pub(super) terms: &'a SessionTerms,
}

/// A session's progress after an entry: the number of its next command, and how far its client has acknowledged
/// replies. The machine adds this to its hash chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct SessionCursor {
    pub(super) session: SessionId,
    next: u64,
    acked_up_to: u64,
}

impl Sessions {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    /// The number of sessions that remember a reply.
    pub(super) fn count_with_replies(&self) -> usize {
        self.open.iter().filter(|(_, session)| session.replies.iter().next().is_some()).count()
    }

    /// The number of open sessions of an identity.
    pub(super) fn count_of(&self, identity: &str) -> u64 {
        self.count_by_identity.get(identity).copied().unwrap_or(0)
    }

    /// Whether any open session belongs to an anonymous caller, which has neither a certificate nor a token.
    pub(super) fn has_anonymous(&self) -> bool {
        self.anonymous_count > 0
    }

    /// Recomputes the session counts. Call this after decoding, because the counts are not encoded.
    pub(super) fn with_counts(mut self) -> Self {
        self.count_by_identity.clear();
        self.anonymous_count = self.iter().filter(|(_, terms)| terms.is_anonymous()).count();
        for (_, session) in self.open.iter() {
            *self.count_by_identity.entry(session.terms.identity.clone()).or_default() += 1;
        }
        self
    }

    pub(super) fn contains(&self, id: SessionId) -> bool {
        self.open.contains(id)
    }

    pub(super) fn terms(&self, id: SessionId) -> Option<&SessionTerms> {
        self.open.get(id).map(|session| &*session.terms)
    }

    /// The open sessions, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (SessionId, &SessionTerms)> {
        self.open.iter().map(|(id, session)| (id, &*session.terms))
    }

    /// Finds a session that could not exist in a machine that has applied entries up to `last`, for example because its
    /// ID is a later index. A snapshot with such a session is invalid.
    pub(super) fn find_invalid(&self, last: Index) -> Option<SessionId> {
        let open = self.open.iter().find(|(id, session)| !session.is_valid(*id, last)).map(|(id, _)| id);
        let is_invalid = |id: &SessionId| id.0 > last.0 || self.open.contains(*id);
        open.or_else(|| self.orphaned.iter().copied().find(is_invalid))
    }

    pub(super) fn open(&mut self, id: SessionId, terms: SessionTerms) {
        debug_assert!(!self.orphaned.contains(&id), "an ended session is never opened again");
        *self.count_by_identity.entry(terms.identity.clone()).or_default() += 1;
        self.anonymous_count += usize::from(terms.is_anonymous());
        let session = Session { terms: Box::new(terms), next: 1, acked_up_to: 0, replies: Replies::default() };
        let before = self.open.insert(id, session);
        assert!(before.is_none(), "each index opens one session at most");
    }

    /// Removes a session that is open, or that is orphaned (it has ended, but has left ephemeral data behind).
    pub(super) fn end(&mut self, id: SessionId) {
        if self.orphaned.remove(&id) {
            return;
        }
        let session = self.open.remove(id).expect("only an open session ends");
        self.anonymous_count -= usize::from(session.terms.is_anonymous());
        let count = self.count_by_identity.get_mut(&session.terms.identity).expect("each open session is counted");
        *count -= 1;
        if *count == 0 {
            self.count_by_identity.remove(&session.terms.identity);
        }
        debug_assert_eq!(self.open.is_empty(), self.count_by_identity.is_empty(), "only open sessions are counted");
    }

    /// Revokes all open sessions, so that no client can resume one.
    pub(super) fn revoke_all(&mut self) {
        let ids: Vec<_> = self.iter().map(|(id, _)| id).collect();
        for id in ids {
            self.open.get_mut(id).expect("it was just listed").terms.secret = REVOKED;
        }
    }

    /// Ends a session, and records that it has left ephemeral data behind.
    pub(super) fn orphan(&mut self, id: SessionId) {
        self.end(id);
        self.orphaned.insert(id);
    }

    /// The ended sessions that have left ephemeral data behind, oldest first.
    pub(super) fn orphans(&self) -> Vec<SessionId> {
        self.orphaned.iter().copied().collect()
    }

    pub(super) fn is_orphan(&self, id: SessionId) -> bool {
        self.orphaned.contains(&id)
    }

    /// The number of ended sessions that have left ephemeral data behind.
    pub(super) fn orphaned(&self) -> usize {
        self.orphaned.len()
    }

    /// Loads the sessions `ids` into the CPU caches in one pass, so that the CPU waits for their cache misses in
    /// parallel. When thousands of sessions write in turn, every write's session is missing from the cache. Waiting for
    /// those misses one by one would be a large part of a write's cost.
    pub(super) fn prefetch(&self, ids: impl Iterator<Item = SessionId>) {
        let last_index = |session: &Session| session.replies.last.as_ref().map_or(0, |last| last.index.0);
        let sessions = ids.filter_map(|id| self.open.get(id));
        std::hint::black_box(sessions.fold(0, |all, session| all ^ session.next ^ last_index(session)));
    }

    /// Decides whether command `seq` of a session runs. Returns `None` if the session is not open.
    pub(super) fn admit(
        &mut self,
        id: SessionId,
        seq: u64,
        acked_up_to: u64,
        max_unacknowledged: u64,
    ) -> Option<Admitted<'_>> {
        let session = self.open.get_mut(id)?;
        let admission = session.admit(seq, acked_up_to, max_unacknowledged);
        Some(Admitted { admission, cursor: session.cursor(id), terms: &session.terms })
    }

    /// Undoes `admit` for a command whose entry has faulted. `to` is the session's state before `admit`.
    pub(super) fn rewind(&mut self, to: SessionCursor) {
        if let Some(session) = self.open.get_mut(to.session) {
            assert!(matches!(session.next.checked_sub(to.next), Some(0 | 1)), "at most one command is undone");
            assert!(session.replies.get(to.next).is_none(), "a command that has a reply is never undone");
            session.next = to.next;
            session.acked_up_to = to.acked_up_to;
        }
    }

    /// The state of the session. `None` if the session is not open.
    pub(super) fn cursor(&self, id: SessionId) -> Option<SessionCursor> {
        self.open.get(id).map(|session| session.cursor(id))
    }

    /// Remembers the reply to command `seq`, and forgets the replies up to `at.acked_up_to`.
    ///
    /// Panics if the session has ended. That cannot happen, because only a later entry can end it.
    pub(super) fn remember(&mut self, seq: u64, index: Index, reply: &CommandReply, at: SessionCursor) {
        let session = self.open.get_mut(at.session).expect("a session whose command has run is open");
        session.replies.forget(at.acked_up_to);

        let previous = session.replies.last.as_ref().map_or(at.acked_up_to, |last| last.seq);
        assert_eq!(seq, previous + 1, "replies are remembered in order and without gaps");
        debug_assert_eq!(at.next, seq + 1, "the cursor is that of the command");
        session.replies.push(Remembered { seq, index, reply: KeptReply::of(reply) });
    }

    /// Returns the index at which a duplicate command first ran, and its remembered reply.
    pub(super) fn reply(&self, id: SessionId, seq: u64) -> (Index, CommandReply) {
        let session = self.open.get(id).expect("a session whose command was admitted is open");
        let remembered = session.replies.get(seq).expect("the reply of an unacknowledged command is remembered");
        (remembered.index, remembered.reply.clone().into())
    }

    /// Forgets the session's replies up to `at.acked_up_to`.
    pub(super) fn forget(&mut self, at: SessionCursor) {
        if let Some(session) = self.open.get_mut(at.session) {
            assert!(at.acked_up_to <= session.acked_up_to, "only acknowledged replies are forgotten");
            session.replies.forget(at.acked_up_to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::protocol::CommandError;

    #[test]
    fn replies_are_kept_until_acknowledged_and_encoded_as_a_sequence() {
        let remembered = |seq: u64| Remembered { seq, index: Index(10 * seq), reply: KeptReply::of(&Ok(Bytes::new())) };
        let mut replies = Replies::default();
        for (acked_up_to, kept) in [(0, 0..0), (0, 1..4), (2, 3..4), (3, 4..4), (3, 4..6), (5, 6..6), (5, 6..7)] {
            let next = replies.last.as_ref().map_or(kept.start, |last| last.seq + 1);
            (next.max(1)..kept.end).for_each(|seq| replies.push(remembered(seq)));
            replies.forget(acked_up_to);
            let expected: Vec<_> = kept.clone().map(remembered).collect();
            assert_eq!(codec::encode(&replies), codec::encode(&expected), "acknowledged up to {acked_up_to}");
            assert_eq!(codec::decode::<Replies>(&codec::encode(&expected)).unwrap(), replies);
            let found: Vec<_> = (0..8).filter_map(|seq| replies.get(seq).cloned()).collect();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn remembered_replies_are_unchanged_and_encoded_like_replies() {
        let lengths = [0, 1, KeptReply::MAX_SHORT_BYTES, KeptReply::MAX_SHORT_BYTES + 1, 1000];
        let replies = lengths.map(|len| Ok(vec![7; len].into()));
        for reply in replies.into_iter().chain([Err(CommandError::Refused("no".to_owned()))]) {
            let kept = KeptReply::of(&reply);
            assert_eq!(codec::encode(&kept), codec::encode(&reply));
            assert_eq!(codec::decode::<KeptReply>(&codec::encode(&reply)).unwrap(), kept);
            assert_eq!(CommandReply::from(kept), reply);
        }
    }
}
