//! The task of a session. It keeps a stream to the cluster's leader, handles deadlines, and delivers notices. Calls and
//! their answers do not pass through it: see [`SharedSession`].

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::client::connection::drain::DrainState;
use crate::client::connection::local::BoxFuture;
use crate::client::connection::node_activity::MAX_WAIT_FOR_TURN;
use crate::client::routing::attempts::{Attempt, reason_of};
use crate::client::routing::peers::{PeerSelector, Retry};
use crate::client::routing::retry::{CallKind, Cause, Step, next_step};
use crate::client::session::attachment::{AttachError, DetachReason, DetachedStream, OutOfBandPing};
use crate::client::session::link::{Connected, ping_out_of_band};
use crate::client::session::shared::SharedSession;
use crate::client::session::standby::Standby;
use crate::client::session::{Ending, Notice, SessionFailure};
use crate::client::{CallError, Client, SessionOptions};
use crate::protocol::{RequestError, SessionSecret, SessionStart};
use crate::transport::Backoff;
use crate::types::{PeerId, SessionId};

/// How to open a session.
pub(super) struct SessionConfig {
    pub(super) client: Client,
    pub(super) peers: Vec<PeerId>,
    pub(super) options: SessionOptions,
    pub(super) timeout_ms: u64,
    pub(super) secret: SessionSecret,
    /// The session to resume, or `None` to open a new one.
    pub(super) resumes: Option<SessionId>,
    /// See [`SessionStart::ResumeInEpoch`].
    pub(super) epoch: Option<u64>,
    /// Whether the [standby](super::standby) keeps the session alive.
    pub(super) has_standby: bool,
}

impl SessionConfig {
    /// The configuration of a new session.
    pub(super) fn new(client: Client, peers: Vec<PeerId>, timeout: Duration, options: SessionOptions) -> Self {
        let timeout_ms = timeout.as_millis().try_into().unwrap_or(u64::MAX);
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).expect("TLS has already needed the system's randomness");
        let secret = SessionSecret(u128::from_le_bytes(secret));
        let has_standby = client.is_of_application();
        Self { client, peers, options, timeout_ms, secret, resumes: None, epoch: None, has_standby }
    }
}

pub(super) struct Task {
    config: SessionConfig,
    peers: PeerSelector,
    shared: Arc<SharedSession>,
    /// The current attempt to attach the session to a node.
    dialing: Option<Pin<Box<dyn Future<Output = Dialed> + Send>>>,
    /// The latest ping out of band, until it is answered.
    pinging: Option<BoxFuture<'static, ()>>,
    /// The peer that has last served the session.
    last_leader: Option<PeerId>,
    notices: mpsc::Sender<Notice>,
    /// The peers that have failed, with the reason, while the session is being opened.
    failed: Vec<(PeerId, String)>,
    /// Failed attempts since the session was last served.
    attempts: u32,
    /// Whether the current attempt includes the epoch.
    names_epoch: bool,
}

/// An attempt to attach the session, and its result.
struct Dialed {
    attempt: Attempt,
    attached: Result<(), AttachError>,
}

impl Task {
    /// Maximum backoff between attempts to reach the cluster.
    const MAX_PAUSE: Duration = Duration::from_secs(1);

    /// The backoff begins after this many rounds through all peers, so that it does not prolong an ordinary failover.
    const QUICK_ROUNDS: u32 = 4;

    pub(super) fn new(config: SessionConfig, shared: Arc<SharedSession>, notices: mpsc::Sender<Notice>) -> Self {
        // Every session ends up at the leader, so the members are best watched there too.
        let hint = config.client.leader_hint(&config.peers);
        let leader = hint.as_ref().and_then(|hint| hint.get());
        let first = config.peers.iter().position(|peer| Some(peer) == leader.as_ref()).unwrap_or(0);
        let members = config.client.follow(config.peers.clone(), first);
        let peers = PeerSelector::new(members, first, config.options).sharing(hint);
        Self {
            config,
            peers,
            shared,
            dialing: None,
            pinging: None,
            last_leader: None,
            notices,
            failed: Vec::new(),
            attempts: 0,
            names_epoch: false,
        }
    }

    /// Starts the task. Returns the session's standby, if it is to have one.
    pub(super) fn spawn(self) -> Option<Standby> {
        let standby = self.config.has_standby.then(|| Standby {
            client: self.config.client.clone(),
            members: self.peers.members(),
            secret: self.config.secret,
            timeout: Duration::from_millis(self.config.timeout_ms),
            shared: Arc::clone(&self.shared),
        });
        tokio::spawn(self.run());
        standby
    }

