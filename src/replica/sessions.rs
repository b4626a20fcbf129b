//! Serves the requests of clients with sessions.
//!
//! The machine runs a session's numbered commands once and in order (`machine/session.rs`). The leader does the rest:
//!
//! - It tracks when each session's client was last heard from (`replica/streams.rs`).
//! - It keeps the *triggers* that clients have armed. A query names the keys to watch. When one of them changes, the
//!   query's trigger fires, which notifies the client (`replica/triggers.rs`).
//! - It *paces* queries that name no keys. The trigger of such a query fires after every write, and the client then
//!   asks again. The leader delays these repeated queries to limit their rate (`replica/pacing.rs`).
//! - If the backend fails to remove an ended session's ephemeral data, the leader retries (`replica/orphans.rs`).
//!
//! Any message from a session's owner postpones the session's expiry as soon as it arrives. The leader is stricter
//! about *confirming* a session: telling the client that the session is alive, for example by answering a ping. The
//! client then assumes that it still holds what depends on the session, such as a lock (`client/session/keepalive.rs`).
//! So the leader confirms a session only when all of these hold:
//!
//! - A round of heartbeats has shown that the leader still leads.
//! - The log holds no expiry for the session.
//! - The leader has sent the notifications of the session's fired triggers.
//! - The leader has applied an entry of its own term.
//!
//! A confirmation does not wait for the machine to apply any further entries, so a busy machine does not make sessions
//! expire.
//!
//! The writes of a `Cluster` handle carry the time left until their deadline (`protocol/session_deadlines.rs`). The
//! leader *drops* a write that would miss its deadline: it replaces the write with an entry that only uses up the
//! write's number, and notifies the client at once (`replica/writes.rs`).
//!
//! If the client has sent the write only once, that notice proves that the write has not run. If it has resent the
//! write, an earlier attempt might have run, so it waits for the reply to the replacement entry. If that attempt did
//! run, the machine finds the number already used, and repeats the attempt's reply.

use bytes::Bytes;

use crate::access::{self, ANONYMOUS, Access, AccessControl, SharedClaims};
use crate::feature_level::FeatureLevel;
use crate::machine::{BackendAnswer, Command, Key, Outcome, SessionTerms};
use crate::protocol::{
    ANY_CHANGE, CommandReply, MAX_SESSION_TIMEOUT_MS, MAX_TRIGGERS, MAX_WATCHED_BYTES, MIN_SESSION_TIMEOUT_MS,
    RequestError, SessionEvent, SessionRefusal, SessionRequest, SessionSecret, SessionStart, TriggerId, TriggerReason,
    is_keyless,
};
use crate::replica::pacing::Pacing;
use crate::replica::streams::{RequestKind, Resuming};
use crate::replica::triggers::{StreamTrigger, watched_bytes};
use crate::replica::writes::{NO_DEADLINE_MS, NewWrite, Waiter};
use crate::replica::{Now, Query, QueryTime, Replica, Requester, SessionStreamId, Wanted};
use crate::types::{Index, LogPosition, SessionId};
use crate::util::fault_injection::{self, Bug};

impl Replica {
    /// Opens or resumes a session on a new stream. `identity` is the identity in the client's certificate.
    pub fn attach(&mut self, stream: SessionStreamId, identity: &str, start: SessionStart, now: Now) {
        self.attach_with_claims(stream, (identity, SharedClaims::default()), start, now);
    }

