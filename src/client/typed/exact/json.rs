//! Writes JSON that reads back as the same value. The backend SDK has a link to this file.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::Serializer;
use serde_json::ser::{CompactFormatter, Formatter};

use super::check::Format;

/// The only `f32` whose shortest digits give another one if they are read as an `f64` first. serde reads them that way
/// in flattened structs, and in enums with `tag` or `untagged`.
const ROUNDED_TWICE: f32 = 7.038531e-26;

/// What `serde_json::to_vec` starts with.
const USUAL_BYTES: usize = 128;

/// Encodes a value, or returns why JSON cannot represent it. `warn` is that of [`Format::Json`].
pub fn encode<T: Serialize>(value: &T, warn: fn(&str)) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    let mut has_null = false;
    let mut serializer = Serializer::with_formatter(&mut bytes, Exact { has_null: &mut has_null });
    value.serialize(&mut serializer).map_err(|error| error.to_string())?;

    // Whatever JSON loses becomes `null`, so other messages need no second pass.
    if has_null {
        Format::Json { warn }.check(value)?;
    }
    Ok(bytes)
}

/// The compact format, which notes whether it has written `null`.
struct Exact<'a> {
    has_null: &'a mut bool,
}

impl Formatter for Exact<'_> {
    fn write_null<W: Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        *self.has_null = true;
        CompactFormatter.write_null(writer)
    }

    fn write_f32<W: Write + ?Sized>(&mut self, writer: &mut W, value: f32) -> io::Result<()> {
        if value.abs() == ROUNDED_TWICE {
            return CompactFormatter.write_f64(writer, value.into());
        }
        CompactFormatter.write_f32(writer, value)
    }
}
