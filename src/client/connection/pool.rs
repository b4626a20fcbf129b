//! The connections of a client, one per node.
//!
//! If a connection is lost or drained, the next request opens a new one, while pending requests keep waiting on the old
//! one. If it is [suspended](DrainState), the next request waits until the node answers on it again. A node
//! that cannot be reached is reached through one that can, if that [relays](crate::client::connection::path).
//!
//! Connections that nothing uses are closed, such as the one to a follower that has named the leader.

mod replacement;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::client::connection::drain::DrainState;
use crate::client::connection::node_activity::NodeActivity;
use crate::client::connection::node_connection::{Handshake, NodeConnection};
use crate::client::connection::path::Path;
use crate::client::credentials::Renewal;
use crate::transport::{Backoff, CloseCode, ConnectError, Credentials, Endpoint, FrameError, Protocol, TransportError};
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

/// The same for a suspended connection, whose node has been silent for that long already.
const RELAY_SUSPENDED_AFTER: Duration = Duration::from_millis(50);

/// Maximum number of nodes that are asked.
const MAX_RELAYS: usize = 3;

/// The pauses between the attempts to dial a node that is reached through a relay. Most cuts are brief.
const REDIAL_RELAYED: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// A connection is closed if nothing has used it between two checks that are this far apart.
const UNUSED_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The latest connection to each node.
pub(in crate::client) struct Pool {
    dialer: Dialer,
    slots: Arc<Mutex<Slots>>,
    /// They close unused connections, and replace outdated ones.
    _tasks: JoinSet<()>,
}

type Slots = BTreeMap<NodeAddr, Slot>;

struct Slot {
    outcome: Outcome,
    /// Each caller that waits for the outcome holds a clone.
    waiters: Arc<()>,
    /// Whether the connection was asked for since the last check for unused ones.
    was_used: bool,
}

/// A connection, or why there is none; `None` while it is being opened. All requests wait for the same attempt, which
/// continues even if they give up.
type Outcome = watch::Receiver<Option<Result<Arc<NodeConnection>, NotConnected>>>;

#[derive(Clone)]
struct NotConnected {
    error: ConnectError,
    /// The connection that the next attempt tries to resume.
    suspended: Option<Arc<NodeConnection>>,
}

#[derive(Clone)]
struct Dialer {
    endpoint: Endpoint,
    /// `None` if the endpoint's owner renews its credentials.
    renewal: Option<Arc<Renewal>>,
    slots: Weak<Mutex<Slots>>,
    /// How often a connection has become unavailable.
    losses: Arc<AtomicU64>,
    /// The latest refusal by a node that had reached a limit on connections.
    refusal: Arc<Mutex<Option<ConnectError>>>,
    /// The nodes whose latest attempt has failed, and when.
    failures: Arc<Mutex<BTreeMap<NodeAddr, (Instant, ConnectError)>>>,
}

impl Pool {
    pub(in crate::client) fn new(endpoint: Endpoint, renewal: Option<Renewal>) -> Self {
        let slots = Arc::default();
        let dialer = Dialer {
            endpoint,
            renewal: renewal.map(Arc::new),
            slots: Arc::downgrade(&slots),
            losses: Arc::default(),
            refusal: Arc::default(),
            failures: Arc::default(),
        };

        let mut tasks = JoinSet::new();
        // Nodes are few, and will need each other again.
        if !dialer.is_node() {
            tasks.spawn(close_unused(Arc::downgrade(&slots)));
        }
        if let Some(renewal) = &dialer.renewal {
            tasks.spawn(replacement::run(dialer.clone(), Arc::clone(renewal)));
        }
        Self { dialer, slots, _tasks: tasks }
    }

    pub(in crate::client) fn renew(&self, credentials: Credentials) -> Result<(), TransportError> {
        match &self.dialer.renewal {
            Some(renewal) => renewal.renew(credentials),
            None => self.dialer.endpoint.renew(credentials).map(drop),
        }
    }

    pub(in crate::client) fn renews_credentials(&self) -> bool {
        self.dialer.renewal.is_some()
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
        let mut slots = self.slots();
        let slot = slots.get_mut(node)?;
        slot.was_used = true;
        slot.available()
    }

    /// Whether there is such a connection. Asking this does not keep it open.
    pub(in crate::client) fn is_available(&self, node: &NodeAddr) -> bool {
        self.slots().get(node).and_then(Slot::available).is_some()
    }

    /// Whether a caller is waiting for a connection to a node.
    pub(in crate::client) fn is_awaited(&self, node: &NodeAddr) -> bool {
        self.slots().get(node).is_some_and(Slot::is_awaited)
    }

