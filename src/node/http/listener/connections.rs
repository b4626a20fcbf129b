//! The open connections: how many there may be, and which of them are in use.
//!
//! When the limit is reached, a new connection replaces the one that has been idle for longest, so idle connections keep nobody
//! out. A connection counts as idle too while its requests wait for the client to send their bodies.
//!
//! Connections in use are never replaced. Instead, each kind of use may take only a share of the limit: live queries and
//! WebSockets, which last for hours, leave room for calls, and calls, which may wait for a cluster, leave room for probes and
//! metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::node::http::problem::Problem;
use crate::node::http::problem_type::ProblemType;

/// Live queries and WebSockets leave one in this many connections to short requests.
const SHORT_REQUEST_SHARE: usize = 8;

/// Requests to clusters leave one in this many connections to probes, metrics and the console.
const PROBE_SHARE: usize = 64;

/// Live queries and WebSockets on one connection. Chromium sends at most 256 requests at a time over HTTP/2, whatever the
/// server allows, and queues the others instead of opening a second connection. The difference is left for its calls.
pub(in crate::node::http) const MAX_STREAMS_OF_CONNECTION: usize = 200;

/// How long a new connection has for its first request, and a request for its body, before another connection may replace it.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(250);

/// How often a connection that waits for that looks for a place.
const GRACE_PAUSE: Duration = Duration::from_millis(1);

/// Counts the connections. Cheap to clone.
#[derive(Clone)]
pub(in crate::node::http) struct Connections(Arc<Open>);

struct Open {
    max: usize,
    /// Connections with live queries or WebSockets.
    max_streaming: usize,
    /// Connections in use, above which requests to clusters are refused.
    max_busy: usize,
    count: watch::Sender<usize>,
    places: Mutex<Places>,
}

#[derive(Default)]
struct Places {
    /// Counts connections, and when they became idle.
    last: u64,
    by_number: BTreeMap<u64, PlaceState>,
    /// The numbers of the idle connections, by when they became idle.
    idle: BTreeMap<u64, u64>,
    /// How many connections have an answer that lasts.
    streaming: usize,
}

struct PlaceState {
    /// Requests without a complete answer, and answers that last.
    requests: usize,
    /// Those of the requests that wait for the next part of their body.
    stalled: usize,
    /// Its key in [`Places::idle`], while it is idle.
    idle: u64,
    /// Until then it should not be replaced, because its first request or a body may just not have been read.
    grace_until: Option<Instant>,
    /// Tells the connection that it must make room. None once it was told.
    displace: Option<oneshot::Sender<()>>,
}

impl Places {
    fn add(&mut self) -> (u64, oneshot::Receiver<()>) {
        self.last += 1;
        let (number, (displace, displaced)) = (self.last, oneshot::channel());
        self.idle.insert(number, number);
        let grace_until = Some(Instant::now() + FIRST_REQUEST_GRACE);
        let place = PlaceState { requests: 0, stalled: 0, idle: number, grace_until, displace: Some(displace) };
        self.by_number.insert(number, place);
        (number, displaced)
    }

    /// Whether the connection that would make room next is so new that its request may just not have been read.
    fn is_next_in_grace(&self) -> bool {
        let next = self.idle.first_key_value().and_then(|(_, number)| self.by_number.get(number));
        next.and_then(|place| place.grace_until).is_some_and(|until| Instant::now() < until)
    }

    /// Tells a connection to make room. Returns none if all others are in use.
    fn displace(&mut self) -> Option<()> {
        let (_, number) = self.idle.pop_first()?;
        let displace = self.by_number.get_mut(&number)?.displace.take()?;
        // Otherwise it is ending.
        let _ = displace.send(());
        Some(())
    }

    /// Changes the requests of a connection, which may make it idle or busy.
    fn change(&mut self, number: u64, change: impl FnOnce(&mut PlaceState)) {
        let Some(place) = self.by_number.get_mut(&number) else { return };
        change(place);
        self.idle.remove(&place.idle);
        if place.requests <= place.stalled && place.displace.is_some() {
            self.last += 1;
            place.idle = self.last;
            self.idle.insert(place.idle, number);
        }
    }

    fn remove(&mut self, number: u64) {
        if let Some(place) = self.by_number.remove(&number) {
            self.idle.remove(&place.idle);
        }
    }
}

impl Connections {
    pub(in crate::node::http) fn new(max: usize) -> Self {
        let (max_streaming, max_busy) = (max - max.div_ceil(SHORT_REQUEST_SHARE), max - max.div_ceil(PROBE_SHARE));
        Self(Arc::new(Open { max, max_streaming, max_busy, count: watch::Sender::new(0), places: Mutex::default() }))
    }

