//! Streams of events: cursors, and the pages in which consumers read them.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::types::Index;
use crate::util::text::is_blank;

/// Maximum number of streams of a component, including those of its tables.
pub const MAX_STREAMS: usize = 64;

/// Maximum size of the name of a stream, an endpoint, a secret or a push, in bytes.
pub const MAX_PLAIN_NAME_BYTES: usize = 64;

/// A position in the streams of a cluster: after all events of one entry of its log. Store it as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// Changes with each restore and forced recovery, after which an index can stand for other events.
    pub(crate) timeline: u64,
    pub(crate) index: Index,
}

/// Where a consumer begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Start {
    /// With the oldest event that is kept, and that is not from before the stream has last begun anew.
    Oldest,
    /// After all writes that were acknowledged before.
    Now,
    /// After this cursor.
    After(Cursor),
}

/// Text that is not a cursor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a cursor: one looks like 5f0c2a9e41d7b386-19, and comes from an event or an export")]
#[non_exhaustive]
pub struct ParseCursorError;

/// A stream of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StreamInfo {
    /// Its name.
    pub name: String,
    /// Its permitted readers, in words.
    pub readers: String,
    /// Whether it has the changes of the table of that name.
    pub is_table: bool,
    /// The oldest cursor from which it continues without a gap.
    pub oldest: Cursor,
    /// The size of the events that are kept, in bytes.
    pub size_bytes: u64,
}

/// The streams that a client may read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Streams {
    /// The cursor after all writes that were acknowledged before the request.
    pub now: Cursor,
    /// The streams, in the order of their declaration.
    pub streams: Vec<StreamInfo>,
}

/// Why a stream cannot be read. Other peers would say the same.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StreamRefusal {
    /// The component declares no such stream.
    #[error("the component has no stream of that name; `zraft events` lists those that it has")]
    NoSuchStream,
    /// The stream is not for anonymous callers.
    #[error("this stream needs a token or a client certificate")]
    Unauthenticated,
    /// The stream is for other readers.
    #[error("this stream is only for {0}")]
    Forbidden(String),
    /// The stream cannot continue at the cursor without a gap.
    #[error("{0}; start again, or export the table again if you keep a copy of one")]
    Expired(Expiry),
}

/// Why a cursor is no longer valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Expiry {
    /// Events after it were deleted, because of their age or size.
    #[default]
    #[error("events after the cursor are no longer kept")]
    Retention,
    /// An upgrade has added the stream, or has changed the types of its table.
    #[error("an upgrade after the cursor has begun the stream anew")]
    Upgrade,
    /// One entry has changed too many rows.
    #[error("an entry after the cursor has changed more than a stream can carry")]
    TooLarge,
    /// It is from another cluster, or from before a restore or a forced recovery.
    #[error("the cursor is from another cluster, or from before a restore or a recovery")]
    Timeline,
}

/// A request for the events after a position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct ReadEvents {
    /// The stream's name.
    pub stream: String,
    /// The position.
    pub start: Start,
    /// The [ID of a format](Page::format_id) that the client already has.
    pub known_format: u64,
    /// How long the node may wait for events. With zero, the answer has all acknowledged writes, up to a page's size.
    pub wait_ms: u64,
}

/// All events between two cursors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Page {
    /// The position before the events.
    pub after: Cursor,
    /// The last entry that the page covers.
    pub through: Index,
    /// Identifies the format.
    pub format_id: u64,
    /// The types of a service's events. Empty for a backend, and if the client has them.
    pub format: Bytes,
    /// The entries, as [`Record`]s.
    #[serde(with = "codec::shared")]
    pub records: Bytes,
}

/// The events that one entry has added to one stream. Pages and the state have the same encoding, so a node only copies
/// bytes: the index and the time in 8 bytes each and the size of the rest in 4, and then each event after its size in 4
/// bytes. Numbers are little-endian.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Record {
    /// The entry.
    pub index: Index,
    /// Its time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Its events, in the order in which they were emitted.
    pub events: Vec<Bytes>,
}

impl Cursor {
    /// The last entry whose events precede the cursor.
    #[must_use]
    pub fn index(self) -> Index {
        self.index
    }

    /// The cursor of another entry of the same log, such as that of an export.
    #[must_use]
    pub fn at(self, index: Index) -> Self {
        Self { index, ..self }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.timeline, self.index)
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let text = text.trim_matches(is_blank);
        let parse = || {
            let (timeline, index) = text.split_once('-').filter(|(timeline, _)| timeline.len() == 16)?;
            Some(Self { timeline: u64::from_str_radix(timeline, 16).ok()?, index: Index(index.parse().ok()?) })
        };
        parse().ok_or(ParseCursorError)
    }
}

