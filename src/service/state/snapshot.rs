//! The snapshot format of a state: one version byte, then all entries in order. An entry is the length of its key (2
//! bytes) and of its value (4 bytes), both big-endian, followed by the key and the value. The counters come last, so a
//! truncated stream is detected.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::component::{Fault, Key, StartError, StateReader};
use crate::service::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use crate::service::state::layout::{self, Counters};
use crate::service::state::merge::Merge;
use crate::service::{Base, KeyRange, Order, State};

const FORMAT: u8 = 1;

/// Maximum size of the prefix that the host adds to a component's key: a kind and a number.
const MAX_PREFIX_BYTES: usize = 9;

const ENDS_EARLY: &str = "it ends too early";
const MORE_FOLLOWS: &str = "more follows after its end";

/// Encodes a state as chunks.
pub(in crate::service) struct Reader<'a> {
    /// `None` after the last entry.
    entries: Option<Merge<'a>>,
    counters: Counters,
    /// Encoded bytes that have not been returned yet.
    encoded: BytesMut,
}

impl<'a> Reader<'a> {
    pub(in crate::service) fn new(state: &'a State) -> Self {
        let range = KeyRange { start: Key::new(), end: Some(layout::named(layout::COUNTERS, &[])) };
        let entries = Some(state.entries(&range, Order::Ascending));
        Self { entries, counters: state.counters(), encoded: BytesMut::from(&[FORMAT][..]) }
    }
}

impl StateReader for Reader<'_> {
    fn next_chunk(&mut self, max_bytes: u32) -> Result<Option<Bytes>, Fault> {
        let max_bytes = max_bytes.max(1) as usize;
        while self.encoded.len() < max_bytes
            && let Some(entries) = &mut self.entries
        {
            match entries.next().transpose()? {
                Some((key, value)) => encode(&mut self.encoded, &key, &value),
                None => {
                    self.entries = None;
                    encode(&mut self.encoded, &[layout::COUNTERS], &self.counters.encode());
                }
            }
        }
        Ok(next_chunk(&mut self.encoded, max_bytes))
    }

    fn close(self: Box<Self>) -> Result<(), Fault> {
        Ok(())
    }
}

/// Streams the state in a base, which need not fit in memory. It makes the same checks as [`read_entries`], so a stream
/// that it completes can be restored.
pub struct BaseReader {
    base: Arc<dyn Base>,
    /// `None` after the last entry.
    rest: Option<KeyRange>,
    check: EntryCheck,
    encoded: BytesMut,
}

impl BaseReader {
    /// How many entries are read from the base at a time.
    const PAGE_ENTRIES: usize = 256;

    /// Starts at the first entry.
    #[must_use]
    pub fn new(base: Arc<dyn Base>) -> Self {
        Self {
            base,
            rest: Some(KeyRange::default()),
            check: EntryCheck::default(),
            encoded: BytesMut::from(&[FORMAT][..]),
        }
    }

    /// Returns the next chunk of at most `max_bytes`, or `None` after the last.
    ///
    /// # Errors
    /// Returns a message if this node cannot read the base, or the base does not hold a complete state.
    pub fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>, String> {
        while self.encoded.len() < max_bytes
            && let Some(entries) = self.next_entries()?
        {
            entries.iter().for_each(|(key, value)| encode(&mut self.encoded, key, value));
        }
        Ok(next_chunk(&mut self.encoded, max_bytes))
    }

    /// Returns the next entries without encoding them, or `None` after the last.
    ///
    /// # Errors
    /// Returns a message if this node cannot read the base, or the base does not hold a complete state.
    pub fn next_entries(&mut self) -> Result<Option<Vec<(Key, Bytes)>>, String> {
        let Some(range) = &self.rest else { return Ok(None) };
        // The counters are an entry like any other here, and have the last key.
        let entries = self.base.range(range, Order::Ascending, Self::PAGE_ENTRIES)?;
        entries.iter().try_for_each(|(key, value)| self.check.add(key, value))?;
        if entries.is_empty() && !self.check.is_complete {
            return Err(ENDS_EARLY.to_owned());
        }
        self.rest = entries.last().map(|(last, _)| range.after(last, Order::Ascending));
        Ok(Some(entries).filter(|entries| !entries.is_empty()))
    }
}

/// Checks that entries form a complete state: valid, in order, and consistent with the counters at the end.
#[derive(Default)]
struct EntryCheck {
    found: Counters,
    last: Key,
    /// Whether the counters have been read.
    is_complete: bool,
}

