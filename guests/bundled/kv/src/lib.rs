//! An ordered key-value store, replicated by zraft.
//!
//! Every entry records the log index of its last change, for compare-and-set and as a fencing token. An entry written
//! by an ephemeral command is removed when its session ends.
//!
//! # Trigger keys
//!
//! A *folder* is a key prefix that ends with a slash. A write reports its key and all folders that contain it as
//! changed. For `a/b/c` these are `a/b/`, `a/` and the root, which is the empty key. A get watches its key. A range
//! watches the deepest folder that contains the whole range, so its trigger can fire for a change near the range, but
//! never misses one inside it. Only the first [`MAX_FOLDERS`] levels count.
//!
//! # Size
//!
//! A put is refused if it would grow the store beyond what the cluster's memory budget allows. Gets and deletes always
//! work. The size is computed from the entries alone, because an instance's actual memory usage depends on its history.

/// The wire format, shared with the client library.
#[path = "../../../../src/client/kv_api.rs"]
pub mod api;
mod key;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use api::{KvCommand, KvEntry, KvExpected, KvQuery, KvReply, MAX_KEY_BYTES, MAX_RANGE_BYTES, MAX_RANGE_ENTRIES};
use key::Key;
use serde::{Serialize, Serializer};
use zraft_backend::{Apply, Backend, Bincode, Origin, Query, RecordReader, RecordWriter, Snapshot};

/// Maximum depth of the folders that have trigger keys, not counting the root.
pub const MAX_FOLDERS: usize = 8;

/// Upper bound on an entry's memory overhead beyond its key and value: its slot in a half-empty tree node, plus
/// allocator overhead.
const ENTRY_BYTES: u64 = 256;

/// The additional overhead of an ephemeral entry, apart from a second copy of its key. It assumes the worst case, in
/// which the entry is the only one in its session.
const OWNED_BYTES: u64 = 512;

/// The error for a put that does not fit.
const FULL: &str = "the store is full: delete something first, or move to a cluster with a larger memory budget";

/// The store. The other fields are derived from `entries`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Kv {
    entries: BTreeMap<Key, Stored>,
    /// The keys of each session's ephemeral entries.
    owned: BTreeMap<u64, BTreeSet<Key>>,
    /// The sum of [`Stored::size_bytes`].
    size_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Stored {
    value: Vec<u8>,
    index: u64,
    session: Option<u64>,
}

impl Stored {
    /// Returns the entry's contribution to the size of the store.
    fn size_bytes(&self, key: &Key) -> u64 {
        let key_bytes = key.as_bytes().len() as u64;
        let owned_bytes = self.session.map_or(0, |_| key_bytes + OWNED_BYTES);
        key_bytes + self.value.len() as u64 + ENTRY_BYTES + owned_bytes
    }
}

impl Backend for Kv {
    const VERSION: &'static str = "kv 1";
    type Codec = Bincode;
    type Command = KvCommand;
    type Query = KvQuery;
    type Reply = KvReply;

    fn init(config: &[u8]) -> Result<Self, String> {
        if config.is_empty() { Ok(Self::default()) } else { Err("the kv backend takes no config".to_owned()) }
    }

    fn apply(&mut self, command: KvCommand, at: &mut Apply) -> Result<KvReply, String> {
        match command {
            KvCommand::Put { key, value } => self.put(key.into(), value, at),
            KvCommand::Delete { key } => self.delete(&key.into(), at),
            KvCommand::CompareAndSet { key, expected, new } => self.compare_and_set(key.into(), &expected, new, at),
        }
    }

    fn query(&self, query: KvQuery, at: &mut Query) -> Result<KvReply, String> {
        match query {
            KvQuery::Get { key } => {
                let key = Key::from(key);
                let entry = self.entry(&key);
                at.watch(key);
                Ok(KvReply::Entry(entry))
            }
            KvQuery::Range { start, end, limit } => {
                at.watch(folder_of_range(&start, end.as_deref()));
                Ok(self.range(start, end, limit))
            }
        }
    }

    fn expire_session(&mut self, session: u64, at: &mut Apply) {
        for key in self.owned.remove(&session).unwrap_or_default() {
            let stored = self.entries.remove(&key);
            self.size_bytes -= stored.map_or(0, |stored| stored.size_bytes(&key));
            report_changed(key, at);
        }
    }
}

