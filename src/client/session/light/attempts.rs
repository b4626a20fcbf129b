//! Sends a call of a light session to one peer after another, until one answers or the time is up.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{LightSession, SessionError, SessionOptions};
use crate::client::boxed::BoxFuture;
use crate::client::connection::multiplexed::OnSilence;
use crate::client::connection::timeout::{Timeout, node_timeout_ms};
use crate::client::routing::attempts::{Attempt, MakeRequest, Reasons, is_too_late, reason_of};
use crate::client::routing::peers::{PeerSelector, Retry};
use crate::client::routing::retry::{CallKind, Cause, Outcome, Step, is_overload, is_transient, next_step};
use crate::client::{CallError, deadline};
use crate::protocol::{Reply, Request, RequestError};
use crate::transport::Backoff;
use crate::types::PeerId;

/// Maximum number of times that the timeout of an attempt is doubled.
const MAX_DOUBLINGS: u32 = 8;

/// The pause after a refusal for overload doubles, up to this multiple of the usual one.
const MAX_BACKOFF: u32 = 8;

/// A node's session asks its own peer again if another has not answered for this long, which is less than an election
/// takes. The own peer is cheap to ask, and knows of a new leader; a write sent to a frozen one could not be retried.
const TRUST_IN_LEADER: Duration = Duration::from_millis(50);

/// The attempts of one call.
pub(super) struct Attempts<'a> {
    session: &'a LightSession,
    kind: CallKind,
    started: Instant,
    /// The peers that could not be asked at their last attempt.
    failed: Vec<(PeerId, CallError)>,
    reasons: Reasons,
    /// Whether the current attempt has less time than usual, because the call's time is nearly up.
    is_cut_short: bool,
    /// How many attempts were not answered in time.
    timeouts: u32,
    /// Whether an attempt might have run the write.
    may_have_run: bool,
}

impl LightSession {
    /// Runs a call. The first attempt allocates nothing, and takes no notes unless it fails.
    pub(super) async fn run(
        &self,
        request: impl Fn(&PeerId, u64) -> Request + Sync,
        kind: CallKind,
    ) -> Result<Reply, SessionError> {
        let peer = self.choose_first(kind)?;
        let started = Instant::now();
        let SessionOptions { request_timeout, attempt_timeout, .. } = self.options;
        let request_timeout = deadline::limit(request_timeout, started);
        let timeout = if kind.is_idempotent() { request_timeout.min(attempt_timeout) } else { request_timeout };

        let first = || request(&peer, node_timeout_ms(timeout));
        let result = match self.client.local(peer.node()) {
            Some(local) => Some(local.call(first(), timeout).await),
            None => {
                let timeout = Timeout { idle: timeout, total: request_timeout };
                let call = self.client.try_ask(peer.node(), &first(), started, timeout, on_silence(kind));
                match call {
                    Some(call) => Some(call.await),
                    None => None,
                }
            }
        };
        let result = match result {
            Some(Ok(reply)) if !matches!(reply, Reply::Failed(_)) => {
                self.peers().succeeded(&peer, kind != CallKind::Query);
                return Ok(reply);
            }
            failed => failed,
        };

        self.retry(&request, kind, started, peer, result).await
    }

    /// Continues a call after its first attempt. Boxed, so that the futures of calls that succeed immediately stay small:
    /// hundreds of them share the CPU cache.
    #[inline(never)]
    fn retry<'a>(
        &'a self,
        request: &'a MakeRequest<'_, Request>,
        kind: CallKind,
        started: Instant,
        peer: PeerId,
        first: Option<Result<Reply, CallError>>,
    ) -> BoxFuture<'a, Result<Reply, SessionError>> {
        Box::pin(async move {
            let send = |peer, timeout| self.send(peer, request, kind, timeout);
            Attempts::new(self, kind, started).run(peer, first, send).await
        })
    }

    /// The peer at which a call begins.
    pub(super) fn choose_first(&self, kind: CallKind) -> Result<PeerId, SessionError> {
        let mut peers = self.peers();
        if kind == CallKind::Query {
            peers.end_detour();
        }
        if self.begins_with_own {
            peers.return_to_first(TRUST_IN_LEADER);
        }
        self.choose(&mut peers, kind).ok_or(SessionError::NoPeers)
    }

    fn choose(&self, peers: &mut PeerSelector, kind: CallKind) -> Option<PeerId> {
        if kind == CallKind::Query { peers.choose_for(&self.client) } else { peers.choose_leader_for(&self.client) }
    }

    async fn send(
        &self,
        peer: PeerId,
        request: &MakeRequest<'_, Request>,
        kind: CallKind,
        mut timeout: Timeout,
    ) -> Result<Reply, CallError> {
        let is_remote = self.client.local(peer.node()).is_none();
        if !kind.is_idempotent() {
            // Another peer can be tried until the write is sent. After that, giving up early would gain nothing.
            let began = Instant::now();
            if is_remote {
                self.client.stream(peer.node(), timeout.idle).await?;
            }
            timeout = timeout.idle.max(timeout.total.saturating_sub(began.elapsed())).into();
        }

        let request = &request(&peer, node_timeout_ms(timeout.idle));
        if is_remote && request.may_be_multiplexed() {
            self.client.ask(peer.node(), request, timeout, on_silence(kind)).await?.await
        } else {
            self.client.call(peer.node(), request, timeout.idle).await
        }
    }
}

