//! Sends an administrative request to one peer after another, until one serves it or the time is up.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{ClusterAdmin, MembershipError};
use crate::client::boxed::BoxFuture;
use crate::client::connection::calls::explained;
use crate::client::connection::drain::MIN_SILENCE_TIMEOUT;
use crate::client::connection::exchange::Exchange;
use crate::client::connection::timeout::node_timeout_ms;
use crate::client::routing::attempts::{Attempt, MakeRequest, Reasons, is_too_late, reason_of};
use crate::client::routing::peers::{PeerSelector, Retry};
use crate::client::routing::retry::{CallKind, Step};
use crate::client::{CallError, SessionError, SessionOptions};
use crate::protocol::extension::{ExtensionRequest, Wire, WireRequest};
use crate::protocol::location::Location;
use crate::protocol::{Reply, Request, RequestError};
use crate::transport::Backoff;
use crate::types::PeerId;

/// How long a leader gets for an idempotent change, before it is sent again.
const IDEMPOTENT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// An answer of many frames that has begun.
pub(in crate::client) struct Download {
    pub(in crate::client) exchange: Exchange,
    pub(in crate::client) first: Reply,
    /// The view of the peer that was asked first.
    pub(in crate::client) location: Location,
}

/// The attempts of one request.
struct Attempts<'a> {
    admin: &'a ClusterAdmin,
    kind: CallKind,
    peers: PeerSelector,
    deadline: Instant,
    timeout: Duration,
    count: u32,
    reasons: Reasons,
    /// The peers that are not worth waiting for.
    failed: Vec<(PeerId, MembershipError)>,
    /// The peers that were reached, and might serve the request later.
    reached: BTreeSet<PeerId>,
    /// The last refusal of a peer that was overloaded or had no leader. It explains a timeout.
    outage: Option<MembershipError>,
    /// The error of an attempt that may have made the change. No later failure can rule that out.
    in_doubt: Option<MembershipError>,
}

impl ClusterAdmin {
    /// Sends a request to the leader, and returns it with its reply.
    pub(in crate::client) async fn ask_leader<R: Into<WireRequest>>(
        &self,
        request: impl Fn(&PeerId, u64) -> R + Sync,
        timeout: Duration,
        is_change: bool,
    ) -> Result<(PeerId, Reply), MembershipError> {
        let kind = if is_change { CallKind::Change } else { CallKind::AdminRead };
        self.ask_leader_with(request, &Bytes::new(), timeout, kind).await
    }

    /// Like [`ask_leader`](Self::ask_leader), for any kind of call, and with a body after the request.
    pub(in crate::client) async fn ask_leader_with<R: Into<WireRequest>>(
        &self,
        request: impl Fn(&PeerId, u64) -> R + Sync,
        body: &Bytes,
        timeout: Duration,
        kind: CallKind,
    ) -> Result<(PeerId, Reply), MembershipError> {
        let request = |peer: &PeerId, timeout_ms| request(peer, timeout_ms).into();
        self.ask_leader_boxed(&request, body, timeout, kind).await
    }

    #[inline(never)]
    fn ask_leader_boxed<'a>(
        &'a self,
        request: &'a MakeRequest<'_, WireRequest>,
        body: &'a Bytes,
        timeout: Duration,
        kind: CallKind,
    ) -> BoxFuture<'a, Result<(PeerId, Reply), MembershipError>> {
        Box::pin(async move {
            let mut attempts = Attempts::new(self, kind, timeout);
            let leader = self.leader.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(leader) = leader.filter(|leader| self.members.borrow().contains(leader)) {
                attempts.peers.succeeded(&leader, true);
            }

            loop {
                let mut attempt = attempts.next_attempt()?;
                let answer = match kind {
                    CallKind::AdminRead | CallKind::Probe => attempts.read(&mut attempt.peer, request).await,
                    _ => attempts.change(&mut attempt.peer, request, body).await,
                };
                match answer {
                    Ok(reply) => {
                        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = Some(attempt.peer.clone());
                        return Ok((attempt.peer, reply));
                    }
                    Err(error) => attempts.prepare_retry(&attempt, error).await?,
                }
            }
        })
    }

    /// Sends a read that any voter answers with many frames. It follows the cluster until the first frame has arrived.
    /// `lack` explains the refusal of a node that predates the request.
    #[inline(never)]
    pub(in crate::client) fn begin_download<'a>(
        &'a self,
        request: &'a MakeRequest<'_, Request>,
        timeout: Duration,
        lack: &'a str,
    ) -> BoxFuture<'a, Result<Download, SessionError>> {
        Box::pin(async move {
            let (peer, location) = self.locate().await?;
            let mut attempts = Attempts::new(self, CallKind::AdminRead, timeout);
            attempts.peers.learn(location.members.iter().cloned());
            attempts.reached.insert(peer.clone());

            let mut attempt = Attempt::at(peer);
            loop {
                let error = match attempts.download(&mut attempt.peer, request).await {
                    Ok((_, Reply::Failed(error))) => {
                        MembershipError::Failed(explained(error, attempt.peer.node(), lack))
                    }
                    Ok((exchange, first)) => return Ok(Download { exchange, first, location }),
                    Err(error) => MembershipError::Call(error),
                };
                attempts.prepare_retry(&attempt, error).await.map_err(of_download)?;
                attempt = attempts.next_attempt().map_err(of_download)?;
            }
        })
    }
}

