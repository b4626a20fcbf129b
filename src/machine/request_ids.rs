//! Replies to writes with a request ID. A retry of such a write gets the first reply and does not run again, even after
//! a crash and without a session.
//!
//! Replies are kept for the cluster's `request_id_ttl_ms` in log time, so all replicas forget them at the same entry.
//! When memory runs out, the oldest are evicted early, but never within [`REQUEST_ID_MIN_KEPT_MS`]. A write that still
//! finds no room is refused. A client that has reached its own limit evicts its own oldest writes.
//!
//! A retry is recognized by its bytes, so the machine also keeps the function signatures that upgrades have replaced
//! (`signatures`).

mod rows;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash3_64;

pub use rows::RequestIdChanges;

use crate::machine::session::KeptReply;
use crate::protocol::{CommandError, CommandReply, HostRefusal, REQUEST_ID_MIN_KEPT_MS};
use crate::types::{ClusterId, Digest, Index};

/// Maximum total size of the remembered writes in bytes, for all clients and for a single one. The last reply can
/// exceed it.
const MAX_BYTES: u64 = 128 << 20;
const MAX_BYTES_OF_ONE: u64 = MAX_BYTES / 4 * 3;

/// The size charged for a remembered write with a short reply. With the unused space in the maps, it takes up to a
/// third more. This is a constant because all replicas must agree on what fits, whatever their build and version.
const WRITE_BYTES: u64 = 140;

/// The overhead charged for a long reply, in addition to its bytes.
const LONG_REPLY_BYTES: u64 = 100;

/// The overhead charged for a client, in addition to its name.
const CLIENT_BYTES: u64 = 120;

/// The digest of a client's identity and its request ID. Finding a collision is infeasible.
type Key = [u8; 16];

/// The remembered writes of a cluster. Part of the machine's state.
///
/// # Invariants
/// - Writes are added in the order of the log, and each client's are forgotten in that order.
/// - `by_key` and `clients` each list every write once.
/// - `bytes` is the sum of the clients' bytes, which count their writes and their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestIds {
    /// Keyed by the entry that ran each write, so the oldest comes first.
    writes: BTreeMap<Index, RememberedWrite>,
    /// The entries that ran them.
    by_key: BTreeMap<Key, Index>,
    /// The clients of these writes.
    clients: BTreeMap<Arc<str>, Client>,
    bytes: u64,
}

/// The share of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Client {
    /// The entries that ran its writes, oldest first. Never empty.
    writes: VecDeque<Index>,
    bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RememberedWrite {
    key: Key,
    /// The entry that ran it.
    index: Index,
    time_ms: u64,
    /// The hash of its data.
    data: u64,
    reply: KeptReply,
    /// The client's identity. Encoded once for all its writes.
    #[serde(skip)]
    client: Arc<str>,
}

impl RememberedWrite {
    fn size_bytes(&self) -> u64 {
        let of_reply = match &self.reply {
            KeptReply::Short { .. } => return WRITE_BYTES,
            KeptReply::Other(reply) => match &**reply {
                Ok(reply) => reply.len(),
                Err(CommandError::Refused(reason)) => reason.len(),
                Err(CommandError::Fault(fault)) => fault.message.len(),
                Err(CommandError::Denied(denied)) => denied.client.len(),
            },
        };
        WRITE_BYTES + LONG_REPLY_BYTES + of_reply as u64
    }
}

/// The result of looking up a request ID.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// The write has not run.
    New,
    /// The write has not run, and others were forgotten before their time to make room for it.
    NewAfterEviction,
    /// The write ran at this entry, with this reply.
    Ran(Index, CommandReply),
    /// The write must not run.
    Refused(HostRefusal<'static>),
}

/// When writes are forgotten.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    /// How long a write is kept if there is room.
    pub(super) ttl_ms: u64,
    /// Whether a client at its own limit loses only its own writes. Below feature level 6 it evicts the oldest of all
    /// clients.
    pub(super) evicts_own: bool,
}

/// Warns that request IDs are forgotten early. It is not part of the replicated state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EvictionWarning {
    next_ms: u64,
}

impl EvictionWarning {
    /// The least log time between two warnings.
    const INTERVAL_MS: u64 = 60_000;

    /// Reports that a write of `client` has evicted others.
    pub(super) fn log(&mut self, cluster: ClusterId, client: &str, now_ms: u64) {
        if now_ms < self.next_ms {
            return;
        }
        self.next_ms = now_ms.saturating_add(Self::INTERVAL_MS);
        tracing::warn!(
            %cluster,
            client,
            "request IDs are forgotten before request_id_ttl_ms for lack of room, so a late retry runs again: use \
             sessions or shorter replies, or lower the setting and stop retrying sooner"
        );
    }
}

