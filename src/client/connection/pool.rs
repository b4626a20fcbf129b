//! The connections of a client, one per node.
//!
//! If a connection is lost or drained, the next request opens a new one, while pending requests keep waiting on the old
//! one. If it is [suspended](DrainState), the next request waits until the node answers on it again. A node
//! that cannot be reached is reached through one that can, if that [relays](crate::client::connection::path).

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::client::connection::drain::DrainState;
use crate::client::connection::node_activity::NodeActivity;
use crate::client::connection::node_connection::NodeConnection;
use crate::client::connection::path::Path;
use crate::transport::{CloseCode, ConnectError, Endpoint, FrameError, Protocol};
use crate::types::NodeAddr;

/// Timeout for a node's first response to a new connection. After that, the transport's timeout applies to the
/// handshake, which needs several round trips on high-latency links.
pub(in crate::client) const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

/// After a connection has been suspended for this long, a new one is tried as well: the node might have a new address.
const REDIAL_AFTER: Duration = Duration::from_secs(2);

/// How long a failure to connect is remembered: until the next attempt, after a caller's longest pause, has ended too.
const FAILURE_MEMORY: Duration = Duration::from_secs(2);

/// After a node has been silent for this long, connected ones are asked to relay to it.
const RELAY_AFTER: Duration = Duration::from_millis(250);

/// Maximum number of nodes that are asked.
const MAX_RELAYS: usize = 3;

/// How often a node that is reached through a relay is dialed again.
const REDIAL_RELAYED: Duration = Duration::from_secs(30);

/// The latest connection to each node.
pub(in crate::client) struct Pool {
    dialer: Dialer,
    slots: Mutex<BTreeMap<NodeAddr, Slot>>,
}

/// A connection, or why there is none; `None` while it is being opened. All requests wait for the same attempt, which
/// continues even if they give up.
type Slot = watch::Receiver<Option<Result<Arc<NodeConnection>, NotConnected>>>;

#[derive(Clone)]
struct NotConnected {
    error: ConnectError,
    /// The connection that the next attempt tries to resume.
    suspended: Option<Arc<NodeConnection>>,
}

#[derive(Clone)]
struct Dialer {
    endpoint: Endpoint,
    /// How often a connection has become unavailable.
    losses: Arc<AtomicU64>,
    /// The latest refusal by a node that had reached a limit on connections.
    refusal: Arc<Mutex<Option<ConnectError>>>,
    /// The nodes whose latest attempt has failed, and when.
    failures: Arc<Mutex<BTreeMap<NodeAddr, (Instant, ConnectError)>>>,
}

impl Pool {
    pub(in crate::client) fn new(endpoint: Endpoint) -> Self {
        let dialer = Dialer { endpoint, losses: Arc::default(), refusal: Arc::default(), failures: Arc::default() };
        Self { dialer, slots: Mutex::default() }
    }

    pub(in crate::client) fn endpoint(&self) -> &Endpoint {
        &self.dialer.endpoint
    }

    pub(in crate::client) fn losses(&self) -> u64 {
        self.dialer.losses.load(Ordering::Acquire)
    }

