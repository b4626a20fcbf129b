//! The byte format of the self-describing encoding, shared by the backend and service SDKs.
//!
//! Small integers take one byte, starting at [`SMALL`]. All other values start with a [`tag`]. Numbers are
//! little-endian, and lengths are encoded as values. Sequences and maps end with [`tag::END`]. An enum variant without
//! data is encoded as its name, and a variant with data as a map with one entry.
//!
//! Values are persistent, so the tags must never change.

use std::fmt;

use serde::de::DeserializeOwned;

use super::decoder::Decoder;

/// The encoding of zero. The integers up to 127 follow.
pub(super) const SMALL: u8 = 0x80;

pub(super) mod tag {
    pub const END: u8 = 0;
    pub const UNIT: u8 = 1;
    pub const NONE: u8 = 2;
    pub const SOME: u8 = 3;
    pub const FALSE: u8 = 4;
    pub const TRUE: u8 = 5;
    pub const U8: u8 = 6;
    pub const U16: u8 = 7;
    pub const U32: u8 = 8;
    pub const U64: u8 = 9;
    pub const U128: u8 = 10;
    pub const I64: u8 = 11;
    pub const I128: u8 = 12;
    pub const F32: u8 = 13;
    pub const F64: u8 = 14;
    pub const CHAR: u8 = 15;
    pub const STR: u8 = 16;
    pub const BYTES: u8 = 17;
    pub const SEQ: u8 = 18;
    pub const MAP: u8 = 19;
    /// The first occurrence of a field or variant name.
    pub const NEW_NAME: u8 = 20;
    /// A reference to an earlier name, by number.
    pub const NAME: u8 = 21;
    /// A sequence of integers below 256: its length, then one byte for each. Unlike [`BYTES`] it is read as a sequence,
    /// so every type that reads a [`SEQ`] also reads this.
    pub const PACKED: u8 = 22;
}

/// Reads a value.
pub(super) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let mut decoder = Decoder::new(bytes);
    let value = T::deserialize(&mut decoder)?;
    match decoder.rest.len() {
        0 => Ok(value),
        left => Err(Error(format!("{left} bytes follow the value"))),
    }
}

/// An error in encoding or decoding a value.
#[derive(Debug)]
pub(crate) struct Error(pub(super) String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl serde::ser::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}