impl EntryCheck {
    fn add(&mut self, key: &Key, value: &Bytes) -> Result<(), String> {
        check_sizes(key.len(), value.len())?;
        layout::check(key, value).map_err(|error| error.to_string())?;
        if self.is_complete {
            return Err(MORE_FOLLOWS.to_owned());
        }
        if *key <= self.last {
            return Err("its keys are not in order".to_owned());
        }
        self.last = key.clone();

        if key[0] == layout::COUNTERS {
            if Counters::decode(value).map_err(|error| error.to_string())? != self.found {
                return Err("it does not have as many entries as it says".to_owned());
            }
            self.is_complete = true;
            return Ok(());
        }

        self.found.bytes += (key.len() + value.len()) as u64;
        self.found.timers += u64::from(key[0] == layout::TIMER);
        Ok(())
    }
}

fn check_sizes(key_bytes: usize, value_bytes: usize) -> Result<(), String> {
    if key_bytes > MAX_KEY_BYTES + MAX_PREFIX_BYTES || value_bytes > MAX_VALUE_BYTES {
        return Err("an entry is larger than any can be".to_owned());
    }
    Ok(())
}

fn encode(encoded: &mut BytesMut, key: &[u8], value: &[u8]) {
    encoded.extend_from_slice(&(key.len() as u16).to_be_bytes());
    encoded.extend_from_slice(&(value.len() as u32).to_be_bytes());
    encoded.extend_from_slice(key);
    encoded.extend_from_slice(value);
}

fn next_chunk(encoded: &mut BytesMut, max_bytes: usize) -> Option<Bytes> {
    let chunk = encoded.split_to(max_bytes.min(encoded.len()));
    Some(chunk.freeze()).filter(|chunk| !chunk.is_empty())
}

/// Reads a state from chunks of any size.
pub(in crate::service) fn restore(
    chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
) -> Result<State, StartError> {
    let mut state = State::default();
    let mut counters = Counters::default();
    read_entries(chunks, &mut |key, value| {
        if key[0] == layout::COUNTERS {
            counters = Counters::decode(&value).map_err(|error| error.to_string())?;
        } else {
            state.insert(key, value);
        }
        Ok(())
    })?;
    state.restored(counters).map_err(|error| StartError::Source(error.to_string()))
}

/// Decodes a state from chunks of any size, and passes each entry to `sink` in key order. The entries are the contents
/// of a [`Base`].
///
/// # Errors
/// [`StartError::Source`] if the chunks do not form a complete state, or the sink rejects an entry.
pub fn read_entries(
    chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    sink: &mut dyn FnMut(Key, Bytes) -> Result<(), String>,
) -> Result<(), StartError> {
    let mut source = Source { chunks, chunk: Bytes::new() };
    match source.take(1)?[0] {
        FORMAT => {}
        other => return Err(StartError::Source(format!("it has format {other}, and this version knows {FORMAT}"))),
    }

    let mut check = EntryCheck::default();
    while !check.is_complete {
        let lengths = source.take(6)?;
        let key_bytes = u16::from_be_bytes([lengths[0], lengths[1]]) as usize;
        let value_bytes = u32::from_be_bytes([lengths[2], lengths[3], lengths[4], lengths[5]]) as usize;
        check_sizes(key_bytes, value_bytes).map_err(StartError::Source)?;
        let key = source.take(key_bytes)?;
        let value = source.take(value_bytes)?;
        check.add(&key, &value).map_err(StartError::Source)?;
        sink(key, value).map_err(StartError::Source)?;
    }
    source.end()
}

struct Source<'a> {
    chunks: &'a mut dyn FnMut() -> Result<Option<Bytes>, String>,
    chunk: Bytes,
}

impl Source<'_> {
    /// Copies the next bytes, so that a long-lived key does not keep a whole chunk alive.
    fn take(&mut self, count: usize) -> Result<Bytes, StartError> {
        let mut bytes = Vec::with_capacity(count);
        while bytes.len() < count {
            if self.chunk.is_empty() && !self.next_chunk()? {
                return Err(StartError::Source(ENDS_EARLY.to_owned()));
            }
            let part = self.chunk.split_to(self.chunk.len().min(count - bytes.len()));
            bytes.extend_from_slice(&part);
        }
        Ok(bytes.into())
    }

    fn end(&mut self) -> Result<(), StartError> {
        while self.chunk.is_empty() {
            if !self.next_chunk()? {
                return Ok(());
            }
        }
        Err(StartError::Source(MORE_FOLLOWS.to_owned()))
    }

    fn next_chunk(&mut self) -> Result<bool, StartError> {
        let next = (self.chunks)().map_err(StartError::Source)?;
        let is_there = next.is_some();
        self.chunk = next.unwrap_or_default();
        Ok(is_there)
    }
}