impl<'a> Attempts<'a> {
    pub(super) fn new(session: &'a LightSession, kind: CallKind, started: Instant) -> Self {
        Self {
            session,
            kind,
            started,
            failed: Vec::new(),
            reasons: Reasons::default(),
            is_cut_short: false,
            timeouts: 0,
            may_have_run: false,
        }
    }

    /// Continues a call that has started at `peer`. `first` is that peer's result, if the request was sent. `send` gets
    /// the timeout of its attempt.
    pub(super) async fn run<F: Future<Output = Result<Reply, CallError>>>(
        mut self,
        peer: PeerId,
        mut first: Option<Result<Reply, CallError>>,
        send: impl Fn(PeerId, Timeout) -> F,
    ) -> Result<Reply, SessionError> {
        let session = self.session;
        let SessionOptions { request_timeout, attempt_timeout, retry_pause, .. } = session.options;
        let request_timeout = deadline::limit(request_timeout, self.started);
        let deadline = self.started + request_timeout;
        let mut attempt = Attempt { peer, began: self.started };
        let mut count = 0;
        let mut overload_backoff = Backoff::new(retry_pause, retry_pause.saturating_mul(MAX_BACKOFF));
        loop {
            // Double the timeout after each round in which all peers were too slow: a node that has lost its leader
            // might have to load a large state first.
            let full_timeout = attempt_timeout * 2_u32.pow(session.peers().rounds(self.timeouts).min(MAX_DOUBLINGS));
            let timeout = deadline.saturating_duration_since(attempt.began).min(full_timeout);
            self.is_cut_short = timeout < full_timeout;

            let result = match first.take() {
                Some(result) => result,
                None => match self.connect(&mut attempt.peer, timeout).await {
                    Ok(()) => {
                        let total = deadline.saturating_duration_since(Instant::now());
                        send(attempt.peer.clone(), Timeout { idle: timeout, total }).await
                    }
                    Err(error) => Err(error),
                },
            };
            let is_overloaded = matches!(&result, Ok(Reply::Failed(error)) if is_overload(error));
            let retry = match result {
                Ok(Reply::Failed(error)) => self.refused(&attempt, error)?,
                Err(error) => self.unanswered(&attempt, error)?,
                Ok(reply) => {
                    session.peers().succeeded(&attempt.peer, self.kind != CallKind::Query);
                    return Ok(reply);
                }
            };
            assert!(self.kind.is_idempotent() || !self.may_have_run, "a plain write is sent at most once");

            if is_overloaded {
                let pause = overload_backoff.next_pause();
                // With less time than it has just waited, a write would only add to the load. A query can try another peer.
                let needed = if self.kind == CallKind::Query { Duration::ZERO } else { attempt.began.elapsed() };
                let is_late = Instant::now() + pause + needed >= deadline;
                self.check_retry(is_late).map_err(|error| self.unless_in_doubt(error))?;
                sleep(pause).await;
            } else if retry == Retry::Later {
                sleep(retry_pause).await;
            }
            self.check_retry(is_too_late(deadline, request_timeout)).map_err(|error| self.unless_in_doubt(error))?;
            count += 1;
            if session.peers().completes_round(count) {
                sleep(retry_pause).await;
            }

            let chosen = session.choose(&mut session.peers(), self.kind);
            attempt = Attempt::at(chosen.ok_or_else(|| self.unless_in_doubt(SessionError::NoPeers))?);
        }
    }

    /// Connects to a peer, or replaces it with one that is connected sooner.
    async fn connect(&mut self, peer: &mut PeerId, timeout: Duration) -> Result<(), CallError> {
        let mut others = self.session.peers().alternatives(peer);
        // An idle connection might lead to a node that has died, so prefer the peers that this call has reached.
        others.sort_by_key(|other| !self.reasons.has(other));
        let changes = if self.kind == CallKind::Query { None } else { self.session.peers().leader_changes() };
        if let Some(other) = self.session.client.connect_or_follow(peer, others, timeout, changes).await? {
            self.session.peers().lost_leader();
            self.reasons.note_detour(&std::mem::replace(peer, other));
        }
        Ok(())
    }

