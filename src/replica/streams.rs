//! The sessions of a cluster as its leader serves them, and the streams on which clients use them.
//!
//! The machine knows which sessions exist, and this module has a copy, as of the last entry applied. Only the leader
//! knows when it last heard from each client. The log does not record that, so idle clients cost no entries. Leaders count
//! a timeout from hearing a request and clients from sending it, so a client stops relying on its session before the
//! leader expires it.
//!
//! Only its owner's silence expires a session. A request postpones the expiry when it arrives, even if it must wait for its
//! answer. The timeouts begin anew once a new leader can serve sessions, and after it has stalled for an election timeout.
//!
//! Thousands of clients can take longer than their timeout to reach a new leader, since each needs a handshake. So the
//! leader expires none that it still awaits while others keep arriving.

use std::collections::BTreeMap;

use crate::access::{self, Access, AccessDenied, AccessList, SharedClaims};
use crate::machine::SessionTerms;
use crate::protocol::{MAX_TRIGGERS, RequestError, SessionEnd, SessionEvent, SessionSecret, TriggerId};
use crate::raft::{Raft, ReadId, ReadReady};
use crate::replica::SessionStreamId;
use crate::replica::admission::Origin;
use crate::replica::event_order::EventOrder;
use crate::replica::orphans::Orphans;
use crate::replica::read_index_queue::ReadIndexQueue;
use crate::replica::writes::Waiter;
use crate::types::{Index, SessionId, Term};
use crate::util::id_map::IdMap;

/// The open sessions of one replica, and their streams.
///
/// - A stream serves one session, and a session uses at most one stream: the latest, unless that has a lower epoch.
/// - Only a leader has streams. All of them end with its term.
/// - No client is told that its session is alive while an entry that expires it is in the log and not applied.
#[derive(Default)]
pub(super) struct SessionStreams {
    open: BTreeMap<SessionId, OpenSession>,
    streams: IdMap<SessionStreamId, StreamRecord>,
    checks: ReadIndexQueue<Check>,
    /// The term in which this replica leads; `None` if it does not.
    leads: Option<Term>,
    /// No session expires before this time. Checking thousands of sessions at each tick would evict other data from the
    /// CPU caches.
    next_expiry_ms: u64,
    /// Since when this leader can serve sessions. No session expires before it can.
    serves_since_ms: Option<u64>,
    /// When an awaited session last came back, within [`Self::MAX_RETURN_MS`].
    returned_at_ms: u64,
    pub(super) events: EventOrder,
}

/// An open session.
struct OpenSession {
    terms: SessionTerms,
    /// When the leader last heard from its client. The current stream may have recorded a later time.
    heard_at_ms: u64,
    is_expiring: bool,
    /// Whether it was opened under an earlier leader, and its client has not come to this one yet.
    is_awaited: bool,
    stream: Option<SessionStreamId>,
    /// The highest epoch in which this replica has served the session. A new leader might start with a lower one, which
    /// is harmless: the session's current owner takes it over again.
    epoch: u64,
}

/// The state of a stream. It is small, because each write reads it and there may be many.
struct StreamRecord {
    state: StreamState,
    /// When its client last sent a request.
    heard_at_ms: u64,
    /// Unanswered writes.
    writes: u64,
    /// Unanswered queries.
    queries: usize,
    /// Unanswered pings.
    pings: usize,
    /// Bytes of the keys that its triggers watch.
    watched_bytes: usize,
    /// The claims of its client's token.
    claims: SharedClaims,
    /// Each session takes its turns like a connection of its own.
    origin: Origin,
}

enum StreamState {
    /// The entry that opens its session is not applied yet.
    Opening,
    /// It waits to be attached to an existing session.
    Resuming(Box<Resuming>),
    /// It serves a session.
    Attached(SessionId),
}

/// The session that a client wants to resume, with its credentials.
pub(super) struct Resuming {
    pub(super) identity: String,
    pub(super) session: SessionId,
    pub(super) secret: SessionSecret,
    /// The epoch of the client. With `None`, the client takes over the session unconditionally.
    pub(super) epoch: Option<u64>,
}

/// A ping or an attachment, which is answered once this replica is known to have led after it arrived.
struct Check {
    stream: SessionStreamId,
    /// The number of a ping; `None` for a stream that waits to be attached.
    ping: Option<u64>,
}

/// The kinds of requests that may wait on a stream. Each has its own limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Write,
    Query,
    Ping,
}