impl<'a> Attempts<'a> {
    fn new(admin: &'a ClusterAdmin, kind: CallKind, timeout: Duration) -> Self {
        Self {
            admin,
            kind,
            peers: PeerSelector::new(admin.members.clone(), 0, SessionOptions::default()),
            deadline: Instant::now() + timeout,
            timeout,
            count: 0,
            reasons: Reasons::default(),
            failed: Vec::new(),
            reached: BTreeSet::new(),
            outage: None,
            in_doubt: None,
        }
    }

    fn next_attempt(&mut self) -> Result<Attempt, MembershipError> {
        let chosen = self.peers.choose_for(&self.admin.client);
        chosen.map(Attempt::at).ok_or_else(|| MembershipError::of_search(SessionError::NoPeers))
    }

    /// Sends a request that changes nothing. A peer that is slow to connect is replaced.
    async fn read(
        &mut self,
        peer: &mut PeerId,
        request: &MakeRequest<'_, WireRequest>,
    ) -> Result<Reply, MembershipError> {
        let client = &self.admin.client;
        let limit = self.time_left().min(SessionOptions::default().attempt_timeout);
        self.connect(peer, limit).await.map_err(MembershipError::Call)?;
        let connection = client.node_connection(peer.node(), limit).await.map_err(MembershipError::Call)?;
        self.reached.insert(peer.clone());

        let request = request(peer, node_timeout_ms(limit));
        let call = async {
            match &request {
                Wire::Public(request) => client.call(peer.node(), request, limit).await,
                Wire::Extension(_) => client.call_wire(peer.node(), &request, &Bytes::new(), limit).await,
            }
        };
        accepted(connection.while_available(MIN_SILENCE_TIMEOUT, call).await.map_err(MembershipError::Call)?)
    }

    /// Sends a change. One that gets no answer has an unknown outcome, so the node must first answer a read.
    async fn change(
        &mut self,
        peer: &mut PeerId,
        request: &MakeRequest<'_, WireRequest>,
        body: &Bytes,
    ) -> Result<Reply, MembershipError> {
        let probed = self.read(peer, &|peer, _| Request::Members { peer: peer.name().to_owned() }.into()).await;
        let mut limit = self.time_left();
        if self.kind.is_idempotent() && !includes_hand_over(&request(peer, 0)) {
            limit = limit.min(IDEMPOTENT_ATTEMPT_TIMEOUT);
        }
        let request = request(peer, node_timeout_ms(limit));
        match probed {
            // A deletion also reaches peers that serve nothing else.
            Err(MembershipError::Failed(_)) if matches!(request, Wire::Public(Request::Delete { .. })) => {}
            Err(error) => return Err(error),
            Ok(_) => {}
        }

        match self.admin.client.call_wire(peer.node(), &request, body, limit).await {
            Ok(reply) => accepted(reply),
            Err(error) if error.may_have_arrived() => Err(MembershipError::Unknown(error)),
            Err(error) => Err(MembershipError::Call(error)),
        }
    }

    async fn download(
        &mut self,
        peer: &mut PeerId,
        request: &MakeRequest<'_, Request>,
    ) -> Result<(Exchange, Reply), CallError> {
        self.connect(peer, self.time_left().min(SessionOptions::default().attempt_timeout)).await?;
        let limit = self.time_left();
        Exchange::ask(&self.admin.client, peer.node(), &request(peer, node_timeout_ms(limit)), limit.into()).await
    }