/// Reads `start`, `now` or a cursor.
impl FromStr for Start {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        match text.trim_matches(is_blank) {
            "start" => Ok(Self::Oldest),
            "now" => Ok(Self::Now),
            cursor => cursor.parse().map(Self::After),
        }
    }
}

impl Page {
    /// A node adds no further entry to a page of this size.
    pub const FULL_BYTES: usize = 256 << 10;
}

impl Record {
    const HEADER_BYTES: usize = 20;

    /// Appends a record to `out`.
    pub(crate) fn write<'a>(out: &mut Vec<u8>, index: Index, time_ms: u64, events: impl Iterator<Item = &'a Bytes>) {
        let size = |bytes: usize| u32::try_from(bytes).expect("the events of an entry are limited").to_le_bytes();
        out.extend_from_slice(&index.0.to_le_bytes());
        out.extend_from_slice(&time_ms.to_le_bytes());
        out.extend_from_slice(&size(0));

        let start = out.len();
        for event in events {
            out.extend_from_slice(&size(event.len()));
            out.extend_from_slice(event);
        }
        let body_bytes = out.len() - start;
        out[start - 4..start].copy_from_slice(&size(body_bytes));
    }

    /// The index and the size of the first record. `None` unless there is a whole one.
    pub(crate) fn peek(mut records: &[u8]) -> Option<(Index, usize)> {
        let (index, _time_ms) = (records.try_get_u64_le().ok()?, records.try_get_u64_le().ok()?);
        let body_bytes = records.try_get_u32_le().ok()? as usize;
        (body_bytes <= records.len()).then_some((Index(index), Self::HEADER_BYTES + body_bytes))
    }

    /// Removes the first record. `None` unless there is a valid one.
    #[must_use]
    pub fn take(records: &mut Bytes) -> Option<Self> {
        let (index, size_bytes) = Self::peek(records)?;
        let time_ms = (&records[size_of::<u64>()..]).get_u64_le();

        let mut events = Vec::with_capacity(1);
        let mut rest = &records[Self::HEADER_BYTES..size_bytes];
        while !rest.is_empty() {
            let event_bytes = rest.try_get_u32_le().ok()? as usize;
            events.push(records.slice_ref(rest.split_off(..event_bytes)?));
        }
        records.advance(size_bytes);
        Some(Self { index, time_ms, events })
    }
}

/// Checks the name of a stream, an endpoint, a secret or a push. Such names appear in URLs, files and metrics.
pub(crate) fn check_plain_name(what: &str, name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_plain && name.len() <= MAX_PLAIN_NAME_BYTES && name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    let shown: String = name.chars().take(MAX_PLAIN_NAME_BYTES).flat_map(char::escape_default).collect();
    Err(format!(
        "\"{shown}\" cannot name {what}: use 1 to {MAX_PLAIN_NAME_BYTES} letters, digits, '-', '_' or '.', and begin \
         with a letter or a digit"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_as_text() {
        let cursor = Cursor { timeline: 0xab, index: Index(19) };
        assert_eq!(cursor.to_string(), "00000000000000ab-19");
        assert_eq!(cursor.to_string().parse(), Ok(Start::After(cursor)));
        assert_eq!(format!("\u{feff}{cursor}\r\n").parse(), Ok(cursor));
        assert_eq!("now\r".parse(), Ok(Start::Now));
        for wrong in ["", "19", "ab-19", "00000000000000ab-", "00000000000000ab-1-9", "Now"] {
            assert_eq!(wrong.parse::<Start>(), Err(ParseCursorError), "{wrong}");
        }
    }

    #[test]
    fn only_whole_records_are_read() {
        let record = Record { index: Index(3), time_ms: 4, events: vec![Bytes::new(), Bytes::from_static(b"ab")] };
        let mut bytes = Vec::new();
        Record::write(&mut bytes, record.index, record.time_ms, record.events.iter());
        assert_eq!(Record::take(&mut bytes.clone().into()), Some(record));
        assert!((0..bytes.len()).all(|end| Record::take(&mut bytes[..end].to_vec().into()).is_none()));

        bytes[Record::HEADER_BYTES] = 7;
        assert_eq!(Record::take(&mut bytes.into()), None, "an event reaches beyond its record");
    }
}