impl SessionStreams {
    /// Maximum number of streams on one replica.
    const MAX_STREAMS: usize = 1 << 16;

    /// Maximum number of unanswered pings on a stream, so that one stream cannot exhaust the shared queue.
    pub(super) const MAX_PINGS: usize = 64;

    /// Clients count as still arriving until there is a pause of this long, or of a session's timeout if that is shorter.
    pub(super) const RETURN_PAUSE_MS: u64 = 5_000;

    /// For how long at a new leader their arrivals postpone the expiry of others.
    pub(super) const MAX_RETURN_MS: u64 = 300_000;

    pub(super) fn notify(&mut self, stream: SessionStreamId, event: SessionEvent) {
        if self.streams.contains(stream) {
            self.events.push(stream, event);
        }
    }

    /// Answers a write, if its stream still exists.
    pub(super) fn written(&mut self, stream: SessionStreamId, reply: SessionEvent) {
        if self.answered(stream, RequestKind::Write).is_some() {
            self.events.push(stream, reply);
        }
    }

    /// Fails a query that has not run, if its stream still exists.
    pub(super) fn refuse_query(&mut self, stream: SessionStreamId, id: TriggerId, error: RequestError) {
        if self.answered(stream, RequestKind::Query).is_some() {
            let refusal = SessionEvent::Answered { id, index: Index::ZERO, result: Err(error), watched: Vec::new() };
            self.events.push_unordered(stream, refusal);
        }
    }

    /// Ends a stream with an error.
    pub(super) fn refuse(&mut self, stream: SessionStreamId, error: RequestError) {
        self.events.push(stream, SessionEvent::Detached(error));
        self.remove(stream);
    }

    pub(super) fn contains(&self, stream: SessionStreamId) -> bool {
        self.streams.contains(stream)
    }

    /// Whether a write belongs to a stream that has ended.
    pub(super) fn has_ended(&self, waiter: Waiter) -> bool {
        waiter.stream().is_some_and(|stream| !self.contains(stream))
    }

    /// The origin of an attached stream's requests.
    pub(super) fn origin_of(&self, stream: SessionStreamId) -> Origin {
        self.streams.get(stream).expect("the stream is attached").origin
    }

    /// Whether there is room for another stream.
    pub(super) fn has_room(&self) -> bool {
        self.streams.len() < Self::MAX_STREAMS
    }

    /// Adds a stream whose client opens a session.
    pub(super) fn opening(&mut self, stream: SessionStreamId, claims: SharedClaims) {
        self.add(stream, StreamState::Opening, claims);
    }

    /// Adds a stream whose client resumes a session.
    pub(super) fn resuming(&mut self, stream: SessionStreamId, claims: SharedClaims, resuming: Resuming) {
        self.add(stream, StreamState::Resuming(Box::new(resuming)), claims);
        self.checks.add(Check { stream, ping: None });
    }

    fn add(&mut self, stream: SessionStreamId, state: StreamState, claims: SharedClaims) {
        assert!(self.leads.is_some(), "only a leader has streams");
        debug_assert!(self.has_room(), "streams are bounded");
        self.streams.insert(stream, StreamRecord::new(state, claims));
    }

    /// Records activity from a stream's client, and returns the session that the stream serves.
    pub(super) fn heard(&mut self, stream: SessionStreamId, now_ms: u64) -> Option<SessionId> {
        let stream = self.streams.get_mut(stream)?;
        stream.heard_at_ms = now_ms;
        stream.session()
    }

    /// The session that a stream serves.
    pub(super) fn session_of(&self, stream: SessionStreamId) -> Option<SessionId> {
        self.streams.get(stream)?.session()
    }

    /// Restarts the timeout of a session, if it belongs to this client. Returns the stream that serves it in that case.
    pub(super) fn renew(
        &mut self,
        session: SessionId,
        identity: &str,
        secret: SessionSecret,
        now_ms: u64,
    ) -> Option<SessionStreamId> {
        let open = self.open.get_mut(&session).filter(|open| open.terms.is_owner(identity, secret))?;
        open.heard_at_ms = now_ms;
        open.stream
    }

