//! Light sessions: they follow the leader, skip failed peers, and keep no state on the servers.
//!
//! Reads, and writes with a request ID, are retried until they succeed or time out. They fail over as soon as a node is
//! silent, since it might be frozen. Other writes are retried only if they were certainly not applied.

mod events;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::client::connection::calls::{explained, node_timeout_ms};
use crate::client::connection::multiplexed::OnSilence;
use crate::client::connection::timeout::Timeout;
use crate::client::routing::attempts::{Reasons, is_too_late, reason_of};
use crate::client::routing::peers::PeerSelector;
use crate::client::{CallError, Client};
use crate::codec;
use crate::interface::Interface;
use crate::protocol::{MAX_DATA_BYTES, REQUEST_ID_MIN_KEPT_MS, Reply, Request, RequestError, Signature};
#[cfg(doc)]
use crate::protocol::{MAX_REQUEST_ID_BYTES, REQUEST_ID_KEPT_MS};
use crate::transport::{CloseCode, ConnectError};
use crate::types::{Index, PeerId};

/// Completes the error message for nodes that predate services.
pub(in crate::client) const NO_SERVICES: &str = "knows no services";

/// Maximum number of times that the timeout of an attempt is doubled.
const MAX_DOUBLINGS: usize = 8;

/// A node's session asks its own peer again if another has not answered for this long, which is less than an election
/// takes. The own peer is cheap to ask, and knows of a new leader; a write sent to a frozen one could not be retried.
const TRUST_IN_LEADER: Duration = Duration::from_millis(50);

/// How long a write with an automatic request ID is retried at most. Its last attempt must enter the log before the
/// cluster can have forgotten the first.
const MAX_AUTOMATIC_RETRY_TIME: Duration = Duration::from_millis(REQUEST_ID_MIN_KEPT_MS / 2);

/// Timeouts of a [`LightSession`] or a [`Session`](crate::client::Session).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionOptions {
    /// Limit for a whole call, including all attempts. Default: 10 s.
    pub request_timeout: Duration,
    /// Limit for one attempt at one peer, doubled whenever all peers have taken longer. Default: 2 s.
    ///
    /// A write without a request ID cannot be retried once it is sent. For it this only limits the time to connect, and
    /// it waits for its answer until `request_timeout` is up.
    pub attempt_timeout: Duration,
    /// How long a failed peer is skipped while other peers are left to ask. Default: 5 s.
    pub fail_timeout: Duration,
    /// How long other peers' hints that a failed peer is the leader are ignored. About the time that they need to
    /// notice the failure. Default: 500 ms.
    pub leader_fail_timeout: Duration,
    /// Pause before the next attempt if the peer that was asked knows no leader. Default: 30 ms.
    pub retry_pause: Duration,
}

impl Default for SessionOptions {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(2),
            fail_timeout: Duration::from_secs(5),
            leader_fail_timeout: Duration::from_millis(500),
            retry_pause: Duration::from_millis(30),
        }
    }
}

/// Writes to and reads from one cluster. The servers keep no state for it. Many calls may run on it at the same time.
///
/// A read is retried until it succeeds or times out. A write whose outcome is unknown fails with
/// [`SessionError::Unknown`] and is not retried, because it could then be applied twice.
/// [`with_request_ids`](Self::with_request_ids), [`write_once`](Self::write_once) and a
/// [`Session`](crate::client::Session) can retry safely.
pub struct LightSession {
    client: Client,
    options: SessionOptions,
    peers: Mutex<PeerSelector>,
    /// Whether this is a node's session whose first peer runs in the same process.
    begins_with_own: bool,
    /// Whether only one peer was given.
    has_one_peer: bool,
    /// Whether each write gets a request ID.
    adds_request_ids: bool,
}

/// An applied write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The write's log index. It grows with every write, so it can serve as a fencing token.
    pub index: Index,
    /// The backend's reply.
    pub reply: Bytes,
}

