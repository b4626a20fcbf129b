//! Converts JavaScript values to and from the three encodings, by a type that the script has registered.
//!
//! `docs/reference/description.md` defines keys and rows, and `src/interface/encoding.rs` the values in calls.

mod call;
mod error;
pub(crate) mod functions;
mod input;
mod integer;
mod key;
mod parse;
mod registry;
mod row_format;
mod row_reader;
mod row_writer;
mod shape;
mod tables;
mod value;

use rquickjs::Object;

use crate::native::{self, Bytes, Key};
use error::Result;
use registry::Codec;
use shape::Shape;

pub(crate) fn define(engine: &Object<'static>) -> rquickjs::Result<()> {
    native::define(engine, "codec", Codec::register)?;
    native::define(engine, "encodeKey", |codec, value| with(codec, |shape| key::encode(&value, shape).map(Key)))?;
    native::define(engine, "decodeKey", |codec, Key(key)| with(codec, |shape| key::decode(&key, shape)))?;
    native::define(engine, "encodeRow", |codec, value, version: Option<u8>| {
        with(codec, |shape| row_writer::encode(&value, shape, version).map(Bytes))
    })?;
    native::define(engine, "decodeRow", |codec, Bytes(row), start: usize| {
        with(codec, |shape| row_reader::decode(row.get(start..).unwrap_or_default(), shape))
    })?;
    native::define(engine, "accelerate", tables::accelerate)?;
    native::define(engine, "offer", functions::offer)
}

fn with<T>(codec: usize, convert: impl FnOnce(&Shape) -> Result<T>) -> rquickjs::Result<T> {
    Codec::find(codec)?.convert(convert)
}
