//! The compact encoding of values. It is not self-describing: the decoder must know the types.
//!
//! | type | bytes |
//! |---|---|
//! | `bool` | 0 or 1 |
//! | `u8`, `s8` | one byte |
//! | other unsigned integers, `char` | a varint: 7 bits a byte, the lowest first, the highest bit set if more follow |
//! | other signed integers | a varint of 0, -1, 1, -2, … in this order |
//! | `f32`, `f64` | 4 or 8 bytes, little-endian |
//! | `string`, `list<u8>` | the length as a varint, then the bytes |
//! | other lists | the number of elements as a varint, then the elements |
//! | `option` | 0, or 1 and the value |
//! | `result` | 0 or 1 for an error, then the value if it has one |
//! | `tuple`, `record` | the values; 0 if there are none |
//! | `variant`, `enum` | the position of the case as a varint, then the value if it has one |
//! | `flags` | a bit each, the lowest first, in as few bytes as possible, but at least one |
//!
//! It is canonical: a value has one encoding, and no other bytes are accepted. So varints are as short as possible,
//! there is one NaN, and unused bits are 0. The two zeros of a float are different values here.
//!
//! Log entries contain this encoding, so it must never change.

use std::iter::repeat_n;

use bytes::Bytes;

use super::{Function, MAX_TYPE_DEPTH, Type, Value, ValueError};
use crate::codec;

/// Maximum number of values in one call or answer, including nested ones. A string or a `list<u8>` counts as one.
///
/// A decoded value takes up to 50 times the size of its encoding, and more if it is nested in values whose own encoding
/// is empty.
pub const MAX_VALUES: usize = 4 << 20;

/// A longer encoding is checked before it is decoded, so that refusing it takes no memory.
const MAX_UNCHECKED_BYTES: usize = 4 << 10;

const NAN_32: u32 = 0x7fc0_0000;
const NAN_64: u64 = 0x7ff8_0000_0000_0000;

/// Encodes the arguments of a call.
#[must_use]
pub fn encode_arguments(arguments: &[Value]) -> Bytes {
    codec::build(|out| arguments.iter().for_each(|argument| argument.encode(out))).into()
}

impl Value {
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Bool(value) => out.push(u8::from(*value)),
            Self::S8(value) => out.push(value.cast_unsigned()),
            Self::U8(value) => out.push(*value),
            Self::S16(value) => put_signed(i64::from(*value), out),
            Self::U16(value) => put_varint(u64::from(*value), out),
            Self::S32(value) => put_signed(i64::from(*value), out),
            Self::U32(value) => put_varint(u64::from(*value), out),
            Self::S64(value) => put_signed(*value, out),
            Self::U64(value) => put_varint(*value, out),
            Self::F32(value) => {
                let bits = if value.is_nan() { NAN_32 } else { value.to_bits() };
                out.extend_from_slice(&bits.to_le_bytes());
            }
            Self::F64(value) => {
                let bits = if value.is_nan() { NAN_64 } else { value.to_bits() };
                out.extend_from_slice(&bits.to_le_bytes());
            }
            Self::Char(value) => put_varint(u64::from(*value), out),
            Self::String(text) => put_bytes(text.as_bytes(), out),
            Self::Bytes(bytes) => put_bytes(bytes, out),
            Self::List(elements) => {
                put_varint(elements.len() as u64, out);
                elements.iter().for_each(|element| element.encode(out));
            }
            Self::Option(value) => {
                out.push(u8::from(value.is_some()));
                put_inner(value.as_deref(), out);
            }
            Self::Result(result) => {
                out.push(u8::from(result.is_err()));
                let (Ok(value) | Err(value)) = result;
                put_inner(value.as_deref(), out);
            }
            Self::Tuple(items) if items.is_empty() => out.push(0),
            Self::Tuple(items) => items.iter().for_each(|item| item.encode(out)),
            Self::Case(position, value) => {
                put_varint(u64::from(*position), out);
                put_inner(value.as_deref(), out);
            }
            Self::Flags(flags) => {
                let bit = |(at, is_set): (usize, &bool)| u8::from(*is_set) << at;
                out.extend(flags.chunks(8).map(|byte| byte.iter().enumerate().map(bit).sum::<u8>()));
                if flags.is_empty() {
                    out.push(0);
                }
            }
        }
    }
}

