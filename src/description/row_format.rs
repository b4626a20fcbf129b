//! The bytes of the self-describing encoding, which holds the rows of services and the states of backends. The host,
//! the JavaScript engine and both Rust SDKs compile this one file, so it may use only the standard library.
//!
//! Small integers take one byte, starting at [`tag::SMALL`]. All other values start with a [`tag`]. Numbers are
//! little-endian, and lengths are encoded as values. Sequences and maps end with [`tag::END`]. An enum variant without
//! data is encoded as its name, and a variant with data as a map with one entry.
//!
//! Values are persistent, so the tags must never change.

/// The first byte of a value.
pub(super) mod tag {
    pub const END: u8 = 0;
    pub const UNIT: u8 = 1;
    pub const NONE: u8 = 2;
    pub const SOME: u8 = 3;
    pub const FALSE: u8 = 4;
    pub const TRUE: u8 = 5;
    /// The tags from here to [`U128`] are consecutive, and each doubles the width.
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
    /// The encoding of zero. The integers up to 127 follow.
    pub const SMALL: u8 = 0x80;
}

/// Writes a value whose tag implies its length.
pub(super) fn write_tagged(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    out.extend_from_slice(bytes);
}

pub(super) fn write_with_length(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    write_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Writes a number in its shortest form, so that a later version can read it as a different integer type.
pub(super) fn write_u64(out: &mut Vec<u8>, number: u64) {
    if number < u64::from(tag::SMALL) {
        out.push(tag::SMALL | number as u8);
    } else if let Ok(number) = u8::try_from(number) {
        write_tagged(out, tag::U8, &[number]);
    } else if let Ok(number) = u16::try_from(number) {
        write_tagged(out, tag::U16, &number.to_le_bytes());
    } else if let Ok(number) = u32::try_from(number) {
        write_tagged(out, tag::U32, &number.to_le_bytes());
    } else {
        write_tagged(out, tag::U64, &number.to_le_bytes());
    }
}

pub(super) fn write_u128(out: &mut Vec<u8>, number: u128) {
    match u64::try_from(number) {
        Ok(number) => write_u64(out, number),
        Err(_) => write_tagged(out, tag::U128, &number.to_le_bytes()),
    }
}

/// Writes a number below zero. The others are written as unsigned, whatever their type.
pub(super) fn write_negative(out: &mut Vec<u8>, number: i128) {
    match i64::try_from(number) {
        Ok(number) => write_tagged(out, tag::I64, &number.to_le_bytes()),
        Err(_) => write_tagged(out, tag::I128, &number.to_le_bytes()),
    }
}

/// Packs the sequence that reaches from `start` to the end of `out`, if it consists of integers below 256 and packing
/// shortens it. Unpacked, those of 128 or more take two bytes.
pub(super) fn pack(out: &mut Vec<u8>, start: usize) {
    let mut items = &out[start + 1..];
    let mut packed = Vec::new();
    loop {
        let (byte, rest) = match items {
            [small @ tag::SMALL..=u8::MAX, rest @ ..] => (small - tag::SMALL, rest),
            [tag::U8, byte, rest @ ..] => (*byte, rest),
            [tag::END] => break,
            _ => return,
        };
        packed.push(byte);
        items = rest;
    }

    // Packing saves nothing if each item takes one byte already.
    let unpacked_bytes = out.len() - start;
    if unpacked_bytes == packed.len() + 2 {
        return;
    }
    let mut header = vec![tag::PACKED];
    write_u64(&mut header, packed.len() as u64);
    if header.len() + packed.len() < unpacked_bytes {
        out.truncate(start);
        out.extend_from_slice(&header);
        out.extend_from_slice(&packed);
    }
}
