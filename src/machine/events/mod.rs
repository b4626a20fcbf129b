//! The events that a cluster keeps for its consumers.
//!
//! A stream is a series of *segments*, each with the [records](Record) of some whole entries. Events are appended to the
//! open segment, which is in the host's part of the machine, so an event costs little more than a copy. A full segment is
//! sealed: a service moves it into its state, and a backend keeps it in memory. Retention deletes whole segments.
//!
//! A stream refuses the cursors before its *floor*. A *gap* is an entry that no cursor can pass, because copies of a table
//! must be loaded again there. The machine knows nothing of its readers, so none can hold it up.
//!
//! - `stream` has the segments of one stream, and `view` reads them on another thread.
//! - `backlog` counts the events that pushes have yet to deliver.

mod backlog;
mod stream;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use view::{StreamAccess, StreamView};

use crate::component::{Event, Fault, Moment, Stream};
#[cfg(doc)]
use crate::protocol::Record;
use crate::protocol::{Expiry, RetainedStream};
use crate::service::Service;
use crate::types::Index;
use stream::{Gap, StoredStream};

/// An entry deletes no further segment once it has deleted this much more than it has added. The next entry continues.
const MAX_TRIMMED_BYTES: u64 = 1 << 20;

/// How much is kept.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    pub(super) age_ms: u64,
    pub(super) bytes: u64,
    /// Whether the events before a gap stay, as they do from feature level 8 on.
    pub(super) keeps_before_gaps: bool,
}

/// What an upgrade does to a stream of the new component.
#[derive(Clone, Copy)]
pub(super) enum Transition {
    /// Its cursors stay valid.
    Continue,
    /// Its cursors get the earlier events, and then expire.
    Gap,
    /// It begins without events.
    Restart,
}

/// The gaps of the streams that have any.
pub(super) type Gaps = BTreeMap<String, Vec<Gap>>;

/// The events of all streams.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EventLog {
    /// Lacks the streams of a cluster's first component until they have events.
    streams: BTreeMap<String, StoredStream>,
}

impl EventLog {
    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Adds the events of an entry, and deletes those that are no longer kept. `service` is `None` for a backend.
    pub(super) fn append(
        &mut self,
        at: Moment,
        events: &[Event],
        declared: &[Stream],
        retention: Retention,
        mut service: Option<&mut Service>,
    ) -> Result<(), Fault> {
        let mut added_bytes = 0;
        for stream in declared.iter().filter(|_| !events.is_empty()) {
            let own = events.iter().filter(|event| event.stream == stream.name);
            let size_bytes: usize = own.clone().map(Event::size_bytes).sum();
            if size_bytes == 0 {
                continue;
            }

            let stored = match self.streams.get_mut(&*stream.name) {
                Some(stored) => stored,
                None => self.stream_mut(&stream.name),
            };
            if size_bytes <= Event::MAX_ENTRY_BYTES {
                stored.append(stream, at, own.map(|event| &event.data), retention.age_ms, service.as_deref_mut())?;
                added_bytes += size_bytes as u64;
            } else if retention.keeps_before_gaps {
                stored.add_gap(Index(at.index), Expiry::TooLarge);
            } else {
                stored.restart(Index(at.index), Expiry::TooLarge);
            }
        }
        self.trim(at, retention, MAX_TRIMMED_BYTES + 2 * added_bytes, service)
    }

    /// Ends a stream that an upgrade has removed.
    pub(super) fn remove(&mut self, index: Index, stream: &str) {
        let stored = self.stream_mut(stream);
        stored.restart(index, Expiry::Upgrade);
        stored.is_declared = false;
    }

    /// Follows an upgrade to a component that declares this stream.
    pub(super) fn upgrade(&mut self, index: Index, stream: &str, transition: Transition) {
        match transition {
            Transition::Continue => {}
            Transition::Gap => self.stream_mut(stream).add_gap(index, Expiry::Upgrade),
            Transition::Restart => {
                let stored = self.stream_mut(stream);
                stored.restart(index, Expiry::Upgrade);
                stored.is_declared = true;
            }
        }
    }

