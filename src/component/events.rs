//! The streams of a component, and what it emits into them.

use std::sync::Arc;

use bytes::Bytes;

use crate::access::Callers;

/// A stream that a component declares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    /// Its name.
    pub name: Arc<str>,
    /// Its permitted readers.
    pub readers: Callers,
    /// Whether it has the changes of the table of that name.
    pub is_table: bool,
    /// The types of a service's events, which are stored with them. Empty for a backend.
    pub format: Bytes,
}

/// An event that an entry has emitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The name of its stream.
    pub stream: Arc<str>,
    /// Its contents.
    pub data: Bytes,
}

impl Event {
    /// The bytes that each event counts in addition to its data.
    pub const OVERHEAD_BYTES: usize = 16;

    /// If one entry adds more than this to a stream, the stream begins anew instead. Only the changes of a table can be
    /// so large, because calls have no higher limits. An entry then always fits into a reply.
    pub const MAX_ENTRY_BYTES: usize = 8 << 20;

    /// What it counts against the limits.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        Self::OVERHEAD_BYTES + self.data.len()
    }
}