    /// Ends an attempt to connect that no caller waits for, if clients are queuing to dial the node.
    pub(in crate::client) fn leave_queue(&self, node: &NodeAddr) {
        let mut slots = self.slots();
        let is_unneeded = slots.get(node).is_some_and(|slot| slot.outcome.borrow().is_none() && !slot.is_awaited());
        if is_unneeded && NodeActivity::of(node).is_crowded() {
            slots.remove(node);
        }
    }

    /// Starts connecting to a node if necessary. The returned future waits for the connection.
    pub(in crate::client) fn connect(
        &self,
        node: &NodeAddr,
    ) -> impl Future<Output = Result<Arc<NodeConnection>, ConnectError>> + use<> {
        let mut slots = self.slots();
        self.open_if_needed(&mut slots, node);
        let mut outcome = slots[node].outcome.clone();
        let waiter = Arc::clone(&slots[node].waiters);

        let node = node.clone();
        async move {
            // An error means that the attempt was cancelled, because the runtime is shutting down.
            let opened = outcome.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
            drop(waiter);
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
        let connection = slots.get(node).and_then(Slot::established);
        let Some(lost) = connection.filter(|connection| !connection.drain.is_available()) else { return false };
        if lost.drain.is_draining() {
            slots.remove(node);
        } else {
            self.open_if_needed(&mut slots, node);
        }
        true
    }

    /// Closes each connection as soon as no request uses it.
    #[cfg(feature = "server")]
    pub(in crate::client) fn clear(&self) {
        self.slots().clear();
    }

    /// Starts opening or resuming a connection to the node, unless one is available or being opened.
    fn open_if_needed(&self, slots: &mut Slots, node: &NodeAddr) {
        let mut previous = None;
        if let Some(slot) = slots.get(node) {
            let is_abandoned = slot.outcome.has_changed().is_err();
            previous = match &*slot.outcome.borrow() {
                Some(Ok(connection)) if !connection.drain.is_available() => Some(Arc::clone(connection)),
                Some(Err(failure)) => failure.suspended.clone(),
                // The runtime of the attempt has ended.
                None if is_abandoned => None,
                Some(Ok(_)) | None => return,
            };
        }

        let suspended = previous.filter(|connection| !connection.drain.is_draining());
        let outcome = self.dialer.start_opening(node, suspended);
        slots.insert(node.clone(), Slot { outcome, waiters: Arc::default(), was_used: true });
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Dialer {
    fn is_node(&self) -> bool {
        self.endpoint.identity().is_some_and(|identity| identity.is_node())
    }

    /// The attempt continues until nobody has its outcome any more.
    fn start_opening(&self, node: &NodeAddr, suspended: Option<Arc<NodeConnection>>) -> Outcome {
        let (sender, outcome) = watch::channel(None);
        let dialer = self.clone();
        let target = node.clone();
        tokio::spawn(async move {
            let opening = async {
                let opened = dialer.open(&target, suspended.clone()).await;
                let relayed = opened.as_ref().ok().filter(|opened| opened.connection.is_relayed()).map(Arc::downgrade);
                sender.send_replace(Some(opened.map_err(|error| NotConnected { error, suspended })));
                if let Some(relayed) = relayed {
                    sender.send_replace(Some(Ok(dialer.dial_until_reached(&target).await)));
                    // Sessions would otherwise depend on the relay for as long as they live.
                    replacement::retire(relayed).await;
                }
            };
            tokio::select! {
                () = opening => {}
                // The client was dropped, or the slot was replaced.
                () = sender.closed() => {}
            }
        });
        outcome
    }

    /// Connects directly or through a relay, whichever is first. Relays do not make the failure of a dead node slower.
    async fn open(
        &self,
        node: &NodeAddr,
        suspended: Option<Arc<NodeConnection>>,
    ) -> Result<Arc<NodeConnection>, ConnectError> {
        let (began, activity) = (Instant::now(), NodeActivity::of(node));
        let mut patience = if suspended.is_some() { RELAY_SUSPENDED_AFTER } else { RELAY_AFTER };
        let mut direct = pin!(self.resume_or_dial(node, suspended));
        let mut failure = loop {
            match timeout(patience, &mut direct).await {
                Ok(Err(error @ ConnectError::Unreachable { .. })) => break Some(error),
                Ok(result) => return result,
                // The node answers other clients of this process, so it is only slow.
                Err(_) if activity.was_heard_since(began) => return direct.await,
                // The calls that wait are connecting to other nodes.
                Err(_) if self.relays().is_empty() => patience = began.elapsed(),
                Err(_) => break None,
            }
        };

        let mut relayed = pin!(self.relay(node));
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

    /// Asks the connected nodes to relay, and takes the first that can. They are asked together, because an idle
    /// connection does not show that its node has died.
    async fn relay(&self, node: &NodeAddr) -> Option<Arc<NodeConnection>> {
        let ask = |relay: Arc<NodeConnection>| async move { Some((relay.connection.onward(node).await?, relay)) };
        let mut offers: FuturesUnordered<_> = self.relays().into_iter().map(ask).collect();
        while let Some(offered) = offers.next().await {
            let Some(((path, offer), relay)) = offered else { continue };
            let drain = DrainState::new(Arc::clone(&self.losses), NodeActivity::of(&relay.node));
            let opening = NodeConnection::open(node.clone(), (path, Some(offer)), relay.handshake, drain, false);
            if let Ok(opened) = opening.await {
                self.record(node, None);
                return Some(Arc::new(opened));
            }
        }
        None
    }

    /// The connections that can relay now. Some might have been opened since the attempt began.
    fn relays(&self) -> Vec<Arc<NodeConnection>> {
        if self.is_node() {
            return Vec::new();
        }
        let Some(slots) = self.slots.upgrade() else { return Vec::new() };
        let slots = slots.lock().unwrap_or_else(PoisonError::into_inner);
        let available = slots.values().filter_map(Slot::available);
        available.filter(|other| !other.connection.is_relayed()).take(MAX_RELAYS).collect()
    }

    async fn dial_until_reached(&self, node: &NodeAddr) -> Arc<NodeConnection> {
        let mut backoff = REDIAL_RELAYED;
        loop {
            match self.dial(node).await {
                Ok(opened) => return opened,
                Err(_) => sleep(backoff.next_pause()).await,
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
                    return Err(self.endpoint.silence_error(node, SILENCE_TIMEOUT));
                }
            }
            self.dial(node).await
        };
        tokio::select! {
            biased;
            () = suspended.resumed(silence) => Ok(Arc::clone(&suspended)),
            // It is the relay that is silent, so the node itself might answer at once.
            Ok(opened) = self.dial(node), if suspended.connection.is_relayed() => Ok(opened),
            dialed = redialing => dialed,
        }
    }

    async fn dial(&self, node: &NodeAddr) -> Result<Arc<NodeConnection>, ConnectError> {
        if let Some(renewal) = &self.renewal {
            renewal.refresh().await;
        }
        let handshake = Handshake::now(&self.endpoint.credentials());

        let activity = NodeActivity::of(node);
        let connected = match activity.turn_to_dial(SILENCE_TIMEOUT).await {
            Some(_turn) => self.endpoint.connect_unless_silent(node, Protocol::Client, SILENCE_TIMEOUT).await,
            None => Err(self.endpoint.silence_error(node, SILENCE_TIMEOUT)),
        };
        self.record(node, connected.as_ref().err());
        let connection = connected?;
        activity.note_answer(Instant::now());

        let drain = DrainState::new(Arc::clone(&self.losses), activity);
        let path = (Path::direct(connection), None);
        let opened = NodeConnection::open(node.clone(), path, handshake, drain, self.is_node()).await;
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
                tracing::warn!(%error, "a node refuses connections; calls that need it wait");
            }
        }
    }
}

impl Slot {
    fn established(&self) -> Option<Arc<NodeConnection>> {
        self.outcome.borrow().as_ref()?.as_ref().ok().cloned()
    }

    fn available(&self) -> Option<Arc<NodeConnection>> {
        self.established().filter(|connection| connection.drain.is_available())
    }

    fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.waiters) > 1
    }

    /// Whether it has a connection that nothing has asked for lately, and that no request or session holds.
    fn is_unused(&self) -> bool {
        !self.was_used && matches!(&*self.outcome.borrow(), Some(Ok(connection)) if Arc::strong_count(connection) == 1)
    }
}

async fn close_unused(slots: Weak<Mutex<Slots>>) {
    loop {
        sleep(UNUSED_CHECK_INTERVAL).await;
        let Some(slots) = slots.upgrade() else { return };
        let mut slots = slots.lock().unwrap_or_else(PoisonError::into_inner);

        // Only connected nodes can relay. So one connection always stays, and all do once a relay was needed.
        let is_one_in_use = slots.values().any(|slot| !slot.is_unused() && slot.available().is_some());
        let needs_relay = slots.values().filter_map(Slot::established).any(|opened| opened.connection.is_relayed());
        if is_one_in_use && !needs_relay {
            slots.retain(|_, slot| !slot.is_unused());
        }

        for slot in slots.values_mut() {
            slot.was_used = false;
        }
    }
}