    /// Like [`attach`](Self::attach), with the claims of the client's token. The claims belong to the stream and not to
    /// the session, because the client can resume the session with another token.
    pub fn attach_with_claims(
        &mut self,
        stream: SessionStreamId,
        (identity, claims): (&str, SharedClaims),
        start: SessionStart,
        now: Now,
    ) {
        self.clock.now_ms = now.monotonic_ms;
        if !self.raft.is_leader() {
            self.wake();
            let leader = self.leader();
            return self.streams.refuse(stream, RequestError::NotLeader { leader });
        }

        // If leadership has changed, `update_session_leadership` ends all streams. So call it before adding the new
        // stream, which would otherwise be ended too.
        self.update_session_leadership();
        if !self.streams.has_room() {
            return self.streams.refuse(stream, RequestError::Overloaded);
        }
        if (claims.get().is_some() || access::client_of(identity) == Some(ANONYMOUS))
            && let Err(error) = self.require_callers()
        {
            return self.streams.refuse(stream, error);
        }

        match start {
            SessionStart::Open { timeout_ms, secret } => {
                let allowed = MIN_SESSION_TIMEOUT_MS..=MAX_SESSION_TIMEOUT_MS;
                if !allowed.contains(&timeout_ms) {
                    let (least, most) = allowed.into_inner();
                    let reason = format!("a session's timeout is between {least} and {most} ms, not {timeout_ms}");
                    return self.streams.refuse(stream, RequestError::Invalid { reason });
                }

                let terms = SessionTerms { identity: identity.to_owned(), secret: secret.digest(), timeout_ms };
                self.streams.opening(stream, claims);
                self.propose(stream, Waiter::Opening(stream), &Command::OpenSession(terms), NO_DEADLINE_MS);
            }
            SessionStart::Resume { session, secret } | SessionStart::ResumeInEpoch { session, secret, .. } => {
                let epoch = if let SessionStart::ResumeInEpoch { epoch, .. } = start { Some(epoch) } else { None };
                self.renew_session(session, identity, secret, now);
                let resuming = Resuming { identity: identity.to_owned(), session, secret, epoch };
                self.streams.resuming(stream, claims, resuming);
            }
        }
    }

    /// Processes a client's request on its session stream. A client must wait for [`SessionEvent::Attached`] before it
    /// sends requests: an earlier request ends the stream.
    pub fn ask(&mut self, stream: SessionStreamId, request: SessionRequest, now: Now) {
        self.ask_within(stream, request, None, now);
    }

    /// Like [`ask`](Self::ask), with an optional timeout. A write that cannot be answered within the timeout is
    /// dropped: it does not run, and only uses up its number. A query is refused if it has not started within half of
    /// the timeout. Below [`FeatureLevel::DROPPED_WRITES`], writes ignore the timeout.
    pub fn ask_within(&mut self, stream: SessionStreamId, request: SessionRequest, timeout_ms: Option<u64>, now: Now) {
        let Some(session) = self.hear(stream, now) else { return };
        let deadline_after = |ms: Option<u64>| ms.map_or(NO_DEADLINE_MS, |ms| now.monotonic_ms.saturating_add(ms));

        match request {
            SessionRequest::Write { seq, acked_up_to, is_ephemeral, data } => {
                let timeout_ms = if self.can_drop_writes() { timeout_ms } else { None };
                if timeout_ms == Some(0) {
                    return self.drop_write(stream, seq, acked_up_to, now);
                }
                let command = Command::SessionWrite { session, seq, acked_up_to, is_ephemeral, data };
                let command = command.with_claims(&self.streams.claims_of(stream));
                self.session_write(stream, Waiter::Session(stream, seq), &command, deadline_after(timeout_ms));
            }
            SessionRequest::Query { id, request, watch } => {
                self.session_query(stream, id, request, watch, deadline_after(timeout_ms.map(|ms| ms / 2)));
            }
            SessionRequest::Rearm { id, keys, .. } if !self.make_room((stream, id), &keys) => {
                self.end_stream(stream, RequestError::TooMuch);
            }
            SessionRequest::Rearm { id, keys, since } => {
                let misses_changes = fault_injection::is_injected(Bug::TriggerLostAtLeaderChange);
                let since = if misses_changes { self.applied } else { since };
                if let Some(reason) = self.arm((stream, id), &keys, since) {
                    self.streams.notify(stream, SessionEvent::Fired { id, reason });
                }
            }
            SessionRequest::Disarm { id } => {
                self.pacing.forget((stream, id));
                self.disarm((stream, id));
            }
            SessionRequest::Ping { number } => self.session_ping(stream, number),
            SessionRequest::Close => {
                self.propose(stream, Waiter::Closing(stream), &Command::CloseSession { session }, NO_DEADLINE_MS);
            }
        }
    }

