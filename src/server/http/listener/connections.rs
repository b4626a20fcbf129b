//! Tracks open connections and their use, and enforces the connection limit.
//!
//! At the limit, a new connection evicts the one that has been idle longest, so idle connections cannot lock clients
//! out. A connection also counts as idle while its requests wait for the client to send their bodies.
//!
//! Connections in use are never evicted. Instead, each kind of use is limited to a share of the connections. Long-lived
//! streams (live queries and WebSockets) leave room for calls. Calls, which can wait for a cluster, leave room for
//! probes and metrics.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::server::http::problem::Problem;
use crate::server::http::problem_type::ProblemType;

/// One in this many connections is reserved for short requests, and unavailable to live queries and WebSockets.
const SHORT_REQUEST_SHARE: usize = 8;

/// One in this many connections is reserved for probes, metrics and the console.
const PROBE_SHARE: usize = 64;

/// Maximum number of live queries and WebSockets on one connection. Chromium sends at most 256 concurrent requests over
/// HTTP/2, whatever the server allows, and queues the rest instead of opening a second connection. The difference is
/// left for calls.
pub(in crate::server::http) const MAX_STREAMS_OF_CONNECTION: usize = 200;

/// Grace period in which a connection is not evicted, for its first request and for each request's body.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(250);

/// How often a new connection checks for a slot while it waits for a grace period to end.
const GRACE_PAUSE: Duration = Duration::from_millis(1);

/// The set of open connections. Cheap to clone.
#[derive(Clone)]
pub(in crate::server::http) struct Connections(Arc<Open>);

struct Open {
    max: usize,
    /// Maximum number of connections with live queries or WebSockets.
    max_streaming: usize,
    /// Requests to clusters are refused when more connections than this are in use.
    max_busy: usize,
    count: watch::Sender<usize>,
    slots: Mutex<Slots>,
}

#[derive(Default)]
struct Slots {
    /// A counter that numbers the connections, and orders the times at which they become idle.
    last: u64,
    by_number: BTreeMap<u64, SlotState>,
    /// The numbers of the idle connections, in the order in which they became idle.
    idle: BTreeMap<u64, u64>,
    /// Number of connections that were evicted and have not closed yet.
    evicted: usize,
    /// Number of connections with a long-lived stream.
    streaming: usize,
}

struct SlotState {
    /// Number of unfinished requests, plus long-lived streams.
    requests: usize,
    /// Number of those requests that are waiting for more of their body.
    stalled: usize,
    /// The connection's key in [`Slots::idle`], while it is idle.
    idle: u64,
    /// The connection should not be evicted before this time: its first request or a body might simply not have been
    /// read yet.
    grace_until: Option<Instant>,
    /// Signals the connection to close. `None` once it has been signalled.
    evict: Option<oneshot::Sender<()>>,
}

impl Slots {
    fn add(&mut self) -> (u64, oneshot::Receiver<()>) {
        self.last += 1;
        let (number, (evict, evicted)) = (self.last, oneshot::channel());
        self.idle.insert(number, number);
        let grace_until = Some(Instant::now() + FIRST_REQUEST_GRACE);
        let slot = SlotState { requests: 0, stalled: 0, idle: number, grace_until, evict: Some(evict) };
        self.by_number.insert(number, slot);
        (number, evicted)
    }

    /// Whether the next connection to be evicted is still in its grace period.
    fn is_next_in_grace(&self) -> bool {
        let next = self.idle.first_key_value().and_then(|(_, number)| self.by_number.get(number));
        next.and_then(|slot| slot.grace_until).is_some_and(|until| Instant::now() < until)
    }

    /// Evicts the connection that has been idle longest. Returns `None` if all are in use.
    fn evict(&mut self) -> Option<()> {
        let (_, number) = self.idle.pop_first()?;
        let evict = self.by_number.get_mut(&number)?.evict.take()?;
        self.evicted += 1;
        // Sending only fails if the connection is already closing.
        let _ = evict.send(());
        Some(())
    }

    /// Updates a connection's request counts, which can make it idle or busy.
    fn change(&mut self, number: u64, change: impl FnOnce(&mut SlotState)) {
        let Some(slot) = self.by_number.get_mut(&number) else { return };
        change(slot);
        self.idle.remove(&slot.idle);
        if slot.requests <= slot.stalled && slot.evict.is_some() {
            self.last += 1;
            slot.idle = self.last;
            self.idle.insert(slot.idle, number);
        }
    }

