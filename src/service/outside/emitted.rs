//! Collects the events of an entry. The changes of tables are taken from its writes, so it does not matter whether a call,
//! an expiry, an import or a migration has made them.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec;
use crate::component::{Event, Stream};
use crate::description::streams::RowChange;
use crate::description::{Description, split_name};
use crate::service::call::overlay::Writes;
use crate::service::state::layout::{self, LIFETIME};
use crate::service::{Lifetime, State, StoreError};

/// The events of the current entry.
#[derive(Clone, Default)]
pub(in crate::service) struct Emitted {
    events: Vec<Event>,
    size_bytes: usize,
    /// Their size in the stream of each table.
    table_bytes: BTreeMap<Arc<str>, usize>,
}

/// The streams that a service declares.
pub(in crate::service) fn streams_of(description: &Description) -> Arc<[Stream]> {
    let stream = |(name, readers): (&String, &_)| Stream {
        name: name.as_str().into(),
        readers: Clone::clone(readers),
        is_table: description.table(name).is_some(),
        format: description.format_of(name),
    };
    description.readers().map(stream).collect()
}

impl Emitted {
    /// Takes the events of writes that are about to be applied to `state`.
    pub(in crate::service) fn add(
        &mut self,
        writes: &mut Writes,
        state: &State,
        streams: &[Stream],
    ) -> Result<(), StoreError> {
        self.size_bytes += writes.events.iter().map(Event::size_bytes).sum::<usize>();
        if self.events.is_empty() {
            std::mem::swap(&mut self.events, &mut writes.events);
        }
        self.events.append(&mut writes.events);
        if !streams.last().is_some_and(|stream| stream.is_table) {
            return Ok(());
        }

        for (key, value) in writes.data() {
            let table = split_name(&key).map(|(name, _)| name);
            let Some(stream) = streams.iter().find(|it| it.is_table && Some(it.name.as_bytes()) == table) else {
                continue;
            };
            // The stream begins anew after this entry, so the rest would only take memory.
            let table_bytes = self.table_bytes.entry(Arc::clone(&stream.name)).or_default();
            if *table_bytes > Event::MAX_ENTRY_BYTES {
                continue;
            }
            let row = value.map(|value| Ok::<_, StoreError>((value.clone(), lifetime(&key, writes, state)?)));
            let change = RowChange { row: row.transpose()?, key };
            let event = Event { stream: Arc::clone(&stream.name), data: codec::encode(&change).into() };
            *table_bytes += event.size_bytes();
            self.size_bytes += event.size_bytes();
            self.events.push(event);
        }
        Ok(())
    }

    pub(in crate::service) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Returns the events, and begins the next entry.
    pub(in crate::service) fn take(&mut self) -> Vec<Event> {
        self.size_bytes = 0;
        self.table_bytes.values_mut().for_each(|bytes| *bytes = 0);
        std::mem::take(&mut self.events)
    }
}

/// The lifetime that a key has after the writes.
fn lifetime(key: &[u8], writes: &Writes, state: &State) -> Result<Option<Lifetime>, StoreError> {
    let stored = match writes.lifetime(key) {
        Some(written) => written.cloned(),
        None if state.summary().may_have_lifetimes => state.get(&layout::named(LIFETIME, key))?,
        None => None,
    };
    stored.map(|value| layout::decode_lifetime(&value)).transpose()
}
