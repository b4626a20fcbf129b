//! The open connections: how many there may be, and which of them are in use.
//!
//! Whoever opens connections and does nothing with them must not keep others away. So when there are too many, a new connection
//! takes the place of one without a request: of the oldest that has never had one, or else of the one that is idle for longest.
//! Live queries and WebSockets hold their connections for hours, so they may take only some of the places.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::StatusCode;
use hyper::body::{Frame, SizeHint};
use tokio::sync::{oneshot, watch};

use crate::node::http::problem::Problem;
use crate::node::http::problem_type::ProblemType;

/// Connections at a time; more are refused.
pub(super) const MAX_CONNECTIONS: usize = 1_024;

/// Connections with live queries or WebSockets at a time. The other places are left for probes, metrics and short requests.
const MAX_STREAMING_CONNECTIONS: usize = 768;

/// Counts the connections. Cheap to clone.
#[derive(Clone)]
pub(super) struct Connections(Arc<Open>);

struct Open {
    max: usize,
    max_streaming: usize,
    count: watch::Sender<usize>,
    places: Mutex<Places>,
}

#[derive(Default)]
struct Places {
    /// Counts connections, and when they became idle.
    last: u64,
    by_number: BTreeMap<u64, PlaceState>,
    /// The numbers of the connections without a request, in the order in which they make room.
    idle: BTreeMap<IdleRank, u64>,
    /// How many connections have an answer that lasts.
    streaming: usize,
}

/// Whether the connection has had a request, and since when it has none.
type IdleRank = (bool, u64);

struct PlaceState {
    /// Requests without a complete answer, and answers that last.
    requests: usize,
    idle: IdleRank,
    /// Tells the connection that it must make room. None once it was told.
    displace: Option<oneshot::Sender<()>>,
}

impl Places {
    fn add(&mut self) -> (u64, oneshot::Receiver<()>) {
        self.last += 1;
        let (number, (displace, displaced)) = (self.last, oneshot::channel());
        let idle = (false, number);
        self.idle.insert(idle, number);
        self.by_number.insert(number, PlaceState { requests: 0, idle, displace: Some(displace) });
        (number, displaced)
    }

    /// Tells a connection to make room. Returns none if all others are in use.
    fn displace(&mut self) -> Option<()> {
        let (_, number) = self.idle.pop_first()?;
        let displace = self.by_number.get_mut(&number)?.displace.take()?;
        // Otherwise it is ending.
        let _ = displace.send(());
        Some(())
    }

    fn request_begins(&mut self, number: u64) {
        let Some(place) = self.by_number.get_mut(&number) else { return };
        place.requests += 1;
        self.idle.remove(&place.idle);
    }

    fn request_ends(&mut self, number: u64) {
        let Some(place) = self.by_number.get_mut(&number) else { return };
        place.requests -= 1;
        if place.requests == 0 && place.displace.is_some() {
            self.last += 1;
            place.idle = (true, self.last);
            self.idle.insert(place.idle, number);
        }
    }

    fn remove(&mut self, number: u64) {
        if let Some(place) = self.by_number.remove(&number) {
            self.idle.remove(&place.idle);
        }
    }
}

impl Default for Connections {
    fn default() -> Self {
        Self::with_max(MAX_CONNECTIONS, MAX_STREAMING_CONNECTIONS)
    }
}

impl Connections {
    fn with_max(max: usize, max_streaming: usize) -> Self {
        Self(Arc::new(Open { max, max_streaming, count: watch::Sender::new(0), places: Mutex::default() }))
    }

    pub(super) fn count(&self) -> usize {
        *self.0.count.borrow()
    }