    /// Counts a request that has arrived. Returns false if the stream has too many unanswered ones.
    pub(super) fn admit(&mut self, stream: SessionStreamId, kind: RequestKind, max_writes: u64) -> bool {
        let Some(stream) = self.streams.get_mut(stream) else { return false };
        match kind {
            RequestKind::Write if stream.writes < max_writes => stream.writes += 1,
            RequestKind::Query if stream.queries < MAX_TRIGGERS => stream.queries += 1,
            RequestKind::Ping if stream.pings < Self::MAX_PINGS => stream.pings += 1,
            RequestKind::Write | RequestKind::Query | RequestKind::Ping => return false,
        }
        true
    }

    /// Counts a request as answered. Returns `None` if the stream has ended.
    pub(super) fn answered(&mut self, stream: SessionStreamId, kind: RequestKind) -> Option<()> {
        let stream = self.streams.get_mut(stream)?;
        match kind {
            RequestKind::Write => stream.writes -= 1,
            RequestKind::Query => stream.queries -= 1,
            RequestKind::Ping => stream.pings -= 1,
        }
        Some(())
    }

    /// Counts the keys of a trigger. Returns false if the stream would watch too many bytes.
    pub(super) fn watch(&mut self, stream: SessionStreamId, size_bytes: usize, max_bytes: usize) -> bool {
        let Some(stream) = self.streams.get_mut(stream) else { return false };
        let fits = stream.watched_bytes + size_bytes <= max_bytes;
        stream.watched_bytes += if fits { size_bytes } else { 0 };
        fits
    }

    /// Releases the bytes that a trigger's keys counted against its stream.
    pub(super) fn unwatch(&mut self, stream: SessionStreamId, size_bytes: usize) {
        if let Some(stream) = self.streams.get_mut(stream) {
            stream.watched_bytes -= size_bytes;
        }
    }

    pub(super) fn ping(&mut self, stream: SessionStreamId, number: u64) {
        self.checks.add(Check { stream, ping: Some(number) });
    }

    /// How many pings and attachments wait.
    pub(super) fn waiting(&self) -> usize {
        self.checks.len()
    }

    /// Removes a stream. Its session stays open.
    pub(super) fn remove(&mut self, stream: SessionStreamId) {
        self.checks.extract(|check| check.stream == stream);
        self.events.forget(stream);
        if let Some(StreamRecord { state: StreamState::Attached(session), heard_at_ms, .. }) =
            self.streams.remove(stream)
            && let Some(open) = self.open.get_mut(&session).filter(|open| open.stream == Some(stream))
        {
            open.stream = None;
            open.heard_at_ms = open.heard_at_ms.max(heard_at_ms);
        }
    }

    pub(super) fn ask(&mut self, raft: &mut Raft) {
        self.checks.ask(raft);
    }

    pub(super) fn lost(&mut self, ids: &[ReadId]) {
        self.checks.lost(ids);
    }

    pub(super) fn confirmed(&mut self, reads: &[ReadReady]) {
        self.checks.confirmed(reads);
    }

    /// Answers the confirmed pings and attachments. Returns the streams whose sessions were resumed on another.
    pub(super) fn serve(&mut self, access: &AccessList, orphans: &Orphans, now_ms: u64) -> Vec<SessionStreamId> {
        let mut superseded = Vec::new();
        for Check { stream, ping } in self.checks.take(Index(u64::MAX)) {
            match (ping, self.session_of(stream)) {
                (Some(number), Some(session)) => {
                    self.answered(stream, RequestKind::Ping);
                    // A session that is being expired gets no answer before its end.
                    if self.open.get(&session).is_some_and(|open| !open.is_expiring) {
                        self.notify(stream, SessionEvent::Pong { number });
                    }
                }
                (None, None) => superseded.extend(self.resume(stream, access, orphans, now_ms)),
                (Some(_), None) | (None, Some(_)) => {}
            }
        }
        superseded
    }

    /// Attaches a stream to the session that it is to resume. Returns the stream that served the session before.
    fn resume(
        &mut self,
        stream: SessionStreamId,
        access: &AccessList,
        orphans: &Orphans,
        now_ms: u64,
    ) -> Option<SessionStreamId> {
        let state = &self.streams.get(stream)?.state;
        let StreamState::Resuming(resuming) = state else { return None };
        let Resuming { identity, session, secret, epoch } = &**resuming;
        let session = *session;

        let Some(open) = self.open.get_mut(&session).filter(|open| !open.terms.is_revoked()) else {
            self.end(stream, SessionEnd::Expired, orphans.failure_of_close(session));
            return None;
        };
        if !open.terms.is_owner(identity, *secret) {
            self.refuse(stream, RequestError::NotYourSession);
            return None;
        }
        if let Err(denied) = access.check_identity(identity, Access::Read) {
            self.refuse(stream, RequestError::AccessDenied(denied));
            return None;
        }
        if epoch.is_some_and(|epoch| epoch < open.epoch) {
            self.refuse(stream, RequestError::Superseded);
            return None;
        }

        open.epoch = epoch.unwrap_or(open.epoch);
        let before = open.stream;
        if let Some(before) = before {
            self.refuse(before, RequestError::Superseded);
        }
        self.attach(stream, session, now_ms);
        before
    }