    /// Skips the session's write number `seq`: proposes an entry that uses up the number and runs no command. The
    /// session's later writes can then run.
    ///
    /// A client must resend each unanswered write, for example after a failover. It asks to skip the number instead if
    /// it has given up on the write, or if a leader has already dropped the write for being late.
    pub fn drop_write(&mut self, stream: SessionStreamId, seq: u64, acked_up_to: u64, now: Now) {
        let Some(session) = self.hear(stream, now) else { return };
        if !self.can_drop_writes() {
            let reason = format!("dropping a write needs feature level {}", FeatureLevel::DROPPED_WRITES);
            return self.end_stream(stream, RequestError::Invalid { reason });
        }
        let command = Command::DroppedWrite { session, seq, acked_up_to };
        self.session_write(stream, Waiter::Dropped(stream, seq), &command, NO_DEADLINE_MS);
    }

    /// Postpones a session's expiry, even if no stream serves the session. Returns the session's stream, if it has one.
    /// The session can still end, because an entry that expires it might already be in the log.
    ///
    /// Does nothing and returns `None` unless `identity` and `secret` belong to the session's owner, and the owner has
    /// read access.
    pub fn renew_session(
        &mut self,
        session: SessionId,
        identity: &str,
        secret: SessionSecret,
        now: Now,
    ) -> Option<SessionStreamId> {
        self.access.list.check_identity(identity, Access::Read).ok()?;
        self.streams.renew(session, identity, secret, now.monotonic_ms)
    }

    /// Postpones the expiry of a stream's session. The event loop calls this while the client is still sending data,
    /// because the client's pings are queued behind that data and might arrive too late to keep the session alive.
    pub fn renew_stream(&mut self, stream: SessionStreamId, now: Now) {
        self.streams.heard(stream, now.monotonic_ms);
    }

    /// Reports that a client closed a stream. Its session stays open until it times out.
    pub fn detach(&mut self, stream: SessionStreamId) {
        self.streams.remove(stream);
        self.forget_stream(stream);
    }

    /// How many sessions are open, as of the last entry applied.
    #[must_use]
    pub fn session_count(&self) -> usize {
        self.streams.len()
    }

    /// Records that a request has arrived on a stream, and returns the stream's session. Ends the stream if it is not
    /// attached to a session yet.
    fn hear(&mut self, stream: SessionStreamId, now: Now) -> Option<SessionId> {
        self.clock.now_ms = now.monotonic_ms;
        let session = self.streams.heard(stream, now.monotonic_ms);
        if session.is_none() {
            let reason = "a session takes no requests before it is attached".to_owned();
            self.end_stream(stream, RequestError::Invalid { reason });
        }
        session
    }

    fn can_drop_writes(&self) -> bool {
        self.feature_level() >= FeatureLevel::DROPPED_WRITES
    }

    fn session_write(&mut self, stream: SessionStreamId, waiter: Waiter, command: &Command, deadline_ms: u64) {
        if self.streams.admit(stream, RequestKind::Write, self.settings.base.max_unacknowledged) {
            self.propose(stream, waiter, command, deadline_ms);
        } else {
            self.end_stream(stream, RequestError::TooMuch);
        }
    }

