//! The key layout of a service's state. The first byte of a key gives its kind, so one ordered map holds everything,
//! and a snapshot is just all entries in order.
//!
//! | key | value |
//! |---|---|
//! | 1, key | the component's data |
//! | 2, key | the lifetime of that key: a tag, and the session or the time |
//! | 3, session, key | nothing: the key ends with that session |
//! | 4, time, key | nothing: the key ends at that time |
//! | 5, name | a timer: its time, and its data |
//! | 6, time, name | nothing: that timer is due at that time |
//! | 7, session | an open session: how many keys end with it |
//! | 8 | how many of the next timers run one per entry (`events`) |
//! | 8, 0, name | that timer has failed: how often, since when, and why |
//! | 8, 1 | how many timers have failed |
//! | 8, 2 | the catalog of indexes |
//! | 8, 3, table | how far that table is prepared for an upgrade |
//! | 8, 4, ID, key in the index, key of the row | an entry of that index: the length of the first key, in 2 bytes |
//! | 8, 5, import, part | the size of an unfinished import up to that part; with a further number, a chunk of its items |
//! | 8, 6, stream, 0, index, part | a part of the segment of events that ends at that entry (`segments`) |
//! | 8, 7, endpoint | how many requests to that endpoint are pending |
//! | 8, 8, ID | a pending request (`requests`) |
//! | 8, 9 | the last ID (`ids`) |
//! | 8, 10 | the size of all segments of events, which the quota does not count |
//! | 8, 11, digest | nothing: a webhook with that kind and ID has arrived (`webhooks`) |
//! | 8, 12, time, digest | nothing: it has arrived at that time |
//! | 8, 13, name | why the request of that timer has no final response (`unanswered`) |
//! | 8, 14, ID | nothing: that pending request is cancelled |
//! | 8, 15 | the last ID before the current pause of sending |
//! | 9 | the [`Counters`] |
//!
//! Sessions, times and counts are big-endian 64-bit numbers, so their keys sort numerically. An ID has 32 bits.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::component::Key;
use crate::protocol::{DataRead, Lifetime, TimerFailure};
use crate::service::{KeyRange, StoreError};

pub(in crate::service) const DATA: u8 = 1;
pub(in crate::service) const LIFETIME: u8 = 2;
pub(in crate::service) const SESSION_KEY: u8 = 3;
pub(in crate::service) const EXPIRY: u8 = 4;
pub(in crate::service) const TIMER: u8 = 5;
pub(in crate::service) const TIMER_TIME: u8 = 6;
pub(in crate::service) const SESSION: u8 = 7;
/// Whatever came after the first version: the counters must stay last.
const OTHER: u8 = 8;
pub(in crate::service) const COUNTERS: u8 = 9;

pub(in crate::service) const LONE_TIMERS: Key = Key::from_static(&[OTHER]);
pub(in crate::service) const TIMER_FAILURE: Key = Key::from_static(&[OTHER, 0]);
pub(in crate::service) const FAILING_TIMERS: Key = Key::from_static(&[OTHER, 1]);
pub(in crate::service) const CATALOG: Key = Key::from_static(&[OTHER, 2]);
pub(in crate::service) const STAGED: Key = Key::from_static(&[OTHER, 5]);
const PROGRESS: &[u8] = &[OTHER, 3];
pub(in crate::service) const INDEX_ENTRY: &[u8] = &[OTHER, 4];
/// The size of what precedes the keys in an entry of an index.
pub(in crate::service) const INDEX_PREFIX_BYTES: usize = INDEX_ENTRY.len() + size_of::<u32>();
pub(in crate::service) const LAST_ID: Key = Key::from_static(&[OTHER, 9]);
pub(in crate::service) const SEGMENT: &[u8] = &[OTHER, 6];
pub(in crate::service) const PENDING_COUNT: &[u8] = &[OTHER, 7];
pub(in crate::service) const REQUEST: &[u8] = &[OTHER, 8];
pub(in crate::service) const SEGMENT_BYTES: Key = Key::from_static(&[OTHER, 10]);
pub(in crate::service) const DELIVERY: &[u8] = &[OTHER, 11];
pub(in crate::service) const DELIVERY_TIME: &[u8] = &[OTHER, 12];
pub(in crate::service) const UNKNOWN_REASON: &[u8] = &[OTHER, 13];
pub(in crate::service) const CANCELLED: &[u8] = &[OTHER, 14];
pub(in crate::service) const PAUSED_AFTER: Key = Key::from_static(&[OTHER, 15]);
/// The size of a kind and a number.
pub(in crate::service) const NUMBERED_BYTES: usize = 1 + size_of::<u64>();
/// The size of the entry of an open session.
pub(in crate::service) const SESSION_BYTES: u64 = (NUMBERED_BYTES + size_of::<u64>()) as u64;
/// The key of the counters, which sorts after all others.
pub(in crate::service) const END: Key = Key::from_static(&[COUNTERS]);

