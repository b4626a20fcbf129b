//! The JSON of stored rows, timers and raw keys, as `zraft data` prints and imports it.

use data_encoding::BASE64;
use serde_json::{Map, Value as Json, json};

use super::datum::Datum;
use super::json::{self, Typed, base64};
use super::{DataType, Description, LineReader, Marks, Table, key, prefix_of, split_name};
use crate::interface::json::{to_text, with_member};
use crate::interface::{ValueError, listed, quoted, summary};
use crate::protocol::{Condition, DataItem, Lifetime};

impl Table {
    /// The key of the store for a row whose key is given in JSON.
    ///
    /// # Errors
    /// [`ValueError`] if the key has another type.
    pub fn store_key(&self, key: &Json) -> Result<Vec<u8>, ValueError> {
        Ok([prefix_of(&self.name), key::from_json(key, &self.key)?].concat())
    }

    /// The prefix in the store of the keys that begin with a string, or with the parts in an array.
    ///
    /// # Errors
    /// [`ValueError`] if no key of this type can begin so.
    pub fn store_prefix(&self, prefix: &Json) -> Result<Vec<u8>, ValueError> {
        Ok([prefix_of(&self.name), key::prefix_from_json(prefix, &self.key)?].concat())
    }

    /// Shows a key of the table in a message.
    pub(crate) fn show_key(&self, key: &[u8]) -> String {
        key::to_json(key, &self.key).unwrap_or_else(|_| json!(BASE64.encode(key))).to_string()
    }
}

impl Description {
    /// Converts an item to an object with `table`, `key` and `row`; with `timer`, `at_ms` and `data`; or, if the
    /// description does not cover it, with `raw_key` and `raw_value`, or `raw_data`. A key can also have `expires_ms` or
    /// `session`.
    #[must_use]
    pub fn item_to_json(&self, item: &DataItem) -> Json {
        ItemJson::described(item, self).into_tree()
    }

    /// The inverse of [`item_to_json`](Self::item_to_json). It also reads a line of an export.
    ///
    /// # Errors
    /// [`ValueError`] if the JSON is not an item of this service.
    pub fn item_from_json(&self, json: &Json) -> Result<DataItem, ValueError> {
        if Marks::NAMES.iter().all(|name| json.get(name).is_none()) {
            return self.item_from_json_with(json, json::encode);
        }
        let read = LineReader::new(self, &[]).read(json.clone())?.expect("nothing is dropped");
        if read.condition != Condition::Always {
            return Err(ValueError::new("it must not replace a newer write: use `zraft data import`"));
        }
        Ok(read.item)
    }

    /// Like [`item_from_json`](Self::item_from_json), with another encoder for the row or the timer's data.
    pub(super) fn item_from_json_with(
        &self,
        json: &Json,
        encode: impl Fn(&Json, &DataType, Vec<u8>) -> Result<Vec<u8>, ValueError>,
    ) -> Result<DataItem, ValueError> {
        let item = Item(json.as_object().ok_or_else(|| ValueError::expected("an object", summary(json)))?);
        if item.0.contains_key("timer") {
            return self.timer_from_json(&item, encode);
        }
        let (key, value) = if item.0.contains_key("raw_key") {
            item.has_only(&["raw_key", "raw_value", "expires_ms", "session"])?;
            (item.read("raw_key", base64)?, item.read("raw_value", base64)?)
        } else {
            item.has_only(&["table", "key", "row", "expires_ms", "session"])?;
            let table = item.read("table", |name| self.known_table(text(name)?))?;
            let row = |row| encode(row, &table.row, vec![table.version]);
            (item.read("key", |key| table.store_key(key))?, item.read("row", row)?)
        };
        let optional =
            |name| item.0.get(name).filter(|json| !json.is_null()).map(|_| item.read(name, number)).transpose();
        let lifetime = optional("session")?.map(Lifetime::Session).or(optional("expires_ms")?.map(Lifetime::Until));
        Ok(DataItem::Key { key: key.into(), value: value.into(), lifetime })
    }

    /// Like [`table`](Self::table).
    ///
    /// # Errors
    /// [`ValueError`] that lists the tables.
    pub fn known_table(&self, name: &str) -> Result<&Table, ValueError> {
        self.table(name).ok_or_else(|| {
            let known = listed(self.tables.iter().map(|table| &table.name));
            ValueError::new(format!("the service has no table {}; it has: {known}", quoted(name)))
        })
    }

    fn timer_from_json(
        &self,
        item: &Item<'_>,
        encode: impl Fn(&Json, &DataType, Vec<u8>) -> Result<Vec<u8>, ValueError>,
    ) -> Result<DataItem, ValueError> {
        let name = item.read("timer", text)?;
        let data = if item.0.contains_key("raw_data") {
            item.has_only(&["timer", "at_ms", "raw_data"])?;
            item.read("raw_data", base64)?
        } else {
            item.has_only(&["timer", "at_ms", "data"])?;
            let unknown = || ValueError::new(format!("the service has no kind of timer for {}", quoted(name)));
            let kind = self.timer_kind(name).ok_or_else(unknown)?;
            item.read("data", |data| encode(data, &kind.data, Vec::new()))?
        };
        Ok(DataItem::Timer { name: name.to_owned(), at_ms: item.read("at_ms", number)?, data: data.into() })
    }
}

