//! The segments of one stream.

use std::collections::VecDeque;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::component::{Fault, Moment, Stream};
use crate::protocol::{Expiry, Record};
use crate::service::{Service, State};
use crate::types::Index;

/// A segment is sealed once its records have this size, or four times that of its format.
const SEGMENT_BYTES: usize = 30 << 10;

/// A segment spans at most this share of the retention, so that few events stay much longer than that.
const SEGMENTS_PER_RETENTION: u64 = 8;

/// Maximum number of gaps in a stream. Beyond that, the events before the first one are no longer kept.
pub(super) const MAX_GAPS: usize = 1_024;

/// An entry at which a stream has begun anew. Older cursors get the events before it, and then expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct Gap {
    pub(super) index: Index,
    pub(super) cause: Expiry,
}

/// The records of some entries, with the format of their events. A sealed one is stored as the time of its last entry in 8
/// bytes, the size of the format in 4, the format and the records.
pub(super) struct Segment {
    pub(super) last: Index,
    last_ms: u64,
    pub(super) format: Bytes,
    pub(super) records: Bytes,
}

/// The segment that takes new events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OpenSegment {
    first_ms: u64,
    last: Index,
    last_ms: u64,
    format: Bytes,
    #[serde(with = "as_bytes")]
    records: Vec<u8>,
}

/// What is kept of a stream.
///
/// # Invariants
/// - The segments are in the order of their entries, and have all events after `floor`, except those of `gaps`.
/// - The gaps are in order, and after `floor`.
/// - `oldest_sealed` describes the first sealed segment, and `sealed_bytes` all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredStream {
    pub(super) floor: Index,
    pub(super) floor_cause: Expiry,
    /// False while the segments of a stream that an upgrade has dropped are being deleted.
    pub(super) is_declared: bool,
    /// Its last entry, that entry's time, and its size.
    oldest_sealed: Option<(Index, u64, u64)>,
    sealed_bytes: u64,
    /// The sealed segments of a backend, by their last entry.
    in_memory: VecDeque<(Index, Bytes)>,
    open: Option<OpenSegment>,
    /// Snapshots have them in a part of their own, since older versions know none.
    #[serde(skip)]
    pub(super) gaps: Vec<Gap>,
}

impl StoredStream {
    pub(super) fn new() -> Self {
        Self {
            floor: Index::ZERO,
            floor_cause: Expiry::Retention,
            is_declared: true,
            oldest_sealed: None,
            sealed_bytes: 0,
            in_memory: VecDeque::new(),
            open: None,
            gaps: Vec::new(),
        }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.sealed_bytes + self.open.as_ref().map_or(0, |open| open.records.len() as u64)
    }

    /// Whether nothing needs this record any more.
    pub(super) fn is_obsolete(&self) -> bool {
        !self.is_declared && self.oldest().is_none()
    }

    /// The last entry of the first segment, and its time.
    pub(super) fn oldest(&self) -> Option<(Index, u64)> {
        let sealed = self.oldest_sealed.map(|(last, last_ms, _)| (last, last_ms));
        sealed.or_else(|| self.open.as_ref().map(|open| (open.last, open.last_ms)))
    }

    /// Ends all cursors before this entry. Later entries delete the sealed segments.
    pub(super) fn restart(&mut self, index: Index, cause: Expiry) {
        self.raise_floor(index, cause);
        self.open = None;
    }

    /// Begins anew after this entry, but keeps the earlier events for the cursors that lack them.
    pub(super) fn add_gap(&mut self, index: Index, cause: Expiry) {
        if index <= self.start() {
            return;
        }
        if self.oldest().is_none() {
            return self.restart(index, cause);
        }

        self.gaps.push(Gap { index, cause });
        if self.gaps.len() > MAX_GAPS {
            self.raise_floor(self.gaps[0].index, Expiry::Retention);
        }
    }

    /// The oldest position from which a reader reaches the end of the stream.
    pub(super) fn start(&self) -> Index {
        self.gaps.last().map_or(self.floor, |gap| gap.index)
    }

    fn raise_floor(&mut self, index: Index, cause: Expiry) {
        (self.floor, self.floor_cause) = (index, cause);
        self.gaps.retain(|gap| gap.index > index);
    }

