//! Replies to writes with a request ID. Whoever repeats such a write gets the first reply, and nothing runs again, also
//! after a crash and without a session.
//!
//! Replies are kept for the cluster's `request_id_ttl_ms` by the log's time, so all replicas forget them at the same entry. If they
//! need more memory than there is, the oldest are forgotten before, though none within [`REQUEST_ID_MIN_KEPT_MS`]: a write
//! that finds no room then is refused.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash3_64;

use crate::machine::session::KeptReply;
use crate::protocol::{CommandError, CommandReply, REQUEST_ID_MIN_KEPT_MS, REQUEST_ID_REUSED, REQUEST_IDS_FULL};
use crate::types::{Digest, Index};

/// The most bytes of remembered writes, for all clients and for one. The last reply may exceed it.
const MAX_BYTES: u64 = 128 << 20;
const MAX_BYTES_OF_ONE: u64 = MAX_BYTES / 4 * 3;

/// What a remembered write with a short reply takes: 80 bytes in the queue, of which a ninth may be free, and 24 in the tree,
/// whose nodes are two thirds full. A constant, since all replicas must agree on what fits, however they were compiled.
const WRITE_BYTES: u64 = 140;

/// What a reply that is not short takes beyond its bytes.
const LONG_REPLY_BYTES: u64 = 100;

/// What a client takes beyond its name.
const CLIENT_BYTES: u64 = 120;

/// A part of the queue that may be free after it has grown. Doubling it would waste half of the memory.
const SPARE_PART: usize = 8;

/// The digest of a client's identity and the ID that it has chosen. Nobody finds an ID with the digest of another one.
type Key = [u8; 16];

/// The remembered writes of a cluster. Part of the machine's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RequestIds {
    /// Oldest first.
    writes: VecDeque<RememberedWrite>,
    /// The entries that ran them.
    by_key: BTreeMap<Key, Index>,
    /// The clients of these writes, with the bytes that each takes.
    clients: BTreeMap<Arc<str>, u64>,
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

/// What is known of a write with a request ID.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Known {
    /// It has not run.
    New,
    /// The entry that has run it, and the reply.
    Ran(Index, CommandReply),
    /// It must not run, for this reason.
    Refused(&'static str),
}

/// When writes are forgotten.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    /// How long a write is kept if there is room.
    pub(super) ttl_ms: u64,
}

impl RequestIds {
    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Looks for an earlier write. If there is none, makes room for this one.
    pub(super) fn look_up(
        &mut self,
        identity: &str,
        id: &str,
        data: &[u8],
        now_ms: u64,
        retention: Retention,
    ) -> Known {
        while self.forget_oldest(retention.ttl_ms, now_ms) {}
        if let Some(index) = self.by_key.get(&key(identity, id)) {
            let write = &self.writes[self.place_of(*index)];
            let is_same = write.data == XxHash3_64::oneshot(data);
            let ran = || Known::Ran(write.index, write.reply.clone().into());
            return if is_same { ran() } else { Known::Refused(REQUEST_ID_REUSED) };
        }
        while !self.has_room(identity) {
            if !self.forget_oldest(REQUEST_ID_MIN_KEPT_MS, now_ms) {
                return Known::Refused(REQUEST_IDS_FULL);
            }
        }
        Known::New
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
        let (data, reply) = (XxHash3_64::oneshot(data), KeptReply::of(reply));
        self.add(RememberedWrite { key: key(identity, id), index, time_ms, data, reply, client });
    }

    fn add(&mut self, write: RememberedWrite) {
        let size = write.size_bytes();
        let of_client = self.clients.entry(Arc::clone(&write.client)).or_insert_with(|| {
            let size = client_bytes(&write.client);
            self.bytes += size;
            size
        });
        *of_client += size;
        self.bytes += size;
        self.by_key.insert(write.key, write.index);
        if self.writes.len() == self.writes.capacity() {
            self.writes.reserve_exact(self.writes.len() / SPARE_PART + 1);
        }
        self.writes.push_back(write);
    }

