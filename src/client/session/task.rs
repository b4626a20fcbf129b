//! The task of a session. It keeps a stream to the cluster's leader, handles deadlines, and delivers notices. Calls and
//! their answers do not pass through it: see [`SharedSession`].

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::client::connection::local::BoxFuture;
use crate::client::connection::node_activity::MAX_WAIT_FOR_TURN;
use crate::client::connection::timeout::Timeout;
use crate::client::routing::attempts::{pause_after, reason_of};
use crate::client::routing::peers::PeerSelector;
use crate::client::session::attachment::{AttachError, DetachReason, DetachedStream, OutOfBandPing};
use crate::client::session::link::{Connected, ping_out_of_band};
use crate::client::session::shared::SharedSession;
use crate::client::session::{Ending, Notice, SessionFailure};
use crate::client::{CallError, Client, SessionOptions};
use crate::protocol::{RequestError, SessionSecret, SessionStart};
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
}

impl SessionConfig {
    /// The configuration of a new session.
    pub(super) fn new(client: Client, peers: Vec<PeerId>, timeout: Duration, options: SessionOptions) -> Self {
        let timeout_ms = timeout.as_millis().try_into().unwrap_or(u64::MAX);
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).expect("TLS has already needed the system's randomness");
        let secret = SessionSecret(u128::from_le_bytes(secret));
        Self { client, peers, options, timeout_ms, secret, resumes: None, epoch: None }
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
    notices: mpsc::Sender<Notice>,
    /// The peers that have failed, with the reason, while the session is being opened.
    failed: Vec<(PeerId, String)>,
    /// Failed attempts since the session was last served.
    attempts: u32,
    /// Whether the current attempt includes the epoch.
    names_epoch: bool,
}

/// The peer that was dialed, when the attempt began, and its result.
type Dialed = (PeerId, Instant, Result<(), AttachError>);

/// When to try the next peer.
enum Retry {
    Immediately,
    Later,
}

impl Task {
    /// Maximum backoff between attempts to reach the cluster.
    const MAX_PAUSE: Duration = Duration::from_secs(1);

    /// The backoff begins after this many rounds through all peers, so that it does not prolong an ordinary failover.
    const QUICK_ROUNDS: u32 = 4;

    pub(super) fn new(config: SessionConfig, shared: Arc<SharedSession>, notices: mpsc::Sender<Notice>) -> Self {
        // The first choice does not matter: every session ends up at the leader.
        let peers = PeerSelector::new(config.client.follow(config.peers.clone(), 0), 0, config.options);
        Self {
            config,
            peers,
            shared,
            dialing: None,
            pinging: None,
            notices,
            failed: Vec::new(),
            attempts: 0,
            names_epoch: false,
        }
    }

    /// Runs until the session has ended and all notices are read, or until the owner has dropped the session.
    pub(super) async fn run(mut self) {
        self.dial(Duration::ZERO);
        loop {
            if let Some(detached_stream) = self.shared.detached_stream() {
                self.redial_after(*detached_stream);
            }
            if let Some(ping) = self.shared.ping_out_of_band() {
                self.send_out_of_band(ping);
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
                () = maybe(waits.until.map(tokio::time::sleep_until)) => {}
            }
        }
    }

    fn send_out_of_band(&mut self, ping: OutOfBandPing) {
        let client = self.config.client.clone();
        let secret = self.config.secret;
        let shared = Arc::clone(&self.shared);
        self.pinging = Some(Box::pin(async move {
            if let Some(fired) = ping_out_of_band(&client, &ping.peer, ping.session, secret).await {
                shared.pong_out_of_band(&ping, fired);
            }
        }));
    }

    fn finish_dialing(&mut self, (peer, began, attached): Dialed) {
        self.dialing = None;
        let Err(error) = attached else {
            self.peers.succeeded(&peer, true);
            return self.failed.clear();
        };
        self.shared.lock().abandon_attachment();
        match error {
            AttachError::Call(error) => self.fail_over((&peer, began), error.is_loss(), error.to_string()),
            AttachError::Refused(error) => self.refused(&peer, error),
            AttachError::Ended(end) => self.shared.lock().state.end(end.into()),
        }
    }

    /// Dials again after a stream has ended.
    fn redial_after(&mut self, DetachedStream { peer, has_served, cause }: DetachedStream) {
        if has_served {
            self.attempts = 0;
        }
        let now = Instant::now();
        match cause {
            DetachReason::Refused(error) => self.refused(&peer, error),
            DetachReason::Stalled => self.fail_over((&peer, now), false, "the node does not answer".to_owned()),
            DetachReason::Lost(reason) => self.fail_over((&peer, now), true, reason),
        }
    }