impl Kv {
    fn put(&mut self, key: Key, value: Vec<u8>, at: &mut Apply) -> Result<KvReply, String> {
        let key_bytes = key.as_bytes().len();
        if !(1..=MAX_KEY_BYTES).contains(&key_bytes) {
            return Err(format!("a key has 1 to {MAX_KEY_BYTES} bytes, this one {key_bytes}"));
        }
        let (index, session) = (at.index(), at.session());
        match self.entries.get_mut(&key) {
            // The common case, which does not need to copy the key.
            Some(stored) if stored.session == session => {
                // Overwriting the old value is faster than freeing its memory, which is not in the CPU cache either.
                if stored.value.len() == value.len() {
                    stored.value.copy_from_slice(&value);
                } else {
                    let (before, after) = (stored.value.len() as u64, value.len() as u64);
                    self.size_bytes = resized(self.size_bytes, before, after, at)?;
                    stored.value = value;
                }
                stored.index = index;
            }
            replaced => {
                let before = replaced.map_or(0, |stored| stored.size_bytes(&key));
                let stored = Stored { value, index, session };
                resized(self.size_bytes, before, stored.size_bytes(&key), at)?;
                self.insert(key.clone(), stored);
            }
        }
        report_changed(key, at);
        Ok(KvReply::Written { index: at.index() })
    }

    fn delete(&mut self, key: &Key, at: &mut Apply) -> Result<KvReply, String> {
        let Some((key, stored)) = self.entries.remove_entry(key) else {
            return Ok(KvReply::Deleted { existed: false });
        };
        self.size_bytes -= stored.size_bytes(&key);
        self.disown(&key, stored.session);
        report_changed(key, at);
        Ok(KvReply::Deleted { existed: true })
    }

    fn compare_and_set(
        &mut self,
        key: Key,
        expected: &KvExpected,
        new: Option<Vec<u8>>,
        at: &mut Apply,
    ) -> Result<KvReply, String> {
        let stored = self.entries.get(&key);
        let matches = match expected {
            KvExpected::Absent => stored.is_none(),
            KvExpected::Value(value) => stored.is_some_and(|stored| stored.value == *value),
            KvExpected::Index(index) => stored.is_some_and(|stored| stored.index == *index),
        };
        match new {
            _ if !matches => Ok(KvReply::Conflict { current: self.entry(&key) }),
            Some(value) => self.put(key, value, at),
            None => self.delete(&key, at),
        }
    }

    fn insert(&mut self, key: Key, stored: Stored) {
        if let Some(session) = stored.session {
            self.owned.entry(session).or_default().insert(key.clone());
        }
        let session = stored.session;
        self.size_bytes += stored.size_bytes(&key);
        match self.entries.entry(key) {
            Entry::Vacant(place) => drop(place.insert(stored)),
            Entry::Occupied(mut place) => {
                let before = place.insert(stored);
                self.size_bytes -= before.size_bytes(place.key());
                if before.session != session {
                    let key = place.key().clone();
                    self.disown(&key, before.session);
                }
            }
        }
    }

    fn disown(&mut self, key: &Key, session: Option<u64>) {
        let Some(session) = session else { return };
        let Some(keys) = self.owned.get_mut(&session) else { return };
        keys.remove(key);
        if keys.is_empty() {
            self.owned.remove(&session);
        }
    }

    fn entry(&self, key: &Key) -> Option<KvEntry> {
        self.entries.get_key_value(key).map(to_entry)
    }

    fn range(&self, start: Vec<u8>, end: Option<Vec<u8>>, limit: u32) -> KvReply {
        let (start, end) = (Key::from(start), end.map(Key::from));
        // BTreeMap::range panics on a range that ends before it starts.
        if end.as_ref().is_some_and(|end| *end <= start) {
            return KvReply::Entries { entries: Vec::new(), more: false };
        }
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        let mut rest = self.entries.range((Bound::Included(start), end)).peekable();
        let limit = MAX_RANGE_ENTRIES.min(limit as usize);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while entries.len() < limit && bytes < MAX_RANGE_BYTES {
            let Some(entry) = rest.next().map(to_entry) else { break };
            bytes += entry.key.len() + entry.value.len();
            entries.push(entry);
        }
        KvReply::Entries { entries, more: rest.peek().is_some() }
    }
}

