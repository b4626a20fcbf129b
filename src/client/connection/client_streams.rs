//! The multiplexed streams on which a node forwards the requests of its HTTP clients. Each client has its own stream,
//! so the receiving node can give it the same rights and quota as on a direct connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};

use crate::client::connection::drain::DrainState;
use crate::client::connection::multiplexed::{MultiplexedStream, ReplyError};
use crate::client::connection::path::Path;
use crate::client::connection::principal::Principal;
use crate::protocol::RequestError;

/// Maximum number of clients with a stream to the same node. A client with a session occupies its stream permanently.
/// The receiving node admits slightly more, because it notices closed streams later.
const MAX_CLIENTS: usize = 24_000;

/// Anyone but a node may open only 1,024 streams, and needs some for other requests. From this many on, idle ones make room.
const MAX_KEPT_BY_ADMIN: usize = 512;

/// A stream that has been idle for this long is closed at the next scan. Scans are as far apart.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);

/// At the limit, this many of the idle streams make room, so that not every new client needs a scan.
const CLOSED_AT_LIMIT: usize = 256;

/// The streams of one connection, by the identity and the claims of the client.
pub(in crate::client) struct ClientStreams {
    streams: Mutex<Streams>,
    max_kept: usize,
}

#[derive(Default)]
struct Streams {
    by_client: BTreeMap<Arc<Principal>, ClientStream>,
    scanned_at: Option<Instant>,
}

struct ClientStream {
    used_at: Instant,
    stream: Opening,
}

/// A stream that the first request opens. Each user holds a clone.
pub(in crate::client) type Opening = Arc<OnceCell<MultiplexedStream>>;

impl ClientStreams {
    /// `is_node` is whether this side of the connection is a node.
    pub(in crate::client) fn new(is_node: bool) -> Self {
        Self { streams: Mutex::default(), max_kept: if is_node { MAX_CLIENTS } else { MAX_KEPT_BY_ADMIN } }
    }

    /// Returns the stream of a client, and opens it if there is none.
    pub(in crate::client) async fn of(
        &self,
        client: &Arc<Principal>,
        (connection, drain): (&Path, &DrainState),
        deadline: Instant,
    ) -> Result<Opening, ReplyError> {
        let stream = self.reserve(client, Instant::now()).ok_or(ReplyError::Refused(RequestError::Overloaded))?;
        let opening = stream.get_or_try_init(|| MultiplexedStream::open(connection, drain.clone(), Some(client)));
        timeout_at(deadline, opening).await.map_err(|_| ReplyError::Timeout)??;
        Ok(stream)
    }

    pub(in crate::client) fn all(&self) -> Vec<Opening> {
        let streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        streams.by_client.values().map(|known| Arc::clone(&known.stream)).collect()
    }

    /// Returns the slot of a client's stream, or `None` if all slots are in use.
    fn reserve(&self, client: &Arc<Principal>, used_at: Instant) -> Option<Opening> {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        if streams.scanned_at.is_none_or(|at| used_at >= at + MAX_IDLE_TIME) {
            streams.close_idle(used_at, 0);
        }
        if let Some(known) = streams.by_client.get_mut(client)
            && !known.stream.get().is_some_and(MultiplexedStream::has_ended)
        {
            known.used_at = used_at;
            return Some(Arc::clone(&known.stream));
        }

        streams.by_client.remove(client);
        if streams.by_client.len() >= self.max_kept {
            streams.close_idle(used_at, CLOSED_AT_LIMIT);
        }
        if streams.by_client.len() >= MAX_CLIENTS {
            return None;
        }
        let stream = Opening::default();
        streams.by_client.insert(Arc::clone(client), ClientStream { used_at, stream: Arc::clone(&stream) });
        Some(stream)
    }
}

impl Streams {
    /// Closes the streams that have been idle for too long, and at least the `count` that were idle for longest.
    fn close_idle(&mut self, now: Instant, count: usize) {
        // An idle stream stays idle meanwhile, because acquiring one needs the lock.
        let idle = self.by_client.iter().filter(|(_, known)| Arc::strong_count(&known.stream) == 1);
        let mut idle: Vec<_> = idle.map(|(client, known)| (known.used_at, Arc::clone(client))).collect();
        idle.sort_by_key(|(used_at, _)| *used_at);
        let expired = idle.partition_point(|(used_at, _)| now >= *used_at + MAX_IDLE_TIME);
        idle.iter().take(expired.max(count)).for_each(|(_, client)| drop(self.by_client.remove(client)));
        self.scanned_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: usize) -> Arc<Principal> {
        Arc::new(Principal { identity: format!("zraft://client/{number:05}"), claims: Default::default() })
    }

    #[test]
    fn streams_stay_open_for_as_long_as_they_are_used() {
        let (streams, start) = (ClientStreams::new(true), Instant::now());
        let open = || streams.streams.lock().unwrap().by_client.len();
        let first = streams.reserve(&client(0), start).unwrap();
        (1..5_000).for_each(|number| drop(streams.reserve(&client(number), start).unwrap()));
        streams.reserve(&client(1), start + MAX_IDLE_TIME / 2);
        assert_eq!(open(), 5_000);

        assert!(Arc::ptr_eq(&first, &streams.reserve(&client(0), start + MAX_IDLE_TIME).unwrap()), "it is in use");
        assert_eq!(open(), 2);
    }

    #[test]
    fn an_administrator_keeps_fewer_streams_than_it_may_open() {
        let (streams, now) = (ClientStreams::new(false), Instant::now());
        (0..2_000).for_each(|number| drop(streams.reserve(&client(number), now).unwrap()));
        assert!(streams.streams.lock().unwrap().by_client.len() <= MAX_KEPT_BY_ADMIN);
    }

    #[test]
    fn thousands_of_clients_use_their_streams_at_a_time() {
        let streams = ClientStreams::new(true);
        let mut busy: Vec<_> = (0..).map_while(|number| streams.reserve(&client(number), Instant::now())).collect();
        assert!(busy.len() > 20_000);
        busy.pop();
        assert!(streams.reserve(&client(MAX_CLIENTS), Instant::now()).is_some());
    }
}