    /// Forgets the oldest write if it has been kept for this time. Returns whether it was.
    fn forget_oldest(&mut self, kept_ms: u64, now_ms: u64) -> bool {
        let is_old = |write: &mut RememberedWrite| write.time_ms.saturating_add(kept_ms) <= now_ms;
        let Some(old) = self.writes.pop_front_if(is_old) else { return false };
        let size = old.size_bytes();
        self.by_key.remove(&old.key);
        self.bytes -= size;
        if let Some(of_client) = self.clients.get_mut(&old.client) {
            *of_client -= size;
            let rest = *of_client;
            if rest == client_bytes(&old.client) {
                self.clients.remove(&old.client);
                self.bytes -= rest;
            }
        }
        if self.writes.len() < self.writes.capacity() / 2 {
            self.writes.shrink_to(self.writes.len() + self.writes.len() / SPARE_PART);
        }
        true
    }

    fn place_of(&self, index: Index) -> usize {
        self.writes.binary_search_by_key(&index, |write| write.index).expect("each key has its write")
    }

    fn has_room(&self, identity: &str) -> bool {
        let of_one = self.clients.get(identity).copied().unwrap_or(0);
        of_one < MAX_BYTES_OF_ONE && self.bytes < MAX_BYTES
    }

    /// Whether a machine that has applied entries up to `last` can have these writes.
    pub(super) fn is_valid(&self, last: Index) -> bool {
        let is_ordered = self.writes.iter().map(|write| write.index).is_sorted_by(|a, b| a < b);
        is_ordered
            && self.by_key.len() == self.writes.len()
            && self.writes.back().is_none_or(|write| write.index <= last)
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

/// As the clients, and the writes with the number of the client of each. There may be a million writes, so they are not copied.
impl Serialize for RequestIds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let clients: Vec<&str> = self.clients.keys().map(|client| &**client).collect();
        (&clients, Numbered { writes: &self.writes, clients: &clients }).serialize(serializer)
    }
}

struct Numbered<'a> {
    writes: &'a VecDeque<RememberedWrite>,
    clients: &'a [&'a str],
}

impl Serialize for Numbered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // The client of each write is one of them.
        let number = |write: &RememberedWrite| self.clients.binary_search(&&*write.client).unwrap_or_default();
        serializer.collect_seq(self.writes.iter().map(|write| (number(write), write)))
    }
}

impl<'de> Deserialize<'de> for RequestIds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (clients, writes) = <(Vec<String>, Vec<(usize, RememberedWrite)>)>::deserialize(deserializer)?;
        let clients: Vec<Arc<str>> = clients.into_iter().map(Arc::from).collect();
        let mut ids = Self::default();
        for (number, write) in writes {
            let client = clients.get(number).ok_or_else(|| D::Error::custom("a request ID has no client"))?;
            ids.add(RememberedWrite { client: Arc::clone(client), ..write });
        }
        Ok(ids)
    }
}