    fn remove(&mut self, number: u64) {
        if let Some(slot) = self.by_number.remove(&number) {
            self.idle.remove(&slot.idle);
            self.evicted -= usize::from(slot.evict.is_none());
        }
    }

    /// Number of connections that are in use.
    fn busy(&self) -> usize {
        self.by_number.len() - self.idle.len() - self.evicted
    }
}

impl Connections {
    pub(in crate::server::http) fn new(max: usize) -> Self {
        let (max_streaming, max_busy) = (max - max.div_ceil(SHORT_REQUEST_SHARE), max - max.div_ceil(PROBE_SHARE));
        Self(Arc::new(Open { max, max_streaming, max_busy, count: watch::Sender::new(0), slots: Mutex::default() }))
    }

    pub(in crate::server::http) fn max(&self) -> usize {
        self.0.max
    }

    pub(in crate::server::http) fn count(&self) -> usize {
        *self.0.count.borrow()
    }

    /// Waits while [`admit`](Self::admit) would evict a connection that is in its grace period. Otherwise a burst of
    /// connections, including those of probes, would evict each other before any got a response.
    pub(in crate::server::http) async fn after_grace(&self) {
        while self.count() >= self.0.max && self.slots().is_next_in_grace() {
            sleep(GRACE_PAUSE).await;
        }
    }

    /// Admits a new connection, and returns it with its eviction signal. Returns `None` if all slots are in use.
    pub(in crate::server::http) fn admit(&self) -> Option<(Connection, oneshot::Receiver<()>)> {
        let mut slots = self.slots();
        if self.count() >= self.0.max {
            // The evicted connection still counts until it has closed.
            slots.evict()?;
        }
        let (number, evicted) = slots.add();
        drop(slots);
        self.0.count.send_modify(|count| *count += 1);
        let shared = Shared {
            slot: Slot { connections: self.clone(), number },
            has_new_request: AtomicBool::new(false),
            has_called: AtomicBool::new(false),
            received_bytes: AtomicUsize::new(0),
            streams: watch::Sender::new(0),
            is_ending: watch::Sender::new(false),
        };
        Some((Connection(Arc::new(shared)), evicted))
    }

    /// Waits until all connections have closed.
    pub(in crate::server::http) async fn all_ended(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.0.count.subscribe().wait_for(|count| *count == 0).await;
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        // Each change is complete before anything can panic.
        self.0.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle to an open connection. Each request carries a clone.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Shared>);

struct Shared {
    slot: Slot,
    has_new_request: AtomicBool,
    /// Whether it has had a request for a cluster.
    has_called: AtomicBool,
    /// Wraps around.
    received_bytes: AtomicUsize,
    /// Number of long-lived streams: live queries and WebSockets.
    streams: watch::Sender<usize>,
    is_ending: watch::Sender<bool>,
}

/// Counts a connection until this is dropped.
struct Slot {
    connections: Connections,
    number: u64,
}

impl Slot {
    fn change(&self, change: impl FnOnce(&mut SlotState)) {
        self.connections.slots().change(self.number, change);
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.connections.slots().remove(self.number);
        self.connections.0.count.send_modify(|count| *count -= 1);
    }
}

/// Keeps the connection open for a long-lived stream.
pub(crate) struct OpenStream {
    connection: Connection,
    _request: OpenRequest,
}

/// A request whose response is not complete. The connection is not evicted until this is dropped.
pub(in crate::server::http) struct OpenRequest(Connection);

impl OpenRequest {
    pub(in crate::server::http) fn connection(&self) -> &Connection {
        &self.0
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.0.slot.change(|state| state.requests -= 1);
    }
}

/// A request that is waiting for the client. While this exists, the request does not protect its connection from
/// eviction.
pub(in crate::server::http) struct StalledRequest(Connection);

impl Drop for StalledRequest {
    fn drop(&mut self) {
        self.0.0.slot.change(|state| state.stalled -= 1);
    }
}

impl Connection {
    /// Records that a request is waiting for more of its body. Only the first wait gets a grace period; otherwise a
    /// client that sends one byte at a time could hold up all new connections.
    pub(in crate::server::http) fn request_stalls(&self, is_first_wait: bool) -> StalledRequest {
        self.0.slot.change(|state| {
            state.stalled += 1;
            if is_first_wait {
                state.grace_until = Some(Instant::now() + FIRST_REQUEST_GRACE);
            }
        });
        StalledRequest(self.clone())
    }

