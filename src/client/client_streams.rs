//! The multiplexed streams on which a node forwards the requests of its HTTP clients. Each client has its own stream,
//! so the receiving node can give it the same rights and quota as on a direct connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};

use crate::client::drain::DrainState;
use crate::client::multiplexed::{MultiplexedStream, ReplyError};
use crate::client::principal::Principal;
use crate::protocol::RequestError;
use crate::transport::Connection;

/// Maximum number of clients with a stream to the same node. A client with a session occupies its stream permanently.
/// The receiving node admits slightly more, because it notices closed streams later.
const MAX_CLIENTS: usize = 24_000;

/// Roughly how many idle streams are kept for reuse. Beyond that, the older half is closed.
const MAX_IDLE: usize = 512;

/// The streams of one connection, by the identity and the claims of the client.
#[derive(Default)]
pub(super) struct ClientStreams {
    streams: Mutex<Streams>,
}

#[derive(Default)]
struct Streams {
    by_client: BTreeMap<Arc<Principal>, ClientStream>,
    /// The number of streams at which the idle ones are next counted, which requires a full scan.
    count_idle_at: usize,
}

struct ClientStream {
    used_at: Instant,
    stream: Opening,
}

/// A stream that the first request opens. Each user holds a clone.
pub(super) type Opening = Arc<OnceCell<MultiplexedStream>>;

impl ClientStreams {
    /// Returns the stream of a client, and opens it if there is none.
    pub(super) async fn of(
        &self,
        client: &Arc<Principal>,
        (connection, drain): (&Connection, &DrainState),
        deadline: Instant,
    ) -> Result<Opening, ReplyError> {
        let stream = self.reserve(client).ok_or(ReplyError::Refused(RequestError::Overloaded))?;
        let opening = stream.get_or_try_init(|| MultiplexedStream::open(connection, drain.clone(), Some(client)));
        timeout_at(deadline, opening).await.map_err(|_| ReplyError::Timeout)??;
        Ok(stream)
    }

    /// Returns the slot of a client's stream, or `None` if all slots are in use.
    fn reserve(&self, client: &Arc<Principal>) -> Option<Opening> {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        let used_at = Instant::now();
        if let Some(known) = streams.by_client.get_mut(client)
            && !known.stream.get().is_some_and(MultiplexedStream::has_ended)
        {
            known.used_at = used_at;
            return Some(Arc::clone(&known.stream));
        }
        streams.by_client.remove(client);
        if streams.by_client.len() >= streams.count_idle_at {
            streams.end_idle();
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
    /// Closes the least recently used idle streams, to make room for others.
    fn end_idle(&mut self) {
        // An idle stream stays idle meanwhile, because acquiring one needs the lock.
        let idle = self.by_client.iter().filter(|(_, known)| Arc::strong_count(&known.stream) == 1);
        let mut idle: Vec<_> = idle.map(|(client, known)| (known.used_at, Arc::clone(client))).collect();
        idle.sort_unstable();
        let kept = if self.by_client.len() >= MAX_CLIENTS { 0 } else { MAX_IDLE / 2 };
        idle.iter().rev().skip(kept).for_each(|(_, client)| drop(self.by_client.remove(client)));
        self.count_idle_at = MAX_CLIENTS.min(self.by_client.len() + MAX_IDLE / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: usize) -> Arc<Principal> {
        Arc::new(Principal { identity: format!("zraft://client/{number:05}"), claims: Default::default() })
    }

    #[test]
    fn the_streams_that_were_idle_for_longest_make_room() {
        let streams = ClientStreams::default();
        let first = streams.reserve(&client(0)).unwrap();
        (1..=2 * MAX_IDLE).for_each(|number| drop(streams.reserve(&client(number)).unwrap()));
        assert!(Arc::ptr_eq(&first, &streams.reserve(&client(0)).unwrap()), "it is in use");
        let kept = &streams.streams.lock().unwrap().by_client;
        assert!(!kept.contains_key(&client(1)) && kept.contains_key(&client(2 * MAX_IDLE - 1)));
        assert!(kept.len() <= 1 + MAX_IDLE);
    }

    #[test]
    fn thousands_of_clients_use_their_streams_at_a_time() {
        let streams = ClientStreams::default();
        let mut busy: Vec<_> = (0..).map_while(|number| streams.reserve(&client(number))).collect();
        assert!(busy.len() > 20_000);
        busy.pop();
        assert!(streams.reserve(&client(MAX_CLIENTS)).is_some());
    }
}