const ENDS_WITH_SESSION: u8 = 0;
const ENDS_AT_TIME: u8 = 1;

/// Totals that would otherwise require a scan of the whole state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::service) struct Counters {
    /// The size of all keys and values in bytes, including the host's but excluding this entry.
    pub(in crate::service) bytes: u64,
    /// The number of timers.
    pub(in crate::service) timers: u64,
}

impl Counters {
    pub(in crate::service) fn encode(self) -> Bytes {
        [self.bytes, self.timers].map(u64::to_be_bytes).concat().into()
    }

    pub(in crate::service) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        match (number(value, 0), number(value, 8)) {
            (Some(bytes), Some(timers)) if value.len() == 16 => Ok(Self { bytes, timers }),
            _ => Err(damaged("the counters")),
        }
    }
}

/// Builds a key from a kind and a name.
pub(in crate::service) fn named(kind: u8, name: &[u8]) -> Key {
    let mut key = Vec::with_capacity(1 + name.len());
    key.push(kind);
    key.extend_from_slice(name);
    key.into_boxed_slice().into()
}

/// A key that is only looked up, and so rarely needs an allocation.
pub(in crate::service) type InlineKey = SmallVec<u8, 64>;

/// Like [`named`], for a lookup.
pub(in crate::service) fn named_inline(kind: u8, name: &[u8]) -> InlineKey {
    let mut key = InlineKey::from([kind]);
    key.extend(name);
    key
}

/// Builds a key from a kind and a number.
pub(in crate::service) fn numbered(kind: u8, number: u64) -> Key {
    numbered_and_named(kind, number, &[])
}

/// Builds a key from a kind, a number and a name.
pub(in crate::service) fn numbered_and_named(kind: u8, number: u64, name: &[u8]) -> Key {
    [&[kind], &number.to_be_bytes()[..], name].concat().into()
}

/// Splits a key that [`numbered_and_named`] built.
pub(in crate::service) fn number_and_name(key: &Key) -> Result<(u64, Key), StoreError> {
    number(key, 1).map(|number| (number, key.slice(9..))).ok_or_else(|| damaged("a key"))
}

/// The key of the index entry that points from a lifetime back to the key that has it.
pub(in crate::service) fn reference(key: &[u8], lifetime: Lifetime) -> Key {
    match lifetime {
        Lifetime::Session(session) => numbered_and_named(SESSION_KEY, session, key),
        Lifetime::Until(time_ms) => numbered_and_named(EXPIRY, time_ms, key),
    }
}

pub(in crate::service) fn encode_lifetime(lifetime: Lifetime) -> Bytes {
    match lifetime {
        Lifetime::Session(session) => numbered(ENDS_WITH_SESSION, session),
        Lifetime::Until(time_ms) => numbered(ENDS_AT_TIME, time_ms),
    }
}

pub(in crate::service) fn decode_lifetime(value: &[u8]) -> Result<Lifetime, StoreError> {
    match (value.first(), number(value, 1)) {
        (Some(&ENDS_WITH_SESSION), Some(session)) if value.len() == 9 => Ok(Lifetime::Session(session)),
        (Some(&ENDS_AT_TIME), Some(time_ms)) if value.len() == 9 => Ok(Lifetime::Until(time_ms)),
        _ => Err(damaged("a lifetime")),
    }
}

pub(in crate::service) fn encode_timer(at_ms: u64, data: &[u8]) -> Bytes {
    [&at_ms.to_be_bytes(), data].concat().into()
}

pub(in crate::service) fn decode_timer(value: &Bytes) -> Result<(u64, Bytes), StoreError> {
    number(value, 0).map(|at_ms| (at_ms, value.slice(8..))).ok_or_else(|| damaged("a timer"))
}

pub(in crate::service) fn timer_failure(name: &str) -> Key {
    [&TIMER_FAILURE, name.as_bytes()].concat().into()
}

pub(in crate::service) fn encode_failure(TimerFailure { attempts, since_ms, reason }: &TimerFailure) -> Bytes {
    [&attempts.to_be_bytes(), &since_ms.to_be_bytes(), reason.as_bytes()].concat().into()
}

pub(in crate::service) fn decode_failure(value: &[u8]) -> Result<TimerFailure, StoreError> {
    let decode = || {
        let reason = std::str::from_utf8(value.get(16..)?).ok()?.to_owned();
        Some(TimerFailure { attempts: number(value, 0)?, since_ms: number(value, 8)?, reason })
    };
    decode().ok_or_else(|| damaged("a timer's failure"))
}

/// Whether a key is the catalog, the progress of a table, or an entry of an index.
pub fn is_of_indexes(key: &[u8]) -> bool {
    [&CATALOG, PROGRESS, INDEX_ENTRY].iter().any(|prefix| key.starts_with(prefix))
}

