//! The events of a test cluster: those that calls emit, and the changes of tables.

use std::collections::BTreeMap;

use crate::described;
use crate::description::schema::Schema;
use crate::keyspace::prefix_of;
use crate::types::Value;

/// The most bytes of one event. This limit and the following ones match those of a node.
const MAX_EVENT_BYTES: usize = 1 << 20;

/// The most bytes that one call may emit.
const MAX_CALL_BYTES: usize = 4 << 20;

/// A table's stream starts again after a call or an upgrade with more bytes of changes than this.
const MAX_CHANGED_BYTES: usize = 8 << 20;

/// What each event counts besides its data.
const EVENT_COST: usize = 16;

/// The store key of a row, and the row unless it was deleted.
pub(super) type Change = (Vec<u8>, Option<Vec<u8>>);

#[derive(Clone, Debug, Default)]
pub(super) struct EventLog {
    /// By the name of the stream.
    pub(super) events: BTreeMap<&'static str, Vec<Vec<u8>>>,
    /// By the name of the table.
    pub(super) changes: BTreeMap<&'static str, Vec<Change>>,
    /// What the current call has emitted.
    emitted_bytes: usize,
    /// The keys that the current call has written or deleted, and whether each existed before it.
    written: BTreeMap<Vec<u8>, bool>,
    /// The size of each table's changes in the current log entry.
    changed_bytes: BTreeMap<&'static str, usize>,
    /// All calls of an upgrade belong to one log entry.
    is_upgrading: bool,
}

impl EventLog {
    /// Adds an event. Panics if a node would refuse it.
    pub(super) fn emit(&mut self, schema: &Schema, name: &str, data: &[u8]) {
        let stream = schema.streams.iter().find(|stream| stream.name == name);
        let stream = stream.unwrap_or_else(|| panic!("the description has no stream '{name}': add it to `describe!`"));
        let bytes = data.len();
        assert!(bytes <= MAX_EVENT_BYTES, "an event has {bytes} bytes; the limit is {MAX_EVENT_BYTES}");
        let fits = described::read::<Value>(data).is_ok_and(|event| event.fits(&stream.data));
        assert!(fits, "an event of the stream '{name}' is no {:?}", stream.data);

        self.emitted_bytes += EVENT_COST + bytes;
        assert!(
            self.emitted_bytes <= MAX_CALL_BYTES,
            "the call emits more than {} MiB, counting {EVENT_COST} bytes for each event: do it in several calls",
            MAX_CALL_BYTES >> 20
        );
        self.events.entry(stream.name).or_default().push(data.to_vec());
    }

    pub(super) fn note_write(&mut self, store_key: &[u8], existed: bool) {
        self.written.entry(store_key.to_vec()).or_insert(existed);
    }

    /// Ends a call, and adds one change for each row that it has written or deleted. `row_at` reads the store.
    pub(super) fn end_call(&mut self, schema: &Schema, row_at: impl Fn(&[u8]) -> Option<Vec<u8>>) {
        self.emitted_bytes = 0;
        let written = std::mem::take(&mut self.written);

        for (table, _) in &schema.changes {
            let prefix = prefix_of(table);
            let of_table = written.iter().filter(|(key, _)| key.starts_with(&prefix));
            let changes = of_table.filter_map(|(key, existed)| {
                let row = row_at(key);
                (*existed || row.is_some()).then(|| (key.clone(), row))
            });
            let changes: Vec<_> = changes.collect();

            let size = |(key, row): &Change| EVENT_COST + key.len() + row.as_ref().map_or(0, Vec::len);
            let bytes = self.changed_bytes.entry(table).or_default();
            *bytes += changes.iter().map(size).sum::<usize>();
            if *bytes > MAX_CHANGED_BYTES {
                self.changes.remove(table);
            } else {
                self.changes.entry(table).or_default().extend(changes);
            }
        }
        if !self.is_upgrading {
            self.changed_bytes.clear();
        }
    }

    pub(super) fn begin_upgrade(&mut self) {
        self.is_upgrading = true;
    }

    /// Ends an upgrade. The changes of a table start again if its types or its version differ, and what is no longer
    /// declared is dropped.
    pub(super) fn end_upgrade(&mut self, old: &Schema, new: &Schema) {
        self.is_upgrading = false;
        self.changed_bytes.clear();

        let is_unchanged = |name: &str| {
            let [old, new] = [old, new].map(|schema| {
                let table = schema.tables.iter().find(|table| table.name == name);
                table.filter(|_| schema.has_changes(name)).map(|table| (table.version, &table.key, &table.row))
            });
            old == new
        };
        self.changes.retain(|table, _| is_unchanged(table));
        self.events.retain(|name, _| new.streams.iter().any(|stream| stream.name == *name));
    }
}