    /// Lets no segment count as newer than `now_ms`, so that retention by age resumes. The events keep their own times.
    pub(super) fn limit_times(&mut self, now_ms: u64, mut service: Option<&mut Service>) -> Result<(), Fault> {
        self.streams.iter_mut().try_for_each(|(name, stream)| stream.limit_times(name, now_ms, service.as_deref_mut()))
    }

    pub(super) fn gaps(&self) -> Gaps {
        let with_gaps = self.streams.iter().filter(|(_, stream)| !stream.gaps.is_empty());
        with_gaps.map(|(name, stream)| (name.clone(), stream.gaps.clone())).collect()
    }

    /// Completes a log that was decoded from a snapshot.
    pub(super) fn restore_gaps(&mut self, mut gaps: Gaps) {
        for (name, stream) in &mut self.streams {
            stream.gaps = gaps.remove(name).unwrap_or_default();
        }
    }

    /// Where a reader without a cursor begins: after the last gap, which it could not pass.
    pub(super) fn start(&self, stream: &str) -> Index {
        self.streams.get(stream).map_or(Index::ZERO, StoredStream::start)
    }

    pub(super) fn gap_after(&self, stream: &str, after: Index) -> Option<Index> {
        self.streams.get(stream)?.gaps.iter().map(|gap| gap.index).find(|gap| *gap > after)
    }

    /// The oldest position at which a stream can continue.
    pub(super) fn floor(&self, stream: &str) -> (Index, Expiry) {
        self.streams.get(stream).map_or_else(Default::default, |stream| (stream.floor, stream.floor_cause))
    }

    pub(super) fn size_bytes(&self, stream: &str) -> u64 {
        self.streams.get(stream).map_or(0, StoredStream::size_bytes)
    }

    /// The streams that have events, including events that can no longer be read.
    pub(super) fn retained(&self) -> Vec<RetainedStream> {
        let retained = |(name, stream): (&String, &StoredStream)| {
            let (last, _) = stream.oldest()?;
            let after = if last > stream.floor { stream.floor } else { Index::ZERO };
            Some(RetainedStream { name: name.clone(), after, size_bytes: stream.size_bytes() })
        };
        self.streams.iter().filter_map(retained).collect()
    }

    /// Whether a segment waits for its deletion, because it can no longer be read or has ended before `oldest_ms`.
    pub(super) fn has_outdated(&self, oldest_ms: u64) -> bool {
        self.streams
            .values()
            .any(|it| it.oldest().is_some_and(|(last, last_ms)| last <= it.floor || last_ms < oldest_ms))
    }

    fn total_bytes(&self) -> u64 {
        self.streams.values().map(StoredStream::size_bytes).sum()
    }

    fn stream_mut(&mut self, name: &str) -> &mut StoredStream {
        self.streams.entry(name.to_owned()).or_insert_with(StoredStream::new)
    }

    /// Deletes segments that are too old, and then those of the largest stream, so that a busy stream does not displace a
    /// quiet one. The events of the current entry always stay.
    fn trim(
        &mut self,
        at: Moment,
        retention: Retention,
        mut budget_bytes: u64,
        mut service: Option<&mut Service>,
    ) -> Result<(), Fault> {
        let oldest_ms = at.time_ms.saturating_sub(retention.age_ms);
        while budget_bytes > 0 {
            let is_full = self.total_bytes() > retention.bytes;
            let candidates = self.streams.iter_mut().filter_map(|(name, stream)| {
                let (last, last_ms) = stream.oldest().filter(|(last, _)| last.0 < at.index)?;
                let is_outdated = last <= stream.floor || last_ms < oldest_ms;
                (is_outdated || is_full).then_some((is_outdated, name, stream))
            });
            let chosen = candidates.max_by_key(|(is_outdated, _, stream)| (*is_outdated, stream.size_bytes()));
            let Some((_, name, stream)) = chosen else { break };
            budget_bytes = budget_bytes.saturating_sub(stream.delete_oldest(name, service.as_deref_mut())?);
        }

        if self.streams.values().any(StoredStream::is_obsolete) {
            self.streams.retain(|_, stream| !stream.is_obsolete());
        }
        Ok(())
    }
}