    /// Records the start of a request.
    pub(in crate::server::http) fn request_begins(&self) -> OpenRequest {
        self.0.has_new_request.store(true, Ordering::Relaxed);
        self.hold_slot()
    }

    fn hold_slot(&self) -> OpenRequest {
        self.0.slot.change(|state| {
            state.requests += 1;
            state.grace_until = None;
        });
        OpenRequest(self.clone())
    }

    /// Records a request for a cluster, and returns the number under which it takes its turn and pays for crashes.
    ///
    /// The first one counts for the client's address. Otherwise a client could evade a hold by reconnecting.
    pub(in crate::server::http) fn call_begins(&self, address: Option<IpAddr>) -> u64 {
        if self.0.has_called.swap(true, Ordering::Relaxed) {
            // The streams of QUIC clients count up from zero.
            u64::MAX - self.0.slot.number
        } else {
            BuildHasherDefault::<DefaultHasher>::new().hash_one(address)
        }
    }

    pub(in crate::server::http) fn add_received(&self, bytes: usize) {
        self.0.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// A number that changes whenever bytes arrive.
    pub(in crate::server::http) fn received_bytes(&self) -> usize {
        self.0.received_bytes.load(Ordering::Relaxed)
    }

    /// Whether a request has started since the last call, or a long-lived stream is open.
    pub(in crate::server::http) fn was_used(&self) -> bool {
        let had_request = self.0.has_new_request.swap(false, Ordering::Relaxed);
        had_request || *self.0.streams.borrow() > 0
    }

    /// Checks that the current request can wait for a cluster without using a slot that is reserved for probes.
    pub(in crate::server::http) fn check_room(&self) -> Result<(), Problem> {
        let Slot { connections, number } = &self.0.slot;
        let slots = connections.slots();
        let is_shared = slots.by_number.get(number).is_some_and(|slot| slot.requests > 1);
        if is_shared || slots.busy() <= connections.0.max_busy {
            return Ok(());
        }
        Err(no_room())
    }

    /// Opens a long-lived stream, unless this connection has too many, or too many other connections have one.
    pub(in crate::server::http) fn open_stream(&self) -> Result<OpenStream, Problem> {
        let Shared { slot, streams, .. } = &*self.0;
        let (mut slots, max) = (slot.connections.slots(), slot.connections.0.max_streaming);
        let count = *streams.borrow();
        if count >= MAX_STREAMS_OF_CONNECTION {
            let detail = format!(
                "this connection has {count} live queries, which is its limit; end some, or move them to a WebSocket"
            );
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, detail).with_type(ProblemType::TooManyStreams));
        }
        let is_first = count == 0;
        if is_first && slots.streaming >= max {
            let detail = format!(
                "this node has {max} connections with live queries or WebSockets, which is its limit; use another node, \
                 share a connection by HTTP/2 or a WebSocket, or raise the setting `http_max_connections`"
            );
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).with_type(ProblemType::TooManyStreams));
        }
        slots.streaming += usize::from(is_first);
        streams.send_modify(|count| *count += 1);
        drop(slots);
        Ok(OpenStream { connection: self.clone(), _request: self.hold_slot() })
    }

    /// Waits until all long-lived streams have ended.
    pub(in crate::server::http) async fn streams_ended(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.0.streams.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Signals the long-lived streams to end.
    pub(in crate::server::http) fn end(&self) {
        self.0.is_ending.send_replace(true);
    }
}

/// The error for a client that arrives when all connections are in use.
pub(in crate::server::http) fn no_room() -> Problem {
    let detail =
        "this node's connections are all in use; use another node, or raise the setting `http_max_connections`";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}