    pub(in crate::client) fn refusal(&self) -> Option<ConnectError> {
        self.dialer.refusal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns why the latest attempt to connect to a node has failed, if it has just done so.
    pub(in crate::client) fn recent_failure(&self, node: &NodeAddr) -> Option<ConnectError> {
        let failures = self.dialer.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.get(node).filter(|(at, _)| at.elapsed() < FAILURE_MEMORY).map(|(_, error)| error.clone())
    }

    /// Returns the connection to a node, if it takes requests now.
    pub(in crate::client) fn available(&self, node: &NodeAddr) -> Option<Arc<NodeConnection>> {
        established(self.slots().get(node)?).filter(|connection| connection.drain.is_available())
    }

    /// Starts connecting to a node if necessary. The returned future waits for the connection.
    pub(in crate::client) fn connect(
        &self,
        node: &NodeAddr,
    ) -> impl Future<Output = Result<Arc<NodeConnection>, ConnectError>> + use<> {
        let mut slot = self.slot(&mut self.slots(), node);
        let node = node.clone();
        async move {
            // An error means that the attempt was cancelled, because the runtime is shutting down.
            let opened = slot.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
            opened.ok_or(ConnectError::EndpointClosed { node })?.map_err(|failure| failure.error)
        }
    }

    /// Connects to all these nodes, and returns the position of the first that succeeds. Waits forever if none does.
    pub(in crate::client) async fn connect_any(&self, nodes: Vec<&NodeAddr>) -> usize {
        let mut attempts: Vec<_> = nodes.into_iter().map(|node| Some(Box::pin(self.connect(node)))).collect();
        poll_fn(|context| {
            for (position, attempt) in attempts.iter_mut().enumerate() {
                match attempt.as_mut().map(|attempt| attempt.as_mut().poll(context)) {
                    Some(Poll::Ready(Ok(_))) => return Poll::Ready(position),
                    Some(Poll::Ready(Err(_))) => *attempt = None,
                    Some(Poll::Pending) | None => {}
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Returns whether the connection to a node has become unavailable. Each loss is reported once.
    pub(in crate::client) fn take_lost(&self, node: &NodeAddr) -> bool {
        let mut slots = self.slots();
        let connection = slots.get(node).and_then(established);
        let Some(lost) = connection.filter(|connection| !connection.drain.is_available()) else { return false };
        if lost.drain.is_draining() {
            slots.remove(node);
        } else {
            self.slot(&mut slots, node);
        }
        true
    }

    /// Closes each connection as soon as no request uses it.
    #[cfg(feature = "server")]
    pub(in crate::client) fn clear(&self) {
        self.slots().clear();
    }

    /// Returns the slot of the node's current connection. Starts opening or resuming one if none is available.
    fn slot(&self, slots: &mut BTreeMap<NodeAddr, Slot>, node: &NodeAddr) -> Slot {
        let mut previous = None;
        if let Some(slot) = slots.get(node) {
            let is_abandoned = slot.has_changed().is_err();
            previous = match &*slot.borrow() {
                Some(Ok(connection)) if !connection.drain.is_available() => Some(Arc::clone(connection)),
                Some(Err(failure)) => failure.suspended.clone(),
                // The runtime of the attempt has ended.
                None if is_abandoned => None,
                Some(Ok(_)) | None => return slot.clone(),
            };
        }

        let (sender, slot) = watch::channel(None);
        let suspended = previous.filter(|connection| !connection.drain.is_draining());
        let can_relay = |other: &Arc<NodeConnection>| other.drain.is_available() && !other.connection.is_relayed();
        let relays = slots.values().filter_map(established).filter(can_relay).filter(|_| !self.dialer.is_node());
        let (dialer, target, relays) = (self.dialer.clone(), node.clone(), relays.take(MAX_RELAYS).collect());
        tokio::spawn(async move {
            let opening = async {
                let opened = dialer.open(&target, suspended.clone(), relays).await;
                let is_relayed = opened.as_ref().is_ok_and(|opened| opened.connection.is_relayed());
                sender.send_replace(Some(opened.map_err(|error| NotConnected { error, suspended })));
                if is_relayed {
                    sender.send_replace(Some(Ok(dialer.dial_until_reached(&target).await)));
                }
            };
            tokio::select! {
                () = opening => {}
                // The client was dropped, or the slot was replaced.
                () = sender.closed() => {}
            }
        });
        slots.insert(node.clone(), slot.clone());
        slot
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<NodeAddr, Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Dialer {
    fn is_node(&self) -> bool {
        self.endpoint.identity().is_some_and(|identity| identity.is_node())
    }

    /// Connects directly or through a relay, whichever is first. Relays do not make the failure of a dead node slower.
    async fn open(
        &self,
        node: &NodeAddr,
        suspended: Option<Arc<NodeConnection>>,
        relays: Vec<Arc<NodeConnection>>,
    ) -> Result<Arc<NodeConnection>, ConnectError> {
        let (began, activity) = (Instant::now(), NodeActivity::of(node));
        let mut direct = pin!(self.resume_or_dial(node, suspended));
        let mut failure = match timeout(RELAY_AFTER, &mut direct).await {
            Ok(Err(error @ ConnectError::Unreachable { .. })) => Some(error),
            Ok(result) => return result,
            // The node answers other clients of this process, so it is only slow.
            Err(_) if activity.was_heard_since(began) => return direct.await,
            Err(_) => None,
        };

        let mut relayed = pin!(self.relay(node, relays));
        if failure.is_none() {
            tokio::select! {
                biased;
                result = &mut direct => match result {
                    Err(error @ ConnectError::Unreachable { .. }) => failure = Some(error),
                    result => return result,
                },
                opened = &mut relayed => return match opened {
                    Some(opened) => Ok(opened),
                    None => direct.await,
                },
            }
        }
        let opened = timeout_at(began + SILENCE_TIMEOUT, relayed).await.ok().flatten();
        opened.ok_or_else(|| failure.expect("the direct attempt has failed"))
    }

    /// Asks one node after another to relay.
    async fn relay(&self, node: &NodeAddr, relays: Vec<Arc<NodeConnection>>) -> Option<Arc<NodeConnection>> {
        for relay in relays {
            let Some((path, offer)) = relay.connection.onward(node).await else { continue };
            let drain = DrainState::new(Arc::clone(&self.losses), NodeActivity::of(&relay.node));
            if let Ok(opened) = NodeConnection::open(node.clone(), (path, Some(offer)), drain, false).await {
                self.record(node, None);
                return Some(Arc::new(opened));
            }
        }
        None
    }

    async fn dial_until_reached(&self, node: &NodeAddr) -> Arc<NodeConnection> {
        loop {
            match self.dial(node).await {
                Ok(opened) => return opened,
                Err(_) => sleep(REDIAL_RELAYED).await,
            }
        }
    }

    async fn resume_or_dial(
        &self,
        node: &NodeAddr,
        suspended: Option<Arc<NodeConnection>>,
    ) -> Result<Arc<NodeConnection>, ConnectError> {
        let Some((silence, suspended)) = suspended.and_then(|it| Some((it.drain.silence()?, it))) else {
            return self.dial(node).await;
        };
        let redialing = async {
            tokio::select! {
                () = suspended.drain.started() => {}
                () = sleep_until(silence.since + REDIAL_AFTER) => {}
                () = sleep(SILENCE_TIMEOUT) => {
                    return Err(ConnectError::Timeout { node: node.clone(), after: SILENCE_TIMEOUT });
                }
            }
            self.dial(node).await
        };
        tokio::select! {
            biased;
            () = suspended.resumed(silence) => Ok(Arc::clone(&suspended)),
            dialed = redialing => dialed,
        }
    }

    async fn dial(&self, node: &NodeAddr) -> Result<Arc<NodeConnection>, ConnectError> {
        let activity = NodeActivity::of(node);
        let connected = match activity.turn_to_dial(SILENCE_TIMEOUT).await {
            Some(_turn) => self.endpoint.connect_unless_silent(node, Protocol::Client, SILENCE_TIMEOUT).await,
            None => Err(ConnectError::Timeout { node: node.clone(), after: SILENCE_TIMEOUT }),
        };
        self.record(node, connected.as_ref().err());
        let connection = connected?;
        activity.note_answer();

        let drain = DrainState::new(Arc::clone(&self.losses), activity);
        let opened = NodeConnection::open(node.clone(), (Path::direct(connection), None), drain, self.is_node()).await;
        let unreachable =
            |error: FrameError| ConnectError::Unreachable { node: node.clone(), reason: error.to_string() };
        opened.map(Arc::new).map_err(unreachable)
    }

    /// Records the outcome of an attempt to connect.
    fn record(&self, node: &NodeAddr, error: Option<&ConnectError>) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.retain(|failed, (at, _)| failed != node && at.elapsed() < FAILURE_MEMORY);
        failures.extend(error.map(|error| (node.clone(), (Instant::now(), error.clone()))));

        if let Some(error @ ConnectError::NotAdmitted { code: CloseCode::LIMIT, .. }) = error {
            // Calls retry, and might succeed in the end. Their caller would see nothing but the delay.
            let earlier = self.refusal.lock().unwrap_or_else(PoisonError::into_inner).replace(error.clone());
            if earlier.is_none() {
                tracing::warn!(%error, "a node has too many connections; calls wait until it has room");
            }
        }
    }
}

fn established(slot: &Slot) -> Option<Arc<NodeConnection>> {
    slot.borrow().as_ref()?.as_ref().ok().cloned()
}
