//! Finds the tables and the keys that people name.

use bytes::Bytes;
use serde_json::{Value, json};

use super::error::DataError;
use crate::description::{Description, Table};

pub(crate) fn find_table<'a>(description: &'a Description, name: &str) -> Result<&'a Table, DataError> {
    description.known_table(name).map_err(|error| DataError::Absent(error.to_string()))
}

/// Encodes a key as people type it: JSON, or else text, or else the first part of a tuple.
pub(crate) fn encode_key<E: ToString>(
    table: &Table,
    key: &str,
    encode: fn(&Table, &Value) -> Result<Vec<u8>, E>,
) -> Result<Bytes, DataError> {
    let text = json!(key);
    let given = serde_json::from_str(key).unwrap_or_else(|_| text.clone());
    let others = [text.clone(), json!([given]), json!([text])];
    let encoded = encode(table, &given).or_else(|error| {
        others.iter().filter(|_| !given.is_array()).find_map(|key| encode(table, key).ok()).ok_or(error)
    });
    encoded.map(Bytes::from).map_err(|error| DataError::Usage(format!("the key {key}: {}", error.to_string())))
}
