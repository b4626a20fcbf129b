//! Receives the answers to a live query, failing over from peer to peer.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::connection::calls::explained;
use crate::client::connection::exchange::Exchange;
use crate::client::connection::local::{LocalNode, SharedJson};
use crate::client::connection::timeout::{Timeout, node_timeout_ms};
use crate::client::routing::attempts::{Attempt, Reasons, is_too_late, reason_of};
use crate::client::routing::peers::PeerSelector;
use crate::client::routing::retry::{CallKind, Cause, next_step};
use crate::client::session::light::interface::NO_SERVICES;
use crate::client::typed::service::Prepared;
use crate::client::typed::service::live::LiveQuery;
use crate::client::typed::service::live::mailbox::{Answer, Mailbox};
use crate::client::{CallError, Client, LightSession, ServiceError, SessionError, SessionOptions};
use crate::protocol::{HostRefusal, Reply, Request, RequestError};
use crate::transport::{Backoff, FrameError};
use crate::types::PeerId;

/// The node is probed if nothing has arrived from it for this long.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum backoff between attempts. The backoff is reset after a peer has served the query for longer than this.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// Follows a live query for as long as any peer answers.
pub(super) struct Follower {
    query: Arc<LiveQuery>,
    mailbox: Arc<Mailbox>,
    call: Arc<Prepared>,
    peers: PeerSelector,
    /// The number of failed attempts since a peer last served the query.
    attempts: u32,
    /// When the current peer first answered.
    answering_since: Option<Instant>,
    /// When the current series of failures began.
    failing_since: Instant,
    reasons: Reasons,
}

/// Why a peer stopped serving the query.
enum Ended {
    Refused(RequestError),
    Unanswered(CallError),
    /// The stream has ended or stalled. `is_lost` is set if the node might be down.
    Interrupted {
        is_lost: bool,
        reason: &'static str,
    },
    /// An upgrade has changed or removed the function.
    InterfaceChanged,
}

impl Ended {
    const BY_PEER: Self = Self::Interrupted { is_lost: false, reason: "the peer has ended the query" };
}

impl From<CallError> for Ended {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Lost { source: FrameError::Finished, .. } => Self::BY_PEER,
            error => Self::Unanswered(error),
        }
    }
}

impl Follower {
    pub(super) fn new(query: Arc<LiveQuery>, mailbox: Arc<Mailbox>) -> Self {
        let session = query.service.session();
        // Any peer can answer, so start at the client's random choice to spread the load.
        let peers = session.selector();
        let call = Arc::clone(&query.call);
        Self {
            query,
            mailbox,
            call,
            peers,
            attempts: 0,
            answering_since: None,
            failing_since: Instant::now(),
            reasons: Reasons::default(),
        }
    }

    pub(super) async fn run(mut self, failover_timeout: Duration) {
        let error = self.follow(failover_timeout).await;
        self.mailbox.fail(error);
    }

    /// Follows the query until no peer can serve it, and returns the reason.
    async fn follow(&mut self, failover_timeout: Duration) -> ServiceError {
        let SessionOptions { request_timeout, attempt_timeout, retry_pause, .. } = self.session().options();
        let mut timeout = request_timeout;
        loop {
            let chosen = self.peers.choose_for(self.query.service.session().client());
            let Some(mut attempt) = chosen.map(Attempt::at) else {
                return ServiceError::Session(SessionError::NoPeers);
            };
            let left = request_timeout.max(timeout).saturating_sub(self.failing_since.elapsed());
            let Err(ended) =
                self.ask(&mut attempt.peer, Timeout { idle: attempt_timeout.min(left), total: left }).await;
            if let Some(since) = self.answering_since.take() {
                self.failing_since = Instant::now();
                timeout = failover_timeout;
                self.attempts = if since.elapsed() > MAX_PAUSE { 0 } else { self.attempts };
            }
            if let Err(error) = Box::pin(self.prepare_retry(&attempt, ended, left < attempt_timeout)).await {
                return error;
            }

            // Any peer can answer, so only a whole round of failures is worth a pause.
            self.attempts = self.attempts.saturating_add(1);
            if self.peers.completes_round(self.attempts) {
                // The pause leaves time for another attempt.
                let left = timeout.saturating_sub(self.failing_since.elapsed());
                let pause = Backoff::new(retry_pause, MAX_PAUSE).pause_after(self.peers.rounds(self.attempts));
                sleep(pause.min(left / 2)).await;
            }
            if self.failing_since.checked_add(timeout).is_some_and(|deadline| is_too_late(deadline, timeout)) {
                let after = self.failing_since.elapsed();
                return ServiceError::Session(SessionError::Timeout { after, last: self.reasons.to_string() });
            }
        }
    }