impl RequestIds {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// The time of the latest write.
    pub(super) fn newest_ms(&self) -> Option<u64> {
        self.writes.last_key_value().map(|(_, write)| write.time_ms)
    }

    /// Lets no write be newer than `now_ms`. Rows that are already stored keep their times.
    pub(super) fn limit_times(&mut self, now_ms: u64) {
        for write in self.writes.values_mut() {
            write.time_ms = write.time_ms.min(now_ms);
        }
    }

    pub(super) fn forget_expired(&mut self, ttl_ms: u64, now_ms: u64) {
        while self.forget_oldest(None, ttl_ms, now_ms) {}
    }

    /// Looks for an earlier write. If there is none, makes room for this one.
    pub(super) fn look_up(
        &mut self,
        identity: &str,
        id: &str,
        data: &[u8],
        now_ms: u64,
        retention: Retention,
    ) -> Lookup {
        self.forget_expired(retention.ttl_ms, now_ms);
        if let Some(index) = self.by_key.get(&key(identity, id)) {
            let write = &self.writes[index];
            let is_same = write.data == XxHash3_64::oneshot(data);
            let ran = || Lookup::Ran(write.index, write.reply.clone().into());
            return if is_same { ran() } else { Lookup::Refused(HostRefusal::RequestIdReused) };
        }
        let evicted_client = (retention.evicts_own && self.is_at_limit(identity)).then_some(identity);
        let mut lookup = Lookup::New;
        while self.is_at_limit(identity) || self.bytes >= MAX_BYTES {
            if !self.forget_oldest(evicted_client, REQUEST_ID_MIN_KEPT_MS, now_ms) {
                return Lookup::Refused(HostRefusal::RequestIdsFull);
            }
            lookup = Lookup::NewAfterEviction;
        }
        lookup
    }

    /// Remembers a write that was new.
    pub(super) fn remember(
        &mut self,
        (identity, id): (&str, &str),
        (index, time_ms): (Index, u64),
        data: &[u8],
        reply: &CommandReply,
    ) {
        let client = self.clients.get_key_value(identity).map_or_else(|| identity.into(), |(client, _)| client.clone());
        let data = XxHash3_64::oneshot(data);
        let reply = KeptReply::of(reply);
        self.add(RememberedWrite { key: key(identity, id), index, time_ms, data, reply, client });
        assert_eq!(self.by_key.len(), self.writes.len(), "a request ID is remembered once");
    }

    fn add(&mut self, write: RememberedWrite) {
        let is_newest = self.writes.last_key_value().is_none_or(|(last, _)| *last < write.index);
        assert!(is_newest, "writes are added in the order of the log");

        let size = write.size_bytes();
        let of_client = self.clients.entry(Arc::clone(&write.client)).or_insert_with(|| {
            let size = client_bytes(&write.client);
            self.bytes += size;
            Client { writes: VecDeque::new(), bytes: size }
        });
        of_client.writes.push_back(write.index);
        of_client.bytes += size;
        self.bytes += size;
        self.by_key.insert(write.key, write.index);
        self.writes.insert(write.index, write);
    }

    /// Forgets the oldest write of one client, or of all clients, if it is at least `kept_ms` old. Returns whether it
    /// did.
    ///
    /// `rows` relies on each client's writes being forgotten in order.
    fn forget_oldest(&mut self, client: Option<&str>, kept_ms: u64, now_ms: u64) -> bool {
        let oldest = match client {
            Some(client) => self.clients.get(client).and_then(|client| client.writes.front()),
            None => self.writes.keys().next(),
        };
        let is_old = |index: &Index| self.writes[index].time_ms.saturating_add(kept_ms) <= now_ms;
        let Some(old) = oldest.copied().filter(is_old).and_then(|index| self.writes.remove(&index)) else {
            return false;
        };

        let size = old.size_bytes();
        self.by_key.remove(&old.key);
        self.bytes -= size;

        let of_client = self.clients.get_mut(&old.client).expect("each write has its client");
        let first = of_client.writes.pop_front();
        assert_eq!(first, Some(old.index), "the oldest write of all is also the oldest of its client");
        of_client.bytes -= size;
        if of_client.writes.is_empty() {
            debug_assert_eq!(of_client.bytes, client_bytes(&old.client), "only the name is left of a client");
            self.bytes -= of_client.bytes;
            self.clients.remove(&old.client);
        } else if of_client.writes.len() < of_client.writes.capacity() / 4 {
            of_client.writes.shrink_to(2 * of_client.writes.len());
        }
        debug_assert_eq!(self.writes.is_empty(), self.bytes == 0, "only writes and their clients take room");
        true
    }

    fn is_at_limit(&self, client: &str) -> bool {
        self.clients.get(client).is_some_and(|client| client.bytes >= MAX_BYTES_OF_ONE)
    }