    /// Handles a peer's refusal to serve the session: gives up if every peer would refuse, and otherwise tries another
    /// one.
    fn refused(&mut self, peer: &PeerId, error: RequestError) {
        let reason = reason_of(&error);
        // The peer answered, so it no longer counts as unreachable.
        self.failed.retain(|(failed, _)| failed != peer);
        let retry = match error {
            // A node of an earlier version.
            RequestError::Invalid { .. } if self.names_epoch => return self.dial_in(None, Duration::ZERO),
            RequestError::NotYourSession
            | RequestError::PermissionDenied { .. }
            | RequestError::AccessDenied(_)
            | RequestError::Invalid { .. }
            | RequestError::NotOpened(_) => return self.give_up(error),
            RequestError::Superseded if self.shared.lock().may_move => return self.give_up(error),
            RequestError::NoSuchPeer { .. } | RequestError::PeerStopped { .. } => {
                return self.fail_over((peer, Instant::now()), false, reason);
            }
            RequestError::NotLeader { leader: Some(leader) } if self.follow_leader_hint(&leader) => Retry::Immediately,
            RequestError::NotLeader { .. } => {
                self.peers.lost_leader();
                Retry::Later
            }
            RequestError::NoLeader | RequestError::Stopping => {
                self.peers.failed(peer);
                Retry::Later
            }
            _ => Retry::Later,
        };
        self.redial(retry, format!("{peer}: {reason}"));
    }

    /// Returns whether to ask the peer that another one has named as the leader. If not, connects to its node in the
    /// background, to find out whether it is back.
    fn follow_leader_hint(&mut self, leader: &PeerId) -> bool {
        let client = &self.config.client;
        let is_usable = self.peers.follow_leader_hint(leader.clone(), |node| client.is_connected(node));
        if !is_usable {
            client.dial(leader.node());
        }
        is_usable
    }

    fn give_up(&mut self, error: RequestError) {
        let mut inner = self.shared.lock();
        match inner.state.session() {
            Some(_) => inner.state.end(Ending::Refused(error)),
            None => inner.fail(SessionFailure::Failed(error)),
        }
    }

    /// Tries another peer after an attempt at this one, which began at the given time, has failed.
    fn fail_over(&mut self, (peer, began): (&PeerId, Instant), is_lost: bool, reason: String) {
        self.peers.attempt_failed((peer, began), is_lost);
        if self.shared.lock().state.session().is_none() {
            self.failed.retain(|(failed, _)| failed != peer);
            self.failed.push((peer.clone(), reason.clone()));
            if self.peers.all_failed(&self.failed) {
                let lines: Vec<_> = self.failed.iter().map(|(peer, reason)| format!("{peer}: {reason}")).collect();
                return self.shared.lock().fail(SessionFailure::AllFailed(lines.join("; ")));
            }
        }
        self.redial(Retry::Immediately, format!("{peer}: {reason}"));
    }

    fn redial(&mut self, retry: Retry, trouble: String) {
        {
            let mut inner = self.shared.lock();
            inner.set_trouble(Some(trouble));
            inner.drop_cancelled_queries();
        }
        self.attempts = self.attempts.saturating_add(1);
        let pause = match retry {
            // Peers may name each other as the leader: pause after each round through all of them.
            Retry::Immediately if !(self.attempts as usize).is_multiple_of(self.peers.len()) => Duration::ZERO,
            Retry::Immediately | Retry::Later => self.pause(),
        };
        self.dial(pause);
    }

    /// The pause before the next attempt. It grows with each round through all peers, and stays short enough that the
    /// session does not expire because of it.
    fn pause(&self) -> Duration {
        let rounds = self.attempts / u32::try_from(self.peers.len()).unwrap_or(u32::MAX);
        let max_pause = Self::MAX_PAUSE.min(Duration::from_millis(self.config.timeout_ms) / 4);
        pause_after(rounds.saturating_sub(Self::QUICK_ROUNDS), self.config.options.retry_pause, max_pause)
    }

    fn dial(&mut self, pause: Duration) {
        self.dial_in(self.config.epoch, pause);
    }

    fn dial_in(&mut self, epoch: Option<u64>, pause: Duration) {
        let client = &self.config.client;
        let Some(peer) = self.peers.choose_unless_lost(client.losses(), |node| client.take_lost(node)) else {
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
        let (client, after) = (self.config.client.clone(), self.config.options.attempt_timeout);
        let shared = Arc::clone(&self.shared);
        let others = self.peers.alternatives(&peer);
        self.dialing = Some(Box::pin(async move {
            tokio::time::sleep(pause).await;
            let began = Instant::now();
            // Connecting has its own timeouts, which allow for high-latency links.
            let peer = match client.connect_or_detour(&peer, others, MAX_WAIT_FOR_TURN).await {
                Ok(detour) => detour.unwrap_or(peer),
                Err(error) => return (peer, began, Err(AttachError::Call(error))),
            };
            let node = match Connected::to(&client, &peer).await {
                Ok(node) => node,
                Err(error) => return (peer, began, Err(AttachError::Call(error))),
            };
            let timeout = Timeout { idle: after, total: Duration::MAX };
            let attached = timeout.run(|| shared.progress_at(), shared.attach(node, peer.clone(), start)).await;
            let late = || Err(AttachError::Call(CallError::Timeout { node: peer.node().clone(), after }));
            let attached = attached.unwrap_or_else(late);
            (peer, began, attached)
        }));
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.shared.lock().shut_down();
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