    fn session_query(&mut self, stream: SessionStreamId, id: TriggerId, request: Bytes, watch: bool, deadline_ms: u64) {
        if self.reads.len() >= Self::MAX_WAITING {
            self.end_stream(stream, RequestError::Overloaded);
        } else if self.streams.admit(stream, RequestKind::Query, self.settings.base.max_unacknowledged) {
            let requester = Requester::Session { stream, id, watch };
            let client = self.streams.client_of(stream).map(str::to_owned);
            let session = self.streams.session_of(stream);
            let now_ms = self.clock.now_ms;
            let start_ms = if watch { self.pacing.asked((stream, id), &request, now_ms) } else { now_ms };
            let wanted = Wanted::Answer(request);
            let origin = self.streams.origin_of(stream);
            self.activities.of_queries().note(Some(origin), now_ms);

            let query = Query {
                requester,
                origin,
                client,
                claims: self.streams.claims_of(stream),
                session,
                wanted,
                deadline_ms,
                time: QueryTime::Recent,
            };
            // `pacing` sets `start_ms` in the future to limit how often a client repeats a query that watches no keys.
            // Delay the query until then, but by at most half of the time that is left until its deadline.
            match start_ms.min(now_ms.midpoint(deadline_ms)) {
                start_ms if start_ms > now_ms => self.reads.add_later(query, start_ms),
                _ => self.reads.add(query),
            }
        } else {
            self.end_stream(stream, RequestError::TooMuch);
        }
    }

    fn session_ping(&mut self, stream: SessionStreamId, number: u64) {
        if self.streams.waiting() >= Self::MAX_WAITING {
            self.end_stream(stream, RequestError::Overloaded);
        } else if self.streams.admit(stream, RequestKind::Ping, self.settings.base.max_unacknowledged) {
            self.streams.ping(stream, number);
        } else {
            self.end_stream(stream, RequestError::TooMuch);
        }
    }

    /// Queues a stream's command for the next proposal. Ends the stream if too many writes are waiting.
    fn propose(&mut self, stream: SessionStreamId, waiter: Waiter, command: &Command, deadline_ms: u64) {
        // A write's *origin* is the session or connection that sent it. The writes of one origin wait in one queue for
        // their turn to enter the log. A write without an origin skips these queues.
        // - Opening a session needs no origin, because it does not call the component.
        // - Closing a session has the session as its origin, because it must not overtake the session's writes.
        let origin = if matches!(waiter, Waiter::Opening(_)) { None } else { Some(self.streams.origin_of(stream)) };
        if origin.is_some() {
            self.activities.of_commands().note(origin, self.clock.now_ms);
        }

        let write = NewWrite { waiter, origin, data: command.encode(), deadline_ms };
        if let Err(error) = self.writes.add(write) {
            self.end_stream(stream, error);
        }
    }

    /// Ends a stream, and sends `error` to its client. The stream's session stays open.
    pub fn end_stream(&mut self, stream: SessionStreamId, error: RequestError) {
        if self.streams.contains(stream) {
            self.streams.refuse(stream, error);
            self.forget_stream(stream);
        }
    }

    fn forget_stream(&mut self, removed: SessionStreamId) {
        self.triggers.forget(removed);
        self.pacing.forget_stream(removed);
        self.reads.forget(|query| matches!(query.requester, Requester::Session { stream, .. } if stream == removed));
    }

