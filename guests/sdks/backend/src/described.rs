//! A self-describing encoding for any state that serde can serialize.
//!
//! bincode writes neither names nor types, so it cannot read `serde_json::Value` or untagged, tagged or flattened
//! types, and cannot detect that a field was skipped or added. This encoding writes a tag before each value and
//! identifies fields by name. Each name is written in full once and referred to by number afterwards, which keeps large
//! states small.
//!
//! Snapshots are persistent, so the tags in `format` must never change.

mod decoder;
mod encoder;
mod error;
mod format;
mod state;

use std::fmt;

use serde::de::{DeserializeOwned, Deserializer, Error as _, SeqAccess, Visitor};
use serde::ser::Serializer;
use serde::{Deserialize, Serialize};

use decoder::read;
use encoder::Encoder;
pub(crate) use state::{MAGIC, decode, encode};

/// Wraps any serde value for use in an encoding that is not self-describing, such as that of
/// [`RecordWriter`](crate::RecordWriter) and [`Bincode`](crate::Bincode).
///
/// Use it for records and messages that contain `serde_json::Value`, use the attributes `flatten`, `tag`, `untagged` or
/// `skip_serializing_if`, or might gain fields later:
///
/// ```
/// use zraft_backend::{Described, RecordReader, RecordWriter};
///
/// #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Item {
///     #[serde(skip_serializing_if = "Option::is_none")]
///     note: Option<String>,
///     stock: u8,
/// }
///
/// let mut writer = RecordWriter::default();
/// writer.push(&Described(Item { note: None, stock: 1 }));
/// let chunk = writer.take(1000).unwrap();
/// let each = |Described(item): Described<Item>| {
///     assert_eq!(item, Item { note: None, stock: 1 });
///     Ok(())
/// };
/// RecordReader::default().feed(&chunk, each).unwrap();
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Described<T>(pub T);

impl<T: Serialize> Serialize for Described<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut encoder = Encoder::<Vec<u8>>::default();
        self.0.serialize(&mut encoder).map_err(serde::ser::Error::custom)?;
        serializer.serialize_bytes(&encoder.bytes)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Described<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = deserializer.deserialize_byte_buf(Bytes)?;
        read(bytes.as_slice()).map(Self).map_err(D::Error::custom)
    }
}

/// Reads a byte string, including from encodings that represent it as a sequence.
struct Bytes;

impl<'de> Visitor<'de> for Bytes {
    type Value = Vec<u8>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: serde::de::Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }

    fn visit_byte_buf<E: serde::de::Error>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
        Ok(bytes)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<u8>, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = items.next_element()? {
            bytes.push(byte);
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests;