    /// Attaches a stream to a session.
    fn attach(&mut self, stream: SessionStreamId, session: SessionId, now_ms: u64) {
        let (Some(of_stream), Some(open)) = (self.streams.get_mut(stream), self.open.get_mut(&session)) else { return };
        debug_assert!(of_stream.session().is_none(), "a stream serves one session");
        debug_assert!(open.stream.is_none(), "a session uses one stream");

        of_stream.state = StreamState::Attached(session);
        of_stream.origin = Origin::of_session(access::client_of(&open.terms.identity), session);
        open.stream = Some(stream);
        let is_new_leader = self.serves_since_ms.is_none_or(|at| now_ms <= at.saturating_add(Self::MAX_RETURN_MS));
        if std::mem::take(&mut open.is_awaited) && is_new_leader {
            self.returned_at_ms = now_ms;
        }
        if !open.is_expiring {
            open.heard_at_ms = now_ms;
            self.notify(stream, SessionEvent::Attached { session });
        }
    }

    /// `failure` is set if the session was closed, and its data remains.
    fn end(&mut self, stream: SessionStreamId, end: SessionEnd, failure: Option<RequestError>) {
        self.notify(stream, failure.map_or(SessionEvent::Ended(end), SessionEvent::Detached));
        self.remove(stream);
    }

    /// Records a newly opened session. If its client is still connected, [`Self::opened_by`] follows.
    pub(super) fn opened(&mut self, session: SessionId, terms: SessionTerms, now_ms: u64) {
        self.next_expiry_ms = self.next_expiry_ms.min(now_ms.saturating_add(terms.timeout_ms));
        let open =
            OpenSession { terms, heard_at_ms: now_ms, is_expiring: false, is_awaited: false, stream: None, epoch: 0 };
        self.open.insert(session, open);
    }

    /// The client whose session a stream serves; `None` if it has unrestricted access.
    pub(super) fn client_of(&self, stream: SessionStreamId) -> Option<&str> {
        let open = self.open.get(&self.session_of(stream)?)?;
        access::client_of(&open.terms.identity)
    }

    /// The claims of a stream's client.
    pub(super) fn claims_of(&self, stream: SessionStreamId) -> SharedClaims {
        self.streams.get(stream).map(|stream| stream.claims.clone()).unwrap_or_default()
    }

    /// The streams of clients that may not read according to this list.
    pub(super) fn denied(&self, access: &AccessList) -> Vec<(SessionStreamId, AccessDenied)> {
        let of =
            |open: &OpenSession| Some((open.stream?, access.check_identity(&open.terms.identity, Access::Read).err()?));
        self.open.values().filter_map(of).collect()
    }

    /// Attaches a stream to the session that it has opened.
    pub(super) fn opened_by(&mut self, stream: SessionStreamId, session: SessionId, now_ms: u64) {
        self.attach(stream, session, now_ms);
    }

    /// Removes a session that has ended. Returns the stream that served it.
    pub(super) fn ended(
        &mut self,
        session: SessionId,
        end: SessionEnd,
        failure: Option<RequestError>,
    ) -> Option<SessionStreamId> {
        let stream = self.open.remove(&session)?.stream?;
        self.end(stream, end, failure);
        Some(stream)
    }

    /// Replaces the sessions with those of a snapshot. Expiries that this leader has proposed stay in effect, and
    /// streams stay attached.
    pub(super) fn restored(&mut self, sessions: impl IntoIterator<Item = (SessionId, SessionTerms)>, now_ms: u64) {
        let before = std::mem::take(&mut self.open);
        for (session, terms) in sessions {
            let known = before.get(&session);
            let is_expiring = known.is_some_and(|open| open.is_expiring);
            let is_awaited = known.is_some_and(|open| open.is_awaited);
            let stream = known.and_then(|open| open.stream);
            let epoch = known.map_or(0, |open| open.epoch);
            self.open
                .insert(session, OpenSession { terms, heard_at_ms: now_ms, is_expiring, is_awaited, stream, epoch });
        }
        self.next_expiry_ms = 0;
    }