    /// Handles the result of a write that belongs to a session.
    pub(super) fn session_settled(&mut self, waiter: Waiter, result: Result<(Index, Outcome), RequestError>) {
        match (waiter, result) {
            (Waiter::Dropped(stream, seq), result) => self.session_settled(Waiter::Session(stream, seq), result),
            (Waiter::Opening(stream), Ok((index, Outcome::Opened(_)))) => {
                self.streams.opened_by(stream, SessionId(index.0), self.clock.now_ms);
            }
            (Waiter::Opening(stream), Ok((_, Outcome::Refused(refusal)))) => {
                self.end_stream(stream, RequestError::NotOpened(refusal));
            }
            (Waiter::Opening(stream), Ok((_, Outcome::Denied(denied)))) => {
                self.end_stream(stream, RequestError::AccessDenied(denied));
            }
            (Waiter::Session(stream, seq), Ok((_, Outcome::Answered { index, reply, .. }))) => {
                self.written(stream, seq, Ok((index, reply)));
            }
            // No reply is needed: the client was told that its session had ended when the ending entry was applied.
            (Waiter::Session(..), Ok((_, Outcome::Refused(SessionRefusal::Expired)))) => {}
            (Waiter::Session(stream, seq), Ok((_, Outcome::Refused(refusal)))) => {
                self.written(stream, seq, Err(refusal))
            }
            (Waiter::Closing(_) | Waiter::Expiring(_), Ok(_)) => {}
            (Waiter::Expiring(session), Err(RequestError::Overloaded)) => {
                // The expiry did not reach the log. `retry_expiry` lets a later tick try again.
                //
                // If a client resumed the session while the expiry was queued, the leader withheld its `Attached`
                // event. End that client's stream, or it would keep waiting for the event.
                if let Some(stream) = self.streams.retry_expiry(session) {
                    self.end_stream(stream, RequestError::Overloaded);
                }
            }
            // Any error but `Overloaded` means that this peer has lost leadership since it queued the session's expiry.
            // Do not retry the expiry, even if this peer leads again:
            // - The session may have time left again, because each new term restarts the session's timeout.
            // - This peer may have queued a second expiry since. `retry_expiry` would wrongly mark that one as failed.
            (Waiter::Expiring(_), Err(_)) => {}
            (Waiter::Opening(stream) | Waiter::Session(stream, _) | Waiter::Closing(stream), Err(error)) => {
                self.end_stream(stream, error);
            }
            (waiter, result) => unreachable!("{waiter:?} does not wait for {result:?}"),
        }
    }

    fn written(&mut self, stream: SessionStreamId, seq: u64, result: Result<(Index, CommandReply), SessionRefusal>) {
        self.streams.written(stream, SessionEvent::Written { seq, result });
    }

    /// Updates the sessions if the applied entry opened or ended one.
    pub(super) fn session_outcome(&mut self, index: Index, outcome: &Outcome) {
        match outcome {
            Outcome::Opened(terms) => self.streams.opened(SessionId(index.0), terms.clone(), self.clock.now_ms),
            Outcome::Ended { session, end } | Outcome::Orphaned { session, end, .. } => {
                if let Some(stream) = self.streams.ended(*session, *end, self.orphans.failure_of_close(*session)) {
                    self.forget_stream(stream);
                }
            }
            Outcome::Nothing
            | Outcome::Written(_)
            | Outcome::WrittenBefore { .. }
            | Outcome::Answered { .. }
            | Outcome::Refused(_)
            | Outcome::AccessSet(_)
            | Outcome::AccessNotSet(_)
            | Outcome::Denied(_)
            | Outcome::Upgraded { .. }
            | Outcome::NotUpgraded(_)
            | Outcome::SettingsChanged(_)
            | Outcome::SettingsNotChanged(_)
            | Outcome::TimerChanged
            | Outcome::NoSuchTimer
            | Outcome::HandedOver
            | Outcome::Level(_) => {}
        }
    }

    /// Installs a new access list, and closes the streams and triggers of clients that lost read access. These clients
    /// can no longer renew their sessions, so the sessions time out unless access is restored first.
    pub(super) fn set_access(&mut self, access: AccessControl) {
        self.access = access;
        for (stream, denied) in self.streams.denied(&self.access.list) {
            self.end_stream(stream, RequestError::AccessDenied(denied));
        }
    }