    /// Whether a machine that has applied entries up to `last` can have these writes.
    pub(super) fn is_valid(&self, last: Index) -> bool {
        self.by_key.len() == self.writes.len() && self.writes.last_key_value().is_none_or(|(index, _)| *index <= last)
    }
}

fn key(identity: &str, id: &str) -> Key {
    let length = (identity.len() as u64).to_le_bytes();
    let Digest(digest) = Digest::of(&[&length, identity.as_bytes(), id.as_bytes()].concat());
    std::array::from_fn(|at| digest[at])
}

fn client_bytes(client: &str) -> u64 {
    CLIENT_BYTES + client.len() as u64
}

/// Encodes the list of clients, and then each write with the position of its client in that list. There can be a
/// million writes, so they are not copied.
impl Serialize for RequestIds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let clients: Vec<&str> = self.clients.keys().map(|client| &**client).collect();
        (&clients, Numbered { writes: &self.writes, clients: &clients }).serialize(serializer)
    }
}

struct Numbered<'a> {
    writes: &'a BTreeMap<Index, RememberedWrite>,
    clients: &'a [&'a str],
}

impl Serialize for Numbered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The list contains the client of every write.
        let number = |write: &RememberedWrite| self.clients.binary_search(&&*write.client).unwrap_or_default();
        serializer.collect_seq(self.writes.values().map(|write| (number(write), write)))
    }
}

