//! The signature of a function: its type, encoded as bytes. A call carries the signature's digest to identify the type
//! that the caller expects.
//!
//! Log entries and snapshots contain signatures and their digests, so the encoding of an existing type must never
//! change. That includes the numbers below and their order.

use twox_hash::XxHash3_64;

use super::encoding::{Decoder, malformed, put_varint};
use super::{Function, MAX_TYPE_DEPTH, Type, ValueError};
use crate::codec;

impl Function {
    /// The digest of its [signature](Self::signature).
    #[must_use]
    pub fn digest(&self) -> u64 {
        codec::with_buffer(|bytes| {
            self.put_signature(bytes);
            XxHash3_64::oneshot(bytes)
        })
    }

    /// Encodes the names and types of the parameters and the result. Comments and type names are omitted, because calls
    /// do not depend on them.
    #[must_use]
    pub fn signature(&self) -> Vec<u8> {
        codec::build(|bytes| self.put_signature(bytes))
    }

    fn put_signature(&self, bytes: &mut Vec<u8>) {
        put_fields(&self.params, bytes);
        put_optional(self.result.as_ref(), bytes);
    }

    /// Decodes a function from its [signature](Self::signature).
    ///
    /// # Errors
    /// [`ValueError`] if the bytes are not a signature.
    pub fn from_signature(signature: &[u8]) -> Result<Self, ValueError> {
        let mut bytes = Decoder::new(signature);
        let (params, result) = (read_fields(&mut bytes, 0)?, read_optional(&mut bytes, 0)?);
        bytes.end()?;
        Ok(Self { docs: None, params, result })
    }
}

fn put_type(ty: &Type, out: &mut Vec<u8>) {
    let kind = match ty {
        Type::Bool => 1,
        Type::S8 => 2,
        Type::U8 => 3,
        Type::S16 => 4,
        Type::U16 => 5,
        Type::S32 => 6,
        Type::U32 => 7,
        Type::S64 => 8,
        Type::U64 => 9,
        Type::F32 => 10,
        Type::F64 => 11,
        Type::Char => 12,
        Type::String => 13,
        Type::List(_) => 14,
        Type::Option(_) => 15,
        Type::Result { .. } => 16,
        Type::Tuple(_) => 17,
        Type::Record { .. } => 18,
        Type::Variant { .. } => 19,
        Type::Enum { .. } => 20,
        Type::Flags { .. } => 21,
    };
    out.push(kind);
    match ty {
        Type::List(inner) | Type::Option(inner) => put_type(inner, out),
        Type::Result { ok, err } => {
            put_optional(ok.as_deref(), out);
            put_optional(err.as_deref(), out);
        }
        Type::Tuple(items) => {
            put_length(items.len(), out);
            items.iter().for_each(|item| put_type(item, out));
        }
        Type::Record { fields, .. } => put_fields(fields, out),
        Type::Variant { cases, .. } => {
            put_length(cases.len(), out);
            for (name, ty) in cases {
                put_name(name, out);
                put_optional(ty.as_ref(), out);
            }
        }
        Type::Enum { cases: names, .. } | Type::Flags { flags: names, .. } => {
            put_length(names.len(), out);
            names.iter().for_each(|name| put_name(name, out));
        }
        _ => {}
    }
}

fn put_fields(fields: &[(String, Type)], out: &mut Vec<u8>) {
    put_length(fields.len(), out);
    for (name, ty) in fields {
        put_name(name, out);
        put_type(ty, out);
    }
}

/// Writes 0 for a missing type; no type has that number.
fn put_optional(ty: Option<&Type>, out: &mut Vec<u8>) {
    match ty {
        Some(ty) => put_type(ty, out),
        None => out.push(0),
    }
}

fn put_name(name: &str, out: &mut Vec<u8>) {
    put_length(name.len(), out);
    out.extend_from_slice(name.as_bytes());
}

fn put_length(length: usize, out: &mut Vec<u8>) {
    put_varint(length as u64, out);
}

/// `depth` is the number of enclosing types.
fn read_optional(bytes: &mut Decoder<'_>, depth: usize) -> Result<Option<Type>, ValueError> {
    let kind = bytes.byte()?;
    if kind != 0 && depth >= MAX_TYPE_DEPTH {
        return Err(malformed("a type that is nested too deeply"));
    }
    let depth = depth + 1;
    Ok(Some(match kind {
        0 => return Ok(None),
        1 => Type::Bool,
        2 => Type::S8,
        3 => Type::U8,
        4 => Type::S16,
        5 => Type::U16,
        6 => Type::S32,
        7 => Type::U32,
        8 => Type::S64,
        9 => Type::U64,
        10 => Type::F32,
        11 => Type::F64,
        12 => Type::Char,
        13 => Type::String,
        14 => Type::List(Box::new(read_type(bytes, depth)?)),
        15 => Type::Option(Box::new(read_type(bytes, depth)?)),
        16 => {
            let (ok, err) = (read_optional(bytes, depth)?, read_optional(bytes, depth)?);
            Type::Result { ok: ok.map(Box::new), err: err.map(Box::new) }
        }
        17 => Type::Tuple(read_list(bytes, |bytes| read_type(bytes, depth))?),
        18 => Type::Record { name: None, fields: read_fields(bytes, depth)? },
        19 => {
            let cases = read_list(bytes, |bytes| Ok((read_name(bytes)?, read_optional(bytes, depth)?)))?;
            Type::Variant { name: None, cases }
        }
        20 => Type::Enum { name: None, cases: read_list(bytes, read_name)? },
        21 => Type::Flags { name: None, flags: read_list(bytes, read_name)? },
        _ => return Err(malformed("an unknown kind of type")),
    }))
}

fn read_type(bytes: &mut Decoder<'_>, depth: usize) -> Result<Type, ValueError> {
    read_optional(bytes, depth)?.ok_or_else(|| malformed("no type where there must be one"))
}

fn read_fields(bytes: &mut Decoder<'_>, depth: usize) -> Result<Vec<(String, Type)>, ValueError> {
    read_list(bytes, |bytes| Ok((read_name(bytes)?, read_type(bytes, depth)?)))
}

fn read_name(bytes: &mut Decoder<'_>) -> Result<String, ValueError> {
    str::from_utf8(bytes.bytes()?).map(str::to_owned).map_err(|_| malformed("a name that is not UTF-8"))
}

/// Each element takes at least one byte, so a bogus length fails as soon as the input is exhausted.
fn read_list<'a, T>(
    bytes: &mut Decoder<'a>,
    read: impl Fn(&mut Decoder<'a>) -> Result<T, ValueError>,
) -> Result<Vec<T>, ValueError> {
    (0..bytes.varint()?).map(|_| read(bytes)).collect()
}