    fn refused(&mut self, attempt: &Attempt, error: RequestError) -> Result<Retry, SessionError> {
        let peer = &attempt.peer;
        let step = self.decide(Cause::Refused(&error));
        let retry = self.session.peers().apply(&step, attempt, &self.session.client);
        match retry {
            Retry::Never(Outcome::Refused) => return Err(self.unless_in_doubt(SessionError::Failed(error))),
            Retry::Never(Outcome::Recorded) => return Err(SessionError::Failed(error)),
            Retry::Never(Outcome::Unknown) => {
                let reason = format!("{peer} lost the leadership, or its time was up, before it was done");
                return Err(SessionError::Unknown(reason));
            }
            Retry::Now | Retry::Later => {}
        }

        if matches!(step, Step::FailOver { .. }) {
            self.note_failure(peer, as_call_error(peer, error));
        } else {
            self.failed.retain(|(failed, _)| failed != peer);
            self.reasons.note(peer, reason_of(&error), false);
        }
        Ok(retry)
    }

    fn unanswered(&mut self, attempt: &Attempt, error: CallError) -> Result<Retry, SessionError> {
        let step = self.decide(Cause::Unanswered(&error));
        let retry = self.session.peers().apply(&step, attempt, &self.session.client);
        if let Retry::Never(outcome) = retry {
            assert_eq!(outcome, Outcome::Unknown, "only an answer can settle a call");
            return Err(SessionError::Unknown(error.to_string()));
        }

        // A silent node did not get the full timeout.
        let attempt_timeout = self.session.options.attempt_timeout;
        let is_silence = matches!(&error, CallError::Timeout { after, .. } if *after < attempt_timeout);
        self.timeouts += u32::from(error.is_timeout() && !is_silence);
        let says_nothing = self.is_cut_short && error.is_timeout() && self.reasons.has(&attempt.peer);
        if !says_nothing {
            self.note_failure(&attempt.peer, error);
        }
        Ok(retry)
    }

    fn decide(&mut self, cause: Cause<'_>) -> Step {
        self.may_have_run |= self.kind != CallKind::Query && cause.may_have_run();
        next_step(self.kind, cause)
    }

    /// Keeps the last failure of each peer.
    fn note_failure(&mut self, peer: &PeerId, error: CallError) {
        self.reasons.note(peer, error.to_string(), false);
        self.failed.retain(|(failed, _)| failed != peer);
        self.failed.push((peer.clone(), error));
    }

    /// Fails if the time is up, or if no peer is worth waiting for.
    fn check_retry(&mut self, is_late: bool) -> Result<(), SessionError> {
        let may_recover = self.failed.iter().any(|(_, error)| is_transient(self.kind, Cause::Unanswered(error)));
        if self.session.peers().all_failed(&self.failed) && (is_late || !may_recover) {
            // A caller that has named one peer learns if it does not exist.
            let is_absent = |error: &CallError| matches!(error, CallError::Absent(RequestError::NoSuchPeer { .. }));
            let is_missing = self.session.has_one_peer && self.failed.iter().all(|(_, error)| is_absent(error));
            return Err(match self.failed.first() {
                Some((_, CallError::Absent(error))) if is_missing => SessionError::Failed(error.clone()),
                _ => SessionError::AllFailed(std::mem::take(&mut self.failed)),
            });
        }
        if is_late {
            return Err(SessionError::Timeout { after: self.started.elapsed(), last: self.reasons.to_string() });
        }
        Ok(())
    }

    /// Returns an error that says that nothing was changed, unless an earlier attempt may have run the write.
    fn unless_in_doubt(&self, error: SessionError) -> SessionError {
        if !self.may_have_run {
            return error;
        }
        SessionError::Unknown(format!("an attempt got no answer, and the last one failed: {error}"))
    }
}

/// A silent node might be frozen, so a call leaves it if it can be retried.
fn on_silence(kind: CallKind) -> OnSilence {
    if kind.is_idempotent() { OnSilence::Fail } else { OnSilence::Wait }
}

/// Converts the refusal of a peer that serves no requests, for [`SessionError::AllFailed`].
fn as_call_error(peer: &PeerId, refusal: RequestError) -> CallError {
    let node = peer.node().clone();
    match refusal {
        RequestError::PeerStopped { reason } => CallError::Stopped { node, reason },
        RequestError::Quarantined => CallError::Stopped { node, reason: refusal.to_string() },
        refusal => CallError::Absent(refusal),
    }
}