    pub(in crate::node::http) fn max(&self) -> usize {
        self.0.max
    }

    pub(in crate::node::http) fn count(&self) -> usize {
        *self.0.count.borrow()
    }

    /// Waits while [`admit`](Self::admit) would replace a connection that has just come. In a burst, connections would
    /// otherwise replace each other without an answer, those of probes too.
    pub(in crate::node::http) async fn after_grace(&self) {
        while self.count() >= self.0.max && self.places().is_next_in_grace() {
            sleep(GRACE_PAUSE).await;
        }
    }

    /// Admits a new connection, and tells it when it must make room. None if all others are in use.
    pub(in crate::node::http) fn admit(&self) -> Option<(Connection, oneshot::Receiver<()>)> {
        let mut places = self.places();
        if self.count() >= self.0.max {
            // The one that makes room still counts until it has ended.
            places.displace()?;
        }
        let (number, displaced) = places.add();
        drop(places);
        self.0.count.send_modify(|count| *count += 1);
        let shared = Shared {
            place: Place { connections: self.clone(), number },
            has_new_request: AtomicBool::new(false),
            received_bytes: AtomicUsize::new(0),
            streams: watch::Sender::new(0),
            is_ending: watch::Sender::new(false),
        };
        Some((Connection(Arc::new(shared)), displaced))
    }

    /// Waits until all have ended.
    pub(in crate::node::http) async fn all_ended(&self) {
        // The sender is in `self`.
        let _ = self.0.count.subscribe().wait_for(|count| *count == 0).await;
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        // Each change is complete before anything can panic.
        self.0.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An open connection, as the answers on it see it. Each request carries a clone.
#[derive(Clone)]
pub(in crate::node) struct Connection(Arc<Shared>);

struct Shared {
    place: Place,
    has_new_request: AtomicBool,
    /// Wraps around.
    received_bytes: AtomicUsize,
    /// Answers that last, such as live queries, and WebSockets.
    streams: watch::Sender<usize>,
    is_ending: watch::Sender<bool>,
}

/// Counts a connection until this is dropped.
struct Place {
    connections: Connections,
    number: u64,
}

impl Place {
    fn change(&self, change: impl FnOnce(&mut PlaceState)) {
        self.connections.places().change(self.number, change);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.connections.places().remove(self.number);
        self.connections.0.count.send_modify(|count| *count -= 1);
    }
}

/// Keeps the connection open while an answer lasts.
pub(in crate::node) struct OpenStream {
    connection: Connection,
    _request: OpenRequest,
}

/// A request whose answer is not complete. Until this is dropped, the connection keeps its place.
pub(in crate::node::http) struct OpenRequest(Connection);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.0.place.change(|state| state.requests -= 1);
    }
}

/// A request that waits for the client. Until this is dropped, it does not keep the connection's place.
pub(in crate::node::http) struct StalledRequest(Connection);

impl Drop for StalledRequest {
    fn drop(&mut self) {
        self.0.0.place.change(|state| state.stalled -= 1);
    }
}

impl Connection {
    /// Notes that a request waits for the next part of its body. Only its first wait has a grace period, or a client that
    /// sends a byte at a time could hold up all new connections.
    pub(in crate::node::http) fn request_stalls(&self, is_first_wait: bool) -> StalledRequest {
        self.0.place.change(|state| {
            state.stalled += 1;
            if is_first_wait {
                state.grace_until = Some(Instant::now() + FIRST_REQUEST_GRACE);
            }
        });
        StalledRequest(self.clone())
    }

    /// Notes a request.
    pub(in crate::node::http) fn request_begins(&self) -> OpenRequest {
        self.0.has_new_request.store(true, Ordering::Relaxed);
        self.keep_place()
    }

    fn keep_place(&self) -> OpenRequest {
        self.0.place.change(|state| {
            state.requests += 1;
            state.grace_until = None;
        });
        OpenRequest(self.clone())
    }