/// Why a call on a light session failed.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The backend refused the command or the query. This is a normal answer.
    #[error("{0}")]
    Refused(String),
    /// The write might have been applied, or might still be. Read the state before retrying it.
    #[error("it is not known whether the write was applied: {0}")]
    Unknown(String),
    /// The cluster refused the request, and other peers would too. Nothing was changed.
    #[error(transparent)]
    Failed(RequestError),
    /// Every peer failed. Nothing was changed.
    #[error("every peer failed: {}", format_attempts(.0))]
    AllFailed(Vec<(PeerId, CallError)>),
    /// No peer could serve the request in time. Nothing was changed.
    #[error("no peer could serve the request within {} ms: {last}", after.as_millis())]
    Timeout {
        /// The time spent.
        after: Duration,
        /// The last error of each peer.
        last: String,
    },
    /// The call failed in a way that asking another peer does not solve.
    #[error(transparent)]
    Call(CallError),
    /// The list of peers is empty.
    #[error("no peers were given")]
    NoPeers,
}

fn format_attempts(attempts: &[(PeerId, CallError)]) -> String {
    let lines: Vec<_> = attempts.iter().map(|(peer, error)| format!("{peer}: {error}")).collect();
    lines.join("; ")
}

/// The failed attempts of one call.
#[derive(Default)]
struct Attempts {
    /// The peers that could not be asked at their last attempt.
    failed: Vec<(PeerId, CallError)>,
    reasons: Reasons,
    /// Whether the current attempt has less time than usual, because the call's time is nearly up.
    is_cut_short: bool,
    /// How many attempts were not answered in time.
    timeouts: usize,
    /// Whether an attempt might have run a write with a request ID.
    may_have_run: bool,
}

/// Determines where a call goes, and whether it can be retried.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Query,
    Write,
    /// A write with a request ID: it runs once, however often it is sent.
    WriteOnce,
}

impl CallKind {
    fn on_silence(self) -> OnSilence {
        if self == Self::Write { OnSilence::Wait } else { OnSilence::Fail }
    }
}

/// When to make the next attempt.
enum RetryDecision {
    /// Immediately, at another peer: this one has failed or has named the leader.
    Elsewhere,
    /// After a pause: no peer can serve the request at the moment.
    Later,
}

impl LightSession {
    /// Creates a light session with the cluster of these peers. One reachable peer is enough: the session learns the
    /// others, and follows the cluster when they change.
    #[must_use]
    pub fn new(client: Client, peers: Vec<PeerId>) -> Self {
        Self::with_options(client, peers, SessionOptions::default())
    }

    /// Creates a light session with the cluster of one peer, and asks that peer for the others.
    ///
    /// # Errors
    /// [`SessionError::Call`] if the peer's node does not answer, [`SessionError::Failed`] if it has no such peer.
    pub async fn connect(client: Client, peer: &PeerId) -> Result<Self, SessionError> {
        let (_, location) = client.admin(vec![peer.clone()]).locate().await?;
        let members = location.members.into_iter().collect();
        Ok(Self::new(client, members))
    }

    /// Like [`new`](Self::new), with other timeouts.
    #[must_use]
    pub fn with_options(client: Client, peers: Vec<PeerId>, options: SessionOptions) -> Self {
        let first = client.first_choice();
        Self::beginning_with(first, client, peers, options)
    }

    fn beginning_with(first: usize, client: Client, peers: Vec<PeerId>, options: SessionOptions) -> Self {
        let has_one_peer = peers.len() == 1;
        let peers = Mutex::new(PeerSelector::new(client.follow(peers, first), first, options));
        Self { client, options, peers, begins_with_own: false, has_one_peer, adds_request_ids: false }
    }

    /// Like [`with_options`](Self::with_options), but starts at the first peer, which is the node's own.
    #[cfg(feature = "server")]
    pub(crate) fn beginning_with_first(client: Client, peers: Vec<PeerId>, options: SessionOptions) -> Self {
        Self { begins_with_own: true, ..Self::beginning_with(0, client, peers, options) }
    }