    /// Runs until the session has ended and all notices are read, or until the owner has dropped the session.
    async fn run(mut self) {
        self.dial(Duration::ZERO);
        loop {
            if let Some(detached_stream) = self.shared.detached_stream() {
                self.redial_after(*detached_stream);
            }
            if let Some((ping, limit)) = self.shared.ping_out_of_band() {
                self.send_out_of_band(ping, limit);
            }

            let Some(waits) = self.shared.next_wakeup(self.notices.is_closed()) else { return };
            tokio::select! {
                () = self.shared.woken() => {}
                dialed = dialed(&mut self.dialing) => self.finish_dialing(dialed),
                () = maybe(self.pinging.as_mut()) => self.pinging = None,
                // An error means that the user has dropped the receiver.
                _ = async { drop(self.notices.reserve().await) }, if waits.has_notice => {
                    let _ = self.shared.lock().state.next_notice().map(|notice| self.notices.try_send(notice));
                }
                () = maybe(waits.room) => {}
                () = maybe(waits.until.map(sleep_until)) => {}
            }
        }
    }

    fn send_out_of_band(&mut self, ping: OutOfBandPing, limit: Duration) {
        let client = self.config.client.clone();
        let secret = self.config.secret;
        let shared = Arc::clone(&self.shared);
        // A session without a stream does not know whether its leader has changed.
        let last_leader = self.last_leader.clone().filter(|it| ping.stream.is_none() && ping.peer.as_ref() != Some(it));
        self.pinging = Some(Box::pin(async move {
            let session = ping.session;
            let send = |peer: Option<PeerId>| async { ping_out_of_band(&client, &peer?, session, secret).await };
            match timeout(limit, join(send(ping.peer.clone()), send(last_leader))).await {
                Ok((Some(fired), _)) => shared.pong_out_of_band(&ping, fired),
                Ok((None, _)) => {}
                Err(_) => shared.time_out_ping(&ping),
            }
        }));
    }

    fn finish_dialing(&mut self, Dialed { attempt, attached }: Dialed) {
        self.dialing = None;
        let Err(error) = attached else {
            self.peers.succeeded(&attempt.peer, true);
            self.last_leader = Some(attempt.peer);
            return self.failed.clear();
        };

        self.shared.lock().abandon_attachment();
        match error {
            AttachError::Call(error) => self.retry(&attempt, Cause::Unanswered(&error), error.to_string()),
            AttachError::Refused(error) => self.refused(attempt.peer, &error),
            AttachError::Ended(end) => self.shared.lock().state.end(end.into()),
        }
    }

    /// Dials again after a stream has ended.
    fn redial_after(&mut self, DetachedStream { peer, has_served, cause }: DetachedStream) {
        if has_served {
            self.attempts = 0;
        }
        match cause {
            DetachReason::Refused(error) => self.refused(peer, &error),
            DetachReason::Stalled => {
                let reason = "the node does not answer".to_owned();
                self.retry(&Attempt::at(peer), Cause::Interrupted { is_lost: false }, reason);
            }
            DetachReason::Lost(reason) => self.retry(&Attempt::at(peer), Cause::Interrupted { is_lost: true }, reason),
        }
    }

    fn refused(&mut self, peer: PeerId, error: &RequestError) {
        // A node of an earlier version knows no epochs.
        if self.names_epoch && matches!(error, RequestError::Invalid { .. }) && !error.is_of_orphan() {
            self.failed.retain(|(failed, _)| *failed != peer);
            return self.dial_in(None, Duration::ZERO);
        }
        let cause = self.shared.lock().write_refusal.take();
        let reason = match error {
            RequestError::DiskFull { .. } if let Some(cause) = cause => cause.to_string(),
            // Earlier versions name no cause, and give this error for full memory too.
            RequestError::DiskFull { .. } => format!("{error} (or its memory is full: `zraft status` says which)"),
            RequestError::NotLeader { leader: Some(leader) } if self.peers.is_lost(leader) => {
                format!("its leader is {leader}, which does not answer")
            }
            _ => reason_of(error),
        };
        self.retry(&Attempt::at(peer), Cause::Refused(error), reason);
    }

    /// Dials the next peer after a failure, unless every peer would fail too.
    fn retry(&mut self, attempt: &Attempt, cause: Cause<'_>, reason: String) {
        let peer = &attempt.peer;
        let may_move = self.shared.lock().may_move;
        let step = next_step(CallKind::Session { may_move }, cause);
        let retry = self.peers.apply(&step, attempt, &self.config.client);
        if let Retry::Never(_) = retry {
            let Cause::Refused(error) = cause else { unreachable!("only a refusal ends a session") };
            return self.give_up(error.clone());
        }

        self.failed.retain(|(failed, _)| failed != peer);
        let is_open = self.shared.lock().state.session().is_some();
        if !is_open && matches!(step, Step::FailOver { may_recover: false, .. }) {
            self.failed.push((peer.clone(), reason.clone()));
            if self.peers.all_failed(&self.failed) {
                let lines: Vec<_> = self.failed.iter().map(|(peer, reason)| format!("{peer}: {reason}")).collect();
                return self.shared.lock().fail(SessionFailure::AllFailed(lines.join("; ")));
            }
        }

        {
            let mut inner = self.shared.lock();
            inner.set_trouble(Some(format!("{peer}: {reason}")));
            inner.drop_cancelled_queries();
        }
        self.attempts = self.attempts.saturating_add(1);
        let must_pause = retry == Retry::Later || self.peers.completes_round(self.attempts);
        self.dial(if must_pause { self.pause() } else { Duration::ZERO });
    }