/// Shows an item of a service without a description. What looks like a row of an SDK has `table`, `key_base64` and `row`.
/// That can be a wrong guess, so it cannot be imported.
#[must_use]
pub fn guess_json(item: &DataItem) -> Json {
    ItemJson::guessed(item).into_tree()
}

/// The JSON of an item, before its row or data is converted. As a tree, that can take thousands of times its stored size.
pub(crate) struct ItemJson<'a> {
    /// The other members.
    object: Json,
    /// `None` if the item is shown as bytes.
    contents: Option<Contents<'a>>,
}

struct Contents<'a> {
    name: &'static str,
    datum: Datum<'a>,
    ty: &'a DataType,
}

impl<'a> ItemJson<'a> {
    /// See [`Description::item_to_json`].
    pub(crate) fn described(item: &'a DataItem, description: &'a Description) -> Self {
        let typed = || match item {
            DataItem::Key { key, value, lifetime } => {
                let (table, key) = description.table_of(key)?;
                let object = json!({ "table": table.name, "key": key::to_json(key, &table.key).ok()? });
                Self::typed(with_lifetime(object, *lifetime), "row", value.strip_prefix(&[table.version])?, &table.row)
            }
            DataItem::Timer { name, at_ms, data } => {
                Self::typed(json!({ "timer": name, "at_ms": at_ms }), "data", data, &description.timer_kind(name)?.data)
            }
        };
        typed().unwrap_or_else(|| Self::raw(item))
    }

    /// See [`guess_json`].
    pub(crate) fn guessed(item: &'a DataItem) -> Self {
        let guess = || match item {
            DataItem::Key { key, value, lifetime } => {
                let (name, key) = split_name(key)?;
                let object = json!({ "table": str::from_utf8(name).ok()?, "key_base64": BASE64.encode(key) });
                Self::typed(with_lifetime(object, *lifetime), "row", value.get(1..)?, &DataType::Any)
            }
            DataItem::Timer { name, at_ms, data } => {
                Self::typed(json!({ "timer": name, "at_ms": at_ms }), "data", data, &DataType::Any)
            }
        };
        guess().unwrap_or_else(|| Self::raw(item))
    }

    /// Fails if the row or data exceeds `max_bytes` as JSON.
    pub(crate) fn into_text(self, max_bytes: usize) -> Result<String, ValueError> {
        let Some(Contents { name, datum, ty }) = self.contents else { return to_text(&self.object, max_bytes) };
        let text = to_text(&Typed(&datum, ty), max_bytes)?;
        drop(datum);
        Ok(with_member(&self.object, name, &text))
    }

    fn into_tree(mut self) -> Json {
        if let Some(Contents { name, datum, ty }) = self.contents {
            self.object[name] = json!(Typed(&datum, ty));
        }
        self.object
    }

    fn typed(object: Json, name: &'static str, bytes: &'a [u8], ty: &'a DataType) -> Option<Self> {
        Some(Self { object, contents: Some(Contents { name, datum: Datum::decode(bytes).ok()?, ty }) })
    }

    fn raw(item: &DataItem) -> Self {
        let object = match item {
            DataItem::Key { key, value, lifetime } => {
                with_lifetime(json!({ "raw_key": BASE64.encode(key), "raw_value": BASE64.encode(value) }), *lifetime)
            }
            DataItem::Timer { name, at_ms, data } => {
                json!({ "timer": name, "at_ms": at_ms, "raw_data": BASE64.encode(data) })
            }
        };
        Self { object, contents: None }
    }
}

fn with_lifetime(mut json: Json, lifetime: Option<Lifetime>) -> Json {
    match lifetime {
        Some(Lifetime::Until(time_ms)) => json["expires_ms"] = json!(time_ms),
        Some(Lifetime::Session(session)) => json["session"] = json!(session),
        None => {}
    }
    json
}

struct Item<'a>(&'a Map<String, Json>);

impl<'a> Item<'a> {
    fn read<T>(&self, name: &str, read: impl FnOnce(&'a Json) -> Result<T, ValueError>) -> Result<T, ValueError> {
        let value = self.0.get(name).ok_or_else(|| ValueError::new("it is missing"));
        value.and_then(read).map_err(|error| error.in_field(name))
    }

    fn has_only(&self, known: &[&str]) -> Result<(), ValueError> {
        match self.0.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => Err(ValueError::expected(format!("only {}", known.join(", ")), quoted(name))),
            None => Ok(()),
        }
    }
}

fn text(json: &Json) -> Result<&str, ValueError> {
    json.as_str().ok_or_else(|| ValueError::expected("a string", summary(json)))
}

fn number(json: &Json) -> Result<u64, ValueError> {
    json.as_u64().ok_or_else(|| ValueError::expected("a whole number", summary(json)))
}