    /// Follows changes of leadership: a change ends all streams and stops the timeouts of all sessions. Returns
    /// whether there was one.
    pub(super) fn update_leadership(&mut self, raft: &Raft) -> bool {
        let leads = raft.is_leader().then(|| raft.term());
        if leads == self.leads {
            return false;
        }
        debug_assert!(self.leads.is_some() || self.streams.is_empty(), "streams end with their leader's term");
        self.leads = leads;

        // Expiries that a previous leader has proposed are applied before this one serves any request.
        self.open.values_mut().for_each(|open| open.is_expiring = false);
        self.serves_since_ms = None;

        self.open.values_mut().for_each(|open| (open.stream, open.is_awaited) = (None, true));
        let ended = std::mem::take(&mut self.streams).into_ids();
        let leader = raft.leader().and_then(|leader| raft.address(leader)).cloned();
        let event = SessionEvent::Detached(RequestError::NotLeader { leader });
        ended.for_each(|stream| self.events.push(stream, event.clone()));
        self.checks = ReadIndexQueue::default();
        true
    }

    /// Starts the timeouts of all sessions, unless they already run in this term.
    pub(super) fn begin_serving(&mut self, now_ms: u64) {
        if self.leads.is_some() && self.serves_since_ms.is_none() {
            self.serves_since_ms = Some(now_ms);
            self.next_expiry_ms = 0;
            self.renew_all(now_ms);
        }
    }

    /// Restarts the timeouts of all sessions.
    pub(super) fn renew_all(&mut self, now_ms: u64) {
        self.open.values_mut().for_each(|open| open.heard_at_ms = now_ms);
    }

    /// The sessions whose clients were silent for their timeout. They count as expiring from now on.
    pub(super) fn expire(&mut self, now_ms: u64) -> Vec<SessionId> {
        if self.serves_since_ms.is_none() || now_ms <= self.next_expiry_ms {
            return Vec::new();
        }

        let mut expired = Vec::new();
        let mut earliest_ms = u64::MAX;
        for (session, open) in self.open.iter_mut().filter(|(_, open)| !open.is_expiring) {
            if open.expires_at_ms(self.returned_at_ms) < now_ms {
                // The stream's time is copied to the session only here, so that a request only has to update its own
                // stream.
                let stream = open.stream.and_then(|stream| self.streams.get(stream));
                open.heard_at_ms = stream.map_or(open.heard_at_ms, |stream| open.heard_at_ms.max(stream.heard_at_ms));
            }
            if open.expires_at_ms(self.returned_at_ms) < now_ms {
                open.is_expiring = true;
                expired.push(*session);
            } else {
                earliest_ms = earliest_ms.min(open.expires_at_ms(self.returned_at_ms));
            }
        }

        self.next_expiry_ms = earliest_ms;
        expired
    }

    /// Schedules a retry of an expiry that could not be proposed. Returns the session's stream.
    pub(super) fn retry_expiry(&mut self, session: SessionId) -> Option<SessionStreamId> {
        self.next_expiry_ms = 0;
        let open = self.open.get_mut(&session)?;
        open.is_expiring = false;
        open.stream
    }

    /// Whether there are neither sessions nor streams.
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.streams.is_empty()
    }

    /// How many sessions are open.
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }
}

impl OpenSession {
    /// `returned_at_ms` is when another session last came back.
    fn expires_at_ms(&self, returned_at_ms: u64) -> u64 {
        let timeout_ms = self.terms.timeout_ms;
        let in_queue_until_ms = returned_at_ms.saturating_add(timeout_ms.min(SessionStreams::RETURN_PAUSE_MS));
        self.heard_at_ms.saturating_add(timeout_ms).max(if self.is_awaited { in_queue_until_ms } else { 0 })
    }
}

impl StreamRecord {
    fn new(state: StreamState, claims: SharedClaims) -> Self {
        Self {
            state,
            heard_at_ms: 0,
            writes: 0,
            queries: 0,
            pings: 0,
            watched_bytes: 0,
            claims,
            origin: Origin::default(),
        }
    }

    /// The session that it serves; `None` before it is attached.
    fn session(&self) -> Option<SessionId> {
        match self.state {
            StreamState::Attached(session) => Some(session),
            StreamState::Opening | StreamState::Resuming(_) => None,
        }
    }
}