/// The reply to a write that must not run.
pub(super) fn refusal(reason: &str) -> CommandReply {
    Err(CommandError::Refused(reason.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::protocol::REQUEST_ID_KEPT_MS;

    const DEFAULT: Retention = Retention { ttl_ms: REQUEST_ID_KEPT_MS };

    /// Sends a write whose reply is remembered if it is new.
    fn write(ids: &mut RequestIds, identity: &str, index: u64, now_ms: u64, reply: &CommandReply) -> Known {
        let id = index.to_string();
        let known = ids.look_up(identity, &id, b"", now_ms, DEFAULT);
        if known == Known::New {
            ids.remember((identity, &id), (Index(index), now_ms), b"", reply);
        }
        known
    }

    #[test]
    fn a_write_is_remembered_for_its_client_and_its_time() {
        let mut ids = RequestIds::default();
        assert_eq!(ids.look_up("ann", "1", b"data", 5, DEFAULT), Known::New);
        ids.remember(("ann", "1"), (Index(7), 5), b"data", &Ok("reply".into()));
        let ran = Known::Ran(Index(7), Ok("reply".into()));
        assert_eq!(ids.look_up("ann", "1", b"data", 4 + REQUEST_ID_KEPT_MS, DEFAULT), ran);
        assert!(matches!(ids.look_up("ann", "1", b"other", 6, DEFAULT), Known::Refused(_)));
        assert_eq!(ids.look_up("bob", "1", b"data", 6, DEFAULT), Known::New);
        assert_eq!(ids.look_up("an", "n1", b"data", 6, DEFAULT), Known::New);
        assert!(ids.is_valid(Index(7)) && !ids.is_valid(Index(6)));
        assert_eq!(ids.look_up("ann", "1", b"data", 5 + REQUEST_ID_KEPT_MS, DEFAULT), Known::New);
        assert_eq!(ids, RequestIds::default());
    }

    #[test]
    fn a_snapshot_has_the_same_writes_and_the_same_room() {
        let mut ids = RequestIds::default();
        let replies = [Ok("short".into()), Ok(vec![7; 500].into()), refusal("no")];
        for (index, reply) in (1..).zip(replies.iter().cycle().take(9)) {
            write(&mut ids, ["bob", "ann"][index as usize % 2], index, 5, reply);
        }
        let decoded = codec::decode::<RequestIds>(&codec::encode(&ids)).unwrap();
        assert!(decoded == ids && decoded.is_valid(Index(9)));
        let without_client = codec::encode(&(Vec::<String>::new(), vec![(0_usize, &ids.writes[0])]));
        assert!(codec::decode::<RequestIds>(&without_client).is_err());
    }

    #[test]
    fn without_room_the_oldest_are_forgotten_but_none_too_early() {
        let mut ids = RequestIds::default();
        let reply = Ok(vec![0; MAX_BYTES as usize / 16].into());
        let mut add = |identity: &str, index: u64, now_ms: u64| write(&mut ids, identity, index, now_ms, &reply);
        let full = Known::Refused(REQUEST_IDS_FULL);
        assert!((1..=12).all(|index| add("ann", index, 0) == Known::New));
        assert_eq!(add("ann", 13, REQUEST_ID_MIN_KEPT_MS - 1), full, "one client leaves room for others");
        assert!((14..=17).all(|index| add("bob", index, 1) == Known::New));
        assert_eq!(add("cid", 18, REQUEST_ID_MIN_KEPT_MS - 1), full, "all room is taken");
        assert!(matches!(add("ann", 1, REQUEST_ID_MIN_KEPT_MS), Known::Ran(Index(1), _)), "a known one needs no room");
        assert_eq!(add("cid", 18, REQUEST_ID_MIN_KEPT_MS), Known::New);
        assert!(
            matches!(add("ann", 2, REQUEST_ID_MIN_KEPT_MS), Known::Ran(Index(2), _)),
            "no more than needed are gone"
        );
        assert_eq!(add("ann", 1, REQUEST_ID_MIN_KEPT_MS), Known::New);
    }

    #[test]
    fn a_client_makes_thousands_of_calls_a_second_without_a_refusal() {
        const CALLS_PER_SECOND: u64 = 5_000;
        let mut ids = RequestIds::default();
        let reply = Ok("a short reply".into());
        for index in 1..=CALLS_PER_SECOND * 150 {
            let now_ms = index * 1_000 / CALLS_PER_SECOND;
            assert_eq!(write(&mut ids, "zraft://client/web", index, now_ms, &reply), Known::New, "after {now_ms} ms");
        }
        assert!(ids.bytes <= MAX_BYTES_OF_ONE + WRITE_BYTES);
    }
}
