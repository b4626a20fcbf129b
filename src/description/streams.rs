//! The streams of a service, and the JSON of their events.
//!
//! Events are stored with a *format*: a description of only their own stream or table. So an old event keeps the form in
//! which it was emitted, whatever upgrades follow.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::conform::check_encoded;
use super::datum::Datum;
use super::json::Typed;
use super::{Description, ItemJson, StreamDeclaration, Table, key};
use crate::access::Callers;
use crate::codec;
use crate::interface::ValueError;
use crate::interface::json::to_text;
use crate::protocol::{DataItem, Lifetime};

/// An event in the stream of a table.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RowChange {
    /// The row's key in the store.
    pub(crate) key: Bytes,
    /// `None` if the row was deleted.
    pub(crate) row: Option<(Bytes, Option<Lifetime>)>,
}

/// Converts the stored events of one stream to JSON.
#[derive(Debug)]
#[cfg_attr(not(feature = "client"), allow(dead_code))]
pub(crate) struct EventFormat(Description);

impl Description {
    /// The name of each stream with its readers. Those of tables come last.
    pub(crate) fn readers(&self) -> impl Iterator<Item = (&String, &Callers)> + Clone {
        let of_tables = self.tables.iter().filter_map(|table| Some((&table.name, table.changes.as_ref()?)));
        self.streams.iter().map(|stream| (&stream.name, &stream.readers)).chain(of_tables)
    }

    /// The format of a stream's events. It changes only if their JSON does.
    pub(crate) fn format_of(&self, name: &str) -> Bytes {
        let stream = |it: &StreamDeclaration| StreamDeclaration { readers: Callers::Host, ..it.clone() };
        let table =
            |it: &Table| Table { indexes: Vec::new(), computed_indexes: Vec::new(), changes: None, ..it.clone() };
        let streams = self.streams.iter().filter(|it| it.name == name).map(stream).collect();
        let tables = self.table(name).map(table).into_iter().collect();
        Self { streams, tables, ..Self::default() }.to_json().into()
    }
}

impl StreamDeclaration {
    pub(crate) fn check_data(&self, data: &[u8]) -> Result<(), ValueError> {
        check_encoded(data, &self.data, &self.name, &[])
    }
}

#[cfg_attr(not(feature = "client"), allow(dead_code))]
impl EventFormat {
    /// Returns `None` for the empty format of a backend.
    pub(crate) fn parse(format: &[u8]) -> Result<Option<Self>, String> {
        if format.is_empty() {
            return Ok(None);
        }
        let description = Description::parse(&String::from_utf8_lossy(format));
        description
            .map(|it| Some(Self(it)))
            .map_err(|error| format!("the format of the events cannot be read: {error}"))
    }

    /// An event of a table looks like a line of an export, or has `deleted` instead of `row`.
    /// Fails if it exceeds about `max_bytes`.
    pub(crate) fn to_text(&self, event: &[u8], max_bytes: usize) -> Result<String, String> {
        let converted = match self.0.streams.first() {
            Some(stream) => Datum::decode(event).and_then(|datum| to_text(&Typed(&datum, &stream.data), max_bytes)),
            None => self.change_to_text(event, max_bytes),
        };
        converted.map_err(unreadable)
    }

    /// Like [`to_text`](Self::to_text), as a tree without a limit. That is for tools, and not for nodes.
    #[cfg(any(test, feature = "server"))]
    pub(crate) fn to_json(&self, event: &[u8]) -> Result<Json, String> {
        let converted = match self.0.streams.first() {
            Some(stream) => Datum::decode(event).map(|datum| json!(Typed(&datum, &stream.data))),
            None => decode_change(event).map(|RowChange { key, row }| match row {
                Some((value, lifetime)) => self.0.item_to_json(&DataItem::Key { key, value, lifetime }),
                None => self.deletion_to_json(&key),
            }),
        };
        converted.map_err(unreadable)
    }

    fn change_to_text(&self, event: &[u8], max_bytes: usize) -> Result<String, ValueError> {
        let RowChange { key, row } = decode_change(event)?;
        if let Some((value, lifetime)) = row {
            return ItemJson::described(&DataItem::Key { key, value, lifetime }, &self.0).into_text(max_bytes);
        }
        to_text(&self.deletion_to_json(&key), max_bytes)
    }

    fn deletion_to_json(&self, key: &[u8]) -> Json {
        let typed = self.0.table_of(key).and_then(|(table, key)| {
            Some(json!({ "table": table.name, "key": key::to_json(key, &table.key).ok()?, "deleted": true }))
        });
        typed.unwrap_or_else(|| json!({ "raw_key": data_encoding::BASE64.encode(key), "deleted": true }))
    }
}

fn decode_change(event: &[u8]) -> Result<RowChange, ValueError> {
    codec::decode(event).map_err(|error| ValueError::new(error.to_string()))
}

fn unreadable(reason: ValueError) -> String {
    format!("an event cannot be read: {reason}")
}