impl<'de> Deserialize<'de> for RequestIds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (clients, writes) = <(Vec<String>, Vec<(usize, RememberedWrite)>)>::deserialize(deserializer)?;
        let clients: Vec<Arc<str>> = clients.into_iter().map(Arc::from).collect();
        let mut ids = Self::default();
        for (number, write) in writes {
            let client = clients.get(number).ok_or_else(|| D::Error::custom("a request ID has no client"))?;
            if ids.writes.last_key_value().is_some_and(|(last, _)| *last >= write.index) {
                return Err(D::Error::custom("request IDs are out of order"));
            }
            ids.add(RememberedWrite { client: Arc::clone(client), ..write });
        }
        Ok(ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::protocol::REQUEST_ID_KEPT_MS;

    const DEFAULT: Retention = Retention { ttl_ms: REQUEST_ID_KEPT_MS, evicts_own: true };

    /// Sends a write whose reply is remembered if it is new.
    fn write(ids: &mut RequestIds, identity: &str, index: u64, now_ms: u64, reply: &CommandReply) -> Lookup {
        let id = index.to_string();
        let lookup = ids.look_up(identity, &id, b"", now_ms, DEFAULT);
        if matches!(lookup, Lookup::New | Lookup::NewAfterEviction) {
            ids.remember((identity, &id), (Index(index), now_ms), b"", reply);
        }
        lookup
    }

    #[test]
    fn a_write_is_remembered_for_its_client_and_its_time() {
        let mut ids = RequestIds::default();
        assert_eq!(ids.look_up("ann", "1", b"data", 5, DEFAULT), Lookup::New);
        ids.remember(("ann", "1"), (Index(7), 5), b"data", &Ok("reply".into()));
        let ran = Lookup::Ran(Index(7), Ok("reply".into()));
        assert_eq!(ids.look_up("ann", "1", b"data", 4 + REQUEST_ID_KEPT_MS, DEFAULT), ran);
        assert!(matches!(ids.look_up("ann", "1", b"other", 6, DEFAULT), Lookup::Refused(_)));
        assert_eq!(ids.look_up("bob", "1", b"data", 6, DEFAULT), Lookup::New);
        assert_eq!(ids.look_up("an", "n1", b"data", 6, DEFAULT), Lookup::New);
        assert!(ids.is_valid(Index(7)) && !ids.is_valid(Index(6)));
        assert_eq!(ids.look_up("ann", "1", b"data", 5 + REQUEST_ID_KEPT_MS, DEFAULT), Lookup::New);
        assert_eq!(ids, RequestIds::default());
    }

    #[test]
    fn a_write_from_the_future_is_forgotten_in_time_once_the_time_is_set_back() {
        let (mut ids, reply) = (RequestIds::default(), Ok("reply".into()));
        write(&mut ids, "ann", 1, 100 * REQUEST_ID_KEPT_MS, &reply);
        ids.limit_times(5);
        assert_eq!(write(&mut ids, "ann", 1, 4 + REQUEST_ID_KEPT_MS, &reply), Lookup::Ran(Index(1), reply.clone()));
        assert_eq!(ids.look_up("ann", "1", b"", 5 + REQUEST_ID_KEPT_MS, DEFAULT), Lookup::New);
    }

    #[test]
    fn a_snapshot_has_the_same_writes_and_the_same_room() {
        let mut ids = RequestIds::default();
        let replies = [Ok("short".into()), Ok(vec![7; 500].into()), Err(CommandError::Refused("no".to_owned()))];
        for (index, reply) in (1..).zip(replies.iter().cycle().take(9)) {
            write(&mut ids, ["bob", "ann"][index as usize % 2], index, 5, reply);
        }
        let decoded = codec::decode::<RequestIds>(&codec::encode(&ids)).unwrap();
        assert!(decoded == ids && decoded.is_valid(Index(9)));
        let without_client = codec::encode(&(Vec::<String>::new(), vec![(0_usize, &ids.writes[&Index(1)])]));
        assert!(codec::decode::<RequestIds>(&without_client).is_err());
        let out_of_order =
            codec::encode(&(vec!["ann"], Vec::from([2, 1].map(|index| (0_usize, &ids.writes[&Index(index)])))));
        assert!(codec::decode::<RequestIds>(&out_of_order).is_err());
    }

    #[test]
    fn without_room_the_oldest_are_forgotten_but_none_too_early() {
        let mut ids = RequestIds::default();
        let reply = Ok(vec![0; MAX_BYTES as usize / 16].into());
        let mut add = |identity: &str, index: u64, now_ms: u64| write(&mut ids, identity, index, now_ms, &reply);
        let full = Lookup::Refused(HostRefusal::RequestIdsFull);
        assert!((1..=12).all(|index| add("ann", index, 0) == Lookup::New));
        assert_eq!(add("ann", 13, REQUEST_ID_MIN_KEPT_MS - 1), full, "one client leaves room for others");
        assert!((14..=17).all(|index| add("bob", index, 1) == Lookup::New));
        assert_eq!(add("cid", 18, REQUEST_ID_MIN_KEPT_MS - 1), full, "all room is taken");
        assert!(matches!(add("ann", 1, REQUEST_ID_MIN_KEPT_MS), Lookup::Ran(Index(1), _)), "a known one needs no room");
        assert_eq!(add("cid", 18, REQUEST_ID_MIN_KEPT_MS), Lookup::NewAfterEviction);
        assert!(
            matches!(add("ann", 2, REQUEST_ID_MIN_KEPT_MS), Lookup::Ran(Index(2), _)),
            "no more than needed are gone"
        );
        assert_eq!(ids.look_up("ann", "1", b"", REQUEST_ID_MIN_KEPT_MS, DEFAULT), Lookup::NewAfterEviction);
    }

    #[test]
    fn a_client_at_its_own_limit_evicts_only_its_own_writes() {
        let mut ids = RequestIds::default();
        let large = Ok(vec![0; MAX_BYTES as usize / 16].into());
        write(&mut ids, "bob", 1, 0, &Ok("short".into()));
        (2..=13).for_each(|index| drop(write(&mut ids, "ann", index, 1, &large)));
        let remembered = |retention, now_ms| {
            let mut ids = ids.clone();
            let lookup = ids.look_up("ann", "next", b"", now_ms, retention);
            (lookup, ids.writes.keys().take(2).map(|index| index.0).collect::<Vec<_>>())
        };
        assert_eq!(
            remembered(DEFAULT, REQUEST_ID_MIN_KEPT_MS),
            (Lookup::Refused(HostRefusal::RequestIdsFull), vec![1, 2])
        );
        assert_eq!(remembered(DEFAULT, REQUEST_ID_MIN_KEPT_MS + 1), (Lookup::NewAfterEviction, vec![1, 3]));
        let earlier_levels = Retention { evicts_own: false, ..DEFAULT };
        assert_eq!(remembered(earlier_levels, REQUEST_ID_MIN_KEPT_MS + 1), (Lookup::NewAfterEviction, vec![3, 4]));

        assert_eq!(write(&mut ids, "ann", 14, REQUEST_ID_MIN_KEPT_MS + 1, &large), Lookup::NewAfterEviction);
        assert!(codec::decode::<RequestIds>(&codec::encode(&ids)).unwrap() == ids, "also with a gap");
    }

    #[test]
    #[ignore = "long: run by .ci/run campaigns"]
    fn a_client_makes_thousands_of_calls_a_second_without_a_refusal() {
        const CALLS_PER_SECOND: u64 = 5_000;
        let mut ids = RequestIds::default();
        let reply = Ok("a short reply".into());
        for index in 1..=CALLS_PER_SECOND * 150 {
            let now_ms = index * 1_000 / CALLS_PER_SECOND;
            let lookup = write(&mut ids, "zraft://client/web", index, now_ms, &reply);
            assert!(matches!(lookup, Lookup::New | Lookup::NewAfterEviction), "after {now_ms} ms");
        }
        assert!(ids.bytes <= MAX_BYTES_OF_ONE + WRITE_BYTES);
    }
}
