//! The digest of a function's type, by which a call tells for which type it was made.
//!
//! Log entries contain it, so it must never change for a type that exists: neither the numbers below nor their order.

use twox_hash::XxHash3_64;

use super::encoding::put_varint;
use super::{Function, Type};

impl Function {
    /// The digest of the names and types of its parameters and of its result. Comments and the names of types do not
    /// count, since calls do not depend on them.
    #[must_use]
    pub fn digest(&self) -> u64 {
        // Each call needs it, and most types fit.
        let mut bytes = Vec::with_capacity(128);
        put_fields(&self.params, &mut bytes);
        put_optional(self.result.as_ref(), &mut bytes);
        XxHash3_64::oneshot(&bytes)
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

/// No type has the number 0.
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