impl OpenStream {
    /// Resolves when the stream should end, because the node is stopping or its certificates were replaced.
    pub(crate) fn ending(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_ending = self.connection.0.is_ending.subscribe();
        // An error means that the connection is gone.
        async move { drop(is_ending.wait_for(|is_ending| *is_ending).await) }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let Shared { slot, streams, .. } = &*self.connection.0;
        let mut slots = slot.connections.slots();
        streams.send_modify(|count| *count -= 1);
        slots.streaming -= usize::from(*streams.borrow() == 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_take_turns_of_their_own_but_reconnecting_gains_none() {
        let connections = Connections::new(3);
        let [one, same_host, other_host] = [1, 1, 2].map(|host| {
            let (connection, _) = connections.admit().unwrap();
            [(); 3].map(|()| connection.call_begins(Some([10, 0, 0, host].into())))
        });
        assert!(one[0] == same_host[0] && one[0] != other_host[0]);
        assert!(one[1] == one[2] && one[1] != one[0] && one[1] != same_host[1]);
    }

    #[test]
    fn new_connections_evict_idle_ones_but_not_those_in_use() {
        let connections = Connections::new(2);
        let (first, mut first_evicted) = connections.admit().unwrap();
        let of_first = first.request_begins();
        let (second, mut second_evicted) = connections.admit().unwrap();
        let (third, mut third_evicted) = connections.admit().unwrap();
        assert!(first_evicted.try_recv().is_err() && third_evicted.try_recv().is_err());
        assert_eq!(second_evicted.try_recv(), Ok(()));
        let of_third = third.request_begins();
        assert!(connections.admit().is_none(), "all are in use");
        drop((second, of_third, third));
        assert_eq!(connections.count(), 1);
        let (fourth, mut fourth_evicted) = connections.admit().unwrap();
        drop(of_first);
        let (fifth, _fifth_evicted) = connections.admit().unwrap();
        assert_eq!(fourth_evicted.try_recv(), Ok(()), "it has been idle for longer");
        let _stream = fifth.open_stream().unwrap();
        assert!(connections.admit().is_some());
        assert_eq!(first_evicted.try_recv(), Ok(()), "it is idle again");
        assert!(connections.admit().is_none(), "the others are ending or in use");
        drop((first, fourth));
    }

    #[test]
    fn streams_leave_slots_for_short_requests() {
        let connections = Connections::new(2);
        let (first, _first_evicted) = connections.admit().unwrap();
        let streams = [first.open_stream().unwrap(), first.open_stream().unwrap()];
        let (second, _second_evicted) = connections.admit().unwrap();
        let refused = second.open_stream().err().unwrap();
        assert!(refused.status == StatusCode::SERVICE_UNAVAILABLE && refused.detail.contains("live queries"));
        assert!(connections.admit().is_some(), "the refused connection makes room");
        let [one, other] = streams;
        drop(one);
        assert!(second.open_stream().is_err());
        drop(other);
        assert!(second.open_stream().is_ok());
    }

    #[test]
    fn a_newly_accepted_connection_is_evicted_last() {
        let connections = Connections::new(2);
        let (kept_alive, mut evicted) = connections.admit().unwrap();
        drop(kept_alive.request_begins());
        let (_probe, mut probe_evicted) = connections.admit().unwrap();
        assert!(connections.admit().is_some());
        assert!(evicted.try_recv().is_ok() && probe_evicted.try_recv().is_err());
    }

    #[tokio::test]
    async fn a_new_connection_has_time_for_its_first_request() {
        let (connections, began) = (Connections::new(1), Instant::now());
        let (_silent, _) = connections.admit().unwrap();
        connections.after_grace().await;
        assert!(began.elapsed() >= FIRST_REQUEST_GRACE);

        let connections = Connections::new(1);
        let (answered, _) = connections.admit().unwrap();
        drop(answered.request_begins());
        assert!(futures_util::FutureExt::now_or_never(connections.after_grace()).is_some());
    }

    #[test]
    fn calls_leave_slots_for_probes() {
        let connections = Connections::new(2);
        let [(first, _), (second, _)] = [(); 2].map(|()| connections.admit().unwrap());
        let waiting = first.request_begins();
        assert!(first.check_room().is_ok());
        let _refused = second.request_begins();
        assert_eq!(second.check_room(), Err(no_room()));
        let beside = first.request_begins();
        assert!(first.check_room().is_ok(), "it takes no further connection");
        drop((waiting, beside));
        assert!(second.check_room().is_ok());
    }

    #[test]
    fn evicted_connections_that_are_still_closing_take_no_room_from_calls() {
        let connections = Connections::new(2);
        let mut burst: Vec<_> = (0..10).map(|_| connections.admit().unwrap().0).collect();
        let call = burst.pop().unwrap();
        let _request = call.request_begins();
        assert!(call.check_room().is_ok());
        drop(burst);
        assert_eq!(connections.slots().busy(), 1);
    }

    #[test]
    fn a_connection_is_in_use_while_it_has_a_stream() {
        let (connection, _evicted) = Connections::new(2).admit().unwrap();
        drop(connection.request_begins());
        assert!(connection.was_used() && !connection.was_used());
        let stream = connection.open_stream().unwrap();
        assert!(connection.was_used() && connection.was_used());
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        connection.end();
        runtime.block_on(stream.ending());
        drop(stream);
        runtime.block_on(connection.streams_ended());
        assert!(!connection.was_used());
    }
}