    /// Fires the triggers on the keys that an entry changed. If the entry may have run the component, also fires the
    /// triggers that name no keys.
    ///
    /// Also records the changed keys for triggers that are armed later. A query can run before this entry, but arm its
    /// trigger only after it. That trigger must then fire at once if it watches one of the changed keys.
    ///
    /// While no session is open, nothing is fired or recorded: no trigger exists, and all future queries will see this
    /// entry.
    pub(super) fn fire(&mut self, index: Index, outcome: &Outcome, changed: &[Key]) {
        if self.streams.is_empty() {
            debug_assert_eq!(self.triggers.total(), 0, "triggers end with their streams");
            return self.triggers.skip_to(index);
        }
        let mut fired = self.triggers.changed(index, changed);
        if outcome.may_have_run_component(index) {
            fired.append(&mut self.triggers.ran(index));
        }
        self.notify_fired(fired, TriggerReason::DataChanged);
    }

    /// Notifies the clients of fired triggers. Each trigger comes with the size of its keys, in bytes.
    pub(super) fn notify_fired(&mut self, fired: Vec<(StreamTrigger, usize)>, reason: TriggerReason) {
        for ((stream, id), freed_bytes) in fired {
            self.streams.unwatch(stream, freed_bytes);
            self.pacing.fired((stream, id), self.clock.now_ms);
            self.streams.notify(stream, SessionEvent::Fired { id, reason });
        }
    }

    /// Prepares to arm the trigger `name` on `keys`: disarms it if it is already armed, and reserves the size of `keys`
    /// in its stream's limit. Returns false if the stream would have too many triggers, or too many bytes of watched
    /// keys.
    fn make_room(&mut self, name: StreamTrigger, keys: &[Key]) -> bool {
        self.disarm(name);
        let size_bytes = watched_bytes(keys);
        self.triggers.count(name.0) < MAX_TRIGGERS && self.streams.watch(name.0, size_bytes, MAX_WATCHED_BYTES)
    }

    /// Arms a trigger for changes after `since`, or returns why the trigger fires immediately. The caller must have
    /// called `make_room` first.
    fn arm(&mut self, name: StreamTrigger, keys: &[Key], since: Index) -> Option<TriggerReason> {
        debug_assert!(self.triggers.count(name.0) < MAX_TRIGGERS, "the stream has room for the trigger");
        let reason = self.triggers.arm(name, keys, since)?;
        self.streams.unwatch(name.0, watched_bytes(keys));
        self.pacing.fired(name, self.clock.now_ms);
        Some(reason)
    }

    fn disarm(&mut self, name: StreamTrigger) {
        let freed_bytes = self.triggers.disarm(name);
        self.streams.unwatch(name.0, freed_bytes);
    }

    /// Holds back the events of each stream that sent one of `queries`, until the machine has answered the query.
    /// Otherwise the events of later log entries could reach the client before the answer (see `event_order`). This
    /// applies only to backends, because a service does not promise that order.
    pub(super) fn hold_events_for(&mut self, queries: &[Query]) {
        for query in queries {
            if let Requester::Session { stream, .. } = query.requester
                && self.streams.contains(stream)
            {
                self.streams.events.query_given(stream);
            }
        }
        while let Some(stream) = self.streams.events.overflowing() {
            self.end_stream(stream, RequestError::Overloaded);
        }
    }

    /// Handles the machine's answer to a session's query, and arms the query's trigger if `watch` is set. `index` is
    /// the last entry that the query saw. The trigger fires immediately if a later entry has changed a watched key.
    pub(super) fn session_answered(
        &mut self,
        stream: SessionStreamId,
        id: TriggerId,
        watch: bool,
        index: Index,
        mut result: Result<BackendAnswer, RequestError>,
    ) {
        if self.streams.answered(stream, RequestKind::Query).is_none() {
            return;
        }

        // If the query named no keys to watch, its trigger must fire on any change. The same holds if the component
        // returned an error, because the component may have stopped before it named all of its keys.
        if let Ok(answer) = &mut result
            && watch
            && (answer.watched.is_empty() || answer.reply.is_err())
        {
            answer.watched = vec![Key::from_static(ANY_CHANGE)];
        }
        let (result, watched) = match result {
            // The stream has reached its limit on triggers or watched keys. Fail only this query. Closing the stream
            // would not help, because the client would resume the session and send the same query again.
            Ok(answer) if watch && !self.make_room((stream, id), &answer.watched) => {
                (Err(RequestError::TooMuch), Vec::new())
            }
            Ok(answer) => (Ok(answer.reply), if watch { answer.watched } else { Vec::new() }),
            Err(error) => (Err(error), Vec::new()),
        };

        if result.is_err() || !is_keyless(&watched) {
            self.pacing.forget((stream, id));
        }
        let reason = if watch && result.is_ok() { self.arm((stream, id), &watched, index) } else { None };
        let fired =
            reason.map(|reason| (self.triggers.first_change(&watched, index), SessionEvent::Fired { id, reason }));
        self.streams.events.answer(stream, index, SessionEvent::Answered { id, index, result, watched }, fired);
    }

