//! Keeps the sealed segments of streams in the state, so that they can exceed the memory. `machine::events` decides what
//! they contain.

use bytes::Bytes;

use crate::component::{Fault, Key};
use crate::service::call::changes::Changed;
use crate::service::call::overlay::Overlay;
use crate::service::state::layout::{self, SEGMENT, SEGMENT_BYTES};
use crate::service::{KeyRange, Order, Service, State, StoreError};
use crate::types::Index;

/// A segment is split into values of this size, because one entry can have more events than fit into a value.
const PART_BYTES: usize = 256 << 10;

impl Service {
    /// Stores a segment under its last entry.
    pub(crate) fn add_segment(&mut self, stream: &str, last: Index, segment: &Bytes) -> Result<(), Fault> {
        self.change_segments(|overlay| {
            (0..=u8::MAX).zip(segment.chunks(PART_BYTES)).try_for_each(|(number, part)| {
                let key = [&prefix(stream, last)[..], &[number]].concat();
                overlay.set(key.into(), Some(segment.slice_ref(part)))
            })
        })
    }

    /// Deletes the segment that ends at this entry.
    pub(crate) fn remove_segment(&mut self, stream: &str, last: Index) -> Result<(), Fault> {
        self.change_segments(|overlay| {
            let parts = overlay.entries(&layout::all(prefix(stream, last)), Order::Ascending).expecting(2);
            let parts = parts.collect::<Result<Vec<_>, _>>()?;
            parts.into_iter().try_for_each(|(key, part)| overlay.delete_existing(key, part.len()))
        })
    }

    /// The hash chain covers the events themselves, so it needs no digest of this change.
    fn change_segments(&mut self, change: impl FnOnce(&mut Overlay) -> Result<(), StoreError>) -> Result<(), Fault> {
        self.change(&mut Changed::default(), |overlay| {
            let quota_bytes = overlay.state().size_bytes();
            change(overlay)?;

            // The count includes its own entry, so that no event changes what the quota sees.
            overlay.set(SEGMENT_BYTES, Some(layout::encode_count(0)))?;
            let segment_bytes = overlay.counters.bytes.checked_sub(quota_bytes).ok_or_else(damaged)?;
            overlay.set(SEGMENT_BYTES, Some(layout::encode_count(segment_bytes)))
        })
    }
}

impl State {
    /// The first segment of a stream that ends after an entry, with its last entry.
    pub(crate) fn segment_after(&self, stream: &str, after: Index) -> Result<Option<(Index, Bytes)>, StoreError> {
        let start = prefix(stream, Index(after.0.saturating_add(1)));
        let index_at = start.len() - size_of::<u64>();
        let range = KeyRange { end: layout::all(start.slice(..index_at)).end, start };

        let mut found: Option<(Index, Vec<u8>)> = None;
        for entry in self.entries(&range, Order::Ascending).expecting(1) {
            let (key, part) = entry?;
            let index = Index(layout::number(&key, index_at).ok_or_else(damaged)?);
            match &mut found {
                None if part.len() < PART_BYTES => return Ok(Some((index, part))),
                None => found = Some((index, part.to_vec())),
                Some((last, segment)) if *last == index => segment.extend_from_slice(&part),
                Some(_) => break,
            }
        }
        Ok(found.map(|(last, segment)| (last, segment.into())))
    }
}

fn prefix(stream: &str, last: Index) -> Key {
    [SEGMENT, stream.as_bytes(), &[0], &last.0.to_be_bytes()].concat().into()
}

fn damaged() -> StoreError {
    layout::damaged("a segment of events")
}