fn put_inner(value: Option<&Value>, out: &mut Vec<u8>) {
    if let Some(value) = value {
        value.encode(out);
    }
}

pub(super) fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    put_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn put_signed(value: i64, out: &mut Vec<u8>) {
    put_varint(((value << 1) ^ (value >> 63)).cast_unsigned(), out);
}

pub(super) fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

impl Function {
    /// Decodes the arguments of a call.
    ///
    /// # Errors
    /// [`ValueError`] if the bytes are not the encoding of values of the parameters' types.
    pub fn decode_arguments(&self, bytes: &[u8]) -> Result<Vec<Value>, ValueError> {
        if bytes.len() > MAX_UNCHECKED_BYTES {
            let mut decoder = Decoder::new(bytes);
            decoder.skip_fields(&self.params, 1)?;
            decoder.end()?;
        }

        let mut decoder = Decoder::new(bytes);
        let arguments = decoder.fields(&self.params, 1)?;
        decoder.end()?;
        Ok(arguments)
    }

    /// Decodes an answer: the bytes are empty if the function returns nothing.
    ///
    /// # Errors
    /// [`ValueError`] if the bytes are not the encoding of a value of the result's type.
    pub fn decode_result(&self, bytes: &[u8]) -> Result<Option<Value>, ValueError> {
        match &self.result {
            Some(ty) => ty.decode(bytes).map(Some),
            None => Decoder::new(bytes).end().map(|()| None),
        }
    }
}

impl Type {
    /// Decodes a value of this type.
    ///
    /// # Errors
    /// [`ValueError`] if the bytes are not the encoding of such a value.
    pub fn decode(&self, bytes: &[u8]) -> Result<Value, ValueError> {
        if bytes.len() > MAX_UNCHECKED_BYTES {
            let mut decoder = Decoder::new(bytes);
            decoder.skip(self, 1)?;
            decoder.end()?;
        }

        let mut decoder = Decoder::new(bytes);
        let value = decoder.value(self, 1)?;
        decoder.end()?;
        Ok(value)
    }
}

