//! How rows are written: with the names of their fields, so that later versions can add and remove some.

mod decoder;
mod encoder;
mod format;

use serde::Serialize;
use serde::de::DeserializeOwned;

use encoder::Encoder;
pub(crate) use format::Error;
use format::{SMALL, tag};

/// Writes a value behind some first bytes.
pub(crate) fn write<T: Serialize>(value: &T, start: &[u8]) -> Result<Vec<u8>, Error> {
    let mut encoder = Encoder::default();
    // Enough for most rows.
    encoder.bytes.reserve(128);
    encoder.bytes.extend_from_slice(start);
    value.serialize(&mut encoder)?;
    Ok(encoder.bytes)
}

/// Reads a value.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    format::read(bytes)
}