/// Returns the size of the store after an item changes from `before` to `after` bytes, or an error if it does not fit.
/// A change that does not grow the store is never refused.
fn resized(size_bytes: u64, before: u64, after: u64, at: &Apply) -> Result<u64, String> {
    let resized_bytes = size_bytes - before + after;
    if after > before && resized_bytes > at.max_state_bytes() { Err(FULL.to_owned()) } else { Ok(resized_bytes) }
}

fn to_entry((key, stored): (&Key, &Stored)) -> KvEntry {
    KvEntry { key: key.as_bytes().to_vec(), value: stored.value.clone(), index: stored.index, session: stored.session }
}

/// Returns the lengths of the folders that contain `key`, starting with the root.
fn folders(key: &[u8]) -> impl Iterator<Item = usize> {
    let slashes = key.iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(position, _)| position + 1);
    std::iter::once(0).chain(slashes.take(MAX_FOLDERS)).filter(|length| *length < key.len())
}

fn report_changed(key: Key, at: &mut Apply) {
    for length in folders(key.as_bytes()) {
        at.changed(&key.as_bytes()[..length]);
    }
    at.changed(key);
}

/// Returns the deepest folder that contains every key from `start` (inclusive) to `end` (exclusive).
fn folder_of_range(start: &[u8], end: Option<&[u8]>) -> Vec<u8> {
    let Some(end) = end else { return Vec::new() };
    // All keys in the range start with the common prefix of its bounds. If the range is a prefix scan, `end` differs
    // from the prefix in the last byte. That byte might be the folder's slash, so the whole prefix counts as common.
    let common = match api::prefix_end(start) {
        Some(of_start) if of_start == end => start.len(),
        _ => start.iter().zip(end).take_while(|(left, right)| left == right).count(),
    };
    let slashes =
        start[..common].iter().enumerate().filter(|(_, byte)| **byte == b'/').map(|(position, _)| position + 1);
    let length = slashes.take(MAX_FOLDERS).last().unwrap_or(0);
    start[..length].to_vec()
}

/// The progress of writing a snapshot.
#[derive(Debug, Default)]
pub struct Reader {
    last: Option<Key>,
    records: RecordWriter,
}

/// Borrowed bytes of an entry. A tuple of these and the entry's other fields encodes like a [`KvEntry`], without a
/// copy.
struct Piece<'a>(&'a [u8]);

impl Serialize for Piece<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

impl Snapshot for Kv {
    type Reader = Reader;
    type Writer = (Kv, RecordReader);

    fn next_chunk(&self, reader: &mut Reader, max_bytes: usize) -> Option<Vec<u8>> {
        let start = reader.last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut entries = self.entries.range::<Key, _>((start, Bound::Unbounded));
        let mut last = None;
        while reader.records.pending_bytes() < max_bytes {
            let Some((key, Stored { value, index, session })) = entries.next() else { break };
            reader.records.push(&(Piece(key.as_bytes()), Piece(value), index, session));
            last = Some(key);
        }
        if let Some(last) = last {
            reader.last = Some(last.clone());
        }
        reader.records.take(max_bytes)
    }

    fn begin(_origin: &Origin) -> Result<(Kv, RecordReader), String> {
        Ok(Default::default())
    }

    fn take_chunk((kv, records): &mut (Kv, RecordReader), chunk: Vec<u8>) -> Result<(), String> {
        records.feed(&chunk, |KvEntry { key, value, index, session }| {
            kv.insert(key.into(), Stored { value, index, session });
            Ok(())
        })
    }

    fn finish((kv, records): (Kv, RecordReader)) -> Result<Kv, String> {
        records.finish()?;
        Ok(kv)
    }
}

/// A put performs eight allocations, which take a third of its time with Rust's default WebAssembly allocator.
#[cfg(target_arch = "wasm32")]
#[global_allocator]
static ALLOCATOR: zraft_backend::Allocator = zraft_backend::Allocator::new();

zraft_backend::export!(Kv);

#[cfg(test)]
mod tests;
