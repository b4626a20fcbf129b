//! Reads a stream on another thread, while the machine applies further entries.

use std::sync::Arc;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::stream::{StoredStream, damaged};
use crate::access::{Access, AccessControl, AccessDenied, Callers};
use crate::component::{Caller, CallerKind, Fault};
use crate::feature_level::FeatureLevel;
use crate::machine::Machine;
use crate::protocol::{Cursor, Expiry, Page, Record, Start, StreamInfo, StreamRefusal, Streams};
use crate::service::{State, admits};
use crate::types::Index;

/// The rules for reading a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamAccess {
    list: Arc<AccessControl>,
    readers: Callers,
}

/// An immutable snapshot of one stream.
pub struct StreamView {
    name: Arc<str>,
    access: StreamAccess,
    /// The machine's last entry.
    now: Cursor,
    stored: StoredStream,
    state: Option<State>,
}

impl StreamAccess {
    #[cfg(all(test, feature = "server"))]
    pub(crate) fn of_anybody() -> Self {
        Self { list: Arc::default(), readers: Callers::Anybody }
    }

    /// Checks the cluster's access list, and then the stream's rule.
    ///
    /// # Errors
    /// The outer error is that of the list.
    pub fn check(&self, caller: &Caller) -> Result<Result<(), StreamRefusal>, AccessDenied> {
        caller.client.as_ref().map_or(Ok(()), |client| self.list.list.check_client(client, Access::Read))?;
        Ok(match caller.kind() {
            _ if admits(&self.readers, caller, FeatureLevel::EVENTS) => Ok(()),
            CallerKind::Anonymous => Err(StreamRefusal::Unauthenticated),
            _ if matches!(&self.readers, Callers::Claim { name, .. } if caller.claims.is_abridged(name)) => {
                Err(StreamRefusal::Forbidden(format!("{}, and the token has too many values to tell", self.readers)))
            }
            _ => Err(StreamRefusal::Forbidden(self.readers.to_string())),
        })
    }
}

impl StreamView {
    /// The rules for reading the stream.
    #[must_use]
    pub fn access(&self) -> &StreamAccess {
        &self.access
    }

    /// Whether a read after this cursor needs no disk, and copies at most one segment.
    #[must_use]
    pub fn is_recent(&self, after: Cursor) -> bool {
        self.stored.is_recent(after.index)
    }

    /// Reads the first page after a position, up to the entry `visible`: the machine can be ahead of that by entries that
    /// are later rolled back. All events of a page have one format.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    pub fn read(&self, start: Start, visible: Index) -> Result<Result<Page, Expiry>, Fault> {
        let visible = visible.min(self.now.index);
        let after = match start {
            Start::Oldest => self.now.at(self.stored.start()),
            Start::Now => self.now.at(visible.max(self.stored.start())),
            Start::After(cursor) if cursor.timeline != self.now.timeline => return Ok(Err(Expiry::Timeline)),
            Start::After(cursor) if cursor.index < self.stored.floor => return Ok(Err(self.stored.floor_cause)),
            Start::After(cursor) => cursor,
        };

        let Some(gap) = self.stored.gaps.iter().find(|gap| after.index < gap.index && gap.index <= visible) else {
            return self.page(after, visible).map(Ok);
        };
        let page = self.page(after, Index(gap.index.0 - 1))?;
        Ok(if page.records.is_empty() { Err(gap.cause) } else { Ok(page) })
    }

    /// The first page after a cursor, up to the entry `visible`.
    fn page(&self, after: Cursor, visible: Index) -> Result<Page, Fault> {
        let (mut through, mut format, mut records) = (after.index, Bytes::new(), Vec::new());
        while through < visible && records.len() < Page::FULL_BYTES {
            let Some(segment) = self.stored.segment_after(&self.name, through, self.state.as_ref())? else {
                through = visible;
                break;
            };
            if segment.last <= through {
                return Err(damaged(&self.name));
            }
            if !records.is_empty() && segment.format != format {
                break;
            }

            let mut rest = &segment.records[..];
            while !rest.is_empty() {
                let (index, size_bytes) = Record::peek(rest).ok_or_else(|| damaged(&self.name))?;
                if index > through && index <= visible {
                    records.extend_from_slice(&rest[..size_bytes]);
                }
                rest = &rest[size_bytes..];
            }
            (through, format) = (segment.last.min(visible), segment.format);
        }

        // A slice would keep its whole segment in memory.
        let format = if records.is_empty() { Bytes::new() } else { Bytes::copy_from_slice(&format) };
        let format_id = if format.is_empty() { 0 } else { XxHash3_64::oneshot(&format) };
        Ok(Page { after, through, format_id, format, records: records.into() })
    }
}

impl Machine {
    /// A view of a stream. `None` if the component declares none of that name.
    #[must_use]
    pub fn stream(&self, name: &str) -> Option<StreamView> {
        let stream = self.instance.stream(name)?;
        Some(StreamView {
            name: Arc::clone(&stream.name),
            access: StreamAccess { list: Arc::clone(&self.access), readers: stream.readers.clone() },
            now: self.cursor(),
            stored: self.outside.events.streams.get(name).cloned().unwrap_or_else(StoredStream::new),
            state: self.service().map(|service| service.state().clone()),
        })
    }

    /// The streams whose rules admit a caller.
    #[must_use]
    pub fn streams(&self, caller: &Caller) -> Streams {
        let (now, log) = (self.cursor(), &self.outside.events);
        let readable = self.instance.streams().iter().filter(|it| admits(&it.readers, caller, FeatureLevel::EVENTS));
        let streams = readable.map(|stream| StreamInfo {
            name: stream.name.to_string(),
            readers: stream.readers.to_string(),
            is_table: stream.is_table,
            oldest: now.at(log.start(&stream.name)),
            size_bytes: log.size_bytes(&stream.name),
        });
        Streams { now, streams: streams.collect() }
    }
}