    /// Admits a new connection, and tells it when it must make room. None if all others are in use.
    pub(super) fn admit(&self) -> Option<(Connection, oneshot::Receiver<()>)> {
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
            streams: watch::Sender::new(0),
            is_ending: watch::Sender::new(false),
        };
        Some((Connection(Arc::new(shared)), displaced))
    }

    /// Waits until all have ended.
    pub(super) async fn all_ended(&self) {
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
    /// Answers that last, such as live queries, and WebSockets.
    streams: watch::Sender<usize>,
    is_ending: watch::Sender<bool>,
}

/// Counts a connection until this is dropped.
struct Place {
    connections: Connections,
    number: u64,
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
pub(super) struct OpenRequest(Connection);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let place = &self.0.0.place;
        place.connections.places().request_ends(place.number);
    }
}

impl OpenRequest {
    /// Has the request last until its answer is sent.
    pub(super) fn until_sent(self, answer: Body) -> Body {
        Body::new(OpenAnswer { answer, _request: self })
    }
}

/// The body of an answer that keeps its request open.
struct OpenAnswer {
    answer: Body,
    _request: OpenRequest,
}

impl HttpBody for OpenAnswer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.answer).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.answer.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.answer.size_hint()
    }
}

impl Connection {
    /// Notes a request.
    pub(super) fn request_begins(&self) -> OpenRequest {
        self.0.has_new_request.store(true, Ordering::Relaxed);
        self.keep_place()
    }

    fn keep_place(&self) -> OpenRequest {
        let place = &self.0.place;
        place.connections.places().request_begins(place.number);
        OpenRequest(self.clone())
    }

    /// Whether there was a request since the last call, or an answer lasts.
    pub(super) fn was_used(&self) -> bool {
        let had_request = self.0.has_new_request.swap(false, Ordering::Relaxed);
        had_request || *self.0.streams.borrow() > 0
    }

    /// Begins an answer that lasts, unless too many other connections have one.
    pub(super) fn open_stream(&self) -> Result<OpenStream, Problem> {
        let Shared { place, streams, .. } = &*self.0;
        let (mut places, max) = (place.connections.places(), place.connections.0.max_streaming);
        let is_first = *streams.borrow() == 0;
        if is_first && places.streaming >= max {
            let detail = format!(
                "this node has {max} connections with live queries or WebSockets, which is its limit; use another node, \
                 or share a connection by HTTP/2 or a WebSocket"
            );
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail).with_type(ProblemType::TooManyStreams));
        }
        places.streaming += usize::from(is_first);
        streams.send_modify(|count| *count += 1);
        drop(places);
        Ok(OpenStream { connection: self.clone(), _request: self.keep_place() })
    }

    /// Waits until no such answer is left.
    pub(super) async fn streams_ended(&self) {
        // The sender is in `self`.
        let _ = self.0.streams.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Tells the answers that last to end.
    pub(super) fn end(&self) {
        self.0.is_ending.send_replace(true);
    }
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
        let connections = Connections::with_max(2, 2);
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
        assert_eq!(fourth_displaced.try_recv(), Ok(()), "it has never had a request");
        let _stream = fifth.open_stream().unwrap();
        assert!(connections.admit().is_some());
        assert_eq!(first_displaced.try_recv(), Ok(()), "it is idle again");
        assert!(connections.admit().is_none(), "the others are ending or in use");
        drop((first, fourth));
    }

    #[test]
    fn an_answer_keeps_its_connection_in_use_until_it_is_sent() {
        let connections = Connections::with_max(1, 1);
        let (connection, mut displaced) = connections.admit().unwrap();
        let answer = connection.request_begins().until_sent(Body::from("answer"));
        assert_eq!(answer.size_hint().exact(), Some(6));
        assert!(connections.admit().is_none());
        drop(answer);
        assert!(connections.admit().is_some() && displaced.try_recv() == Ok(()));
    }

    #[test]
    fn streams_leave_places_for_short_requests() {
        let connections = Connections::with_max(2, 1);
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
    fn a_connection_is_in_use_while_an_answer_lasts() {
        let (connection, _displaced) = Connections::default().admit().unwrap();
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