/// A decoder for untrusted bytes. It never panics.
pub(super) struct Decoder<'a> {
    left: &'a [u8],
    /// How many more values may follow.
    allowed: usize,
    max_depth: usize,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { left: bytes, allowed: MAX_VALUES, max_depth: MAX_TYPE_DEPTH }
    }

    /// For bytes that this process has encoded.
    pub(super) fn unlimited(bytes: &'a [u8]) -> Self {
        Self { left: bytes, allowed: usize::MAX, max_depth: usize::MAX }
    }

    pub(super) fn rest(&self) -> &'a [u8] {
        self.left
    }

    pub(super) fn end(self) -> Result<(), ValueError> {
        match self.left.len() {
            0 => Ok(()),
            left => Err(ValueError::new(format!("malformed: {left} bytes follow the last value"))),
        }
    }

    /// Decodes a value. A list reserves the length that it claims, so check a long input with [`skip`](Self::skip) first.
    pub(super) fn value(&mut self, ty: &Type, depth: usize) -> Result<Value, ValueError> {
        self.count_value(depth)?;
        self.contents(ty, depth)
    }

    /// Checks a value without building it. The errors are those of [`value`](Self::value): their text is replicated.
    pub(super) fn skip(&mut self, ty: &Type, depth: usize) -> Result<(), ValueError> {
        self.count_value(depth)?;
        match ty {
            Type::String => self.text().map(drop),
            Type::List(element) if **element == Type::U8 => self.bytes().map(drop),
            Type::List(element) => {
                let count = self.list_length()?;
                self.skip_elements(repeat_n(&**element, count), depth + 1)
            }
            Type::Option(inner) => {
                if self.bit()? {
                    self.skip(inner, depth + 1)
                } else {
                    Ok(())
                }
            }
            Type::Result { ok, err } => {
                let ty = if self.bit()? { err } else { ok };
                ty.as_ref().map_or(Ok(()), |ty| self.skip(ty, depth + 1))
            }
            Type::Tuple(items) if !items.is_empty() => self.skip_elements(items.iter(), depth + 1),
            Type::Record { fields, .. } if !fields.is_empty() => self.skip_fields(fields, depth + 1),
            Type::Variant { cases, .. } => {
                let (name, ty) = &cases[self.case(cases.len())? as usize];
                ty.as_ref().map_or(Ok(()), |ty| self.skip(ty, depth + 1)).map_err(|error| error.in_field(name))
            }
            leaf => self.contents(leaf, depth).map(drop),
        }
    }

    fn skip_elements<'t>(&mut self, types: impl Iterator<Item = &'t Type>, depth: usize) -> Result<(), ValueError> {
        types.enumerate().try_for_each(|(at, ty)| self.skip(ty, depth).map_err(|error| error.in_element(at)))
    }

    fn skip_fields(&mut self, fields: &[(String, Type)], depth: usize) -> Result<(), ValueError> {
        fields.iter().try_for_each(|(name, ty)| self.skip(ty, depth).map_err(|error| error.in_field(name)))
    }

    fn count_value(&mut self, depth: usize) -> Result<(), ValueError> {
        if depth > self.max_depth {
            return Err(ValueError::new(format!("the type is nested deeper than {MAX_TYPE_DEPTH} levels")));
        }
        self.allowed = self.allowed.checked_sub(1).ok_or_else(|| {
            ValueError::new(format!("there are more than {MAX_VALUES} values; split them over several calls"))
        })?;
        Ok(())
    }

    fn contents(&mut self, ty: &Type, depth: usize) -> Result<Value, ValueError> {
        Ok(match ty {
            Type::Bool => Value::Bool(self.bit()?),
            Type::S8 => Value::S8(self.byte()?.cast_signed()),
            Type::U8 => Value::U8(self.byte()?),
            Type::S16 => Value::S16(self.signed()?),
            Type::U16 => Value::U16(self.unsigned()?),
            Type::S32 => Value::S32(self.signed()?),
            Type::U32 => Value::U32(self.unsigned()?),
            Type::S64 => Value::S64(self.signed()?),
            Type::U64 => Value::U64(self.unsigned()?),
            Type::F32 => {
                let value = f32::from_le_bytes(self.array()?);
                check(!value.is_nan() || value.to_bits() == NAN_32, "another NaN than the canonical one")?;
                Value::F32(value)
            }
            Type::F64 => {
                let value = f64::from_le_bytes(self.array()?);
                check(!value.is_nan() || value.to_bits() == NAN_64, "another NaN than the canonical one")?;
                Value::F64(value)
            }
            Type::Char => {
                let scalar = char::from_u32(self.unsigned()?);
                Value::Char(scalar.ok_or_else(|| malformed("a character that does not exist"))?)
            }
            Type::String => Value::String(self.text()?.to_owned()),
            Type::List(element) if **element == Type::U8 => Value::Bytes(self.bytes()?.to_vec()),
            Type::List(element) => {
                let count = self.list_length()?;
                Value::List(self.elements(repeat_n(&**element, count), depth + 1)?)
            }
            Type::Option(inner) => Value::Option(match self.bit()? {
                true => Some(Box::new(self.value(inner, depth + 1)?)),
                false => None,
            }),
            Type::Result { ok, err } => Value::Result(match self.bit()? {
                false => Ok(self.inner(ok.as_deref(), depth)?),
                true => Err(self.inner(err.as_deref(), depth)?),
            }),
            Type::Tuple(items) => {
                self.nothing(items.is_empty())?;
                Value::Tuple(self.elements(items.iter(), depth + 1)?)
            }
            Type::Record { fields, .. } => {
                self.nothing(fields.is_empty())?;
                Value::Tuple(self.fields(fields, depth + 1)?)
            }
            Type::Variant { cases, .. } => {
                let position = self.case(cases.len())?;
                let (name, ty) = &cases[position as usize];
                Value::Case(position, self.inner(ty.as_ref(), depth).map_err(|error| error.in_field(name))?)
            }
            Type::Enum { cases, .. } => Value::Case(self.case(cases.len())?, None),
            Type::Flags { flags, .. } => {
                let bytes = self.take(flags.len().div_ceil(8).max(1) as u64)?;
                let is_set = |at: usize| bytes[at / 8] >> (at % 8) & 1 == 1;
                check(!(flags.len()..bytes.len() * 8).any(is_set), "an unknown flag")?;
                Value::Flags((0..flags.len()).map(is_set).collect())
            }
        })
    }

    fn inner(&mut self, ty: Option<&Type>, depth: usize) -> Result<Option<Box<Value>>, ValueError> {
        ty.map(|ty| self.value(ty, depth + 1).map(Box::new)).transpose()
    }

    fn elements<'t>(
        &mut self,
        types: impl ExactSizeIterator<Item = &'t Type>,
        depth: usize,
    ) -> Result<Vec<Value>, ValueError> {
        let mut values = Vec::with_capacity(types.len());
        for (at, ty) in types.enumerate() {
            values.push(self.value(ty, depth).map_err(|error| error.in_element(at))?);
        }
        Ok(values)
    }

    pub(super) fn fields(&mut self, fields: &[(String, Type)], depth: usize) -> Result<Vec<Value>, ValueError> {
        let mut values = Vec::with_capacity(fields.len());
        for (name, ty) in fields {
            values.push(self.value(ty, depth).map_err(|error| error.in_field(name))?);
        }
        Ok(values)
    }

    fn list_length(&mut self) -> Result<usize, ValueError> {
        let count = self.varint()?;
        // Each value takes at least one byte.
        check(count <= self.left.len() as u64, "a list that is longer than the bytes that follow")?;
        Ok(count as usize)
    }

    /// Reads the position of one of `count` cases.
    pub(super) fn case(&mut self, count: usize) -> Result<u32, ValueError> {
        let position: u32 = self.unsigned()?;
        check((position as usize) < count, "an unknown case")?;
        Ok(position)
    }

    pub(super) fn text(&mut self) -> Result<&'a str, ValueError> {
        str::from_utf8(self.bytes()?).map_err(|_| malformed("text that is not UTF-8"))
    }

    /// Consumes the placeholder byte of an empty tuple or record.
    fn nothing(&mut self, is_empty: bool) -> Result<(), ValueError> {
        match is_empty {
            true => check(self.byte()? == 0, "something where nothing was expected"),
            false => Ok(()),
        }
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8], ValueError> {
        let length = self.unsigned()?;
        self.take(length)
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], ValueError> {
        let length = usize::try_from(length).ok();
        let (taken, left) = length.and_then(|length| self.left.split_at_checked(length)).ok_or_else(too_short)?;
        self.left = left;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], ValueError> {
        let (taken, left) = self.left.split_first_chunk().ok_or_else(too_short)?;
        self.left = left;
        Ok(*taken)
    }

    pub(super) fn byte(&mut self) -> Result<u8, ValueError> {
        self.array().map(|[byte]| byte)
    }

    pub(super) fn bit(&mut self) -> Result<bool, ValueError> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(malformed("a byte that is neither 0 nor 1")),
        }
    }

    pub(super) fn varint(&mut self) -> Result<u64, ValueError> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            check(bits << shift >> shift == bits, "an integer that is too large")?;
            value |= bits << shift;
            if byte < 0x80 {
                check(byte != 0 || shift == 0, "an integer that could be shorter")?;
                return Ok(value);
            }
        }
        Err(malformed("an integer that is too large"))
    }

    fn unsigned<T: TryFrom<u64>>(&mut self) -> Result<T, ValueError> {
        T::try_from(self.varint()?).map_err(|_| malformed("an integer that is too large"))
    }

    fn signed<T: TryFrom<i64>>(&mut self) -> Result<T, ValueError> {
        let folded = self.varint()?;
        let value = (folded >> 1).cast_signed() ^ -(folded & 1).cast_signed();
        T::try_from(value).map_err(|_| malformed("an integer that is too large"))
    }
}

fn check(is_right: bool, problem: &str) -> Result<(), ValueError> {
    if is_right { Ok(()) } else { Err(malformed(problem)) }
}

pub(super) fn malformed(problem: &str) -> ValueError {
    ValueError::new(format!("malformed: {problem}"))
}

fn too_short() -> ValueError {
    malformed("the bytes end within a value")
}