    /// Connects to a peer, or replaces it with one that is connected sooner.
    async fn connect(&mut self, peer: &mut PeerId, timeout: Duration) -> Result<(), CallError> {
        if let Some(other) = self.admin.client.connect_or_detour(peer, self.peers.alternatives(peer), timeout).await? {
            self.reasons.note_detour(&std::mem::replace(peer, other));
        }
        Ok(())
    }

    /// Handles a failed attempt, and pauses if the next one has to wait. Fails if there is no next one.
    async fn prepare_retry(&mut self, attempt: &Attempt, error: MembershipError) -> Result<(), MembershipError> {
        // A change that was not sent is as harmless as a read.
        let is_unsent = matches!(error, MembershipError::Call(_)) && !self.kind.is_idempotent();
        let step = error.next_step(if is_unsent { CallKind::AdminRead } else { self.kind });
        let retry = self.peers.apply(&step, attempt, &self.admin.client);
        if step.is_final() {
            return Err(self.in_doubt.take().unwrap_or(error));
        }
        self.note(&attempt.peer, &step, error);
        assert!(self.kind.is_idempotent() || self.in_doubt.is_none(), "a change that may have run is not retried");

        if self.peers.all_failed(&self.failed) {
            // A peer that cannot be reached might exist, even if the others do not.
            let unreachable = self.failed.iter().position(|(_, error)| matches!(error, MembershipError::Call(_)));
            return Err(self.in_doubt.take().unwrap_or_else(|| self.failed.swap_remove(unreachable.unwrap_or(0)).1));
        }

        self.count += 1;
        if retry == Retry::Later || self.peers.completes_round(self.count) {
            let pause = Backoff::constant(SessionOptions::default().retry_pause).next_pause();
            sleep(pause.min(self.time_left())).await;
        }
        if is_too_late(self.deadline, self.timeout) {
            let timeout = MembershipError::Timeout { after: self.timeout, last: self.reasons.to_string() };
            return Err(self.in_doubt.take().or(self.outage.take()).unwrap_or(timeout));
        }
        Ok(())
    }

    /// Keeps an error for the case that the call fails in the end.
    fn note(&mut self, peer: &PeerId, step: &Step, error: MembershipError) {
        match &error {
            MembershipError::Failed(refusal) => self.reasons.note(peer, reason_of(refusal), false),
            MembershipError::Call(error) if error.is_timeout() => {
                self.reasons.note(peer, error.to_string(), is_too_late(self.deadline, self.timeout));
            }
            error => self.reasons.note(peer, error.to_string(), false),
        }
        self.failed.retain(|(failed, _)| failed != peer);

        // A given address might be wrong, unless some node has answered. A peer that the cluster has named exists.
        let is_known = self.kind.is_persistent() || !self.reached.is_empty() || !self.admin.given.contains(peer);
        if matches!(error, MembershipError::Unknown(_) | MembershipError::Failed(RequestError::Unknown)) {
            self.in_doubt = Some(error);
        } else if matches!(step, Step::BackOff | Step::Skip) {
            self.outage = Some(error);
        } else if matches!(step, Step::FailOver { may_recover, .. } if !(*may_recover && is_known)) {
            if matches!(error, MembershipError::Failed(_)) {
                self.reached.remove(peer);
            }
            self.failed.push((peer.clone(), error));
        }
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// A hand-over of a large state can take minutes, and a further attempt would start it from the beginning.
fn includes_hand_over(request: &WireRequest) -> bool {
    matches!(request, Wire::Extension(ExtensionRequest::BeginErasure { .. }))
}

/// Turns a refusal into an error.
fn accepted(reply: Reply) -> Result<Reply, MembershipError> {
    match reply {
        Reply::Failed(RequestError::NotChanged(refusal)) => Err(MembershipError::NotChanged(refusal)),
        Reply::Failed(error) => Err(MembershipError::Failed(error)),
        reply => Ok(reply),
    }
}

fn of_download(error: MembershipError) -> SessionError {
    match error {
        MembershipError::NotChanged(refusal) => SessionError::Failed(RequestError::NotChanged(refusal)),
        MembershipError::Timeout { after, last } => SessionError::Timeout { after, last },
        MembershipError::Failed(error) => SessionError::Failed(error),
        MembershipError::Unknown(error) | MembershipError::Call(error) => SessionError::Call(error),
    }
}