    pub(in crate::node::http) fn add_received(&self, bytes: usize) {
        self.0.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// A number that changes whenever bytes arrive.
    pub(in crate::node::http) fn received_bytes(&self) -> usize {
        self.0.received_bytes.load(Ordering::Relaxed)
    }

    /// Whether there was a request since the last call, or an answer lasts.
    pub(in crate::node::http) fn was_used(&self) -> bool {
        let had_request = self.0.has_new_request.swap(false, Ordering::Relaxed);
        had_request || *self.0.streams.borrow() > 0
    }

    /// Checks that the request that has begun may wait for a cluster without taking the room of probes.
    pub(in crate::node::http) fn check_room(&self) -> Result<(), Problem> {
        let Place { connections, number } = &self.0.place;
        let places = connections.places();
        let is_shared = places.by_number.get(number).is_some_and(|place| place.requests > 1);
        if is_shared || places.by_number.len() - places.idle.len() <= connections.0.max_busy {
            return Ok(());
        }
        Err(no_room())
    }

    /// Begins an answer that lasts, unless this connection has too many, or too many other connections have one.
    pub(in crate::node::http) fn open_stream(&self) -> Result<OpenStream, Problem> {
        let Shared { place, streams, .. } = &*self.0;
        let (mut places, max) = (place.connections.places(), place.connections.0.max_streaming);
        let count = *streams.borrow();
        if count >= MAX_STREAMS_OF_CONNECTION {
            let detail = format!(
                "this connection has {count} live queries, which is its limit; end some, or move them to a WebSocket"
            );
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, detail).with_type(ProblemType::TooManyStreams));
        }
        let is_first = count == 0;
        if is_first && places.streaming >= max {
            let detail = format!(
                "this node has {max} connections with live queries or WebSockets, which is its limit; use another node, \
                 share a connection by HTTP/2 or a WebSocket, or raise the setting `http_max_connections`"
            );
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).with_type(ProblemType::TooManyStreams));
        }
        places.streaming += usize::from(is_first);
        streams.send_modify(|count| *count += 1);
        drop(places);
        Ok(OpenStream { connection: self.clone(), _request: self.keep_place() })
    }

    /// Waits until no such answer is left.
    pub(in crate::node::http) async fn streams_ended(&self) {
        // The sender is in `self`.
        let _ = self.0.streams.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Tells the answers that last to end.
    pub(in crate::node::http) fn end(&self) {
        self.0.is_ending.send_replace(true);
    }
}

/// The problem of a client for which no connection is left.
pub(in crate::node::http) fn no_room() -> Problem {
    let detail =
        "this node's connections are all in use; use another node, or raise the setting `http_max_connections`";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail)
}

impl OpenStream {
    /// Waits until the answer should end, because the node stops or its certificates were replaced.
    pub(in crate::node) fn ending(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_ending = self.connection.0.is_ending.subscribe();
        // An error means that the connection is gone.
        async move { drop(is_ending.wait_for(|is_ending| *is_ending).await) }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let Shared { place, streams, .. } = &*self.connection.0;
        let mut places = place.connections.places();
        streams.send_modify(|count| *count -= 1);
        places.streaming -= usize::from(*streams.borrow() == 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_without_requests_make_room_for_new_ones_and_those_in_use_stay() {
        let connections = Connections::new(2);
        let (first, mut first_displaced) = connections.admit().unwrap();
        let of_first = first.request_begins();
        let (second, mut second_displaced) = connections.admit().unwrap();
        let (third, mut third_displaced) = connections.admit().unwrap();
        assert!(first_displaced.try_recv().is_err() && third_displaced.try_recv().is_err());
        assert_eq!(second_displaced.try_recv(), Ok(()));
        let of_third = third.request_begins();
        assert!(connections.admit().is_none(), "all are in use");
        drop((second, of_third, third));
        assert_eq!(connections.count(), 1);
        let (fourth, mut fourth_displaced) = connections.admit().unwrap();
        drop(of_first);
        let (fifth, _fifth_displaced) = connections.admit().unwrap();
        assert_eq!(fourth_displaced.try_recv(), Ok(()), "it has been idle for longer");
        let _stream = fifth.open_stream().unwrap();
        assert!(connections.admit().is_some());
        assert_eq!(first_displaced.try_recv(), Ok(()), "it is idle again");
        assert!(connections.admit().is_none(), "the others are ending or in use");
        drop((first, fourth));
    }

    #[test]
    fn streams_leave_places_for_short_requests() {
        let connections = Connections::new(2);
        let (first, _first_displaced) = connections.admit().unwrap();
        let streams = [first.open_stream().unwrap(), first.open_stream().unwrap()];
        let (second, _second_displaced) = connections.admit().unwrap();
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
    fn a_connection_that_has_just_been_accepted_is_the_last_to_make_room() {
        let connections = Connections::new(2);
        let (kept_alive, mut displaced) = connections.admit().unwrap();
        drop(kept_alive.request_begins());
        let (_probe, mut probe_displaced) = connections.admit().unwrap();
        assert!(connections.admit().is_some());
        assert!(displaced.try_recv().is_ok() && probe_displaced.try_recv().is_err());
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
    fn calls_leave_places_for_probes() {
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
    fn a_connection_is_in_use_while_an_answer_lasts() {
        let (connection, _displaced) = Connections::new(2).admit().unwrap();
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