    /// Gives each write a new request ID, so that it runs exactly once, even through a failover. That holds for a
    /// [`Kv`](crate::client::Kv), a [`Typed`](crate::client::Typed) or a [`Service`](crate::client::Service) on this
    /// session too.
    ///
    /// A cluster remembers about 6,000 IDs a second from one client, and refuses further writes. Use a
    /// [`Session`](crate::client::Session) for higher rates.
    #[must_use]
    pub fn with_request_ids(self) -> Self {
        Self { adds_request_ids: true, ..self }
    }

    /// Applies a command: at most once, or exactly once [with request IDs](Self::with_request_ids).
    ///
    /// # Errors
    /// [`SessionError`]. Only after [`SessionError::Unknown`] may the command have been applied.
    pub async fn write(&self, data: impl Into<Bytes>) -> Result<Written, SessionError> {
        let data = data.into();
        if self.adds_request_ids {
            // Boxed, so that the futures of plain writes stay small.
            return Box::pin(self.write_with_new_id(data)).await;
        }
        check_size(&data)?;
        let request = |peer: &PeerId, timeout_ms| Request::Write {
            peer: self.client.name_of(peer),
            data: data.clone(),
            timeout_ms,
        };
        written(self.run(request, CallKind::Write).await?)
    }

    /// Applies a command exactly once. `id` identifies this command, for example by a random UUID, and has at most
    /// [`MAX_REQUEST_ID_BYTES`] bytes. A retry with the same command and `id` gets the first reply, even after the
    /// client has crashed. The cluster remembers both for ten minutes by default ([`REQUEST_ID_KEPT_MS`]), and for at
    /// least two ([`REQUEST_ID_MIN_KEPT_MS`]) under thousands of such commands a second.
    ///
    /// # Errors
    /// [`SessionError`]. After [`SessionError::Unknown`], which means that no answer came in time, call it again.
    pub async fn write_once(&self, id: &str, data: impl Into<Bytes>) -> Result<Written, SessionError> {
        let data = data.into();
        check_size(&data)?;
        let request = |peer: &PeerId, timeout_ms| Request::WriteOnce {
            peer: self.client.name_of(peer),
            id: id.to_owned(),
            data: data.clone(),
            timeout_ms,
        };
        written(self.run(request, CallKind::WriteOnce).await?)
    }