    /// Adds the events of an entry.
    pub(super) fn append<'a>(
        &mut self,
        stream: &Stream,
        at: Moment,
        events: impl Iterator<Item = &'a Bytes>,
        retention_ms: u64,
        mut service: Option<&mut Service>,
    ) -> Result<(), Fault> {
        let index = Index(at.index);
        if index <= self.start() {
            return Ok(());
        }

        let is_old =
            |open: &OpenSegment| at.time_ms.saturating_sub(open.first_ms) > retention_ms / SEGMENTS_PER_RETENTION;
        if self.open.as_ref().is_some_and(|open| is_old(open) || open.format != stream.format) {
            self.seal(&stream.name, service.as_deref_mut())?;
        }
        let open = self.open.get_or_insert_with(|| OpenSegment {
            first_ms: at.time_ms,
            last: index,
            last_ms: at.time_ms,
            format: stream.format.clone(),
            records: Vec::new(),
        });
        (open.last, open.last_ms) = (index, at.time_ms);
        Record::write(&mut open.records, index, at.time_ms, events);

        if open.records.len() >= SEGMENT_BYTES.max(4 * open.format.len()) {
            self.seal(&stream.name, service)?;
        }
        Ok(())
    }

    /// Deletes the first segment, and returns its size.
    pub(super) fn delete_oldest(&mut self, name: &str, mut service: Option<&mut Service>) -> Result<u64, Fault> {
        let before_bytes = self.size_bytes();
        let (last, _) = self.oldest().expect("there is a segment to delete");
        if last > self.floor {
            self.raise_floor(last, Expiry::Retention);
        }

        match self.oldest_sealed {
            None => self.open = None,
            Some((_, _, size_bytes)) => {
                match service.as_deref_mut() {
                    Some(service) => service.remove_segment(name, last)?,
                    None => drop(self.in_memory.pop_front()),
                }
                let next = self.sealed_after(name, last, service.map(|service| service.state()))?;
                self.oldest_sealed = next.map(|(segment, size_bytes)| (segment.last, segment.last_ms, size_bytes));
                self.sealed_bytes = self.oldest_sealed.map_or(0, |_| self.sealed_bytes.saturating_sub(size_bytes));
            }
        }
        Ok(before_bytes - self.size_bytes())
    }

    /// Lets no segment begin or end after `now_ms`.
    pub(super) fn limit_times(&mut self, name: &str, now_ms: u64, service: Option<&mut Service>) -> Result<(), Fault> {
        if let Some(open) = &mut self.open {
            open.first_ms = open.first_ms.min(now_ms);
            open.last_ms = open.last_ms.min(now_ms);
        }
        if let Some((_, last_ms, _)) = &mut self.oldest_sealed {
            *last_ms = now_ms.min(*last_ms);
        }

        let limited = |stored: &Bytes| {
            let (last_ms, rest) = stored.split_first_chunk::<8>()?;
            (u64::from_le_bytes(*last_ms) > now_ms).then(|| Bytes::from([&now_ms.to_le_bytes()[..], rest].concat()))
        };
        for (_, stored) in &mut self.in_memory {
            if let Some(changed) = limited(stored) {
                *stored = changed;
            }
        }

        let Some(service) = service else { return Ok(()) };
        let mut after = Index::ZERO;
        while let Some((last, stored)) = service.state().segment_after(name, after)? {
            if let Some(changed) = limited(&stored) {
                service.add_segment(name, last, &changed)?;
            }
            after = last;
        }
        Ok(())
    }

    /// Whether the open segment is known to have all events after an entry.
    pub(super) fn is_recent(&self, after: Index) -> bool {
        let first_open = self.open.as_ref().and_then(|open| Record::peek(&open.records));
        self.oldest_sealed.is_none() || first_open.is_some_and(|(first, _)| first <= after)
    }

    /// The first segment that ends after an entry. `state` is that of a service.
    pub(super) fn segment_after(
        &self,
        name: &str,
        after: Index,
        state: Option<&State>,
    ) -> Result<Option<Segment>, Fault> {
        let open = self.open.as_ref().filter(|open| open.last > after);
        // Most readers are in the open segment, and need not search the state.
        if !self.is_recent(after)
            && let Some((segment, _)) = self.sealed_after(name, after, state)?
        {
            return Ok(Some(segment));
        }
        Ok(open.map(|open| Segment {
            last: open.last,
            last_ms: open.last_ms,
            format: open.format.clone(),
            records: Bytes::copy_from_slice(&open.records),
        }))
    }

    fn sealed_after(&self, name: &str, after: Index, state: Option<&State>) -> Result<Option<(Segment, u64)>, Fault> {
        let found = match state {
            _ if self.oldest_sealed.is_none() => None,
            Some(state) => state.segment_after(name, after)?,
            None => self.in_memory.get(self.in_memory.partition_point(|(last, _)| *last <= after)).cloned(),
        };
        let Some((last, mut stored)) = found else { return Ok(None) };

        let size_bytes = stored.len() as u64;
        let mut decode = || {
            let (last_ms, format_bytes) = (stored.try_get_u64_le().ok()?, stored.try_get_u32_le().ok()? as usize);
            let records = stored.slice_ref(stored.get(format_bytes..)?);
            Some(Segment { last, last_ms, format: stored.slice(..format_bytes), records })
        };
        Ok(Some((decode().ok_or_else(|| damaged(name))?, size_bytes)))
    }

    fn seal(&mut self, name: &str, service: Option<&mut Service>) -> Result<(), Fault> {
        let OpenSegment { last, last_ms, format, records, .. } = self.open.take().expect("a segment is open");
        let format_bytes = u32::try_from(format.len()).expect("a description is limited").to_le_bytes();
        let stored = Bytes::from([&last_ms.to_le_bytes()[..], &format_bytes, &format, &records].concat());

        self.sealed_bytes += stored.len() as u64;
        self.oldest_sealed.get_or_insert((last, last_ms, stored.len() as u64));
        match service {
            Some(service) => service.add_segment(name, last, &stored)?,
            None => self.in_memory.push_back((last, stored)),
        }
        Ok(())
    }
}

pub(super) fn damaged(stream: &str) -> Fault {
    Fault::Host(format!("a segment of the stream {stream} is damaged"))
}

/// Encodes a vector with one copy, instead of byte by byte.
mod as_bytes {
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        bytes::Bytes::deserialize(deserializer).map(Vec::from)
    }
}