    fn give_up(&mut self, error: RequestError) {
        let mut inner = self.shared.lock();
        match inner.state.session() {
            Some(_) => inner.state.end(Ending::Refused(error)),
            None => inner.fail(SessionFailure::Failed(error)),
        }
    }

    /// The pause before the next attempt. It grows with each round through all peers, and stays short enough that the
    /// session does not expire because of it.
    fn pause(&self) -> Duration {
        let rounds = self.peers.rounds(self.attempts);
        let max_pause = Self::MAX_PAUSE.min(Duration::from_millis(self.config.timeout_ms) / 4);
        Backoff::new(self.config.options.retry_pause, max_pause).pause_after(rounds.saturating_sub(Self::QUICK_ROUNDS))
    }

    fn dial(&mut self, pause: Duration) {
        self.dial_in(self.config.epoch, pause);
    }

    fn dial_in(&mut self, epoch: Option<u64>, pause: Duration) {
        let leader_changes = self.peers.leader_changes();
        let Some(peer) = self.peers.choose_leader_for(&self.config.client) else {
            return self.shared.lock().fail(SessionFailure::NoPeers);
        };
        let secret = self.config.secret;
        let session = self.shared.lock().state.session();
        let start = match (session.or(self.config.resumes), epoch) {
            (Some(session), Some(epoch)) => SessionStart::ResumeInEpoch { session, secret, epoch },
            (Some(session), None) => SessionStart::Resume { session, secret },
            (None, _) => SessionStart::Open { timeout_ms: self.config.timeout_ms, secret },
        };
        self.names_epoch = matches!(start, SessionStart::ResumeInEpoch { .. });

        let client = self.config.client.clone();
        let after = self.config.options.attempt_timeout;
        let shared = Arc::clone(&self.shared);
        let others = self.peers.alternatives(&peer);
        self.dialing = Some(Box::pin(async move {
            tokio::time::sleep(pause).await;
            let mut attempt = Attempt::at(peer);
            let attached = async {
                // Connecting has its own timeouts, which allow for high-latency links.
                let detour =
                    client.connect_or_follow(&mut attempt.peer, others, MAX_WAIT_FOR_TURN, leader_changes).await;
                if let Some(other) = detour.map_err(AttachError::Call)? {
                    attempt.peer = other;
                }
                let peer = &attempt.peer;
                let is_busy = shared.lock().state.is_busy();
                let node = Connected::to(&client, peer, is_busy).await.map_err(AttachError::Call)?;
                let drain = node.drain();

                let attached = tokio::select! {
                    biased;
                    attached = shared.attach(node, peer.clone(), start) => Some(attached),
                    () = no_sign_of_leader(&client, peer, &shared, drain, after) => None,
                };
                attached.ok_or_else(|| AttachError::Call(CallError::Timeout { node: peer.node().clone(), after }))?
            }
            .await;
            Dialed { attempt, attached }
        }));
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.shared.lock().shut_down();
    }
}

/// Waits until nothing has arrived on the session's stream for `idle`, and the peer has not said that it leads either. A
/// leader with slow disks or a busy machine can take much longer to open a session, and no other peer would be quicker.
///
/// `drain` is the state of the stream's connection. If that is silent, the peer's word has come another way, as through a
/// relay, and says nothing about the stream.
async fn no_sign_of_leader(
    client: &Client,
    peer: &PeerId,
    shared: &SharedSession,
    drain: Option<DrainState>,
    idle: Duration,
) {
    let mut heard_at = Instant::now();
    loop {
        let progress = move || shared.progress_at().filter(|at| *at > heard_at);
        sleep_until(heard_at + idle / 2).await;

        if progress().is_none() {
            // Boxed because it is rare and large.
            if let Ok(Ok(Some(location))) = timeout_at(heard_at + idle, Box::pin(client.locate(peer))).await
                && location.leader == Some(location.peer)
                && drain.as_ref().is_none_or(|drain| drain.silence().is_none())
            {
                heard_at = Instant::now();
                continue;
            }
            sleep_until(heard_at + idle).await;
        }

        let Some(progress_at) = progress() else { return };
        heard_at = progress_at;
    }
}

async fn dialed(dialing: &mut Option<Pin<Box<dyn Future<Output = Dialed> + Send>>>) -> Dialed {
    maybe(dialing.as_mut()).await
}

/// Awaits a future, or waits forever if there is none.
async fn maybe<T>(work: Option<impl Future<Output = T>>) -> T {
    match work {
        Some(work) => work.await,
        None => std::future::pending().await,
    }
}