    /// Answers the waiting *checks*: pings, and requests to resume a session. A check is answered once both of these
    /// hold:
    ///
    /// - A majority has confirmed that this replica still led after the check arrived.
    /// - The machine has applied an entry of the current term, and so all entries of earlier terms. The leader then
    ///   knows which sessions expired in those terms, and has fired the triggers for every change that a client can
    ///   have seen.
    ///
    /// A check does not wait for the machine to apply any further entries.
    pub(super) fn serve_checks(&mut self) {
        if self.visible_index().is_none() || self.divergence.is_suspect() {
            return;
        }
        self.streams.begin_serving(self.clock.now_ms);
        for stream in self.streams.serve(&self.access.list, &self.orphans, self.clock.now_ms) {
            self.forget_stream(stream);
        }
    }

    pub(super) fn update_session_leadership(&mut self) {
        if self.streams.update_leadership(&self.raft) {
            self.triggers.forget_all();
            self.pacing = Pacing::default();
            self.reads.forget(|query| matches!(query.requester, Requester::Session { .. }));
        }
    }

    /// Queues an expiry for each session that has timed out.
    ///
    /// `stalled_ms` is the time since the previous tick. If it is an election timeout or more, this replica was stalled
    /// and could not hear its clients. The timeouts of all sessions are then restarted first.
    pub(super) fn tick_sessions(&mut self, stalled_ms: u64) {
        self.pacing.tick(self.clock.now_ms);
        if stalled_ms >= self.clock.election_timeout_ms {
            self.streams.renew_all(self.clock.now_ms);
        }
        for session in self.streams.expire(self.clock.now_ms) {
            let data = Command::ExpireSession { session }.encode();
            let write = NewWrite { waiter: Waiter::Expiring(session), origin: None, data, deadline_ms: NO_DEADLINE_MS };
            if self.writes.add(write).is_err() {
                self.streams.retry_expiry(session);
            }
        }
    }
}

/// Orphans: sessions that have ended, but whose ephemeral data the backend has failed to remove.
impl Replica {
    /// The ended sessions whose ephemeral data remains, in the order in which they were opened.
    pub fn orphans(&self) -> impl ExactSizeIterator<Item = SessionId> {
        self.orphans.sessions()
    }

    /// Proposes another attempt to remove an orphan's ephemeral data, if an attempt is due.
    pub(super) fn retry_end(&mut self, now: Now) {
        if self.has_ends_to_retry()
            && self.visible_index().is_some()
            && let Some(session) = self.orphans.next_due(self.raft.term(), now.monotonic_ms)
            // If the log has no room for the entry, the next tick tries again.
            && let Ok(indexes) = self.raft.propose(vec![Command::ExpireSession { session }.encode()], now.wall_ms)
        {
            self.orphans.proposed(LogPosition::new(self.raft.term(), *indexes.start()), now.monotonic_ms);
        }
    }

    pub(super) fn has_ends_to_retry(&self) -> bool {
        self.orphans.has_due() && self.feature_level() >= FeatureLevel::FINISHED_ENDS
    }
}