    /// Handles the end of an attempt. Fails if other peers would refuse too.
    async fn prepare_retry(&mut self, attempt: &Attempt, ended: Ended, is_cut_short: bool) -> Result<(), ServiceError> {
        let peer = &attempt.peer;
        let cause = match &ended {
            Ended::InterfaceChanged => return self.prepare_with_refresh(peer).await,
            Ended::Refused(RequestError::Invalid { reason })
                if let Some(refusal) = HostRefusal::decode(reason).filter(|refusal| refusal.ends_live_query()) =>
            {
                if refusal.is_about_caller() {
                    return Err(ServiceError::Refused(reason.clone()));
                }
                // For a function that was removed, the new interface yields the error.
                return self.prepare_with_refresh(peer).await;
            }
            Ended::Refused(error) => Cause::Refused(error),
            Ended::Unanswered(error) => Cause::Unanswered(error),
            Ended::Interrupted { is_lost, .. } => Cause::Interrupted { is_lost: *is_lost },
        };
        let step = next_step(CallKind::Live { has_one_peer: self.peers.len() == 1 }, cause);
        self.peers.apply(&step, attempt, self.query.service.session().client());

        match ended {
            Ended::Refused(error) if step.is_final() => {
                return Err(ServiceError::Session(SessionError::Failed(explained(error, peer.node(), NO_SERVICES))));
            }
            Ended::Refused(RequestError::NotLeader { leader: Some(member) }) => {
                self.reasons.note(peer, format!("its cluster is at {member}"), false);
            }
            Ended::Refused(error) => self.reasons.note(peer, reason_of(&error), is_cut_short),
            Ended::Unanswered(error) => self.reasons.note(peer, error.to_string(), is_cut_short),
            Ended::Interrupted { reason, .. } => self.reasons.note(peer, reason.to_owned(), is_cut_short),
            Ended::InterfaceChanged => {}
        }
        assert!(!step.is_final(), "only a refusal ends a live query");
        Ok(())
    }

    /// Receives answers from one peer until it stops serving the query. A peer that is slow to connect is replaced.
    async fn ask(&mut self, peer: &mut PeerId, timeout: Timeout) -> Result<Infallible, Ended> {
        let client = self.session().client().clone();
        if let Some(other) =
            Box::pin(client.connect_or_detour(peer, self.peers.alternatives(peer), timeout.idle)).await?
        {
            self.peers.lost_leader();
            self.reasons.note_detour(&std::mem::replace(peer, other));
        }
        if let Some(local) = client.local(peer.node()) {
            return self.ask_local(&**local, peer, timeout.idle).await;
        }
        // Boxed, so that the task of a local query stays small.
        Box::pin(self.ask_remote(&client, peer, timeout)).await
    }

    async fn ask_remote(&mut self, client: &Client, peer: &PeerId, timeout: Timeout) -> Result<Infallible, Ended> {
        let timeout_ms = node_timeout_ms(timeout.idle);
        let request = Request::Live { peer: client.name_of(peer), request: self.call.data.clone(), timeout_ms };
        // Boxed, so that the task stays small for the hours in which it only waits for answers.
        let (mut exchange, first) = Box::pin(Exchange::ask(client, peer.node(), &request, timeout)).await?;
        self.receive(peer, first, None)?;
        self.peers.succeeded(peer, false);
        let node = Arc::clone(&exchange.connection);
        let mut unavailable = pin!(node.unavailable(PROBE_INTERVAL));
        loop {
            tokio::select! {
                reply = exchange.reply() => self.receive(peer, reply?, None)?,
                () = &mut unavailable => {
                    // The node is stopping or silent. The other peers are at least as up to date.
                    return Err(Ended::Interrupted { is_lost: true, reason: "its node is silent, or stops" });
                }
            }
        }
    }

    /// Receives the answers of a peer in this process. If it is silent it is merely busy, so it is not probed.
    async fn ask_local(
        &mut self,
        local: &dyn LocalNode,
        peer: &PeerId,
        timeout: Duration,
    ) -> Result<Infallible, Ended> {
        let beginning =
            local.live(self.session().client().name_of(peer), self.call.data.clone(), node_timeout_ms(timeout));
        let begun = Box::pin(tokio::time::timeout(timeout, beginning)).await;
        let begun = begun.map_err(|_| CallError::Timeout { node: peer.node().clone(), after: timeout })?;
        let mut answers = begun.map_err(Ended::Refused)?;
        self.peers.succeeded(peer, false);
        while let Some((reply, json)) = answers.next().await {
            self.receive(peer, reply, Some(json))?;
        }
        Err(Ended::BY_PEER)
    }

    fn receive(&mut self, peer: &PeerId, reply: Reply, json: Option<SharedJson>) -> Result<(), Ended> {
        match reply {
            Reply::Live { reply: Err(reason), .. }
                if HostRefusal::decode(&reason) == Some(HostRefusal::InterfaceChanged) =>
            {
                Err(Ended::InterfaceChanged)
            }
            Reply::Live { index, reply } => {
                if self.answering_since.is_none() {
                    self.answering_since = Some(Instant::now());
                    // A peer's first answer is linearizable. If its index is lower, a new cluster has taken the name.
                    self.mailbox.forget_index();
                }
                self.mailbox.put(Answer { index, reply, call: Arc::clone(&self.call), json });
                Ok(())
            }
            Reply::Failed(error) => Err(Ended::Refused(error)),
            _ => Err(CallError::Mismatched { node: peer.node().clone() }.into()),
        }
    }

    /// Encodes the call again with the interface of the peer that rejected it.
    async fn prepare_with_refresh(&mut self, peer: &PeerId) -> Result<(), ServiceError> {
        let LiveQuery { service, function, arguments, .. } = &*self.query;
        match service.refresh_from(peer).await {
            Ok(interface) => {
                self.call = Prepared::new(interface, function, arguments)?.into();
                Ok(())
            }
            // The next attempt asks again.
            Err(error) => {
                self.reasons.note(peer, error.to_string(), false);
                Ok(())
            }
        }
    }

    fn session(&self) -> &LightSession {
        self.query.service.session()
    }
}