pub(in crate::service) fn progress(table: &str) -> Key {
    [PROGRESS, table.as_bytes()].concat().into()
}

pub(in crate::service) fn index_entry(id: u32, index_key: &[u8], row_key: &[u8]) -> Key {
    [INDEX_ENTRY, &id.to_be_bytes(), index_key, row_key].concat().into()
}

pub(in crate::service) fn encode_index_value(index_key_bytes: usize) -> Bytes {
    let length = u16::try_from(index_key_bytes).expect("an entry of an index is no longer than a key");
    Bytes::copy_from_slice(&length.to_be_bytes())
}

/// The key of the row that an entry of an index points to.
pub(in crate::service) fn indexed_row<'a>(entry: &'a [u8], value: &[u8]) -> Result<&'a [u8], StoreError> {
    let index_key_bytes = value.try_into().ok().map(u16::from_be_bytes);
    let row_key = index_key_bytes.and_then(|bytes| entry.get(INDEX_PREFIX_BYTES + usize::from(bytes)..));
    row_key.ok_or_else(|| damaged("an index"))
}

pub(in crate::service) fn encode_count(count: u64) -> Bytes {
    Bytes::copy_from_slice(&count.to_be_bytes())
}

pub(in crate::service) fn decode_count(value: &[u8]) -> Result<u64, StoreError> {
    number(value, 0).filter(|_| value.len() == 8).ok_or_else(|| damaged("a count"))
}

pub(in crate::service) fn count_or_zero(value: Option<&Bytes>) -> Result<u64, StoreError> {
    value.map_or(Ok(0), |count| decode_count(count))
}

/// All keys that begin with a prefix.
pub(in crate::service) fn all(prefix: Key) -> KeyRange {
    KeyRange { end: DataRead::end_of(&prefix), start: prefix }
}

/// All keys of a kind that begin with a time, up to and including this one.
pub(in crate::service) fn up_to_time(kind: u8, time_ms: u64) -> KeyRange {
    KeyRange { start: named(kind, &[]), end: all(numbered(kind, time_ms)).end }
}

/// Maps a range of the component's keys to the host's keys of this kind.
pub(in crate::service) fn inside(kind: u8, range: &KeyRange) -> KeyRange {
    let end = range.end.as_ref().map_or_else(|| vec![kind + 1].into(), |end| named(kind, end));
    KeyRange { start: named(kind, &range.start), end: Some(end) }
}

/// Checks that an entry is valid for the kind of its key.
pub(in crate::service) fn check(key: &Key, value: &Bytes) -> Result<(), StoreError> {
    match key.first() {
        Some(&DATA) => Ok(()),
        Some(&LIFETIME) => decode_lifetime(value).map(|_| ()),
        Some(&(SESSION_KEY | EXPIRY | TIMER_TIME)) if value.is_empty() => number_and_name(key).map(|_| ()),
        Some(&TIMER) if std::str::from_utf8(&key[1..]).is_ok() => decode_timer(value).map(|_| ()),
        Some(&SESSION) if key.len() == 9 => decode_count(value).map(|_| ()),
        Some(&OTHER) if [LONE_TIMERS, FAILING_TIMERS, LAST_ID, SEGMENT_BYTES, PAUSED_AFTER].contains(key) => {
            decode_count(value).map(|_| ())
        }
        Some(&OTHER) if key.starts_with(PENDING_COUNT) => decode_count(value).map(|_| ()),
        Some(&OTHER) if [SEGMENT, REQUEST, DELIVERY, DELIVERY_TIME].iter().any(|it| key.starts_with(it)) => Ok(()),
        Some(&OTHER) if key.starts_with(UNKNOWN_REASON) => Ok(()),
        Some(&OTHER) if key.starts_with(CANCELLED) => decode_count(&key[CANCELLED.len()..]).map(|_| ()),
        Some(&OTHER) if key[1] == TIMER_FAILURE[1] && std::str::from_utf8(&key[2..]).is_ok() => {
            decode_failure(value).map(|_| ())
        }
        Some(&OTHER) if *key == CATALOG || key.starts_with(PROGRESS) || key.starts_with(&STAGED) => Ok(()),
        Some(&OTHER) if key.starts_with(INDEX_ENTRY) => indexed_row(key, value).map(|_| ()),
        Some(&COUNTERS) if key.len() == 1 => Counters::decode(value).map(|_| ()),
        _ => Err(damaged("an entry")),
    }
}

/// The error for an entry that this program cannot have written.
pub(in crate::service) fn damaged(what: &str) -> StoreError {
    StoreError::Host(format!("{what} of the service's state is damaged"))
}

pub(in crate::service) fn number(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..at + 8)?.try_into().ok().map(u64::from_be_bytes)
}