    /// Applies a command exactly once, under a random request ID.
    pub(in crate::client) async fn write_with_new_id(&self, data: Bytes) -> Result<Written, SessionError> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).expect("TLS has already needed the system's randomness");
        let id = data_encoding::BASE64URL_NOPAD.encode(&id);

        let written = tokio::time::timeout(MAX_AUTOMATIC_RETRY_TIME, self.write_once(&id, data)).await;
        written.unwrap_or_else(|_| {
            let seconds = MAX_AUTOMATIC_RETRY_TIME.as_secs();
            Err(SessionError::Unknown(format!("there was no answer within {seconds} s")))
        })
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    /// [`SessionError`].
    pub async fn query(&self, request: impl Into<Bytes>) -> Result<Bytes, SessionError> {
        let data = request.into();
        check_size(&data)?;
        let request = |peer: &PeerId, timeout_ms| Request::Query {
            peer: self.client.name_of(peer),
            request: data.clone(),
            timeout_ms,
        };
        match self.run(request, CallKind::Query).await? {
            Reply::Answered { reply } => reply.map_err(SessionError::Refused),
            _ => Err(invalid("the answer does not belong to the query; this is a bug in zraft".to_owned())),
        }
    }

    /// Asks for the functions of a service.
    pub(in crate::client) async fn interface(&self) -> Result<Interface, SessionError> {
        let request = |peer: &PeerId, _| Request::Interface { peer: self.client.name_of(peer) };
        read_interface(self.run(request, CallKind::Query).await)
    }

    /// Fetches the signatures that a function has had. The list is empty if the cluster's version does not keep them.
    pub(in crate::client) async fn signatures(&self, function: &str) -> Result<Vec<Signature>, SessionError> {
        let request = |peer: &PeerId, timeout_ms| Request::Signatures {
            peer: self.client.name_of(peer),
            function: function.to_owned(),
            timeout_ms,
        };
        match self.run(request, CallKind::Query).await {
            Ok(Reply::Answered { reply: Ok(reply) }) if let Ok(signatures) = codec::decode(&reply) => Ok(signatures),
            Ok(_) => Err(invalid("the answer is not a list of signatures; this is a bug in zraft".to_owned())),
            Err(SessionError::Failed(RequestError::Invalid { .. })) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Fetches the interface of a service from a specific peer.
    pub(in crate::client) async fn interface_of(&self, peer: &PeerId) -> Result<Interface, SessionError> {
        let request = Request::Interface { peer: self.client.name_of(peer) };
        read_interface(match self.client.call(peer.node(), &request, self.options.attempt_timeout).await {
            Ok(Reply::Failed(error)) => Err(SessionError::Failed(error)),
            answer => answer.map_err(SessionError::Call),
        })
    }

    pub(in crate::client) fn client(&self) -> &Client {
        &self.client
    }

    pub(in crate::client) fn options(&self) -> SessionOptions {
        self.options
    }

    /// Returns another selector for the same cluster, which prefers no leader.
    pub(in crate::client) fn selector(&self) -> PeerSelector {
        let first = if self.begins_with_own { 0 } else { self.client.first_choice() };
        PeerSelector::new(self.peers().members(), first, self.options)
    }

    /// Returns the leader, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<PeerId> {
        self.peers().leader().cloned()
    }

    /// Tries one peer after another until one answers or the time is up.
    async fn run(&self, request: impl Fn(&PeerId, u64) -> Request, kind: CallKind) -> Result<Reply, SessionError> {
        if self.begins_with_own {
            self.peers().return_to_first(TRUST_IN_LEADER);
        }
        let (started, peer) = (Instant::now(), self.choose()?);
        let SessionOptions { request_timeout, attempt_timeout, .. } = self.options;
        let timeout = if kind == CallKind::Write { request_timeout } else { request_timeout.min(attempt_timeout) };
        let first = || request(&peer, node_timeout_ms(timeout));
        let result = match self.client.local(peer.node()) {
            Some(local) => Some(local.call(first(), timeout).await),
            None => {
                let timeout = Timeout { idle: timeout, total: request_timeout };
                let call = self.client.try_ask(peer.node(), &first(), started, timeout, kind.on_silence());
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
        // Boxed, so that the futures of calls that succeed immediately stay small: hundreds of them share the CPU
        // cache.
        Box::pin(async move {
            let mut attempts = Attempts::default();
            let attempt = |peer, times| self.attempt(peer, &request, times, kind);
            let result = self.run_attempts(attempt, kind, (started, peer, result), &mut attempts).await;
            result.map_err(|error| match attempts.may_have_run {
                true => SessionError::Unknown(format!("an attempt got no answer, and the last one failed: {error}")),
                false => error,
            })
        })
        .await
    }

    /// The peer to ask next.
    fn choose(&self) -> Result<PeerId, SessionError> {
        let chosen = self.peers().choose_unless_lost(self.client.losses(), |node| self.client.take_lost(node));
        chosen.ok_or(SessionError::NoPeers)
    }

    /// Continues a call that has `started` at a peer. `first` is that peer's result, if the request was sent. `attempt` gets
    /// its timeout and the call's deadline.
    async fn run_attempts<F: Future<Output = Result<Reply, CallError>>>(
        &self,
        attempt: impl Fn(PeerId, (Duration, Instant)) -> F,
        kind: CallKind,
        (started, mut peer, mut first): (Instant, PeerId, Option<Result<Reply, CallError>>),
        attempts: &mut Attempts,
    ) -> Result<Reply, SessionError> {
        let request_timeout = self.options.request_timeout;
        let (mut began, deadline) = (started, started + request_timeout);
        let mut rounds = 0;
        loop {
            // Double the timeout after each round in which all peers were too slow: a node that has lost its leader
            // might have to load a large state first.
            let slow_rounds = (attempts.timeouts / self.peers().len()).min(MAX_DOUBLINGS) as u32;
            let attempt_timeout = self.options.attempt_timeout * 2_u32.pow(slow_rounds);
            let timeout = deadline.saturating_duration_since(began).min(attempt_timeout);
            attempts.is_cut_short = timeout < attempt_timeout;
            let result = match first.take() {
                Some(result) => result,
                None => match self.connect_to(&mut peer, timeout, &mut attempts.reasons).await {
                    Ok(()) => attempt(peer.clone(), (timeout, deadline)).await,
                    Err(error) => Err(error),
                },
            };
            let is_later = match self.handle_result((&peer, began), result, kind, attempts)? {
                Ok(reply) => return Ok(reply),
                Err(decision) => matches!(decision, RetryDecision::Later),
            };
            if is_later {
                tokio::time::sleep(self.options.retry_pause).await;
            }
            let is_over = is_too_late(deadline, request_timeout);
            if self.peers().all_failed(&attempts.failed) {
                let may_recover = attempts.failed.iter().any(|(_, error)| may_recover(error));
                if is_over || !may_recover {
                    return Err(self.all_failed(std::mem::take(&mut attempts.failed)));
                }
            }
            if is_over {
                return Err(SessionError::Timeout { after: started.elapsed(), last: attempts.reasons.to_string() });
            }
            // Peers may name each other as the leader: pause after each round through all of them.
            rounds += 1;
            if rounds % self.peers().len() == 0 {
                tokio::time::sleep(self.options.retry_pause).await;
            }
            began = Instant::now();
            peer = self.choose()?;
        }
    }

    /// Connects to a peer, or replaces it with one that is connected sooner.
    async fn connect_to(&self, peer: &mut PeerId, timeout: Duration, reasons: &mut Reasons) -> Result<(), CallError> {
        let mut others = self.peers().alternatives(peer);
        // An idle connection might lead to a node that has died, so prefer the peers that this call has reached.
        others.sort_by_key(|other| !reasons.has(other));
        if let Some(other) = self.client.connect_or_detour(peer, others, timeout).await? {
            self.peers().lost_leader();
            reasons.note_detour(&std::mem::replace(peer, other));
        }
        Ok(())
    }

    /// The error of a call that has failed at every peer. A caller that has named one peer learns if it does not exist.
    fn all_failed(&self, failed: Vec<(PeerId, CallError)>) -> SessionError {
        let is_absent = |error: &CallError| matches!(error, CallError::Absent(RequestError::NoSuchPeer { .. }));
        let is_missing = self.has_one_peer && failed.iter().all(|(_, error)| is_absent(error));
        match failed.first() {
            Some((_, CallError::Absent(error))) if is_missing => SessionError::Failed(error.clone()),
            _ => SessionError::AllFailed(failed),
        }
    }

    async fn attempt(
        &self,
        peer: PeerId,
        request: impl Fn(&PeerId, u64) -> Request,
        (mut timeout, deadline): (Duration, Instant),
        kind: CallKind,
    ) -> Result<Reply, CallError> {
        let is_remote = self.client.local(peer.node()).is_none();
        if kind == CallKind::Write {
            // Another peer can be tried until the write is sent. After that, giving up early would gain nothing.
            if is_remote {
                self.client.stream(peer.node(), timeout).await?;
            }
            timeout = timeout.max(deadline.saturating_duration_since(Instant::now()));
        }
        let request = &request(&peer, node_timeout_ms(timeout));
        if is_remote && request.may_be_multiplexed() {
            let timeout = Timeout { idle: timeout, total: deadline.saturating_duration_since(Instant::now()) };
            self.client.ask(peer.node(), request, timeout, kind.on_silence()).await?.await
        } else {
            // Boxed because it is rare and large.
            Box::pin(self.client.call(peer.node(), request, timeout)).await
        }
    }

    /// Evaluates an attempt: returns the reply, a final error, or when to try again.
    fn handle_result(
        &self,
        (peer, began): (&PeerId, Instant),
        result: Result<Reply, CallError>,
        kind: CallKind,
        attempts: &mut Attempts,
    ) -> Result<Result<Reply, RetryDecision>, SessionError> {
        match result {
            Ok(Reply::Failed(RequestError::PeerStopped { reason })) => {
                let error = CallError::Stopped { node: peer.node().clone(), reason };
                Ok(Err(self.fail_over((peer, began), error, attempts)))
            }
            Ok(Reply::Failed(error @ RequestError::Quarantined)) => {
                let error = CallError::Stopped { node: peer.node().clone(), reason: error.to_string() };
                Ok(Err(self.fail_over((peer, began), error, attempts)))
            }
            // The peer may have left the cluster; the others may still be members.
            Ok(Reply::Failed(error @ RequestError::NoSuchPeer { .. })) => {
                let error = CallError::Absent(error);
                Ok(Err(self.fail_over((peer, began), error, attempts)))
            }
            Ok(Reply::Failed(error)) => {
                attempts.failed.retain(|(failed, _)| failed != peer);
                attempts.reasons.note(peer, reason_of(&error), false);
                attempts.may_have_run |= kind == CallKind::WriteOnce && error == RequestError::Unknown;
                self.handle_refusal(peer, error, kind).map(Err)
            }
            Ok(reply) => {
                self.peers().succeeded(peer, kind != CallKind::Query);
                Ok(Ok(reply))
            }
            Err(error) if kind == CallKind::Write && error.may_have_arrived() => {
                self.peers().attempt_failed((peer, began), error.is_loss());
                Err(SessionError::Unknown(error.to_string()))
            }
            Err(error) => {
                attempts.may_have_run |= kind == CallKind::WriteOnce && error.may_have_arrived();
                Ok(Err(self.fail_over((peer, began), error, attempts)))
            }
        }
    }

    /// Records that a peer has failed without changing anything. Keeps the last failure of each peer.
    fn fail_over(&self, (peer, began): (&PeerId, Instant), error: CallError, attempts: &mut Attempts) -> RetryDecision {
        self.peers().attempt_failed((peer, began), error.is_loss());
        // A silent node did not get the full timeout.
        let is_silence = matches!(&error, CallError::Timeout { after, .. } if *after < self.options.attempt_timeout);
        attempts.timeouts += usize::from(error.is_timeout() && !is_silence);
        let says_nothing = attempts.is_cut_short && error.is_timeout() && attempts.reasons.has(peer);
        if !says_nothing {
            attempts.reasons.note(peer, error.to_string(), false);
            attempts.failed.retain(|(failed, _)| failed != peer);
            attempts.failed.push((peer.clone(), error));
        }
        RetryDecision::Elsewhere
    }

    fn handle_refusal(
        &self,
        peer: &PeerId,
        error: RequestError,
        kind: CallKind,
    ) -> Result<RetryDecision, SessionError> {
        match error {
            RequestError::NotLeader { leader: Some(leader) } => {
                let node = leader.node().clone();
                let is_usable = self.peers().follow_leader_hint(leader, |node| self.client.is_connected(node));
                if !is_usable {
                    self.client.dial(&node);
                }
                Ok(if is_usable { RetryDecision::Elsewhere } else { RetryDecision::Later })
            }
            RequestError::NotLeader { leader: None } => {
                self.peers().lost_leader();
                Ok(RetryDecision::Later)
            }
            RequestError::Overloaded => {
                self.peers().overloaded(peer);
                Ok(RetryDecision::Later)
            }
            RequestError::NotApplied => Ok(RetryDecision::Later),
            RequestError::NoLeader | RequestError::Stopping => {
                self.peers().failed(peer);
                Ok(RetryDecision::Later)
            }
            RequestError::Unknown if kind == CallKind::WriteOnce => Ok(RetryDecision::Later),
            RequestError::Unknown if kind == CallKind::Write => Err(SessionError::Unknown(format!(
                "{peer} lost the leadership, or its time was up, before it was done"
            ))),
            error => Err(SessionError::Failed(error)),
        }
    }

    fn peers(&self) -> MutexGuard<'_, PeerSelector> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether a peer with this error might answer soon, because its node is restarting or busy.
fn may_recover(error: &CallError) -> bool {
    match error {
        CallError::Connect(ConnectError::Timeout { .. } | ConnectError::Unreachable { .. }) => true,
        CallError::Connect(ConnectError::NotAdmitted { code, .. }) => {
            matches!(*code, CloseCode::SHUTDOWN | CloseCode::LIMIT)
        }
        CallError::Lost { .. } | CallError::Timeout { .. } => true,
        _ => false,
    }
}

fn written(reply: Reply) -> Result<Written, SessionError> {
    match reply {
        Reply::Written { index, reply } => reply.map(|reply| Written { index, reply }).map_err(SessionError::Refused),
        _ => Err(SessionError::Unknown("the answer does not belong to the request".to_owned())),
    }
}

pub(in crate::client) fn read_interface(answer: Result<Reply, SessionError>) -> Result<Interface, SessionError> {
    match answer {
        Ok(Reply::Interface(json)) => serde_json::from_str(&json)
            .map_err(|error| invalid(format!("the interface of the service cannot be read: {error}"))),
        Ok(_) => Err(invalid("the answer is not an interface; this is a bug in zraft".to_owned())),
        Err(SessionError::Failed(error)) => {
            Err(SessionError::Failed(explained(error, "a node of the cluster", NO_SERVICES)))
        }
        Err(error) => Err(error),
    }
}

/// Rejects oversized data before it is sent. A frame that is too large would close the connection, and leave the
/// outcome of the command unknown.
fn check_size(data: &Bytes) -> Result<(), SessionError> {
    if data.len() > MAX_DATA_BYTES {
        return Err(invalid(format!("{} bytes are more than the {MAX_DATA_BYTES} of a command or query", data.len())));
    }
    Ok(())
}

fn invalid(reason: String) -> SessionError {
    SessionError::Failed(RequestError::Invalid { reason })
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::net::UdpSocket;

    use super::*;
    use crate::transport::Credentials;
    use crate::transport::issue::CertificateAuthority;

    #[tokio::test]
    async fn a_call_is_retried_until_it_times_out_and_an_oversized_one_is_not_sent() {
        let ca = CertificateAuthority::create("test CA", 1).unwrap();
        let issued = ca.issue_client("ann", 1).unwrap();
        let pem = [&ca.pem().cert_pem, &issued.cert_pem, &issued.key_pem].map(|pem| pem.as_bytes());
        let client = Client::new(Credentials::from_pem(pem[0], pem[1], pem[2]).unwrap()).unwrap();
        // This socket never answers, like a node that is down.
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let peer = format!("kv@{}", silent.local_addr().unwrap()).parse().unwrap();
        let (request_timeout, attempt_timeout) = (Duration::from_millis(400), Duration::from_millis(50));
        let options = SessionOptions { request_timeout, attempt_timeout, ..SessionOptions::default() };
        let session = LightSession::with_options(client, vec![peer], options);
        let began = Instant::now();
        let failed = session.query("").await;
        assert!(matches!(failed, Err(SessionError::AllFailed(_))), "{failed:?}");
        assert!(began.elapsed() >= Duration::from_millis(300), "it gave up after {:?}", began.elapsed());
        let refused = session.write(vec![0; MAX_DATA_BYTES + 1]).await;
        assert!(matches!(refused, Err(SessionError::Failed(RequestError::Invalid { .. }))), "{refused:?}");
    }
}
